"""The recent failed, abandoned and slow requests of each service, in bounded memory."""

import threading
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from typing import Final, NamedTuple

from common.metrics.requests import (
    SLOW_SECONDS,
    LoggedRequest,
    Outcome,
    RequestQuery,
    hosts_for,
    name_in_host,
)

PER_KIND_MAX: Final = 200
"""Of one service and outcome, so that neither another service nor impatient clients displace its failures."""
TOTAL_MAX: Final = 5000
MICROSECONDS: Final = 1_000_000


class Entry(NamedTuple):
    """A request without its age."""

    id: int
    """The time of its end in microseconds, raised if need be to exceed all earlier ids."""
    request: LoggedRequest

    def aged(self, now: float) -> LoggedRequest:
        """The request as of now."""
        return replace(self.request, age_seconds=max(now - self.id / MICROSECONDS, 0.0))


def matcher(query: RequestQuery) -> Callable[[LoggedRequest], bool]:
    """The conditions of a query, except those on time."""
    services = None if query.services is None else frozenset(query.services)
    host, statuses = name_in_host(query.host), query.statuses
    return lambda request: (
        (services is None or request.service_id in services)
        and request.seconds >= query.slower_than
        and (not statuses or any(low <= request.status <= high for low, high in statuses))
        and (not host or host in hosts_for(request.host))
    )


class RecentRequests:
    """One thread adds, and any other may read."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._rings: dict[tuple[str, Outcome], deque[Entry]] = {}
        self._count = 0
        self._losses: dict[str | None, int] = {}
        """The id of the latest loss by service, oldest first. None stands for any service."""

    def add(self, entry: Entry) -> None:
        """Ignores a request that was answered in time."""
        request = entry.request
        if request.outcome is Outcome.ANSWERED and request.seconds < SLOW_SECONDS:
            return
        key = request.service_id, request.outcome
        with self._lock:
            self._rings.setdefault(key, deque()).append(entry)
            self._count += 1
            if len(self._rings[key]) > PER_KIND_MAX:
                self._evict(key)
            elif self._count > TOTAL_MAX:
                self._shrink()

    def note_loss(self, service_id: str | None, at: int) -> None:
        """Lines were dropped up to this id."""
        with self._lock:
            self._note_loss(service_id, at)

    def failures(self, service_id: str) -> list[Entry]:
        """Those of a service that failed or were abandoned."""
        with self._lock:
            kinds = Outcome.FAILED, Outcome.ABANDONED
            return [one for kind in kinds for one in self._rings.get((service_id, kind), ())]

    def select(self, query: RequestQuery, ids: range) -> tuple[list[Entry], bool]:
        """The entries that match, in no order, and whether some may have been lost."""
        with self._lock:
            entries = [one for ring in self._rings.values() for one in ring if one.id in ids]
            keys = self._losses if query.services is None else (None, *query.services)
            has_lost = any(self._losses.get(key, -1) >= ids.start for key in keys)
        matches = matcher(query)
        return [one for one in entries if matches(one.request)], has_lost

    def _shrink(self) -> None:
        """The longest rings give way. A tenth at once, so that the sorting is rare."""
        ranked = sorted(
            (place - len(ring), entry.id, key)
            for key, ring in self._rings.items()
            for place, entry in enumerate(ring)
        )
        for *_, key in ranked[: TOTAL_MAX // 10]:
            self._evict(key)

    def _evict(self, key: tuple[str, Outcome]) -> None:
        self._note_loss(key[0], self._rings[key].popleft().id)
        self._count -= 1
        if not self._rings[key]:
            del self._rings[key]

    def _note_loss(self, service_id: str | None, at: int) -> None:
        losses = self._losses
        losses[service_id] = max(at, losses.pop(service_id, 0))
        if len(losses) > TOTAL_MAX:
            oldest = losses.pop(next(key for key in losses if key is not None))
            losses[None] = max(oldest, losses.get(None, 0))
