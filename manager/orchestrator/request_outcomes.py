"""Weighs what became of the requests to new and old tasks: answered, failed, abandoned or still waiting. Pure.

Failed and abandoned requests are compared as rates (``error_rate``). Waiting ones are a backlog, which Little's law
relates to the arrival rate: long polls fill it up to the level that the old tasks had, and hangs beyond any level. So
new tasks fail above that level, and do not pass while their backlog grows.
"""

import math
from collections.abc import Iterable, Sequence
from functools import reduce
from itertools import accumulate
from typing import Final, NamedTuple

from common.protocol.load_messages import REPORT_SECONDS
from manager.autoscaling.view import BASELINE_RESPONSES, RESPONSES_MIN, Interval, Responses
from manager.orchestrator.error_rate import (
    ERRORS_MIN,
    STANDARD_ERRORS,
    compare,
    start_of_recovery,
    wilson_lower_bound,
)

HANG_SECONDS: Final = 10.0
"""A shorter wait is slowness, as of a task that has just started."""
LONG_POLL_SECONDS: Final = 60.0
"""It takes the place of ``HANG_SECONDS`` without a baseline."""
ABANDONED_WITHOUT_BASELINE: Final = 0.2
"""Clients leave for reasons of their own, so without a baseline this share neither passes nor fails."""
TREND_INTERVALS: Final = 10
"""The growth of a backlog is measured over these, or over the later half of fewer."""
BACKLOG_INTERVALS: Final = 15
"""The old tasks' level is their peak in these."""
FEW_MIN: Final = 3
"""The requests that fail a release if hardly any other is answered."""
FEW_CHANCE: Final = 0.01
OUTAGE_REQUESTS: Final = 10
"""The latest requests of a side that show whether it is down."""
OUTAGE_ERRORS, OUTAGE_ANSWERS = 0.5, 0.1
"""A side is down if a larger share of its requests fails, or a smaller one is answered."""
NO_REQUESTS: Final = "the new tasks got no requests"


class Outcomes(NamedTuple):
    """What the requests so far say about the new tasks."""

    limit: float
    new: Responses
    counts: str
    """Of both sides, for messages."""
    has_baseline: bool
    fails: bool
    passes: bool
    is_within_limit: bool
    """Also if the requests are too few to pass."""
    depends_on_unverified: bool
    """They would exceed the limit if the gRPC calls with an unknown status have failed."""
    depends_on_last_old: bool
    """They would fail against the old tasks' earlier requests, and no old task ran beside them."""
    lacks_answers: bool
    """The requests are not merely few: the backlog grows, or hardly any is answered."""
    is_in_outage: bool
    is_still_down: bool
    """In an outage, not even the very last new requests show a recovery."""
    seconds_since_outage: float
    old_is_worse: bool
    is_repair: bool
    """The new tasks have answered all their requests, however few, and the old ones failed their last."""


