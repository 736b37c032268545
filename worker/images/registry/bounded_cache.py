"""A cache with a maximum size and expiry times: the oldest entry is evicted first."""

from collections.abc import Hashable
from typing import Generic, TypeVar

from common.system.clock import Clock

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")


class BoundedCache(Generic[K, V]):
    """Values by key, each with its expiry time."""

    def __init__(self, clock: Clock, count_max: int) -> None:
        self._clock, self._count_max = clock, count_max
        self._values: dict[K, tuple[float, V]] = {}

    def get(self, key: K) -> V | None:
        """The value, unless it has expired."""
        until, value = self._values.get(key, (0.0, None))
        return value if until > self._clock.monotonic() else None

    def keep(self, key: K, value: V, seconds: float = float("inf")) -> V:
        """Stores a value for some seconds, and returns it."""
        self._values.pop(key, None)
        if len(self._values) >= self._count_max:
            del self._values[next(iter(self._values))]
        self._values[key] = (self._clock.monotonic() + seconds, value)
        return value

    def forget(self, key: K) -> None:
        """Removes a value."""
        self._values.pop(key, None)
