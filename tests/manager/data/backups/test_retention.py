"""Which backups expire."""

import random
from dataclasses import replace
from types import SimpleNamespace

import pytest

from common.model.backup import (
    Backup,
    BackupOutcome,
    BackupPhase,
    BackupSpec,
    Retention,
    VolumeBackup,
)
from common.model.swarm_time import Period, SwarmTime
from manager.data.backups.retention import FAILED_KEPT, Garbage, expiring
from manager.store.state import State
from manager.store.watch import Changed

MONDAY = 1_704_067_200.0
"""2024-01-01 00:00 UTC."""
OUTCOMES = {"c": BackupOutcome.COMPLETE, "p": BackupOutcome.PARTIAL, "f": BackupOutcome.FAILED}


def backup(name: str) -> Backup:
    """``c30`` is a complete backup at hour 30. ``p30`` lacks the volume a, ``p30b`` the volume b."""
    lacking = "" if name[0] == "c" else "b" if name.endswith("b") else "a"
    volumes = tuple(
        VolumeBackup(name=one, series=one, error="down" * (one == lacking)) for one in "ab"
    )
    return Backup(
        id=name,
        repository="/backups",
        started_at=MONDAY + 3600 * float(name[1:].rstrip("b")),
        phase=BackupPhase.ENDED,
        outcome=OUTCOMES[name[0]],
        volumes=volumes,
    )


def kept(names: list[str], policy: Retention, timezone: str = "", periods=()) -> list[str]:
    state = State()
    state.put(1, [Changed(None, SwarmTime(periods=(Period(began_at=0), *periods)))])
    state.put(1, [Changed(None, backup(name)) for name in names])
    gone = {one.id for one in expiring(state, BackupSpec(retention=policy, timezone=timezone))}
    return [name for name in names if name not in gone]


CASES = {
    "without a policy all are kept": ("c1 c2 p3", Retention(), "c1 c2 p3"),
    "the last ones": ("c1 c2 c3", Retention(last=2), "c2 c3"),
    "the newest of each day": ("c1 c23 c24 c30 c99", Retention(daily=3), "c23 c30 c99"),
    "all of the last 48 hours": ("c1 c2 c3 p4 c49 c50", Retention(daily=1), "c3 p4 c49 c50"),
    "days without a backup do not count": ("c1 c25 c500", Retention(daily=2), "c25 c500"),
    "weeks begin on Monday": ("c1 c167 c168 c300", Retention(weekly=2), "c167 c300"),
    "months": ("c1 c743 c744 c800", Retention(monthly=2), "c743 c800"),
    "the rules add up": ("c1 c167 c168 c300", Retention(last=2, weekly=2), "c167 c168 c300"),
    "failed backups displace nothing": ("c1 f2 f3", Retention(last=1), "c1 f2 f3"),
    "partial backups displace no complete one": ("c1 c2 p3 p4", Retention(last=1), "c2 p4"),
    "the last snapshot of a volume stays": ("c1 p2b p3 p4", Retention(last=1), "c1 p2b p4"),
}


@pytest.mark.parametrize(("names", "policy", "expected"), CASES.values(), ids=CASES)
def test_the_policy(names: str, policy: Retention, expected: str) -> None:
    assert kept(names.split(), policy) == expected.split()


LEAPS = {
    "a year costs no month": ("c1 c744 c9600", 750, 9600, Retention(monthly=2), "c1 c744 c9600"),
    "nor one of the last": ("c1 c2 c3 c9000", 4, 9000, Retention(last=2), "c2 c3 c9000"),
    "two days cost no day": ("c1 c25 c74", 26, 74, Retention(daily=2), "c1 c25 c74"),
    "the policy continues": ("c1 c25 c9000 c9048", 26, 9000, Retention(daily=2), "c9000 c9048"),
    "a leap ages no backup": ("c1 c2 c3 c9000", 4, 9000, Retention(daily=1), "c1 c2 c3 c9000"),
    "an ordinary reboot": ("c1 c25 c73", 25, 48, Retention(daily=2), "c25 c73"),
}


@pytest.mark.parametrize(("names", "off", "on", "policy", "expected"), LEAPS.values(), ids=LEAPS)
def test_a_clock_that_is_ahead_after_a_reboot(names, off, on, policy, expected) -> None:
    gap = Period(began_at=MONDAY + on * 3600, gap_seconds=(on - off) * 3600)
    assert kept(names.split(), policy, periods=(gap,)) == expected.split()


def test_days_are_those_of_the_time_zone() -> None:
    names = ["c22", "c23", "c30", "c99"]
    assert kept(names, Retention(daily=3), "Europe/Berlin") == ["c22", "c30", "c99"]


def test_frequent_backups_are_thinned_out_to_one_an_hour() -> None:
    names, left = [f"c{quarter / 4:g}" for quarter in range(4 * 60)], []
    for name in names:
        left = kept([*left, name], Retention(daily=1))
    assert left == [*(f"c{hour}" for hour in range(12, 48)), *names[-50:]]


def test_only_the_last_failures_are_recorded() -> None:
    names = [f"f{hour}" for hour in range(30)]
    assert kept(names, Retention()) == names[-FAILED_KEPT:]


@pytest.mark.parametrize("seed", range(30))
def test_deciding_again_changes_nothing_and_the_newest_complete_backup_stays(seed: int) -> None:
    rng = random.Random(seed)
    names = [
        rng.choice(("c{}", "p{}", "p{}b", "f{}")).format(hour)
        for hour in sorted(rng.sample(range(3000), 60))
    ]
    policy = replace(
        Retention(), **{name: rng.randrange(3) for name in ("last", "daily", "weekly", "monthly")}
    )
    once = kept(names, policy)
    assert kept(once, policy) == once
    assert [name for name in names if name[0] == "c"][-1] in once


@pytest.mark.parametrize(
    ("days", "offset", "gap", "removed"),
    [(6, 0, 0, []), (8, 0, 0, ["s"]), (6, 365, 0, []), (371, 0, 365, []), (373, 0, 365, ["s"])],
)
def test_a_leap_does_not_age_the_snapshot_of_an_unknown_backup(days, offset, gap, removed) -> None:
    snapshot = SimpleNamespace(id="s", time=MONDAY, tags=("backup=unknown",))
    leap = Period(
        began_at=MONDAY + (1 + gap) * 86400, offset_seconds=offset * 86400, gap_seconds=gap * 86400
    )
    garbage = Garbage([], SwarmTime(periods=(Period(began_at=0), leap)), MONDAY + days * 86400)
    assert garbage.among("a", [snapshot]) == removed
