"""The node that receives an archive: adds its restore points before the oldest one of its own standby."""

import logging
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Final

from common.aio.backoff import backoff_seconds
from common.aio.isolated_task import run_isolated
from common.errors import ConflictError, UnavailableError
from common.model.standby import StandbyProgress
from common.protocol.volume_messages import AssignedArchive
from common.system.files import make_directory, sync_directory
from worker.volumes.attempt import VolumeAttempt, log_failure
from worker.volumes.peers.dialing import Dialer, TargetDependencies
from worker.volumes.peers.messages import Request, SourceStatus, receive, send
from worker.volumes.points.catalog import Catalog
from worker.volumes.points.store import PointStore
from worker.volumes.standby_directory import StandbyDirectory
from worker.volumes.standbys.archiving import scratch_directory
from worker.volumes.standbys.copy import StandbyCopy
from worker.volumes.standbys.session import run_job
from worker.volumes.standbys.target import StandbyTarget

FAILURES_MAX: Final = 5
"""Then the points are reported as lost. A holder that does not answer is waited for until they expire."""
RETRY_SECONDS: Final = 0.5
RETRY_SECONDS_MAX: Final = 30.0
_log = logging.getLogger(__name__)


class ArchiveReceiver(VolumeAttempt[AssignedArchive, StandbyProgress]):
    """The transfer of one archive to one standby, whose syncs continue meanwhile."""

    def __init__(
        self,
        assigned: AssignedArchive,
        deps: TargetDependencies,
        target: Callable[[str], StandbyTarget | None],
    ) -> None:
        super().__init__(assigned, StandbyProgress(), deps.volumes, deps.clock)
        self._deps, self._target, self._has_answered = deps, target, False

    async def run(self) -> None:
        """Retries until the points have arrived or are lost, and reports that with the standby's id."""
        key, failures, retries, error = self.assigned.successor_id, 0, 0, ""
        while failures < FAILURES_MAX:
            self._has_answered = False
            try:
                target = self._target(key)
                if target is not None and await run_isolated(self._receive(target)):
                    _log.info("received the restore points of standby %s", self.assigned.standby_id)
                    self._report(ended_id=key)
                    return
            except Exception as failure:  # noqa: BLE001 - it costs only restore points
                error = log_failure(f"the transfer of {self.assigned.id}", failure)
                failures += self._has_answered
            await self._clock.sleep(backoff_seconds(RETRY_SECONDS, RETRY_SECONDS_MAX, retries))
            retries += 1
        self._report(ended_id=key, error=error)

    async def _receive(self, target: StandbyTarget) -> bool:
        """Returns False if the archive does not exist yet."""
        assigned, store, key = self.assigned, self._volumes.standbys, self.assigned.successor_id
        with closing(await Dialer(self._deps.links).dial(assigned)) as stream:
            await send(stream, Request(move_id=assigned.id, sync_id=key))
            if (status := await receive(stream, SourceStatus)).is_busy:
                return False
            if status.error:  # it may not have its assignment yet
                raise UnavailableError(status.error)
            self._has_answered = True
            directory, names = store.directory(key), list(status.records)
            async with scratch_directory(store, key) as path:
                async with store.lock(key):
                    await StandbyCopy(key, self._volumes, self._clock).recover()
                    paths = {"indexes": str(store.indexes(key)), "scratch": str(path)}
                    await run_job("prepare", directory, None, names=names, **paths)
                draft = StandbyDirectory(path)
                await run_job("fetch", draft, stream, names=names, ended_at=assigned.ended_at)
                async with store.lock(key):
                    await target.points.add(partial(attach, draft, directory))
        return True


def attach(received: StandbyDirectory, standby: StandbyDirectory, catalog: Catalog) -> Catalog:
    """Moves received steps into a standby, and returns its catalog with their entries. Blocks."""
    draft, store = PointStore(received), PointStore(standby)
    entries = draft.load().entries
    if {entry.point.id for entry in entries[:-1]} & {entry.point.id for entry in catalog.entries}:
        return catalog  # the report of an earlier transfer was lost
    if not (catalog.entries and entries[-1].digests.items() <= catalog.entries[0].digests.items()):
        raise ConflictError("the oldest restore point of the new standby has changed")
    for step, path in zip(draft.steps(entries), store.steps(entries), strict=True):
        if not path.exists():
            make_directory(path.parent)
            step.rename(path)
    for directory in {path.parent for path in store.steps(entries)}:
        sync_directory(directory)
    return replace(catalog, entries=(*entries[:-1], *catalog.entries))
