"""Shortens the interval of a pair while its data changes and its syncs are cheap. Pure."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from common.model.pair import PairTerms

SHORTEST_SHARE: Final = 0.3
"""Of the leader's interval."""
SYNCING_SHARE: Final = 0.25
FROZEN_SHARE: Final = 0.03
"""Of the time, at a shortened interval. Together they should cost a saturated service less than a tenth."""
SYNCS_KEPT: Final = 3


class SyncCost(NamedTuple):
    """One sync, as its target has seen it."""

    seconds: float
    has_changes: bool


def shortest_interval(terms: PairTerms) -> float:
    """The lower bound of ``next_interval``."""
    return terms.interval_seconds * (1.0 if terms.is_fixed else SHORTEST_SHARE)


def next_interval(terms: PairTerms, latest: Sequence[SyncCost], frozen_seconds: float) -> float:
    """From the start of one sync to that of the next. The median ignores a single slow one."""
    if not (seconds := sorted(sync.seconds for sync in latest if sync.has_changes)):
        return terms.interval_seconds
    usual = seconds[(len(seconds) - 1) // 2]
    wanted = max(shortest_interval(terms), usual / SYNCING_SHARE, frozen_seconds / FROZEN_SHARE)
    return min(terms.interval_seconds, wanted)
