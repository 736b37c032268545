"""What an agent finds out about the disk that it keeps everything on."""

import asyncio
import os
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.fake_clock import FakeClock
from worker.agent.disk import (
    ALMOST_FULL,
    ANSWER_SECONDS_MAX,
    LOOK_SECONDS,
    NO_ANSWER,
    Disk,
    is_almost_full,
    probe_disk,
)

GIB = 1 << 30
BLOCK = 4096
DATA = Path("/data")


def space(size: int, free: int, inodes: int = 0, free_inodes: int = 0) -> os.statvfs_result:
    """A file system of so many bytes."""
    blocks, left = size // BLOCK, free // BLOCK
    return os.statvfs_result(
        (BLOCK, BLOCK, blocks, left, left, inodes, free_inodes, free_inodes, 0, 255)
    )


SPACES: dict[str, tuple[os.statvfs_result, bool, bool]] = {
    "a large disk with little more than a gibibyte": (space(900 * GIB, GIB + BLOCK), False, False),
    "a large disk with less": (space(900 * GIB, GIB - BLOCK), False, True),
    "a small disk with more than a twentieth": (space(2 * GIB, GIB // 8), False, False),
    "a small disk with less than that": (space(2 * GIB, GIB // 16), False, True),
    "one that was almost full is so until there is twice as much": (
        space(900 * GIB, 2 * GIB - BLOCK),
        True,
        True,
    ),
    "and then no more": (space(900 * GIB, 2 * GIB), True, False),
    "no inodes left": (space(9 * GIB, 8 * GIB, 1000, 5), False, True),
    "enough inodes": (space(9 * GIB, 8 * GIB, 1000, 10), False, False),
}


@pytest.mark.parametrize(("found", "had_fault", "expected"), SPACES.values(), ids=SPACES)
def test_is_almost_full(found: os.statvfs_result, *, had_fault: bool, expected: bool) -> None:
    assert expected is is_almost_full(found, had_fault=had_fault)


def test_a_disk_that_takes_a_block_is_well_and_keeps_nothing_of_it(tmp_path: Path) -> None:
    assert probe_disk(tmp_path, had_fault=False) in ("", ALMOST_FULL)  # as this machine's is
    assert [path.name for path in tmp_path.iterdir()] == ["reserve"]


def test_a_disk_that_cannot_be_written_to_says_why(tmp_path: Path) -> None:
    assert probe_disk(tmp_path / "gone", had_fault=False) == "No such file or directory"


async def until(is_so: Callable[[], bool]) -> None:
    """Waits for what a thread does."""
    async with asyncio.timeout(10):
        while not is_so():
            await asyncio.sleep(0.001)


async def test_tells_of_a_fault_once_and_when_it_is_over() -> None:
    clock, told, answers = FakeClock(), list[str](), [ALMOST_FULL, ALMOST_FULL, "", ""]
    asked: list[bool] = []

    def probe(directory: Path, had_fault: bool) -> str:
        assert directory == DATA
        asked.append(had_fault)
        return answers[len(asked) - 1]

    disk = Disk(DATA, clock, lambda: told.append(disk.fault), probe)
    async with disk.watched():
        for number in range(1, 5):
            await until(lambda: clock.next_at == clock.now() + LOOK_SECONDS)
            assert len(asked) == number
            if number < len(answers):
                await clock.advance(LOOK_SECONDS)
    assert told == [f"/data: {ALMOST_FULL}", ""]
    assert asked == [False, True, True, False]


async def test_at_rest_it_writes_rarely_unless_it_is_asked_or_a_flush_fails(tmp_path: Path) -> None:
    clock, written = FakeClock(), list[float]()

    def probe(_directory: Path, _had_fault: bool) -> str:
        written.append(clock.now() - began)
        return ""

    async def next_probe() -> None:
        await until(lambda: clock.next_at == clock.now() + 2)
        await clock.advance(2)
        await until(lambda: clock.next_at == clock.now() + 2)

    disk, began = Disk(tmp_path, clock, lambda: None, probe), clock.now()
    disk.is_at_rest, disk.interval_seconds = True, 2
    async with disk.watched():
        for _ in range(11):
            await next_probe()
        await disk.check()
        tmp_path.rmdir()
        await next_probe()
    assert written == [0, 20, 22, 24]


async def test_a_disk_that_does_not_answer_is_faulty_until_it_does() -> None:
    clock, gate, told = FakeClock(), threading.Event(), list[str]()

    def probe(_directory: Path, _had_fault: bool) -> str:
        gate.wait(10)
        return ""

    disk = Disk(DATA, clock, lambda: told.append(disk.fault), probe)
    async with disk.watched():
        await clock.advance(ANSWER_SECONDS_MAX)
        assert disk.fault == f"/data: {NO_ANSWER}"
        gate.set()
        await until(lambda: not disk.fault)
    assert told == [f"/data: {NO_ANSWER}", ""]
