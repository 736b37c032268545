"""Tests whether new tasks answer with more server errors than old ones. Pure.

The test is stratified by time: each interval's new responses are compared with the old ones of the same interval, so an
outage of both cancels out, however the traffic shifts between them. An interval without old responses is compared with
the latest ones before it.
"""

import math
from collections.abc import Sequence
from functools import reduce
from typing import Final, NamedTuple

from manager.autoscaling.view import BASELINE_RESPONSES, RESPONSES_MIN, Interval, Responses

ERRORS_MIN: Final = 8
"""Fewer do not fail: the normal approximation does not hold for them."""
STANDARD_ERRORS: Final = 3.5
"""The margin of a failure. It is far above the usual 1.64, because the test is repeated with every report."""
ENDED_OUTAGE_CHANCE: Final = 0.001
"""An outage has ended if a steady rate is this much less likely than a drop."""


class Comparison(NamedTuple):
    """The new responses beside their baseline."""

    new: Responses
    old: Responses
    excess: float = 0.0
    """By how much the new share of errors exceeds the old one, which is 0 without old responses."""
    margin: float = 0.0
    """How much of that chance could explain."""

    def fails(self, limit: float) -> bool:
        """Whether the excess is above the limit, beyond chance."""
        return self.new.errors >= ERRORS_MIN and self.excess - self.margin > limit

    def passes(self, limit: float) -> bool:
        """Whether enough responses are within the limit."""
        return self.new.total >= RESPONSES_MIN and self.excess <= limit


def compare(intervals: Sequence[Interval], *, is_final: bool = False) -> Comparison:
    """The margins of both sides are combined as in Newcombe's interval for a difference of proportions.

    A few old responses without an error are no certainty, so they are smoothed while more may come. When the comparison
    ``is_final`` they are not: such a baseline would excuse any release, which not even a missing one does.
    """
    new = reduce(Responses.plus, (one.new for one in intervals), Responses())
    if not new.total:
        return Comparison(new, Responses())
    rate = new.errors / new.total
    margin = rate - wilson_lower_bound(rate, new.total)
    weighted = _weighted_baseline(intervals)
    if not weighted:
        return Comparison(new, Responses(), rate, margin)
    whole = sum(weight for weight, _ in weighted)
    old_rate = sum(weight * one.errors / one.total for weight, one in weighted) / whole
    effective_size = whole**2 / sum(weight**2 / one.total for weight, one in weighted)
    assumed = old_rate if is_final else (old_rate * effective_size + 1) / (effective_size + 2)
    old_margin = STANDARD_ERRORS * math.sqrt(max(assumed * (1 - assumed), 0) / effective_size)
    old = reduce(Responses.plus, (one for _, one in weighted))
    return Comparison(new, old, rate - old_rate, math.hypot(margin, old_margin))


def _weighted_baseline(intervals: Sequence[Interval]) -> list[tuple[float, Responses]]:
    """Old responses, each with the number of new ones that it is compared with."""
    olds: list[Responses] = []
    weights: list[float] = []
    for old, new, _ in intervals:
        if old.total:
            olds.append(old)
            weights.append(new.total)
            continue
        first = _start_of_latest(olds)
        total = sum(one.total for one in olds[first:])
        for place in range(first, len(olds)):
            weights[place] += new.total * olds[place].total / total
    return [pair for pair in zip(weights, olds, strict=True) if pair[0]]


def _start_of_latest(olds: Sequence[Responses]) -> int:
    """The index from which they show how the old tasks did at the end.

    Good times must not dilute an outage that has just begun, and one that has ended must not excuse the new tasks.
    """
    first, _ = _sample_before(olds, len(olds))
    return first + start_of_recovery(olds[first:])


def _sample_before(periods: Sequence[Responses], end: int) -> tuple[int, Responses]:
    """The first index and the sum of the fewest periods before ``end`` that show an error rate."""
    first, total, errors = end, 0, 0
    while first and total < BASELINE_RESPONSES and errors < ERRORS_MIN:
        first -= 1
        total, errors = total + periods[first].total, errors + periods[first].errors
    return first, Responses(total, errors)


def start_of_recovery(periods: Sequence[Responses]) -> int:
    """The index of the first period after an outage that has ended within the last baseline, or 0."""
    total = errors = 0
    for first in range(len(periods) - 1, 0, -1):
        total, errors = total + periods[first].total, errors + periods[first].errors
        if periods[first - 1].errors:
            _, before = _sample_before(periods, first)
            if _has_dropped(before, Responses(total, errors)):
                return first
        if total >= BASELINE_RESPONSES:
            break
    return 0


def _has_dropped(before: Responses, after: Responses) -> bool:
    """A likelihood-ratio test of two Poisson rates against a steady one."""
    if after.errors * before.total >= before.errors * after.total:
        return False
    steady = (before.errors + after.errors) / (before.total + after.total)
    log_ratio = sum(
        part.errors * math.log(steady * part.total / part.errors)
        for part in (before, after)
        if part.errors
    )
    return log_ratio < math.log(ENDED_OUTAGE_CHANCE)


def wilson_lower_bound(rate: float, size: int) -> float:
    """The lowest true rate that chance could have turned into this one."""
    spread = STANDARD_ERRORS**2 / size
    root = math.sqrt(spread * rate * (1 - rate) + spread**2 / 4)
    return (rate + spread / 2 - root) / (1 + spread)
