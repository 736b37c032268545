import pytest

from manager.raft.settings import RaftSettings
from manager.raft.snapshot.create import is_due, is_due_early

SETTINGS = RaftSettings(snapshot_entries=100, snapshot_bytes=1000)
DUE = {
    "nothing new": (0, 0, 0, False),
    "a little": (99, 999, 0, False),
    "enough entries": (100, 100, 0, True),
    "enough bytes": (1, 1000, 0, True),
    "enough entries beside a snapshot that is not much larger": (100, 250, 1000, True),
    "few bytes beside a large snapshot": (100, 249, 1000, False),
    "four times as many entries": (400, 1, 10**9, True),
    "four times as many bytes": (1, 4000, 10**9, True),
}


@pytest.mark.parametrize(("entries", "size", "last", "expected"), DUE.values(), ids=DUE.keys())
def test_when_a_snapshot_is_due(entries: int, size: int, last: int, expected: bool) -> None:
    assert is_due(entries, size, last, SETTINGS) is expected


EARLY = RaftSettings(early_snapshot_bytes=100, early_snapshot_seconds=30)
DUE_EARLY = {
    "a small log": (99, 0, 60, False),
    "the first snapshot": (100, 0, 30, True),
    "the last snapshot is recent": (1000, 10, 29, False),
    "the log is less than twice the state": (999, 500, 60, False),
    "the log is twice the state": (1000, 500, 60, True),
}


@pytest.mark.parametrize(("size", "last", "age", "expected"), DUE_EARLY.values(), ids=DUE_EARLY)
def test_when_a_small_state_gets_a_snapshot(size, last, age, expected):
    assert is_due_early(size, last, age, EARLY) is expected
