"""The agent's part in the restore of a volume: fetches it, and installs it once the leader has stopped its users."""

import logging
from collections.abc import Awaitable, Callable
from typing import Final

from common.errors import ConflictError
from common.model.restore import AssignedRestore, RestoreProgress, RestoreStage
from common.system.clock import Clock
from worker.volumes.attempt import VolumeAttempt
from worker.volumes.local import LocalVolumes, Volume
from worker.volumes.restores.fetch import fetch

IDLE_SECONDS_MAX: Final = 60.0
"""How long the installation waits for a task that was assigned just before the volume lock."""
IDLE_CHECK_SECONDS: Final = 0.2
Fetch = Callable[[AssignedRestore, str, Callable[[int], None]], Awaitable[None]]
_log = logging.getLogger(__name__)


class RestoreTarget(VolumeAttempt[AssignedRestore, RestoreProgress]):
    """One attempt. If it reports an error, the volume is unchanged."""

    def __init__(
        self, assigned: AssignedRestore, volumes: LocalVolumes, clock: Clock, fetch: Fetch = fetch
    ) -> None:
        super().__init__(assigned, RestoreProgress(), volumes, clock)
        self._fetch = fetch

    async def run(self) -> None:
        """Returns once ``progress`` has the outcome. Cancelling it removes the staging directory."""
        with self._reporting_errors(f"the restore of volume {self.assigned.name}"):
            if not self._is_installed():
                await self._restore()
        if self._is_installed() or self.progress.stage is RestoreStage.INSTALLED:
            # An error after the installation is only logged.
            self._report(stage=RestoreStage.INSTALLED, error="")

    async def _restore(self) -> None:
        volumes, name = self._volumes, self.assigned.name
        await self._check()
        async with volumes.staging.directory(
            f"restore-{self.assigned.volume_restore_id}"
        ) as staged:
            await self._fetch(
                self.assigned, staged, lambda done: self._report_counts(bytes_done=done)
            )
            size = self.assigned.source.size_bytes
            self._report(stage=RestoreStage.STAGED, bytes_done=size)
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
            self._report(stage=RestoreStage.INSTALLED)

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
