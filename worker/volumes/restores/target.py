"""The agent's part in the restore of a volume: fetches it, and installs it once the leader has stopped its users."""

import logging
import math
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

from common.errors import ConflictError, SwarmdError
from common.model.restore import AssignedRestore, RestoreProgress, RestoreStage
from common.system.clock import Clock
from worker.volumes.local import LocalVolumes, Volume
from worker.volumes.restores.fetch import fetch

REPORT_SECONDS: Final = 1.0
"""The shortest time between two reports of the same stage: each is a write to the store."""
IDLE_SECONDS_MAX: Final = 60.0
"""How long the installation waits for a task that was assigned just before the hold."""
IDLE_CHECK_SECONDS: Final = 0.2
Fetch = Callable[[AssignedRestore, str, Callable[[int], None]], Awaitable[None]]
_log = logging.getLogger(__name__)


class RestoreTarget:
    """One attempt. If it reports an error, the volume is unchanged."""

    def __init__(
        self, assigned: AssignedRestore, volumes: LocalVolumes, clock: Clock, fetch: Fetch = fetch
    ) -> None:
        self.assigned = assigned
        """Replace it when the assignments change, then notify ``volumes.changed``."""
        self.progress = RestoreProgress()
        self._volumes, self._clock, self._fetch = volumes, clock, fetch
        self._reported_at = -math.inf

    async def run(self) -> None:
        """Returns once ``progress`` has the outcome. Cancelling it removes the staging directory."""
        try:
            if not self._is_installed():
                await self._restore()
        except SwarmdError as error:
            _log.warning("cannot restore volume %s: %s", self.assigned.name, error)
            if not self._is_installed():
                self._report(replace(self.progress, error=str(error)))
                return
        self._report(replace(self.progress, stage=RestoreStage.INSTALLED))

    async def _restore(self) -> None:
        volumes, name = self._volumes, self.assigned.name
        await self._check()
        async with volumes.staging.directory(
            f"restore-{self.assigned.volume_restore_id}"
        ) as staged:
            await self._fetch(self.assigned, staged, self._count)
            size = self.assigned.source.size_bytes
            self._report(RestoreProgress(stage=RestoreStage.STAGED, bytes_done=size))
            await volumes.changed.until(lambda: self.assigned.may_install)
            deadline = self._clock.monotonic() + IDLE_SECONDS_MAX
            while not volumes.is_idle(name) and self._clock.monotonic() < deadline:
                await self._check()
                await self._clock.sleep(IDLE_CHECK_SECONDS)
            await volumes.staging.install(
                staged, self._record(), replaces=self._replaces, keeps_as=self.assigned.keeps_as
            )
            _log.info("restored volume %s from backup %s", name, self.assigned.source.backup_id)
            # Before the old data is deleted, which may take long.
            self._report(replace(self.progress, stage=RestoreStage.INSTALLED))

    async def _check(self) -> None:
        """Fails before any service is stopped if the installation would be refused."""
        volumes, name = self._volumes, self.assigned.name
        if others := [one for one in volumes.running(name) if not volumes.is_task(one)]:
            raise ConflictError(
                f"volume {name} is in use by the standalone container {others[0][:12]}",
                hint="stop it first",
            )
        if self._replaces:
            volumes.staging.check_replaceable(self._record())
            await volumes.staging.kept_record(name, self.assigned.keeps_as)
            return
        try:
            await volumes.staging.check_install(self._record())
        except ConflictError as error:
            error.hint = error.hint or "add --replace to overwrite it"
            raise

    @property
    def _replaces(self) -> bool:
        return self.assigned.replaces or bool(self.assigned.keeps_as)

    def _record(self) -> Volume:
        assigned, existing = self.assigned, self._volumes.find(self.assigned.name)
        return Volume(
            name=assigned.name,
            created_at=self._clock.now(),
            labels=(existing and existing.labels) or assigned.source.labels,
            restore_id=assigned.volume_restore_id,
        )

    def _is_installed(self) -> bool:
        volume = self._volumes.find(self.assigned.name)
        return volume is not None and volume.restore_id == self.assigned.volume_restore_id

    def _count(self, bytes_done: int) -> None:
        if self._clock.monotonic() >= self._reported_at + REPORT_SECONDS:
            self._report(RestoreProgress(bytes_done=bytes_done))

    def _report(self, progress: RestoreProgress) -> None:
        self.progress, self._reported_at = progress, self._clock.monotonic()
        self._volumes.changed.notify()
