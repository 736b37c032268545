import logging
import os
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from common.model.container_spec import ContainerSpec
from common.model.task import Task, TaskSpec, TaskState, TaskStatus
from common.model.traffic import TrafficStage
from common.protocol.network_records import NodeRecord, Record, record_key
from common.system.files import NEW_SUFFIX
from tests.support.state_files import load, save_records
from worker.agent.state_file import COMPACT_RECORDS_MIN, COPIED_BYTES_MAX, StateFile


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "agent" / "assignments"


def loaded(file: Path) -> dict[str, TaskState]:
    memory = StateFile(file)
    found = {entry.task.id: entry.status.state for entry in load(memory)}
    memory.close()
    return found


def save(memory: StateFile, task_id: str, state: TaskState = TaskState.RUNNING) -> None:
    memory.save(Task(id=task_id), TaskStatus(state=state))


def test_what_was_saved_last_is_remembered(file: Path) -> None:
    memory = StateFile(file)
    assert load(memory) == []
    save(memory, "a")
    save(memory, "b")
    save(memory, "a", TaskState.FAILED)
    memory.forget("b")
    memory.forget("unknown")
    memory.close()
    assert loaded(file) == {"a": TaskState.FAILED}
    assert loaded(file) == {"a": TaskState.FAILED}


def node_record(name: str, number: int = 1) -> NodeRecord:
    return NodeRecord(node_id=name, number=number, address="192.0.2.1")


def as_known(*records: NodeRecord) -> dict[str, Record]:
    return {record_key(record): record for record in records}


def test_what_is_known_of_networks_is_remembered_as_it_was_last(file: Path) -> None:
    memory = StateFile(file)
    load(memory)
    save(memory, "a")
    save_records(memory, as_known(node_record("n1"), node_record("n2")), {"node/n1", "node/n2"})
    last = as_known(node_record("n2", 5), node_record("n3"))
    save_records(memory, last, {"node/n1", "node/n2", "node/n3"})
    size = file.stat().st_size
    save_records(memory, last, last.keys())
    assert file.stat().st_size == size, "what is known already is not written again"
    memory.close()
    again = StateFile(file)
    assert [entry.task.id for entry in load(again)] == ["a"]
    assert again.records() == last
    again.close()


def test_records_that_change_for_ever_fill_no_disk(file: Path) -> None:
    memory = StateFile(file)
    load(memory)
    save(memory, "a")
    save_records(memory, as_known(node_record("n1")), {"node/n1"})
    size = file.stat().st_size
    for number in range(2, 3 * COMPACT_RECORDS_MIN):
        save_records(memory, as_known(node_record("n1", number)), {"node/n1"})
    assert file.stat().st_size < (COMPACT_RECORDS_MIN + 10) * size
    memory.close()
    again = StateFile(file)
    assert len(load(again)) == 1
    assert again.records() == as_known(node_record("n1", 3 * COMPACT_RECORDS_MIN - 1))
    again.close()


def test_a_torn_end_is_dropped(file: Path, caplog: pytest.LogCaptureFixture) -> None:
    memory = StateFile(file)
    load(memory)
    save(memory, "a")
    whole = file.stat().st_size
    save(memory, "b")
    memory.close()
    for size in range(whole + 1, file.stat().st_size):
        torn = file.with_name(f"torn-{size}")
        torn.write_bytes(file.read_bytes()[:size])
        with caplog.at_level(logging.WARNING):
            assert loaded(torn) == {"a": TaskState.RUNNING}
    assert "is incomplete" in caplog.text
    for tail, text in (bytes(4096), "incomplete from"), (b"\0\0\0\1crc!x", "corrupt starting at"):
        file.write_bytes(file.read_bytes()[:whole] + tail)
        assert loaded(file) == {"a": TaskState.RUNNING}
        assert caplog.messages[-1].startswith(f"{file} is {text} byte {whole}")


