"""Runs the stepwise operations of an agent's state file to their end."""

from collections.abc import Collection, Mapping

from common.protocol.network_records import Record
from worker.agent.state_file import Remembered, StateFile


def load(file: StateFile) -> list[Remembered]:
    list(file.load())
    return file.tasks()


def save_records(file: StateFile, records: Mapping[str, Record], changed: Collection[str]) -> None:
    file.note_records(changed)
    list(file.save_records(records))
