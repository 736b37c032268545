"""Reads the records of this node in the order of their time. It blocks."""

import heapq
import json
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from common.engine_api.filters import Filters
from manager.security.audit.record import LINE_START
from manager.security.audit.segments import segments_in

FILTERS: Final = ("action", "object", "result", "who")
LINE_BYTES_MAX: Final = 256 * 1024
"""More than the longest record."""
_TIME: Final = slice(len(LINE_START), len(LINE_START) + len("2006-01-02T15:04:05.000000000Z"))
_REQUIRED: Final = ("Who", "Action", "Object", "Result")


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """Which records to read. Times are in the format of the records, and inclusive."""

    since: bytes
    until: bytes
    tail: int | None
    filters: Filters

    def accepts(self, record: dict[str, Any]) -> bool:
        """An action also matches by its first words, and an object by its id or the stack in its name."""
        filters, action, name = self.filters, f"{record['Action']} ", record["Object"]
        ids = record.get("ObjectID"), record.get("CredentialID")
        return (
            filters.accepts_value("result", record["Result"])
            and filters.accepts("who", lambda value: value in (record["Who"], ids[1]))
            and filters.accepts("action", lambda value: action.startswith(f"{value} "))
            and filters.accepts(
                "object",
                lambda value: (
                    value in (name, ids[0]) or name.startswith((f"{value}_", f"{value}."))
                ),
            )
        )


def time_of(line: bytes) -> bytes:
    """The sort key of a record's line."""
    return line[_TIME]


class Reader:
    """Reads the partitions of one directory."""

    def __init__(self, directory: Path, selection: Selection) -> None:
        self._directory, self._selection = directory, selection
        self.damaged = 0
        """Lines that were skipped, such as one that a crash has torn."""

    def lines(self) -> Iterator[bytes]:
        """The selected records, without line ends.

        Raises:
            OSError: a file cannot be read.
        """
        partitions = segments_in(self._directory).values()
        merged = heapq.merge(*map(self._partition, partitions), key=time_of)
        tail = self._selection.tail
        yield from merged if tail is None else deque(merged, maxlen=tail)

    def _partition(self, paths: Iterable[Path]) -> Iterator[bytes]:
        for path in paths:
            try:
                file = path.open("rb")
            except FileNotFoundError:
                continue  # rotated out
            with file:
                while line := file.readline(LINE_BYTES_MAX):
                    if line.endswith(b"\n") and self._is_selected(line):
                        yield line[:-1]

    def _is_selected(self, line: bytes) -> bool:
        selection, is_record = self._selection, line.startswith(LINE_START)
        if is_record and not selection.since <= time_of(line) <= selection.until:
            return False
        try:
            record = json.loads(line) if is_record else {}
        except (ValueError, RecursionError):
            record = {}
        if all(isinstance(record.get(key), str) for key in _REQUIRED):
            return selection.accepts(record)
        self.damaged += 1
        return False
