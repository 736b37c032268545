"""The record of swarm time, by tables."""

import math
from dataclasses import replace

import pytest

from common.model.swarm_time import Boot, ClockReading, Period, SwarmTime
from manager.cluster.clock import rules

TIME = SwarmTime(version=1, boots={"m1": Boot(id="a", at=1000), "m2": Boot(id="a", at=1000)})


def periods(*rows):
    return SwarmTime(
        periods=tuple(
            Period(began_at=at, offset_seconds=by, gap_seconds=gap) for at, by, gap in rows
        )
    )


def clock(error=0, delays=(0, 0, 0), boot_id="a"):
    """Of a node that has booted at 1000."""
    return rules.NodeClock(boot_id, 1000 + error, tuple(1000 + delay for delay in delays))


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        ([], [50, 150, 250]),
        ([(100, 600, None)], [50, 750, 850]),
        ([(100, -20, None)], [30, 130, 230]),
        ([(100, 600, None), (200, 0, None)], [50, 150, 250]),
        ([(100, -20, None), (200, 0, None)], [50, 150, 250]),
        ([(100, 600, None), (160, 0, None), (200, 0, 9)], [50, 150, 250]),
        ([(100, 0, 40), (200, -30, None)], [50, 120, 220]),
    ],
)
def test_calendar_times(later, expected):
    time = periods((60, 0, None), *later)
    assert [time.to_calendar(at) for at in (0, 50, 150, 250)] == [0, *expected]


@pytest.mark.parametrize(
    ("moment", "seconds", "expected"),
    [(0, 10, 20), (20, 40, 60), (20, 41, 101), (20, 200, 310), (80, 10, 110), (100, 10, 110)],
)
def test_neither_gaps_nor_forgotten_periods_count_towards_a_deletion(moment, seconds, expected):
    time = periods((10, 0, None), (100, 0, 40), (120, 999, None), (200, 0, 50))
    assert time.after_at_least(moment, seconds) == expected


def test_a_gap_never_counts_as_zero_towards_a_loss():
    time = periods((10, 0, None), (100, 0, 1), (200, 0, 50))
    assert [time.uncounted_seconds(*span) for span in ((0, 99), (0, 300), (100, 300))] == [0, 34, 0]


@pytest.mark.parametrize(
    ("boot_id", "boot_seconds", "wall", "now", "gap"),
    [
        ("a", 510, 9e9, 1510, None),
        ("a", 496, 0, 1496, None),
        ("a", 495, 1600, 1600, 100),
        ("b", 510, 1600, 1600, 100),
        ("b", 10, 5, 1500.001, 0.001),
    ],
)
def test_a_leader_continues_after_the_last_write(boot_id, boot_seconds, wall, now, gap):
    own = ClockReading(boot_id=boot_id, boot_seconds=boot_seconds, wall_seconds=wall)
    time = rules.continued(TIME, "m1", own, 1500)
    assert time.boots["m1"].at + boot_seconds == pytest.approx(now)
    assert time.periods[-1].gap_seconds == pytest.approx(gap)
    assert bool(time.boots["m2"].id) == (gap is None)


@pytest.mark.parametrize(
    ("errors", "offset"),
    [
        ([1.9], 0),
        ([2], 2),
        ([-600], -600),
        ([600, 0], 0),
        ([600, 60], 60),
        ([600, 0, 0], 0),
        ([600, 60, -60], 60),
        ([600, None, None], 0),
        ([-600, -60, None], -60),
        ([60, 60, -60, -60], 0),
    ],
)
def test_the_calendar_follows_most_managers(errors, offset):
    clocks = {key: clock(error) for key, error in enumerate(errors) if error is not None}
    workers = {f"w{number}": clock(9e6) for number in range(9)}
    time = rules.with_calendar(TIME, clocks | workers, range(len(errors)), 2000)
    assert (time.offset_seconds, time.boots) == (offset, TIME.boots)


@pytest.mark.parametrize(
    ("follower", "at"),
    [
        (clock(0, [9], "b"), 1000),
        (clock(600, [0.5], "b"), 1000.5),
        (clock(600, [1, 30]), 1000),
        (clock(600, [-3]), 997),
        (clock(600, [3] * 11), 1000),
        (clock(600, [3] * 12), 1003),
    ],
)
def test_slow_heartbeats_do_not_set_a_follower(follower, at):
    assert rules.with_boots(TIME, {"m2": follower}).boots["m2"] == Boot(id=follower.boot_id, at=at)


@pytest.mark.parametrize(
    ("stored", "error", "expected"), [(0, 4, 0), (0, 5, 5), (60, 62, 60), (60, 63, 63), (60, 1, 0)]
)
def test_small_changes_of_a_skew_are_not_stored(stored, error, expected):
    time = replace(TIME, skews={"w": stored} if stored else {})
    assert rules.with_skews(time, {"w": clock(error)}).skews.get("w", 0) == expected


@pytest.mark.parametrize("value", [math.nan, math.inf, -1, 1e300])
def test_absurd_readings_are_ignored(value):
    valid = ClockReading(boot_id="a", boot_seconds=1, wall_seconds=1)
    assert rules.with_reading(None, valid, 5)
    for fields in ({"boot_seconds": value}, {"wall_seconds": value}, {"boot_id": "a" * 65}):
        assert rules.with_reading(None, replace(valid, **fields), 5) is None


def test_the_record_is_bounded():
    time = TIME
    for number in range(100):
        time = rules.with_calendar(time, {"m1": clock(60 * number)}, ["m1"], number)
    time = rules.with_skews(time, {str(number): clock(-number) for number in range(999)})
    assert (len(time.periods), len(time.skews)) == (rules.PERIODS_MAX, rules.SKEWS_MAX)
