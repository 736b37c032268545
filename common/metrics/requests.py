"""What a router knows of single requests, and how a manager asks for it. Encoded like ``reports``."""

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from common.errors import InvalidInputError
from common.routes.hosts import is_host_name, patterns_of

REQUESTS_MAX: Final = 1000
"""In one report."""
PATH_CHARACTERS_MAX: Final = 256
"""Also of a host."""
SLOW_SECONDS: Final = 1.0
"""A router keeps a request whose response began this late, even without the access log."""
PATHS_MAX: Final = 20
"""In one report of latencies."""
LATENCY_BOUNDS: Final = tuple(0.001 * 2 ** (step / 4) for step in range(68))
"""The upper bounds of the buckets in seconds, 19 % apart. One more bucket has no bound."""


class Outcome(StrEnum):
    """What the client got."""

    ANSWERED = "answered"
    FAILED = "failed"
    ABANDONED = "abandoned"


@dataclass(frozen=True, slots=True, kw_only=True)
class LoggedRequest:
    """A request that has ended, or whose slow response has begun. Its texts may hold any character."""

    age_seconds: float
    """Since it ended. Clocks of nodes need not agree."""
    outcome: Outcome
    seconds: float
    """Until the response's headers, or until its end without them."""
    service_id: str = ""
    """Empty if no route matched."""
    task_id: str = ""
    client: str = ""
    method: str = ""
    host: str = ""
    path: str = ""
    """Without its query string and its parameters."""
    status: int = 0
    """0 if the client got none."""
    grpc_status: int | None = None
    response_bytes: int = 0
    reason: str = ""
    """One of a few fixed phrases, where the status does not say what went wrong."""


class Cursor(NamedTuple):
    """Where a report ended: its last request, and for how long no other had followed that."""

    last_id: int
    idle_seconds: int

    def text(self) -> str:
        """As in reports and queries."""
        return f"{self.last_id}+{self.idle_seconds}"

    @classmethod
    def parse(cls, text: str) -> "Cursor":
        """An empty text is the beginning. Raises ``InvalidInputError``."""
        match = re.fullmatch(r"([0-9]{1,20})(?:\+([0-9]{1,20}))?", text or "0")
        if match is None:
            raise InvalidInputError("invalid request query")
        return cls(*map(int, match.groups("0")))


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestQuery:
    """Asks for the newest requests that match."""

    services: tuple[str, ...] | None = None
    """Ids; None also selects requests without a route."""
    host: str = ""
    seconds: float | None = None
    """How far back."""
    statuses: tuple[tuple[int, int], ...] = ()
    """Inclusive ranges; none selects all."""
    slower_than: float = 0.0
    count_max: int = REQUESTS_MAX
    after: str = ""
    """The ``cursor`` of an earlier report: the oldest requests that follow it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestLog:
    """The response to a ``RequestQuery``."""

    requests: tuple[LoggedRequest, ...] = ()
    """Oldest first."""
    cursor: str = ""
    is_cut: bool = False
    """More requests matched, or the router has dropped some that may have."""
    has_all: bool = False
    """The access log is on. Otherwise these are only the failed and the slow ones."""
    at: float = 0.0
    """The time by the router's clock from which the ages count back."""
    gap_end_age_seconds: float | None = None
    """Since the router began to record, if that lies in the period of the query: earlier requests may be lost."""
    gap_start_age_seconds: float | None = None
    """Since the report of the query's cursor; None without one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PathLatency:
    """The requests of one method and path."""

    service_id: str
    method: str
    host: str
    path: str
    count: float
    seconds_sum: float
    seconds_max: float


@dataclass(frozen=True, slots=True, kw_only=True)
class LatencyQuery:
    """Asks for the response times of some services."""

    services: tuple[str, ...]
    seconds: float
    """How far back."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Latencies:
    """The times until the response's headers. Counts are estimates where a router has sampled."""

    buckets: tuple[float, ...] = ()
    """By ``LATENCY_BOUNDS``; empty without requests."""
    slowest: tuple[PathLatency, ...] = ()
    seconds: float = 0.0
    """How much of the period the router knows."""
    seconds_min: float = 0.0
    seconds_max: float | None = None
    """The least and the greatest time in ``buckets``."""


def hosts_for(header: str) -> tuple[str, ...]:
    """The hosts of the routes that could get a request with this ``Host`` header, in their order."""
    name = name_in_host(header)
    return patterns_of(name) if is_host_name(name) else ()


def name_in_host(header: str) -> str:
    """The name in a ``Host`` header, as routes have it."""
    return header.partition(":")[0].rstrip(".").lower()
