"""Copies a group of volumes of this node from one instant: under one freeze, or from one generation of a standby."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from common.aio.gather import run_alongside
from common.aio.isolated_task import run_isolated, run_whole
from common.errors import ConflictError
from common.model.restore import LocalSource
from common.protocol.volume_messages import AssignedStandby
from common.system.clock import Clock
from worker.kernel.fs.directory_trees import remove_tree
from worker.volumes.freezer import VolumeFreezer
from worker.volumes.local import LocalVolumes
from worker.volumes.records import on_disk
from worker.volumes.standby_directory import Generation, StandbyDirectory
from worker.volumes.standby_store import StandbyStore
from worker.volumes.standbys import instant
from worker.volumes.standbys.source import check_sources, identities
from worker.volumes.transfer.helper import Helper, start_helper
from worker.volumes.transfer.session import catch_up
from worker.volumes.volume import check_name

FREEZE_LIMITS: Final = replace(
    instant.FREEZE_LIMITS,
    wait_seconds=600.0,
    expiry_hint="the files that change are too large or too many; clone a backup with --from",
)
"""It also waits this long for a standby's sync, and holds the next one back no longer than it would freeze."""
GATHER_SECONDS_MAX: Final = 60.0
"""Until all volumes of a group are assigned."""
MARGIN_SHARE: Final = 0.1
MARGIN_BYTES_MAX: Final = 5 * 1024**3
"""This much of the file system is left for production to grow into."""
JOURNAL_SHARE: Final = 0.2
"""Of each standby's size: a sync that changes a tenth needs room for its journal, and for the replay."""
PROGRAM: Final = Path(__file__).with_name("main.py")
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Copied:
    """What the staging directories of a group have."""

    data_at: float
    labels: Mapping[str, Mapping[str, str]]
    """Of each source volume."""


@dataclass(slots=True, eq=False)
class _Group:
    """The restore that joins last runs the copy for all."""

    staged: dict[str, str] = field(default_factory=dict)
    on_progress: dict[str, Callable[..., None]] = field(default_factory=dict)
    is_running: bool = False
    outcome: Copied | Exception | None = None


def headroom_bytes(standbys: StandbyStore) -> int:
    """What a clone leaves free in addition to the reserve of every copy. Blocks."""
    disk = os.statvfs(standbys.root)
    generations = filter(None, (standbys.directory(key).generation() for key in standbys.ids()))
    margin = min(disk.f_blocks * disk.f_frsize * MARGIN_SHARE, MARGIN_BYTES_MAX)
    return int(margin + JOURNAL_SHARE * sum(one.size_bytes for one in generations))


