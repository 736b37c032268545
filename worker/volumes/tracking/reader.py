"""The change tracking of one standby's source."""

from collections.abc import Collection

from common.errors import ConflictError
from worker.volumes.tracking.comparison import Schedule, Slices
from worker.volumes.tracking.tracker import Tracker
from worker.volumes.tracking.write_log import Excerpt


class TrackedSource:
    """Its syncs run one at a time."""

    def __init__(self, tracker: Tracker, now: float) -> None:
        self.tracker, self.schedule = tracker, Schedule(now)
        self.cursor, self.slices = 0, Slices()
        """For the helper of the present sync."""
        self.why_not: str | None = None
        """Why the latest sync was not tracked; "" if it was, and None before the first."""

    async def begin(self, directories: Collection[str], slices: Slices) -> bool:
        """Returns whether this sync is tracked."""
        try:
            self.cursor, self.why_not = await self.tracker.attach(self, directories), ""
        except ConflictError as error:
            self.why_not = str(error)
        self.slices = slices
        return not self.why_not

    async def excerpt(self, cursor: int) -> Excerpt:
        """The writes from that cursor until now."""
        return await self.tracker.excerpt(self, cursor)

    async def commit(self, cursor: int) -> None:
        """The helper has stored indexes with all writes up to this cursor."""
        self.schedule.note_done(self.slices)
        await self.tracker.advance(self, cursor)
