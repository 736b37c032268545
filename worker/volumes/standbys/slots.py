"""Limits the syncs that a node runs at the same time in one role."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from common.aio.broadcast import Broadcast

SYNCS_MAX: Final = 4
FIRST_SYNCS_MAX: Final = 2
"""They may take hours, and must leave room for the others."""


class SyncSlots:
    """Notifies ``changed`` when a slot becomes free."""

    def __init__(self, changed: Broadcast) -> None:
        self._changed = changed
        self._syncs = self._first_syncs = 0

    def has_room(self, *, is_first: bool) -> bool:
        """Whether such a sync may start."""
        return self._syncs < SYNCS_MAX and self._first_syncs + is_first <= FIRST_SYNCS_MAX

    @contextmanager
    def taken(self, *, is_first: bool) -> Iterator[None]:
        """Counts a sync while the context is open."""
        self._syncs += 1
        self._first_syncs += is_first
        try:
            yield
        finally:
            self._syncs -= 1
            self._first_syncs -= is_first
            self._changed.notify()
