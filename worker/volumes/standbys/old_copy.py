"""Compares the old copy of a failover without loss with the generation that its standby has activated."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from common.errors import ConflictError
from common.model.volume import Comparison
from common.protocol.volume_messages import AssignedComparison
from common.system.clock import BootClock, Clock
from worker.volumes.attempt import log_failure
from worker.volumes.local import LocalVolumes
from worker.volumes.read_check import why_changed
from worker.volumes.records import on_disk
from worker.volumes.transfer.helper import start_helper

RETRY_SECONDS: Final = 3600.0
_PROGRAM: Final = Path(__file__).parents[1] / "transfer" / "main.py"


@dataclass(slots=True)
class OldCopy:
    """One comparison. Those of a node share ``lock``."""

    assigned: AssignedComparison
    volumes: LocalVolumes
    clock: Clock
    boot_clock: BootClock
    lock: asyncio.Lock
    turn_off_tracking: Callable[[str], Awaitable[None]]
    result: Comparison | None = None

    async def run(self) -> None:
        """Retries until it has a result."""
        while self.result is None:
            try:
                async with self.lock:
                    self.result = await self._compare(self.assigned.name)
            except Exception as error:  # noqa: BLE001 - without a result the copy is kept
                log_failure(f"the comparison of the old copy of volume {self.assigned.name}", error)
                await self.clock.sleep(RETRY_SECONDS)
        self.volumes.changed.notify()

    async def _compare(self, name: str) -> Comparison:
        path = self.volumes.path(name)
        async with start_helper(_PROGRAM, "digest", path, scratch=self.volumes.root) as helper:
            digest = (await helper.next_line())["digest"]
        has_changed = await on_disk(why_changed, path, self.assigned.synced_at, math.inf)
        if self.volumes.get(name).created_at != self.assigned.created_at:
            raise ConflictError(f"volume {name} was replaced")
        if digest == self.assigned.digest:
            return Comparison.EQUAL
        if has_changed:
            return Comparison.WRITTEN_LATER
        has_rebooted = self.clock.now() - self.boot_clock.seconds() > self.assigned.synced_at
        if has_rebooted and self.volumes.standbys.was_interrupted:
            return Comparison.AFTER_CRASH
        await self.turn_off_tracking(f"volume {name} differs from the data that was handed over")
        return Comparison.UNEXPLAINED
