"""The verdicts and the table of ``./test.sh apps``."""

import pytest

from integration.apps.judge import PowerCut, verdict
from integration.apps.report import Row
from integration.apps.writes import Ledger, Write, downtime, span

CUT = PowerCut(after=400, before=401)


def write(kind, began, *, is_acknowledged=True):
    return Write(kind, f"{kind}-{began}", began, began + 0.5, is_acknowledged)


def test_a_power_cut_may_lose_the_last_writes():
    lost = [write("post", 392), write("attachment", 399)]
    kept = [write("post", 390), write("attachment", 392.2), write("post", 440)]
    assert verdict(lost, kept, [], CUT).faults == []
    assert span(lost) == 7.5


@pytest.mark.parametrize(
    ("lost", "kept", "cut", "fault"),
    [
        ([392], [], None, "lost without a power cut: post-392"),
        ([392, 440], [], CUT, "lost without a power cut: post-440"),
        ([392], [395], CUT, "not from one instant: post-392 is lost, but not post-395"),
        ([50, 399.5], [], CUT, "lost 350 s of writes, more than the accepted loss"),
    ],
)
def test_other_losses_are_faults(lost, kept, cut, fault):
    lost, kept = ([write("post", began) for began in times] for times in (lost, kept))
    assert verdict(lost, kept, [], cut).faults == [fault]


def test_an_attachment_always_needs_its_file():
    last = write("attachment", 399, is_acknowledged=False)
    assert verdict([], [last], [last], CUT).faults == [
        "attachment-399 is listed, but its files are missing or wrong"
    ]


def test_a_repository_may_be_damaged_only_if_its_creation_was_interrupted():
    repository, later = write("repository", 390), write("issue", 392)
    interrupted = verdict([later], [repository], [repository], CUT)
    assert (len(interrupted.faults), len(interrupted.notes)) == (0, 1)
    assert verdict([], [repository, later], [repository], CUT).faults
    assert verdict([], [repository], [repository], None).faults


def test_a_write_that_raises_is_not_acknowledged():
    ledger = Ledger()
    with ledger.write("post"):
        pass
    with pytest.raises(TimeoutError), ledger.write("post"):
        raise TimeoutError
    assert [one.name for one in ledger.writes()] == ["post-1", "post-2"]
    assert [one.name for one in ledger.acknowledged()] == ["post-1"]


def test_downtime_is_the_longest_gap():
    writes = [write("post", began) for began in (1, 100, 101, 135, 136)]
    assert downtime(writes, 99, 140) == 34
    assert downtime(writes, 136, 200) == 63.5


def test_the_table_marks_a_missed_promise():
    row = Row("lose m1", "gitea", downtime=50, lost=9, span=8, allowance=0)
    assert row.cells()[2:7] == ("50.0 s", "40 s MISSED", "9", "8.0 s", "15 s")
    assert row._replace(allowance=15).cells()[2:7] == ("50.0 s", "55 s", "9", "8.0 s", "30 s")
