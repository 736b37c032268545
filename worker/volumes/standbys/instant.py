"""Reads the volumes of a sync at one instant: catches up, and freezes their writers as briefly as it can."""

import asyncio
from collections.abc import Sequence
from statistics import median_low
from typing import Final

from common.aio.gather import run_alongside
from common.errors import SystemFailureError
from common.system.clock import Clock
from worker.volumes.freezer import FreezeLimits, VolumeFreezer
from worker.volumes.standbys.session import SourceSession
from worker.volumes.tracking.reader import TrackedSource
from worker.volumes.tracking.tracker import Tracker

FREEZE_LIMITS: Final = FreezeLimits(
    wait_seconds=60.0,
    seconds=10.0,
    expiry_hint="the files that change are too large or too many for a standby",
)
SHORT_FREEZE_SECONDS: Final = 0.35
SHORT_FREEZES_MAX: Final = 3
"""Of a sync with change tracking, before one that may last until it expires."""
_PAUSES_KEPT: Final = 5


class InstantReader:
    """Serves the syncs of one standby, one at a time."""

    def __init__(self, freezer: VolumeFreezer, tracker: Tracker, clock: Clock) -> None:
        self.tracking = TrackedSource(tracker, clock.monotonic())
        self._freezer, self._clock = freezer, clock
        self._pauses = [0.0] * _PAUSES_KEPT
        """Those that have ended the latest syncs."""
        self.freezes: list[float] = []
        """The seconds of each freeze that the present sync has tried."""

    async def read(self, session: SourceSession, names: Sequence[str]) -> None:
        """Afterwards the session can commit."""
        # Volumes with many files always take longer, and would only be frozen more often.
        limit_seconds = max(SHORT_FREEZE_SECONDS, 2 * median_low(self._pauses))
        while not await self._catch_up(session, names):
            why = self.tracking.why_not
            hint = f"change tracking is off: {why}" if why else FREEZE_LIMITS.expiry_hint
            check_forecast(await session.run("prepare"), hint)
            may_retry = session.can_thaw and len(self.freezes) < SHORT_FREEZES_MAX
            self.freezes.append(0.0)
            if not may_retry:
                async with self._freezer.freeze(names, FREEZE_LIMITS, self._note_thawed):
                    await session.run("spool")
            elif not await self._try_freeze(session, names, limit_seconds):
                await session.run("resume")
                continue
            self._pauses = [*self._pauses[1:], self.freezes[-1]]
            return

    async def _catch_up(self, session: SourceSession, names: Sequence[str]) -> bool:
        if await session.catch_up(self._clock):
            return True
        # The changes that pile up during a wait would lengthen the freeze.
        has_waited = await self._freezer.wait(names, FREEZE_LIMITS)
        return has_waited and await session.catch_up(self._clock)

    async def _try_freeze(
        self, session: SourceSession, names: Sequence[str], seconds: float
    ) -> bool:
        """Thaws after this time, even if the helper waits for the disk. Its round is then like any other."""
        frozen = asyncio.Event()
        captured: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        async def capture() -> None:
            await frozen.wait()
            captured.set_result(bool(await session.run("try_spool")))

        async with run_alongside(capture()):
            async with self._freezer.freeze(names, FREEZE_LIMITS, self._note_thawed):
                frozen.set()
                in_time, _ = await asyncio.wait([captured], timeout=seconds)
            return await asyncio.shield(captured) and bool(in_time)

    def _note_thawed(self, seconds: float) -> None:
        self.freezes[-1] = seconds


def check_forecast(seconds: float, hint: str) -> None:
    """Raises ``SystemFailureError`` if a freeze this long would expire."""
    if seconds > FREEZE_LIMITS.seconds:
        raise SystemFailureError(
            f"the writers were not frozen: reading the changed files takes about {seconds:.0f} s,"
            f" and a freeze expires after {FREEZE_LIMITS.seconds:g} s",
            hint=hint,
        )
