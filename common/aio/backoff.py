"""Exponential backoff, with or without jitter. Pure: decisions use it, too."""

from collections.abc import Iterator
from itertools import count
from typing import Final, Protocol

_DOUBLINGS_MAX: Final = 64
"""Enough to reach any limit; a float overflows after 1,023."""


class Jitter(Protocol):
    """A ``random.Random``, which pure modules may not import."""

    def uniform(self, a: float, b: float) -> float:
        """A random number between the two."""
        ...


def backoff_seconds(first_seconds: float, longest_seconds: float, doublings: int) -> float:
    """The first delay, doubled this many times, up to ``longest_seconds``."""
    return min(first_seconds * 2.0 ** min(doublings, _DOUBLINGS_MAX), longest_seconds)


def doubling(first_seconds: float, longest_seconds: float) -> Iterator[float]:
    """Yields delays that double up to ``longest_seconds``."""
    return (backoff_seconds(first_seconds, longest_seconds, step) for step in count())


def delays(first_seconds: float, longest_seconds: float, rng: Jitter) -> Iterator[float]:
    """Yields delays, each drawn from the upper half of a bound that doubles up to ``longest_seconds``."""
    return (rng.uniform(bound / 2, bound) for bound in doubling(first_seconds, longest_seconds))
