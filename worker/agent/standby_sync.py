"""The agent's part in standbys: runs their sources and targets, and removes those that are no longer assigned."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cached_property, partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, Never

from common.errors import SwarmdError
from common.model.pair import RENEW_SECONDS, PairReport
from common.model.rewind import archive_id
from common.model.standby import ChangeTracking, StandbyProgress
from common.protocol.volume_messages import (
    MOVE_REPORTS_MAX,
    AssignedArchive,
    AssignedStandby,
    PairReports,
)
from common.system.clock import BootClock, Clock, SystemBootClock
from worker.agent.attempts import Attempts
from worker.volumes.local import LocalVolumes
from worker.volumes.records import on_disk
from worker.volumes.standby_store import rewind_key
from worker.volumes.standbys.slots import SyncSlots

if TYPE_CHECKING:
    from worker.volumes.archives.holder import ArchiveHolder
    from worker.volumes.archives.successor import ArchiveReceiver
    from worker.volumes.freezer import VolumeFreezer
    from worker.volumes.peers.dialing import TargetDependencies
    from worker.volumes.standbys.pair_file import PairFile
    from worker.volumes.standbys.pair_source import Writers
    from worker.volumes.standbys.pair_target import PairTarget
    from worker.volumes.standbys.source import StandbySource
    from worker.volumes.standbys.target import StandbyTarget
    from worker.volumes.tracking.tracker import Tracker

RETRY_SECONDS: Final = 60.0
"""After a standby could not be removed."""
PAIRS_FILE: Final = "pairs"
"""Beside the agent's other files."""
_log = logging.getLogger(__name__)


