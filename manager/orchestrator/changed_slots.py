"""Tracks which slots of a service changed, so that a reconciliation can be limited to them."""

from collections.abc import Iterable
from dataclasses import replace

from manager.store.decision import Decision, soonest

Key = int | str
"""The number of a slot, or the node id for a global service."""

CHANGED_SLOTS_MAX = 1000
"""The most changed slots tracked per service; with more the whole service is reconciled."""


class ChangedSlots:
    """Changed slots by service; without an entry the whole service is reconciled."""

    def __init__(self) -> None:
        self._changed: dict[str, set[Key]] = {}
        self._whole: set[str] = set()
        self._due: dict[str, float] = {}
        """When each service must be reconciled as a whole."""

    def clear(self) -> None:
        """Drops everything: each service will be reconciled as a whole."""
        self._changed.clear()
        self._whole.clear()
        self._due.clear()

    def note(self, service_id: str, slots: Iterable[Key]) -> None:
        """Marks slots as changed."""
        noted = self._changed.setdefault(service_id, set())
        noted.update(slots)
        if len(noted) > CHANGED_SLOTS_MAX:
            self._whole.add(service_id)

    def note_service(self, service_id: str) -> None:
        """Marks the whole service as changed."""
        self._whole.add(service_id)

    def forget(self, service_id: str) -> None:
        """Drops a removed service."""
        self._changed.pop(service_id, None)
        self._whole.discard(service_id)
        self._due.pop(service_id, None)

    def take(self, service_id: str, now: float) -> set[Key] | None:
        """Removes and returns the changed slots; None: the whole service."""
        slots = self._changed.pop(service_id, None)
        is_whole = service_id in self._whole or self._due.get(service_id, now + 1) <= now
        self._whole.discard(service_id)
        return None if is_whole else slots

    def set_due(self, service_id: str, at: float | None) -> None:
        """Sets when the whole service must be reconciled again."""
        if at is None:
            self._due.pop(service_id, None)
        else:
            self._due[service_id] = at

    def merge_due(self, service_id: str, decision: Decision) -> Decision:
        """Adds the service's scheduled time to the decision on some slots: then the whole service is reconciled."""
        at = soonest(decision.look_again_at, self._due.get(service_id))
        self.set_due(service_id, at)
        return replace(decision, look_again_at=at)
