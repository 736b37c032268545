"""The choice of a point when the stack has been rewound before, or has lost points."""

from dataclasses import replace

from manager.data.rewinds.points import Selector, chosen
from manager.data.standbys.warnings import dropped_points
from tests.support.rewind_operator import BEFORE_2, compose


def test_a_time_just_after_a_rewind_does_not_bring_back_what_it_gave_up(released):
    site, operator = released(compose(1), compose(2))
    assert operator.rewind(BEFORE_2)
    at = site.state.time.to_calendar(site.release.point.at)
    # The point before the rewind, its target, and then the first point of the rewound data.
    for seconds, release in ((1, 2), (2.5, 1), (3.5, 3)):
        assert chosen(site.state, "shop", Selector(at=at + seconds)).period.release == release


def test_an_undo_after_a_cancelled_rewind_does_not_undo_an_earlier_one(released):
    _, operator = released(compose(1), compose(2))
    undo = "stack rewind -y --undo shop"
    assert operator.rewind(BEFORE_2)
    assert not operator.rewind(BEFORE_2, lambda: operator.command(undo), "staging")
    assert "has changed nothing" in operator.refusal(undo)


def test_dropped_points_are_reported_until_they_would_have_expired(released):
    site, _ = released()
    standby = replace(site.standby, target=replace(site.standby.target, points_dropped_at=100.0))
    assert "restore points 1m ago" in dropped_points(site.state, standby, 160)
    assert not dropped_points(site.state, standby, 100 + 86400)
