"""The time between the routine syncs of a pair."""

import math
from dataclasses import replace
from types import SimpleNamespace

import pytest

from common.model.pair import PROTECTED_FROZEN_SHARE_MAX, PairTerms
from worker.volumes.standbys.pair_interval import SyncCost, next_interval
from worker.volumes.standbys.pair_source import PairSource

TERMS = PairTerms(id="p", interval_seconds=10)
CHEAP, SLOW = SyncCost(0.5, has_changes=True), SyncCost(2.0, has_changes=True)
IDLE = SyncCost(0.01, has_changes=False)
CASES = {
    "no sync yet": (TERMS, [], 0, 10),
    "cheap syncs": (TERMS, [CHEAP] * 3, 0.05, 3),
    "one slow sync": (TERMS, [CHEAP, CHEAP, SLOW], 0.05, 3),
    "slow syncs": (TERMS, [CHEAP, SLOW, SLOW], 0.05, 8),
    "syncs without changes do not make it look cheap": (TERMS, [IDLE, IDLE, SLOW], 0, 8),
    "long freezes": (TERMS, [CHEAP], 0.18, 6),
    "a gap between writes": (TERMS, [CHEAP, IDLE, IDLE], 0, 3),
    "at rest": (TERMS, [IDLE] * 3, 0, 10),
    "a service's own interval": (replace(TERMS, is_fixed=True), [CHEAP], 0, 10),
    "a larger accepted loss": (replace(TERMS, interval_seconds=120), [CHEAP], 0, 36),
    "the source reports an endless freeze": (TERMS, [CHEAP], math.inf, 10),
    "the source reports no number": (TERMS, [CHEAP], math.nan, 3),
}


@pytest.mark.parametrize("case", CASES)
def test_next_interval(case):
    *arguments, expected = CASES[case]
    assert next_interval(*arguments) == pytest.approx(expected)


@pytest.mark.parametrize("freezes", [[0.1], [2.0], [5.0, 0, 0, 0]])
def test_a_target_that_asks_without_a_pause_stays_within_the_share_of_freezes(freezes):
    now = 0.0
    source = PairSource("s", lambda: None, bool, SimpleNamespace(monotonic=lambda: now))
    for seconds in freezes * 1000:
        source.begin_sync(())
        source.end_sync(seconds)
        now += source.wait_seconds(TERMS)
    assert 1000 * sum(freezes) / now == pytest.approx(PROTECTED_FROZEN_SHARE_MAX, rel=0.01)