def outcomes_of(intervals: Sequence[Interval], limit: float, *, is_final: bool) -> Outcomes:
    """Requests up to the end of an outage of both sides prove nothing. ``is_final`` is that of ``compare``."""
    usable, outage_age, is_in_outage = _without_outages(intervals)
    news = [one.new for one in usable]
    new = _sum(news)
    errors = compare([_errors(one) for one in usable], is_final=is_final)
    abandoned = compare([_abandoned(one) for one in usable], is_final=is_final)
    room = limit - (max(errors.excess, 0) + max(abandoned.excess, 0))
    is_within_limit = room >= 0
    # What began to wait in an outage is no fault of the new tasks.
    waiting = new.waiting if outage_age == math.inf else min(new.waiting, new.begun - new.ended)
    backlog = _backlog(usable, new._replace(waiting=waiting), limit)
    lost = new.errors + new.abandoned + backlog.hanging
    is_down = lost + backlog.excess > 0 and (_is_down(new) or not new.answered)
    doubt = ABANDONED_WITHOUT_BASELINE if abandoned.old.total < RESPONSES_MIN else 0.0
    hangs = backlog.hanging >= (FEW_MIN if is_final else ERRORS_MIN)
    fails = (
        errors.fails(limit)
        or abandoned.fails(limit + doubt)
        or (hangs and backlog.hanging > limit * new.begun)
        or (is_final and is_down and _is_mostly_lost(new, lost, _baseline(usable)))
    )
    passes = errors.passes(limit) and is_within_limit and backlog.is_settled and not is_down
    olds = [one.old for one in intervals if any(one.old)]
    shown = _sum(one.new for one in intervals) if is_in_outage else new
    share = (shown.errors + shown.abandoned + backlog.hanging) / max(_requests(shown), 1)
    # Old tasks that have recovered from an outage are not worse for its errors.
    later = [one.old for one in intervals if any(one.old) and one.age_seconds < outage_age]
    has_recovered = not is_in_outage and any(one.answered for one in later)
    old_is_worse = shown.answered > 0 and _is_worse(later if has_recovered else olds, share)
    is_outage_shown = is_in_outage or old_is_worse
    baseline = _latest(olds, OUTAGE_REQUESTS) if is_outage_shown else _baseline(usable)
    last = _latest([one.new for one in intervals], 1)
    lacks_answers = not passes and (is_down or backlog.is_growing)
    is_about_hangs = (fails or lacks_answers or is_in_outage) and not errors.fails(limit)
    return Outcomes(
        limit=limit,
        new=new,
        counts=_both_counts(shown, baseline, is_about_hangs=is_about_hangs),
        has_baseline=any(baseline),
        fails=fails,
        passes=passes,
        is_within_limit=is_within_limit,
        depends_on_unverified=new.unverified > max(room, 0) * _requests(new),
        depends_on_last_old=passes and _fails_against_earlier(usable, new, limit),
        lacks_answers=lacks_answers,
        is_in_outage=is_in_outage,
        is_still_down=is_in_outage and 2 * last.answered <= _requests(last),
        seconds_since_outage=outage_age,
        old_is_worse=old_is_worse,
        is_repair=new.answered > 0 and not lost and (old_is_worse or _fails_most(_latest(olds, 1))),
    )


def after_stored_outage(
    intervals: Sequence[Interval], found: Outcomes, stored: Responses, *, is_final: bool
) -> Outcomes:
    """For a leader that has seen no old request, of a service that was already failing ``stored``.

    Those counts may include other releases, so they only show an outage. They neither pass the new tasks nor
    prevent a rollback.
    """
    if not intervals or any(any(one.old) for one in intervals):
        return found
    before = Interval(stored, age_seconds=intervals[0].age_seconds + REPORT_SECONDS)
    outage = outcomes_of([before, *intervals], found.limit, is_final=is_final)
    if outage.seconds_since_outage == math.inf:
        return found
    counts = f"{found.counts}, but the service was failing before the update"
    return outage._replace(
        counts=counts if outage.is_in_outage else outage.counts,
        has_baseline=False,
        old_is_worse=False,
    )


def _sum(periods: Iterable[Responses]) -> Responses:
    return reduce(Responses.plus, periods, Responses())


def _requests(found: Responses) -> int:
    """Some may have begun before the period, and some end after it."""
    return max(found.begun, found.ended)


def _latest(periods: Sequence[Responses], count: int) -> Responses:
    """The fewest last periods that have so many requests, or all."""
    found = Responses(waiting=periods[-1].waiting if periods else 0)
    for one in reversed(periods):
        if _requests(found) >= count:
            break
        found = one.plus(found)
    return found


def _errors(interval: Interval) -> Interval:
    """Of the requests that began: few others end while long polls have only begun."""
    sides = (interval.old, interval.new)
    old, new = (Responses(max(one.begun, one.errors), one.errors) for one in sides)
    return Interval(old, new)


def _abandoned(interval: Interval) -> Interval:
    """Old ones are a share of those that ended, or a rise in traffic would dilute the abandoned long polls."""
    old, new, _ = interval
    return Interval(
        Responses(old.ended, old.abandoned), Responses(max(new.begun, new.abandoned), new.abandoned)
    )


def _is_mostly_lost(new: Responses, lost: int, old: Responses) -> bool:
    """The test for requests that are too few for ``compare``."""
    old_rate = (old.errors + old.abandoned) / max(old.ended, 1)
    return lost >= FEW_MIN and 2 * lost > _requests(new) and old_rate**lost < FEW_CHANCE


