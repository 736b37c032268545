"""Decides whether a service fails most of its requests, from the samples of all routers together. Pure.

Only requests are evidence: a service starts to fail by those that fail, and recovers by those that are answered.
"""

from collections import Counter
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate, takewhile
from typing import Final
from urllib.parse import quote

from common.metrics.requests import name_in_host
from common.metrics.series import INTERVAL_SECONDS
from common.model.routes import RouteFailure
from common.protocol.route_messages import (
    EXAMPLES_MAX,
    PATH_CHARACTERS_MAX,
    FailedRequests,
    ServiceResults,
)
from common.routes.hosts import patterns_of

JITTER_SECONDS: Final = 5.0
"""By how much the reports of one sampling time may differ in their arrival."""
MINUTE_SECONDS: Final = 3 * INTERVAL_SECONDS - JITTER_SECONDS
"""From the first to the last of the four samples that cover a minute."""
FAILING_SECONDS: Final = MINUTE_SECONDS + INTERVAL_SECONDS
"""One sample more: a failure fills only a part of its first and last, and a long poll may take a minute."""
OUTAGE_SAMPLES, OUTAGE_SHARE = 4, 0.9
"""If requests have failed for this share of the minute, that further sample is not needed."""
FAILURES_MIN: Final = 4
MEMORY_SECONDS: Final = 16 * 60.0
"""It spans ``FAILURES_MIN`` uptime checks at intervals of five minutes."""
SUCCESSES_MIN, SUCCESSES_PER_FAILURE = 8, 3
"""A recovery needs both. A quarter of failures is well below the half that starts one, so it does not flap."""
REFRESH_SECONDS: Final = 300.0
"""Between two writes of a failure that lasts."""
NEWS_SECONDS: Final = 2 * INTERVAL_SECONDS - JITTER_SECONDS
"""The same if it has other statuses, or requests begin to succeed."""
NAMED_MAX: Final = 3
NO_RESPONSE: Final = "no response"
_STATUS_MAX, _GRPC_STATUS_MAX = 599, 16


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """The sum of the ``ServiceResults`` that arrived together. It has at least one request."""

    at: float
    served: int = 0
    refused: int = 0
    failed: int = 0
    stalled: int = 0
    stuck: int = 0
    unseen: int = 0
    examples: tuple[FailedRequests, ...] = ()

    @property
    def answered(self) -> int:
        """A 4xx is an answer."""
        return self.served + self.refused


def with_results(samples: Sequence[Sample], new: ServiceResults, now: float) -> list[Sample]:
    """The samples of ``MEMORY_SECONDS``, oldest first. Only the last minute keeps examples."""
    kept = [one for one in samples if now - one.at <= MEMORY_SECONDS]
    is_same = bool(kept) and now - kept[-1].at < INTERVAL_SECONDS - JITTER_SECONDS
    last = kept.pop() if is_same else Sample(at=now)
    if not is_same:
        kept = [
            one if now - one.at < FAILING_SECONDS else replace(one, examples=()) for one in kept
        ]
    examples = sorted((*last.examples, *new.examples), key=lambda one: -one.count)
    added = Sample(
        at=last.at,
        served=last.served + new.served,
        refused=last.refused + new.refused,
        failed=last.failed + new.failed,
        stalled=last.stalled + new.stalled,
        stuck=last.stuck + new.stuck,
        unseen=last.unseen + new.unseen,
        examples=tuple(examples[: 2 * EXAMPLES_MAX]),
    )
    return [*kept, added]


def checked(example: FailedRequests, hosts: Container[str]) -> FailedRequests:
    """With texts that are short and plain everywhere; "" for a host that is not one of ``hosts``, or below one."""
    path = quote(example.path[: PATH_CHARACTERS_MAX + 1], safe="/%", errors="replace")
    path = path.replace("~", "%7E") if path.startswith("/") else ""
    candidates = patterns_of(name_in_host(example.host))
    return FailedRequests(
        host=next((one for one in candidates if one in hosts), ""),
        path=path if len(path) <= PATH_CHARACTERS_MAX else f"{path[:PATH_CHARACTERS_MAX]}…",
        status=example.status if 0 <= example.status <= _STATUS_MAX else 0,
        grpc_status=example.grpc_status if 0 <= example.grpc_status <= _GRPC_STATUS_MAX else 0,
        count=max(example.count, 1),
    )


def failing_samples(samples: Sequence[Sample]) -> Sequence[Sample]:
    """The latest samples if they show that most requests fail; else none. A quiet site needs more time."""
    return _lasting(samples) or _outage(samples[-OUTAGE_SAMPLES:])


