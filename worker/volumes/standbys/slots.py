"""Limits the passes that a node runs at the same time in one role."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from common.aio.broadcast import Broadcast

PASSES_MAX: Final = 4
FIRST_PASSES_MAX: Final = 2
"""They may take hours, and must leave room for the others."""


class PassSlots:
    """Notifies ``changed`` when a slot becomes free."""

    def __init__(self, changed: Broadcast) -> None:
        self._changed = changed
        self._passes = self._first_passes = 0

    def has_room(self, *, is_first: bool) -> bool:
        """Whether such a pass may start."""
        return self._passes < PASSES_MAX and self._first_passes + is_first <= FIRST_PASSES_MAX

    @contextmanager
    def taken(self, *, is_first: bool) -> Iterator[None]:
        """Counts a pass while the context is open."""
        self._passes += 1
        self._first_passes += is_first
        try:
            yield
        finally:
            self._passes -= 1
            self._first_passes -= is_first
            self._changed.notify()