# ------------------------------------------------------------------------------------------ outages


def _fails_most(found: Responses) -> bool:
    return found.errors > OUTAGE_ERRORS * _requests(found)


def _is_silent(found: Responses) -> bool:
    count = _requests(found)
    return count >= FEW_MIN and found.answered < OUTAGE_ANSWERS * count


def _is_down(found: Responses) -> bool:
    return _fails_most(found) or _is_silent(found)


def _without_outages(intervals: Sequence[Interval]) -> tuple[Sequence[Interval], float, bool]:
    """The intervals that count, the age of the last one with both sides down, and whether they still are.

    What the old tasks did before the outage remains the baseline.
    """
    olds: list[Responses] = []
    news: list[Responses] = []
    are_olds_down: list[bool] = []
    last = None
    for place, (old, new, _) in enumerate(intervals):
        olds += [old] * bool(_requests(old))
        news += [new] * bool(_requests(new))
        are_olds_down.append(_is_down(_latest(olds, OUTAGE_REQUESTS)))
        if are_olds_down[-1] and _requests(new) and _is_down(_latest(news, OUTAGE_REQUESTS)):
            last = place
    if last is None:
        return intervals, math.inf, False
    # The interval in which the old tasks went down may have too few errors to show it.
    healthy = (place for place in range(last) if not any(are_olds_down[place : place + 2]))
    before = [intervals[place]._replace(new=Responses()) for place in healthy]
    usable = [*before, *intervals[last + 1 :]]
    lasts = are_olds_down[-1] and _is_down(_latest(news, OUTAGE_REQUESTS))
    return usable, intervals[last].age_seconds, lasts


def _fails_against_earlier(intervals: Sequence[Interval], new: Responses, limit: float) -> bool:
    """A partial outage in the old tasks' last seconds is their baseline, although it may have ended since."""
    lost = Responses(_requests(new), new.errors + new.abandoned)
    if sum(bool(one.old.begun and one.new.begun) for one in intervals) > 1:
        return False
    old = Responses()
    for one in intervals:
        if old.ended < BASELINE_RESPONSES:
            old = old.plus(one.old)
    earlier = Responses(old.ended, old.errors + old.abandoned)
    return compare([Interval(earlier, lost)], is_final=True).fails(limit)


def _is_worse(olds: Sequence[Responses], new_share: float) -> bool:
    """Whether the old tasks have lately failed a larger share of their requests."""
    for found in accumulate(reversed(_since_recovery(olds)), Responses.plus):
        failed, count = _failures(found), _requests(found)
        if failed >= FEW_MIN:
            share = failed / count
            if (share if _is_down(found) else wilson_lower_bound(share, count)) > new_share:
                return True
        if count >= BASELINE_RESPONSES:
            break
    return False


def _failures(found: Responses) -> int:
    return _requests(found) - found.answered if _is_silent(found) else found.errors


def _since_recovery(periods: Sequence[Responses]) -> Sequence[Responses]:
    """Without an outage that has ended, which says nothing about the tasks now."""
    failures = [Responses(_requests(period), _failures(period)) for period in periods]
    return periods[start_of_recovery(failures) :]


# ------------------------------------------------------------------------------------------ backlog


class _Backlog(NamedTuple):
    """The requests that wait at the new tasks."""

    excess: int = 0
    """Those above the old tasks' level."""
    hanging: int = 0
    """At least so many of these have waited too long."""
    is_settled: bool = True
    is_growing: bool = False


