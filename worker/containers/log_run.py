"""One run of a container, which a client follows the log of: as with Docker it ends with the run.

Clients such as ``docker compose up`` follow anew after each start, so lines of the next run would be shown twice.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing

from common.model.engine_json import in_nanoseconds
from common.system.clock import Clock
from worker.containers.logs import LogRecord
from worker.containers.wait import Ended


class FollowedRun:
    """The run that goes on, or the first one of a container that has not started."""

    def __init__(self, end: asyncio.Future[Ended], clock: Clock) -> None:
        self._end, self._clock = end, clock
        self._ended_at_ns = 0
        end.add_done_callback(self._note_end)

    def _note_end(self, _end: asyncio.Future[Ended]) -> None:
        self._ended_at_ns = in_nanoseconds(self._clock.now())

    def has_ended(self) -> bool:
        """Whether it has; what it wrote is complete then."""
        return self._end.done()

    async def pause(self, seconds: float) -> None:
        """Sleeps, but not beyond its end."""
        async with asyncio.TaskGroup() as group:
            sleeping = group.create_task(self._clock.sleep(seconds))
            await asyncio.wait((sleeping, self._end), return_when=asyncio.FIRST_COMPLETED)
            sleeping.cancel()

    async def only(
        self, records: AsyncGenerator[LogRecord, None]
    ) -> AsyncGenerator[LogRecord, None]:
        """The records, without those that a later run wrote before a slow client had read the last of this one."""
        try:
            async with aclosing(records):
                async for record in records:
                    if self._ended_at_ns and record.at_ns > self._ended_at_ns:
                        return
                    yield record
        finally:
            self._end.cancel()