class StandbySync:
    """A part of ``VolumeSync``. The code of standbys is loaded with the first one."""

    def __init__(
        self,
        volumes: LocalVolumes,
        clock: Clock,
        freezer: Callable[[], "VolumeFreezer"],
        target_dependencies: Callable[[], "TargetDependencies"],
    ) -> None:
        self._volumes, self._clock = volumes, clock
        self._freezer, self._target_dependencies = freezer, target_dependencies
        self.sources: Attempts[AssignedStandby, StandbySource] = Attempts(self._new_source)
        self._targets: Attempts[AssignedStandby, StandbyTarget] = Attempts(self._new_target)
        # Separate, so that two nodes with standbys of each other cannot deadlock.
        self._sending, self._receiving = SyncSlots(volumes.changed), SyncSlots(volumes.changed)
        self._kept: dict[str, AssignedStandby] = {}
        self._deleting: dict[str, AssignedStandby] = {}
        self._deleted: frozenset[str] = frozenset()
        self._rewinds: set[str] = set()
        """The keys of the rewinds that are ordered for this node's volumes."""
        self._needs_sweep = True
        self._pairs: Attempts[AssignedStandby, PairTarget] = Attempts(self._new_pair)
        self.archives: Attempts[AssignedArchive, ArchiveHolder] = Attempts(self._new_holder)
        self._receivers: Attempts[AssignedArchive, ArchiveReceiver] = Attempts(self._new_receiver)
        self._archived: set[str] = set()
        self._withdrawn: set[str] = set()
        self._file: PairFile | None = None
        self.is_assigned = False
        """Whether a manager has sent volume assignments to this agent."""
        self.writers: Callable[[], Writers | None] = lambda: None
        self.has_disk_failed: Callable[[], bool] = bool
        self.boot_clock: BootClock = SystemBootClock()
        self.tracks_changes = True

    def restore(self, node_id: str) -> None:
        """Continues the pairs of an earlier agent, until a manager sends assignments."""
        self.is_assigned, self._file = False, None
        if self._file_path.exists():
            self._follow(node_id, self._pair_file().load())

    @property
    def _file_path(self) -> Path:
        return (self._volumes.assigned.path or self._volumes.root).with_name(PAIRS_FILE)

    def _pair_file(self) -> "PairFile":
        from worker.volumes.standbys.pair_file import PairFile  # noqa: PLC0415 - only with protection

        self._file = self._file or PairFile(self._file_path, self.boot_clock)
        return self._file

    def assign(self, node_id: str, standbys: Sequence[AssignedStandby]) -> None:
        """Replaces the assignments; notify ``volumes.changed`` afterwards."""
        self.is_assigned = True
        if self._file or any(standby.pair for standby in standbys):
            self._pair_file().assign(standbys)
        self._follow(node_id, standbys)

    def assign_archives(self, node_id: str, archives: Sequence[AssignedArchive]) -> None:
        """Accompanies ``assign``."""
        own = {archive.id: archive for archive in archives if archive.source_id == node_id}
        self._withdrawn |= self._archived.difference(own)
        self._needs_sweep |= bool(self._withdrawn)
        self._archived = set(own)
        self.archives.assign(own)
        self._receivers.assign(
            {item.id + item.successor_id: item for item in archives if item.target_id == node_id}
        )

    async def await_archive(self, standby_id: str, seconds: float) -> None:
        """Implements ``TargetDependencies.await_archive``."""
        if holder := self.archives.by_id.get(archive_id(standby_id)):
            await holder.wait_for_copy(seconds)

    def _follow(self, node_id: str, standbys: Sequence[AssignedStandby]) -> None:
        own = [one for one in standbys if one.target_id == node_id]
        self._pairs.assign({standby.id: standby for standby in own if standby.pair})
        kept = {one.id: one for one in own if one.volumes}
        deleting = {one.id: one for one in own if not one.volumes}
        self._needs_sweep |= self._kept.keys() != kept.keys() or deleting != self._deleting
        self._kept, self._deleting, self._deleted = (
            kept,
            deleting,
            self._deleted.intersection(deleting),
        )
        rewinds = {
            rewind_key(standby.id, standby.rewind.id)
            for standby in standbys
            if standby.rewind and standby.source_id == node_id
        }
        self._needs_sweep |= rewinds != self._rewinds
        self._rewinds = rewinds
        self._targets.assign(self._kept)
        self.sources.assign({one.id: one for one in standbys if one.source_id == node_id})

    def reports(self) -> dict[str, StandbyProgress]:
        """The progress of each standby that has something to report."""
        found = {key: one.progress for key, one in self._targets.active().items() if one.is_loaded}
        found |= self.source_reports(is_local=False)
        found |= {key: StandbyProgress(ended_id=key) for key in sorted(self._deleted)}
        for side in (*self.archives.active().values(), *self._receivers.active().values()):
            if side.progress != StandbyProgress():
                found[side.assigned.id] = side.progress
        return dict(islice(found.items(), MOVE_REPORTS_MAX))

    def source_reports(self, *, is_local: bool) -> dict[str, StandbyProgress]:
        """Local standbys are reported separately, because their targets report under the same ids."""
        return {
            key: replace(source.progress, tracking=source.tracking.report())
            for key, source in self.sources.active().items()
            if (key in self._kept) == is_local
            if source.progress.ended_id or source.tracking.report() != ChangeTracking()
        }

    def pair_reports(self) -> PairReports:
        """Of each pair that has something to report."""
        found = {
            key: PairReport(freezes=source.pair.freezes)
            for key, source in self.sources.active().items()
            if source.assigned.pair
        }
        found |= {
            key: replace(report, freezes=found.get(key, report).freezes)
            for key, pair in self._pairs.active().items()
            if (report := pair.report())
        }
        # Those of targets first: a failover waits for them.
        return PairReports(pairs=dict(islice(reversed(found.items()), MOVE_REPORTS_MAX)))

    def images(self) -> set[str]:
        """The images that the standbys on this node need."""
        return {image.image for standby in self._kept.values() for image in standby.images}

    def kept(self, standby_id: str) -> AssignedStandby | None:
        """The assignment of a standby that this node is to keep."""
        return self._kept.get(standby_id)

    def has_volume(self, name: str) -> bool:
        """Whether a standby on this node is a copy of this volume."""
        return any(name in standby.volumes for standby in self._kept.values())

    def volume_status(self, name: str) -> dict[str, str]:
        """What ``volume inspect`` adds for a volume that this node has synced to a standby."""
        for source in self.sources.active().values():
            why = source.tracking.report().why_not
            if name in source.assigned.volumes and why is not None:
                return {"ChangeTracking": f"off: {why}" if why else "on"}
        return {}

    async def run(self) -> Never:
        """Follows the assignments until cancelled. Only those of a manager remove anything."""
        changed = self._volumes.changed
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self.sources.run(changed))
                group.create_task(self._pairs.run(changed))
                group.create_task(self.archives.run(changed))
                group.create_task(self._receivers.run(changed))
                group.create_task(self._targets.run(changed))
                group.create_task(self._store_pairs())
                await changed.until(lambda: self.is_assigned)
                while True:
                    is_done = await self._sweep()
                    await changed.until(
                        lambda: self._needs_sweep, None if is_done else RETRY_SECONDS
                    )
        finally:
            self._kept, self._deleting, self._deleted = {}, {}, frozenset()
        raise AssertionError("unreachable: runs until cancelled")

    async def _store_pairs(self) -> Never:
        while True:
            await self._volumes.changed.until(lambda: bool(self._file and not self._file.is_stored))
            await self._pair_file().store()
            self._volumes.changed.notify()
            await self._clock.sleep(RENEW_SECONDS)

    async def _sweep(self) -> bool:
        deleting = frozenset(self._deleting)

        def is_assigned(key: str) -> bool:
            """One whose deletion is ordered during a sweep is left to the next."""
            return (
                key in self._kept
                or key in self._archived
                or (key in self._deleting and key not in deleting)
            )

        self._needs_sweep = False
        while self._withdrawn:
            async with self._volumes.standbys.lock(self._withdrawn.pop()):
                pass  # its holder may be about to commit a copy
        are_released = await sweep_rewinds(self._volumes, lambda key: key in self._rewinds)
        is_done = await sweep_standbys(self._volumes, self._clock, is_assigned, self._order)
        # An order that was withdrawn meanwhile has left its standby in place, even if it is back.
        if is_done and deleting and not self._needs_sweep:
            self._deleted = deleting
            self._volumes.changed.notify()
        return is_done and are_released

    def _order(self, key: str) -> AssignedStandby | None:
        return self._deleting.get(key)

    @cached_property
    def tracker(self) -> "Tracker":
        """The change tracking of all sources."""
        from worker.volumes.tracking.tracker import Tracker  # noqa: PLC0415 - rarely needed

        return Tracker(self._clock, self._volumes.root.parent, is_enabled=self.tracks_changes)

    def _new_source(self, assigned: AssignedStandby) -> "StandbySource":
        from worker.volumes.standbys.instant import InstantReader  # noqa: PLC0415 - rarely needed
        from worker.volumes.standbys.pair_source import PairSource  # noqa: PLC0415 - rarely needed
        from worker.volumes.standbys.source import StandbySource  # noqa: PLC0415 - rarely needed

        def has_failed() -> bool:
            return self.has_disk_failed() or not self._volumes.failures.keys().isdisjoint(
                source.assigned.volumes
            )

        pair = PairSource(assigned.id, self.writers, has_failed, self._clock)
        instant = InstantReader(self._freezer(), self.tracker, self._clock)
        source = StandbySource(assigned, self._volumes, instant, self._sending, self._clock, pair)
        return source

    def _new_holder(self, assigned: AssignedArchive) -> "ArchiveHolder":
        from worker.volumes.archives.holder import ArchiveHolder  # noqa: PLC0415 - only with protection

        return ArchiveHolder(assigned, self._volumes, self._clock)

    def _new_receiver(self, assigned: AssignedArchive) -> "ArchiveReceiver":
        from worker.volumes.archives.successor import ArchiveReceiver  # noqa: PLC0415 - rarely needed

        return ArchiveReceiver(assigned, self._target_dependencies(), self._targets.by_id.get)

    def _new_pair(self, assigned: AssignedStandby) -> "PairTarget":
        from worker.volumes.standbys.pair_target import PairTarget  # noqa: PLC0415 - rarely needed

        return PairTarget(assigned, self._target_dependencies(), self._pair_file(), self.writers)

    def _new_target(self, assigned: AssignedStandby) -> "StandbyTarget":
        from worker.volumes.standbys.target import StandbyTarget  # noqa: PLC0415 - rarely needed

        return StandbyTarget(
            assigned,
            self._target_dependencies(),
            self._receiving,
            partial(self._pairs.by_id.get, assigned.id),
            lambda: self.is_assigned,
        )