@settings(
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
    max_examples=50,
)
@given(st.integers(0, 10_000), st.integers(1, 255))
def test_damage_never_makes_up_a_task(file: Path, place: int, flip: int) -> None:
    memory = StateFile(file)
    load(memory)
    for task_id in "abc":
        save(memory, task_id)
    memory.close()
    data = bytearray(file.read_bytes())
    data[place % len(data)] ^= flip
    file.write_bytes(data)
    assert list(loaded(file)) in (["a", "b"], ["a"], [])
    file.unlink()


def test_the_file_stays_small(file: Path) -> None:
    memory = StateFile(file)
    load(memory)
    save(memory, "a")
    one = file.stat().st_size
    for _ in range(3 * COMPACT_RECORDS_MIN):
        save(memory, "a")
        assert file.stat().st_size <= (COMPACT_RECORDS_MIN + 2) * one
    memory.close()
    assert loaded(file) == {"a": TaskState.RUNNING}


def test_clearing_leaves_nothing(file: Path) -> None:
    memory = StateFile(file)
    load(memory)
    save(memory, "a")
    memory.clear()
    assert not file.exists()


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="no /dev/full")
def test_tasks_that_found_the_disk_full_are_written_later(file: Path) -> None:
    errors: list[OSError] = []
    memory = StateFile(file, errors.append)
    load(memory)
    save(memory, "a")
    descriptor, memory._descriptor = memory._descriptor, os.open("/dev/full", os.O_WRONLY)
    save(memory, "b")
    save(memory, "c")
    memory.forget("a")
    memory.forget("c")
    assert [error.strerror for error in errors] == ["No space left on device"] * 3
    assert loaded(file) == {"a": TaskState.RUNNING}

    os.close(memory._descriptor)
    memory._descriptor = descriptor
    list(memory.save_refused())
    memory.close()
    assert loaded(file) == {"b": TaskState.RUNNING}


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="no /dev/full")
def test_a_record_that_found_the_disk_full_is_written_with_the_next(file: Path) -> None:
    errors: list[OSError] = []
    memory = StateFile(file, errors.append)
    load(memory)
    memory.close()
    memory._descriptor = os.open("/dev/full", os.O_WRONLY)
    save_records(memory, as_known(node_record("n1")), {"node/n1"})
    assert [error.strerror for error in errors] == ["No space left on device"]
    os.close(memory._descriptor)
    memory._descriptor = os.open(file, os.O_WRONLY | os.O_APPEND)
    both = as_known(node_record("n1"), node_record("n2"))
    save_records(memory, both, {"node/n2"})
    memory.close()
    load(memory)
    assert memory.records() == both
    memory.close()


def test_a_large_file_is_compacted_in_parts_and_keeps_the_changes_in_between(file: Path) -> None:
    memory, status = StateFile(file), TaskStatus(state=TaskState.RUNNING)
    spec = TaskSpec(container_spec=ContainerSpec(env=("A=" + "a" * 1_000_000,)))
    load(memory)
    for number in range(12):
        memory.save(Task(id=f"t{number}", spec=spec), status)
    while not (new := file.with_name(file.name + NEW_SUFFIX)).exists():
        memory.save(Task(id="t0", spec=spec), status)
    assert new.stat().st_size < 2 * COPIED_BYTES_MAX
    memory.forget("t1")  # it has been copied
    save(memory, "t2", TaskState.FAILED)
    save(memory, "t11", TaskState.COMPLETE)
    assert not new.exists()
    assert file.stat().st_size < 13_000_000
    memory.close()
    kept = {f"t{number}": TaskState.RUNNING for number in range(12) if number != 1}
    assert loaded(file) == kept | {"t2": TaskState.FAILED, "t11": TaskState.COMPLETE}


def test_lost_entries_do_not_turn_encryption_off(file: Path) -> None:
    memory, node = StateFile(file), node_record("a")
    load(memory)
    save_records(memory, as_known(node), ["node/a"])
    size, sending = file.stat().st_size, as_known(replace(node, stage=TrafficStage.SENDING))
    save_records(memory, sending, ["node/a"])
    os.truncate(file, size)
    load(memory)
    assert memory.records() == sending
    save_records(memory, as_known(node), ["node/a"])
    assert StateFile.read(file).records() == as_known(node)
    memory.close()
