"""The change tracking of one standby's source."""

from collections.abc import Collection
from typing import Final

from common.errors import ConflictError
from common.model.standby import ChangeTracking
from worker.volumes.tracking.comparison import Schedule, Slices
from worker.volumes.tracking.tracker import LOSES_EVENTS, Tracker
from worker.volumes.tracking.write_log import Excerpt

SYNCS_KEPT: Final = 10
LOSSES_MIN: Final = 3
"""Lost events are reported once this many of the kept syncs have had them, and until none has."""


class TrackedSource:
    """Its syncs run one at a time."""

    def __init__(self, tracker: Tracker, now: float) -> None:
        self.tracker, self.schedule = tracker, Schedule(now)
        self.cursor, self.slices = 0, Slices()
        """For the helper of the present sync."""
        self.why_not: str | None = None
        """Why the latest sync was not tracked; "" if it was, and None before the first."""
        self._losses: list[bool] = []
        self._is_losing = self._has_synced = False
        self._repairing = self._repaired = 0
        """``Tracker.missed_writes`` at the start of the present sync, and of the last successful one."""

    @property
    def needs_repair(self) -> bool:
        """Whether no sync has read all data since this node has missed a write, to any volume."""
        return self._repaired < self.tracker.missed_writes

    def report(self) -> ChangeTracking:
        """For the managers."""
        why_not = LOSES_EVENTS if self._is_losing and not self.why_not else self.why_not
        return ChangeTracking(
            why_not=self.tracker.why_off or why_not,
            has_missed_write=self.tracker.has_missed_write,
            needs_repair=self.needs_repair or (False if self._has_synced else None),
            missed_id=self.tracker.missed_id,
        )

    async def begin(self, directories: Collection[str], slices: Slices) -> bool:
        """Returns whether this sync is tracked."""
        self._repairing = self.tracker.missed_writes
        self._is_losing = sum(self._losses) >= (1 if self._is_losing else LOSSES_MIN)
        self._losses = [*self._losses, False][-SYNCS_KEPT:]
        try:
            self.cursor, self.why_not = await self.tracker.attach(self, directories), ""
        except ConflictError as error:
            self.why_not = str(error)
        self.cursor = 0 if self.needs_repair else self.cursor  # tracking may be on again already
        self.slices = slices
        return not self.why_not

    async def excerpt(self, cursor: int) -> Excerpt:
        """The writes from that cursor until now."""
        excerpt = await self.tracker.excerpt(self, cursor)
        self._losses[-1] |= 0 < cursor < excerpt.complete_after
        return excerpt

    def note_synced(self) -> None:
        """The present sync has succeeded, with or without tracking."""
        self._repaired, self._has_synced = self._repairing, True

    async def commit(self, cursor: int) -> None:
        """The helper has stored indexes with all writes up to this cursor."""
        self.schedule.note_done(self.slices)
        await self.tracker.advance(self, cursor)