def _backlog(intervals: Sequence[Interval], new: Responses, limit: float) -> _Backlog:
    first = next((place for place, one in enumerate(intervals) if any(one.new)), None)
    if first is None:
        return _Backlog()
    own, olds = intervals[first:], [one for one in intervals if any(one.old)][-BACKLOG_INTERVALS:]
    excess = max(new.waiting - _usual_backlog(olds, own), 0)
    hang_age = (HANG_SECONDS if olds else LONG_POLL_SECONDS) + own[-1].age_seconds
    recent = sum(one.new.begun for one in own if one.age_seconds < hang_age)
    # A new leader has not seen when the first ones began.
    hanging = max(excess - recent, 0) if own[0].age_seconds >= hang_age else 0
    sums = list(accumulate((one.new for one in own), Responses.plus, initial=Responses()))
    # Each further task fills its own backlog, which need not be awaited again up to the usual level.
    ends = range(len(own), 0, -1) if excess <= limit * new.begun else (len(own),)
    is_settled = any(_is_level(sums, end, limit) for end in ends)
    begun, ended = _trend(sums, len(own))
    is_large = begun - ended >= ERRORS_MIN or excess >= FEW_MIN
    is_growing = not is_settled and is_large and begun - ended > limit * begun
    return _Backlog(excess, hanging, is_settled, is_growing)


def _usual_backlog(olds: Sequence[Interval], own: Sequence[Interval]) -> int:
    """The most that the old tasks would have at the new tasks' arrival rate, with a margin for chance."""
    if not olds:
        return 0
    new_rate = max(_arrival_rate(own), _arrival_rate(own[-BACKLOG_INTERVALS:]))
    ratio = new_rate / _arrival_rate(olds, is_old=True)
    expected = ratio * max(one.old.waiting for one in olds)
    return math.ceil(expected + STANDARD_ERRORS * math.sqrt(expected * (1 + ratio)))


def _arrival_rate(intervals: Sequence[Interval], *, is_old: bool = False) -> float:
    """Never 0: requests may wait that began before these intervals."""
    begun = sum((one.old if is_old else one.new).begun for one in intervals)
    return max(begun, 1) / (intervals[0].age_seconds - intervals[-1].age_seconds + REPORT_SECONDS)


def _trend(sums: Sequence[Responses], end: int) -> tuple[int, int]:
    """The requests that began and ended lately. Unlike ``waiting``, these lose nothing in a reload of HAProxy."""
    start = max(end // 2, end - TREND_INTERVALS)
    return sums[end].begun - sums[start].begun, sums[end].ended - sums[start].ended


def _is_level(sums: Sequence[Responses], end: int, limit: float) -> bool:
    """Whether the backlog was within the limit, or had stopped growing while requests kept ending."""
    found = sums[end]
    if found.ended < RESPONSES_MIN:
        return False
    if found.begun - found.ended <= limit * found.begun:
        return True
    begun, ended = _trend(sums, end)
    is_long_enough = end * REPORT_SECONDS > HANG_SECONDS and 2 * ended >= RESPONSES_MIN
    return is_long_enough and begun - ended <= limit * begun


# ----------------------------------------------------------------------------------------- messages


def _baseline(intervals: Sequence[Interval]) -> Responses:
    """The old requests since the first new one, or the latest ones if those are few."""
    first = next((place for place, one in enumerate(intervals) if any(one.new)), len(intervals))
    count = sum(_requests(one.old) for one in intervals[first:])
    olds = [one.old for one in intervals if any(one.old)]
    recent = _latest(_since_recovery(olds), BASELINE_RESPONSES)
    return recent if _requests(recent) >= count else _latest(olds, count)


def _both_counts(new: Responses, old: Responses, *, is_about_hangs: bool) -> str:
    if not any(new):
        return NO_REQUESTS
    unanswered, count = new.abandoned + new.waiting, new.ended + new.waiting
    if is_about_hangs and unanswered > new.errors:
        what = f"left {unanswered} of {count} requests unanswered ({_unanswered(new)})"
        what, verb = what + f" and failed {new.errors}" * bool(new.errors), "failed "
    else:
        what, verb = f"failed {_counts(new)}", ""
    return f"the new tasks {what}, the old ones {verb + _counts(old) if any(old) else 'had none to compare'}"


def _unanswered(found: Responses) -> str:
    kinds = ((found.abandoned, "abandoned by their clients"), (found.waiting, "still waiting"))
    return " and ".join(f"{number} {what}" for number, what in kinds if number)


def _counts(found: Responses) -> str:
    count = max(found.ended + found.waiting, 1)
    more = _unanswered(found)
    return (
        f"{found.errors} of {count} requests ({found.errors / count:.1%}){more and f' with {more}'}"
    )
