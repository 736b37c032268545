"""Backs off after a registry answers 429, for all tasks and clients of the node together."""

import random  # noqa: TID251 - only named as a type
from collections.abc import Hashable
from dataclasses import dataclass
from typing import Final

from common.cache import ExpiringCache
from common.system.clock import Clock
from worker.images.registry.errors import RateLimitedError
from worker.images.registry.responses import RETRY_AFTER_SECONDS_MAX, Refusal, rate_limit_error

FIRST_PAUSE_SECONDS: Final = 1.0
PAUSE_FACTOR: Final = 3
PAUSE_SECONDS_MAX: Final = 300.0
"""Where the registry sends no ``Retry-After``."""
WAITED_SECONDS_MAX: Final = 10.0
"""The longest of these pauses that an operation waits for; after a longer one it fails at once."""
ASKED_SECONDS_MAX: Final = 3600.0
"""The longest ``Retry-After`` that is obeyed: a wrong one must not block a registry until a restart."""
JITTER: Final = 0.1
LIMITS_MAX: Final = 256


@dataclass(slots=True, kw_only=True)
class _Limit:
    """The last 429 for one kind of request."""

    refusal: Refusal
    pause_seconds: float
    since: float
    until: float


class RateLimits:
    """The pauses that are in force. A key stands for requests that a registry counts together."""

    def __init__(self, clock: Clock, rng: random.Random) -> None:
        self._clock, self._rng = clock, rng
        self._limits = ExpiringCache[Hashable, _Limit](LIMITS_MAX, clock.monotonic)

    def check(self, key: Hashable, registry: str) -> None:
        """Checks that no pause is in force.

        Raises:
            RateLimitedError: one is.
        """
        limit = self._limits.get(key)
        if limit is not None and self._clock.monotonic() < limit.until:
            raise self._error(limit, registry, was_sent=False)

    def admit(self, key: Hashable, registry: str) -> None:
        """As ``check``, before a request. After a pause, one request goes first to probe the limit."""
        self.check(key, registry)
        if (limit := self._limits.get(key)) is not None:
            limit.until = self._clock.monotonic() + FIRST_PAUSE_SECONDS

    def refused(
        self, key: Hashable, registry: str, refusal: Refusal, sent_at: float
    ) -> RateLimitedError:
        """Starts a pause, longer than the last one unless the request was sent before that began."""
        last, now = self._limits.get(key), self._clock.monotonic()
        pause = FIRST_PAUSE_SECONDS if last is None else last.pause_seconds
        if last is not None and sent_at > last.since:
            pause = min(pause * PAUSE_FACTOR, PAUSE_SECONDS_MAX)
        seconds = pause * (1 + JITTER * self._rng.random())
        if refusal.after_seconds:
            seconds = min(refusal.after_seconds, ASKED_SECONDS_MAX)
        limit = _Limit(refusal=refusal, pause_seconds=pause, since=now, until=now + seconds)
        self._limits.put(key, limit, seconds + PAUSE_SECONDS_MAX)
        return self._error(limit, registry, was_sent=True)

    def accepted(self, key: Hashable, sent_at: float) -> None:
        """A request was not refused: the limit is over, unless it began after the request was sent."""
        limit = self._limits.get(key)
        if limit is not None and sent_at > limit.since:
            self._limits.discard(key)

    def _error(self, limit: _Limit, registry: str, *, was_sent: bool) -> RateLimitedError:
        left = limit.until - self._clock.monotonic()
        longest = RETRY_AFTER_SECONDS_MAX if limit.refusal.after_seconds else WAITED_SECONDS_MAX
        error = rate_limit_error(limit.refusal, registry)
        error.after_seconds, error.is_worth_a_retry = left, left <= longest
        error.was_sent = was_sent
        return error
