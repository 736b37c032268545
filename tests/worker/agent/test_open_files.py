"""Which open files make a process a writer of a volume."""

import os
from pathlib import Path

import pytest

from worker.agent.open_files import writes_below

CASES = {
    "open for writing": ("data/table", os.O_WRONLY, True),
    "open for both": ("data/table", os.O_RDWR, True),
    "open for reading": ("data/table", os.O_RDONLY, False),
    "beside the volume": ("database", os.O_RDWR, False),
    "a FIFO": ("data/fifo", os.O_RDWR, False),
    "the directory": ("data", os.O_RDONLY, False),
}


@pytest.mark.parametrize(("name", "flags", "expected"), CASES.values(), ids=CASES)
def test_only_regular_files_open_for_writing_count(tmp_path: Path, name, flags, expected) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data/table").touch()
    (tmp_path / "database").touch()
    os.mkfifo(tmp_path / "data/fifo")
    descriptor = os.open(tmp_path / name, flags)
    try:
        assert writes_below([os.getpid()], (f"{tmp_path}/data/",)) is expected
    finally:
        os.close(descriptor)


def test_a_process_that_has_exited_writes_nothing() -> None:
    assert not writes_below([2**22 + 1], ("/",))
