"""A followed log resumes without a lost or a repeated line."""

from collections.abc import Sequence
from itertools import product

import pytest

from common.protocol.messages import LogLine
from manager.dispatcher.logbroker.positions import GROUPS_MAX, Positions

BEGAN_NS = 100


def write(at_ns: int, letters: str, task_id: str = "a") -> list[LogLine]:
    """A line for each letter, all with one timestamp."""
    return [
        LogLine(task_id=task_id, stream="stdout", at=at_ns / 1e9, at_ns=at_ns, data=one.encode())
        for one in letters
    ]


def replay(positions: Positions, log: Sequence[LogLine]) -> list[LogLine]:
    """What a node sends after an interruption."""
    return [
        line
        for task_ids, since_ns in positions.resume(sorted({line.task_id for line in log}))
        for line in log
        if line.task_id in task_ids and line.moment_ns >= since_ns
    ]


LOGS = {
    "lines of one write": (write(1, "abc") + write(2, "d") + write(3, "ef"), -1),
    "equal lines": (write(1, "aaa") + write(2, "aa"), -1),
    "a tail that begins within a write": (write(1, "abcd") + write(2, "ee"), 4),
    "a tail within one write": (write(1, "abcde"), 3),
    "a tail whose line occurs earlier in its write": (write(1, "abaca"), 1),
}


@pytest.mark.parametrize(("log", "tail"), LOGS.values(), ids=LOGS)
def test_two_interruptions_anywhere_change_nothing(log: list[LogLine], tail: int) -> None:
    wanted, later = log[-tail:] if tail > 0 else log, write(200, "yz")
    for first, second in product(range(1, len(wanted) + 1), range(len(log + later) + 1)):
        positions = Positions(["a"], 0, BEGAN_NS, tail)
        got = list(filter(positions.accept, wanted[:first]))
        got += filter(positions.accept, replay(positions, log + later)[:second])
        got += filter(positions.accept, replay(positions, log + later))
        assert got == wanted + later, (first, second)


def test_it_resumes_after_the_clock_was_set_back() -> None:
    log = write(50, "a") + write(10, "b") + write(11, "c") + write(51, "d")
    positions = Positions(["a"], 0, BEGAN_NS, -1)
    assert all(map(positions.accept, log[:2]))
    assert list(filter(positions.accept, replay(positions, log))) == log[2:]


def test_it_resumes_when_the_last_line_was_rotated_out() -> None:
    positions, rest = Positions(["a"], 0, BEGAN_NS, -1), write(5, "xy")
    assert all(map(positions.accept, write(1, "ab")))
    assert list(filter(positions.accept, replay(positions, rest))) == rest


def test_a_shared_request_brings_no_line_from_before_the_tail() -> None:
    quiet = [f"q{number}" for number in range(GROUPS_MAX)]
    positions = Positions(["a", *quiet], 0, BEGAN_NS, 0)
    log = write(10, "a")
    assert positions.accept(log[0])
    log += [line for task_id in quiet for line in write(20, "x", task_id)]
    assert not any(map(positions.accept, replay(positions, log)))


def test_a_later_task_is_read_whole_although_its_clock_is_behind() -> None:
    positions, log = Positions([], 0, BEGAN_NS, 0), write(BEGAN_NS - 1, "ab")
    assert list(filter(positions.accept, replay(positions, log))) == log


def test_a_task_without_a_line_resumes_by_the_clock_of_its_node():
    positions = Positions("ab", 0, 500 * 10**9, 0, {"a": -120, "b": 0}.get)
    log = [*write(379 * 10**9, "x"), *write(381 * 10**9, "y"), *write(499 * 10**9, "z", "b")]
    assert [line.data for line in replay(positions, log) if positions.accept(line)] == [b"y"]
