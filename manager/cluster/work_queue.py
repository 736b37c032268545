"""The work queue of a control loop: keys to reconcile now, and keys to reconcile at a later time."""

import heapq
from collections.abc import Hashable, Iterable
from itertools import count
from typing import Generic, TypeVar

from manager.store.decision import NEVER

Key = TypeVar("Key", bound=Hashable)


class WorkQueue(Generic[Key]):
    """Dirty keys, first in first out, and at most one scheduled time per key."""

    def __init__(self) -> None:
        self._dirty: dict[Key, None] = {}
        self._due: dict[Key, float] = {}
        self._heap: list[tuple[float, int, Key]] = []
        self._order = count()

    def mark(self, keys: Iterable[Key]) -> None:
        """Marks keys as dirty."""
        for key in keys:
            self._dirty[key] = None

    def schedule(self, key: Key, at: float | None) -> None:
        """Schedules a key, replacing its former time; None: no time."""
        if at is None or at == NEVER:
            self._due.pop(key, None)
            return
        if self._due.get(key) != at:
            self._due[key] = at
            heapq.heappush(self._heap, (at, next(self._order), key))

    def mark_due(self, now: float) -> None:
        """Marks the keys as dirty whose time has come."""
        while (at := self.next_at) is not None and at <= now:
            key = heapq.heappop(self._heap)[2]
            del self._due[key]
            self._dirty[key] = None

    @property
    def next_at(self) -> float | None:
        """The next scheduled time."""
        while self._heap and self._due.get(self._heap[0][2]) != self._heap[0][0]:
            heapq.heappop(self._heap)  # rescheduled or cancelled
        return self._heap[0][0] if self._heap else None

    @property
    def has_dirty(self) -> bool:
        """Whether a key is dirty."""
        return bool(self._dirty)

    def pop(self) -> Key:
        """Removes and returns the key that has been dirty for longest."""
        key = next(iter(self._dirty))
        del self._dirty[key]
        return key