async def sweep_rewinds(
    volumes: LocalVolumes, is_ordered: Callable[[str], bool] = lambda _: False
) -> bool:
    """Ends each rewind that is no longer ordered. Returns False, and logs why, if any is left."""
    if not (keys := list(volumes.standbys.rewinds)):
        return True
    from worker.volumes.standbys.rewind_source import RewindSource  # noqa: PLC0415 - rarely needed

    removed = [await RewindSource(key, volumes).remove() for key in keys if not is_ordered(key)]
    return all(removed)


async def sweep_standbys(
    volumes: LocalVolumes,
    clock: Clock,
    is_assigned: Callable[[str], bool] = lambda _: False,
    order: Callable[[str], AssignedStandby | None] = lambda _: None,
) -> bool:
    """Runs ``remove_standby`` for each one that is not assigned. Returns False, and logs why, if any is left."""
    try:
        ids = [key for key in await on_disk(volumes.standbys.ids) if not is_assigned(key)]
    except SwarmdError as error:
        _log.warning("cannot list the standbys: %s", error)
        return False
    if not ids:
        return True
    from worker.volumes.standbys.removal import remove_standby  # noqa: PLC0415 - rarely needed

    removed = [
        await remove_standby(
            key,
            volumes,
            clock,
            partial(is_assigned, key),
            partial(order, key),
            partial(is_assigned, archive_id(key)),
        )
        for key in ids
    ]
    return all(removed)