class Copier:
    """Copies one group at a time, so that two clones do not count on the same room."""

    def __init__(
        self,
        volumes: LocalVolumes,
        freezer: VolumeFreezer,
        standby: Callable[[str], AssignedStandby | None],
        clock: Clock,
    ) -> None:
        self._volumes, self._freezer, self._standby, self._clock = volumes, freezer, standby, clock
        self._gathering: list[tuple[str, LocalSource, _Group]] = []
        self._turn = asyncio.Lock()

    async def copy(
        self,
        clone_id: str,
        local: LocalSource,
        name: str,
        staged: str,
        on_progress: Callable[..., None],
    ) -> Copied:
        """Fills one volume's staging directory durably, together with the rest of its group.

        Once it has returned or is cancelled, nothing writes to that directory.

        Raises:
            SwarmdError: the copy of any volume of the group has failed, or was withdrawn.
        """
        changed, group = self._volumes.changed, self._group(clone_id, local, name)
        entry = (clone_id, local, group)
        group.staged[name], group.on_progress[name] = staged, on_progress
        try:
            if group.staged.keys() == local.volumes.keys():
                self._gathering.remove(entry)
                await self._run(local, group)
            elif not await changed.until(
                lambda: group.is_running or group.outcome is not None, GATHER_SECONDS_MAX
            ):
                raise ConflictError("the volumes that are copied together were not all assigned")
            await changed.until(lambda: not group.is_running)
        finally:
            del group.staged[name]
            if not group.staged and entry in self._gathering:
                self._gathering.remove(entry)
            changed.notify()
            await run_whole(changed.until(lambda: not group.is_running))
        if not isinstance(group.outcome, Copied):
            raise group.outcome or _withdrawn()
        return group.outcome

    def _group(self, clone_id: str, local: LocalSource, name: str) -> _Group:
        for *key, group in self._gathering:
            if key == [clone_id, local] and name not in group.staged:
                return group
        self._gathering.append((clone_id, local, _Group()))
        return self._gathering[-1][2]

    async def _run(self, local: LocalSource, group: _Group) -> None:
        group.is_running, group.outcome = True, _withdrawn()
        self._volumes.changed.notify()
        try:
            group.outcome = await run_isolated(self._copy_group(local, group))
        except Exception as error:  # noqa: BLE001 - each restore of the group raises it
            group.outcome = error
        finally:
            group.is_running = False
            self._volumes.changed.notify()

    async def _copy_group(self, local: LocalSource, group: _Group) -> Copied:
        volumes, staged = self._volumes, dict(group.staged)
        for name in staged:
            check_name(name)
        if local.standby_id:
            directory = volumes.standbys.directory(local.standby_id)
            paths = {name: str(directory.tree(name)) for name in sorted(staged)}
        else:
            await volumes.contents([name for name in staged if not volumes.options(name)])
            paths = {name: volumes.path(name) for name in sorted(staged)}
        self._check(local, group)
        async with (
            run_alongside(self._watch(local, group)),
            self._turn,
            self._scratch() as scratch,
            start_helper(PROGRAM, scratch=volumes.root) as helper,
        ):
            roots = await on_disk(identities, paths.values())
            headroom = await on_disk(headroom_bytes, volumes.standbys)
            await helper.send_line(paths=paths, staged=staged, headroom_bytes=headroom)
            steps = _Steps(helper, group, self._clock)
            await steps.run("begin")
            read = self._read_standby if local.standby_id else self._read_volumes
            copied, digests = await read(local, steps)
            if roots != await on_disk(identities, paths.values()):
                raise ConflictError("a volume was replaced or populated during the copy")
            await steps.run("commit", digests=digests)
            if local.point_id:
                await steps.run("restore_point", scratch=scratch)
            self._check(local, group)
        return copied

    @asynccontextmanager
    async def _scratch(self) -> AsyncIterator[str]:
        """A path for the helper's journal. Like all hidden directories, it is removed at startup."""
        path = str(self._volumes.root / ".clone-journal")
        try:
            yield path
        finally:
            await run_whole(on_disk(remove_tree, path))

    async def _watch(self, local: LocalSource, group: _Group) -> None:
        while True:
            count = self._volumes.changed.count
            self._check(local, group)
            await self._volumes.changed.after(count)

    def _check(self, local: LocalSource, group: _Group) -> None:
        """Ends the copy as soon as production needs its source for something else."""
        if group.staged.keys() != local.volumes.keys():
            raise _withdrawn()
        for name in local.volumes:
            volume = self._volumes.find(name)
            if self._volumes.assigned.move_of(name) or (volume and volume.move_id):
                raise ConflictError(
                    f"volume {name} is being moved", hint="try again after the move"
                )
        if not local.standby_id:
            check_sources(self._volumes, local.volumes)
            return
        standby = self._standby(local.standby_id)
        if standby is None or not local.volumes.items() <= standby.volumes.items():
            raise ConflictError("the standby has ended, or is now a copy of other volumes")
        if standby.activation is not None:
            raise ConflictError("the standby is being activated")

    async def _read_volumes(
        self, local: LocalSource, steps: "_Steps"
    ) -> tuple[Copied, dict[str, str]]:
        names, freezer = sorted(local.volumes), self._freezer
        # The changes that pile up during a wait would lengthen the freeze.
        is_instant = await steps.catch_up() or (
            await freezer.wait(names, FREEZE_LIMITS) and await steps.catch_up()
        )
        if not is_instant:
            instant.check_forecast(await steps.run("prepare"), FREEZE_LIMITS.expiry_hint)
            async with freezer.freeze(names, FREEZE_LIMITS, _log_pause):
                await steps.run("finish")
        data_at = self._clock.now()
        await self._volumes.verify_disks(names)
        labels = {name: self._volumes.get(name).labels for name in names}
        return Copied(data_at=data_at, labels=labels), {}

    async def _read_standby(
        self, local: LocalSource, steps: "_Steps"
    ) -> tuple[Copied, dict[str, str]]:
        """Syncs continue during the first rounds. The last one has the lock, and so reads a whole generation."""
        directory = self._volumes.standbys.directory(local.standby_id)
        await steps.catch_up()
        async with self._between_syncs(local.standby_id):
            generation = await on_disk(_whole_generation, directory, local)
            data_at = generation.started_at
            if local.point_id:
                data_at = await steps.run(
                    "open_point", directory=str(directory.path), point_id=local.point_id
                )
            await steps.run("finish")
        trees = {name: generation.trees[name] for name in local.volumes}
        labels = {name: one.labels for name, one in trees.items()}
        digests = {name: one.digest.hex() for name, one in trees.items()}
        return Copied(data_at=data_at, labels=labels), digests

    @asynccontextmanager
    async def _between_syncs(self, standby_id: str) -> AsyncIterator[None]:
        message = f"the standby was busy with a sync for {FREEZE_LIMITS.wait_seconds:g} s"
        try:
            async with (
                asyncio.timeout(FREEZE_LIMITS.wait_seconds) as limit,
                self._volumes.standbys.lock(standby_id),
            ):
                message = (
                    f"the standby's last changes were not read within {FREEZE_LIMITS.seconds:g} s"
                )
                limit.reschedule(asyncio.get_running_loop().time() + FREEZE_LIMITS.seconds)
                yield
        except TimeoutError:
            raise ConflictError(message, hint="try again, or clone a backup with --from") from None


class _Steps:
    """The helper. Each method raises ``SwarmdError`` if the copy has failed."""

    def __init__(self, helper: Helper, group: _Group, clock: Clock) -> None:
        self._helper, self._group, self._clock = helper, group, clock

    async def run(self, step: str, **arguments: object) -> Any:  # noqa: ANN401 - it depends on the step
        """Calls a method of ``LocalCopy``, and returns its result."""
        await self._helper.send_line(step=step, **arguments)
        while "result" not in (line := await self._helper.next_line()):
            self._group.on_progress[line.pop("volume")](**line)
        return line["result"]

    async def catch_up(self) -> bool:
        return await catch_up(lambda: self.run("copy"), self._clock)


def _whole_generation(directory: StandbyDirectory, local: LocalSource) -> Generation:
    found = directory.generation()
    if (
        found is None
        or directory.journal.exists()
        or not local.volumes.keys() <= found.trees.keys()
    ):
        raise ConflictError(
            "the standby has no complete copy of the volumes", hint="try again after its next sync"
        )
    return found


def _withdrawn() -> ConflictError:
    return ConflictError("the copy of another volume of the clone was cancelled")


def _log_pause(seconds: float) -> None:
    _log.info("froze the writers for %.2f s to copy their volumes for a clone", seconds)
