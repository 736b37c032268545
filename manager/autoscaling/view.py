"""What decisions see of the load of a service. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from common.model.service import Service
from manager.store.state import State

SAMPLES_AVERAGED: Final = 3
"""The reports in each value of concurrency and CPU."""
RESPONSES_MIN: Final = 50
"""Fewer do not pass an error-rate check."""
BASELINE_RESPONSES: Final = 200


class Responses(NamedTuple):
    """What became of the requests to some tasks, as in ``TaskResponses``."""

    total: int = 0
    """Answered or failed."""
    errors: int = 0
    begun: int = 0
    abandoned: int = 0
    waiting: int = 0
    """At the end, whenever they began."""
    unverified: int = 0

    @property
    def answered(self) -> int:
        """Without an error."""
        return self.total - self.errors

    @property
    def ended(self) -> int:
        """Answered, failed or abandoned."""
        return self.total + self.abandoned

    def plus(self, later: "Responses") -> "Responses":
        """Both periods as one."""
        return Responses(
            self.total + later.total,
            self.errors + later.errors,
            self.begun + later.begun,
            self.abandoned + later.abandoned,
            later.waiting,
            self.unverified + later.unverified,
        )


class Interval(NamedTuple):
    """The requests of a service within ``REPORT_SECONDS``. There is none for a time without any."""

    old: Responses = Responses()
    """Of earlier revisions that have not failed."""
    new: Responses = Responses()
    age_seconds: float = 0.0
    """Since its first report."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """What is known of a service now: the input of decisions."""

    covered_seconds: float | None = None
    """For how long every router has reported without a gap; None if one does not."""
    idle_seconds: float = 0.0
    concurrency: float = 0.0
    """The sum of the routers that report."""
    cores: Mapping[str, float] = field(default_factory=dict)
    """By task id."""
    intervals: Sequence[Interval] = ()
    """Oldest first."""
    misses_hangs: bool = False
    """A router of release 0.3.0 is among them, which counts only finished requests."""
    open_by_task: Mapping[str, int] = field(default_factory=dict)
    """The requests and websockets at each task that has any, by the routers' latest reports."""
    silent_routers: Sequence[str] = ()
    """The ids of the nodes that have to report, and do not."""
    down_routers: Mapping[str, float | None] = field(default_factory=dict)
    """By node id, the seconds since the last request that it reported: infinite without one, None without a report."""


class Loads(Protocol):
    """The leader's measurements."""

    def load_of(self, state: State, service: Service) -> Load:
        """What is known of the service now."""
        ...

    def forget(self, service_id: str) -> None:
        """The service is no longer measured."""
        ...
