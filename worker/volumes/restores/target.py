"""The agent's part in the restore of a volume: fetches it, and installs it once the leader has stopped its users."""

import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from common.errors import ConflictError
from common.model.clone import CLONE_LABEL
from common.model.restore import AssignedRestore, RestoreProgress, RestoreStage
from common.system.clock import Clock
from worker.volumes.attempt import VolumeAttempt
from worker.volumes.disk import SyncedTree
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
            tree = await self._stage(staged)
            await volumes.changed.until(lambda: self.assigned.may_install)
            deadline = self._clock.monotonic() + IDLE_SECONDS_MAX
            while not volumes.is_idle(name) and self._clock.monotonic() < deadline:
                await self._check()
                await self._clock.sleep(IDLE_CHECK_SECONDS)
            await volumes.staging.install(
                tree,
                self._record(),
                replaces=self._replaces,
                keeps_as=self.assigned.keeps_as,
                check=self._check_owner,
            )
            source = self.assigned.source
            origin = f"volume {source.volume}" if source.local else f"backup {source.backup_id}"
            _log.info("restored volume %s from %s", name, origin)
            # Before the old data is deleted, which may take long.
            self._report(stage=RestoreStage.INSTALLED)

    async def _stage(self, staged: str) -> str | SyncedTree:
        """Fills the staging directory, and reports the stage STAGED."""
        await self._fetch(self.assigned, staged, lambda done: self._report_counts(bytes_done=done))
        self._report(stage=RestoreStage.STAGED, bytes_done=self.assigned.source.size_bytes)
        return staged

    def _check_owner(self) -> None:
        """A user's restore may replace any volume."""

    async def _check(self) -> None:
        """Fails before any service is stopped if the installation would be refused."""
        volumes, name = self._volumes, self.assigned.name
        self._check_owner()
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
        assigned = self.assigned
        return Volume(
            name=assigned.name,
            created_at=self._clock.now(),
            labels=self._labels(),
            restore_id=assigned.volume_restore_id,
        )

    def _labels(self) -> Mapping[str, str]:
        """Under another name, the backup of a clone's volume is not deleted with that clone."""
        source, existing = self.assigned.source, self._volumes.find(self.assigned.name)
        is_renamed = source.volume != self.assigned.name
        return (existing and existing.labels) or {
            key: value
            for key, value in source.labels.items()
            if not (is_renamed and key == CLONE_LABEL)
        }

    def _is_installed(self) -> bool:
        volume = self._volumes.find(self.assigned.name)
        return volume is not None and volume.restore_id == self.assigned.volume_restore_id