def _outage(minute: Sequence[Sample]) -> Sequence[Sample]:
    """The samples of one minute, if it is nearly filled with failures.

    The first and the last may be filled only in part, even without an answer. The rate of those between tells that.
    """
    if len(minute) < OUTAGE_SAMPLES or min(one.failed for one in minute) < FAILURES_MIN:
        return ()
    if not MINUTE_SECONDS <= minute[-1].at - minute[0].at < FAILING_SECONDS:
        return ()
    full = min(one.failed for one in minute[1:-1])
    shares = (one.failed / max(one.failed + one.answered + one.unseen, full) for one in minute)
    return minute if sum(shares) >= OUTAGE_SHARE * OUTAGE_SAMPLES else ()


def _lasting(samples: Sequence[Sample]) -> Sequence[Sample]:
    failed = stalled = answered = 0
    for count, first in enumerate(reversed(samples), 1):
        failed, stalled = failed + first.failed, stalled + first.stalled
        answered, seconds = answered + first.answered + first.unseen, samples[-1].at - first.at
        if failed >= FAILURES_MIN and seconds >= FAILING_SECONDS:
            # By the sums alone, the retries in a short outage could outweigh the rest of the minute.
            fails = [
                one.failed > (most := one.answered + one.unseen) or not most
                for one in samples[-count:]
            ]
            is_steady = fails[0] and fails[-1] and 2 * sum(fails) > count
            return samples[-count:] if is_steady and failed > answered else ()
        if (
            not answered
            and max(stalled, first.stuck) >= FAILURES_MIN
            and seconds >= FAILING_SECONDS
        ):
            return samples[-count:]
    return ()


def last_minute(samples: Sequence[Sample], now: float) -> list[Sample]:
    """Those of the last four sampling times."""
    return [one for one in samples if now - one.at < FAILING_SECONDS]


def is_serving(samples: Sequence[Sample], now: float) -> bool:
    """Whether the last minute has had a success, and few requests that failed or began to hang."""
    minute = last_minute(samples, now)
    return any(one.served for one in minute) and sum(map(_surplus, minute)) >= 0


def has_recovered(samples: Sequence[Sample], now: float) -> bool:
    """A static file may be served throughout a failure, and a few successes in a row may be luck."""
    surplus = accumulate(map(_surplus, reversed(samples)))
    return is_serving(samples, now) and any(one >= SUCCESSES_MIN for one in surplus)


def is_bad(sample: Sample) -> bool:
    """Whether more of its requests failed or hung than a recovery allows."""
    return _surplus(sample) < 0


def succeeding_since(samples: Sequence[Sample]) -> float | None:
    """The time of the first success after the last bad sample; None without one."""
    good = takewhile(lambda one: not is_bad(one), reversed(samples))
    return min((one.at for one in good if one.served), default=None)


def _surplus(sample: Sample) -> int:
    return sample.served - SUCCESSES_PER_FAILURE * (sample.failed + sample.stalled + sample.stuck)


def failure_of(service_id: str, samples: Sequence[Sample], to_wall: float) -> RouteFailure:
    """What to store. ``to_wall`` turns the times of samples into those since the epoch."""
    waiting = max(sum(one.stalled for one in samples), *(one.stuck for one in samples))
    failed = max(sum(one.failed for one in samples), waiting)
    examples = [example for one in samples for example in one.examples]
    statuses = _most_frequent((_status_text(one), one.count) for one in examples)
    return RouteFailure(
        id=service_id,
        since=_onset(samples[0]) + to_wall,
        last_failed_at=samples[-1].at + to_wall,
        failed=failed,
        requests=failed + sum(one.answered for one in samples),
        hosts=_most_frequent((one.host, one.count) for one in examples),
        statuses=statuses if any(one.failed for one in samples) else (NO_RESPONSE,),
        paths=_most_frequent((one.path, one.count) for one in examples),
    )


def _onset(first: Sample) -> float:
    """With steady traffic, the share of the answers tells how much of the first sample had passed."""
    bad = first.failed + first.stalled + first.stuck
    return first.at - INTERVAL_SECONDS * (1 - first.answered / max(first.answered + bad, 1))


def refreshed(stored: RouteFailure, new: RouteFailure) -> RouteFailure:
    """``stored`` itself unless it is worth a write."""
    is_better = (bool(new.paths) and not stored.paths) or new.routes != stored.routes
    has_changed = bool(new.statuses) and set(new.statuses) != set(stored.statuses)
    seconds = NEWS_SECONDS if has_changed else REFRESH_SECONDS
    is_due = new.last_failed_at - stored.last_failed_at >= seconds
    if not (is_due or is_better or stored.succeeding_since):
        return stored
    return replace(new, version=stored.version, created_at=stored.created_at, since=stored.since)


def _status_text(example: FailedRequests) -> str:
    if example.grpc_status:
        return f"gRPC status {example.grpc_status}"
    if not example.status:
        return NO_RESPONSE
    return str(example.status) if example.status >= 500 else f"{example.status} broken off"  # noqa: PLR2004 - 5xx


def _most_frequent(weighted: Iterable[tuple[str, int]]) -> tuple[str, ...]:
    counts = Counter[str]()
    for text, count in weighted:
        counts[text] += count
    return tuple(text for text, _ in counts.most_common() if text)[:NAMED_MAX]
