"""Counts the operations of an engine, for dockerd's metrics. It needs no Prometheus library."""

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from common.system.clock import Clock, SystemClock

CONTAINER_ACTIONS: Final = ("create", "start", "delete")
NETWORK_ACTIONS: Final = ("allocate", "connect", "release")
BUCKETS: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""Upper bounds in seconds, as in dockerd."""


class Activity:
    """Histograms of the duration of actions, and counts of health checks."""

    def __init__(self, clock: Clock | None = None) -> None:
        self._clock = clock or SystemClock()
        self.actions = {
            action: [0.0] * (len(BUCKETS) + 2) for action in (*CONTAINER_ACTIONS, *NETWORK_ACTIONS)
        }
        """The count in each bucket, the count above them, and the sum of seconds."""
        self.health_checks = self.health_checks_failed = 0

    @contextmanager
    def timed(self, action: str) -> Iterator[None]:
        """Records the duration of the context, unless it raises."""
        started_at = self._clock.monotonic()
        yield
        seconds = self._clock.monotonic() - started_at
        histogram = self.actions[action]
        histogram[bisect_left(BUCKETS, seconds)] += 1
        histogram[-1] += seconds

    def count_health_check(self, *, has_failed: bool) -> None:
        """Counts one run of a healthcheck."""
        self.health_checks += 1
        self.health_checks_failed += has_failed
