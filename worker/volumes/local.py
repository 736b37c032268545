"""The ``local`` volume driver: creates, lists, mounts, prunes and removes the node's volumes."""

import asyncio
import logging
from collections import Counter
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from posixpath import normpath
from typing import TypeVar

from common.aio.broadcast import Broadcast
from common.aio.isolated_task import run_whole
from common.clock import Clock
from common.errors import (
    ConflictError,
    NotFoundError,
    SwarmdError,
    SystemFailureError,
    UnavailableError,
)
from common.events import EventLog
from common.ids import IdSource
from common.model.container_spec import Driver, Mount
from common.model.volume import MovePhase
from common.protocol.volume_messages import VolumeAssignments
from worker.kernel.fs.directory_trees import tree_size
from worker.volumes.assigned import AssignedVolumes
from worker.volumes.disk import Content, Fill, Mounting, VolumeDisk
from worker.volumes.fill import fill
from worker.volumes.options import check_driver
from worker.volumes.volume import SlotVolumes, Volume, VolumePlace, check_name


class NameLocks:
    """A lock for each volume name, kept while it is in use."""

    def __init__(self) -> None:
        self._locks: dict[str, tuple[asyncio.Lock, int]] = {}

    @asynccontextmanager
    async def of(self, name: str) -> AsyncIterator[None]:
        """Holds the name's lock."""
        lock, wanted = self._locks.get(name) or (asyncio.Lock(), 0)
        self._locks[name] = (lock, wanted + 1)
        try:
            async with lock:
                yield
        finally:
            lock, wanted = self._locks.pop(name)
            if wanted > 1:
                self._locks[name] = (lock, wanted - 1)


__all__ = ["LocalVolumes", "Pruned", "Volume"]

SIZES_AT_A_TIME = 2
"""Volumes whose files are counted at the same time."""

T = TypeVar("T")
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Pruned:
    """What a prune has removed."""

    names: tuple[str, ...]
    bytes_freed: int


class LocalVolumes:
    """Implements ``worker.containers.interfaces.Volumes``. ``open`` comes first."""

    def __init__(
        self,
        root: str,
        clock: Clock,
        events: EventLog,
        new_name: IdSource,
        *,
        fill: Fill = fill,
        mounting: Mounting | None = None,
    ) -> None:
        self._clock, self._events, self._new_name = clock, events, new_name
        self._disk = VolumeDisk(root, fill=fill, mounting=mounting)
        self._volumes: dict[str, Volume] = {}
        self._held: dict[str, set[str]] = {}  # name -> container ids
        self._running: dict[str, set[str]] = {}  # name -> ids of containers that run with it
        self._locks = NameLocks()
        self._counting = asyncio.Semaphore(SIZES_AT_A_TIME)
        self._tasks: set[str] = set()  # the holders that are containers of tasks
        self._writes = Counter[str]()  # name -> copies into it that are in progress
        self.assigned = AssignedVolumes()
        self.changed = Broadcast(clock)
        """Notified when a named volume, the assignments, or the users of a moving or stale volume change."""
        self.remove_container: Callable[[str], Awaitable[None]] | None = None
        """Removes a container that does not run."""
        self.has_service: Callable[[str], bool] = lambda _: False
        """Whether this node has a task or a container of the service with this id."""

    async def open(self, assignments: Path | None = None) -> None:
        """Reads the volumes and the file of their assignments from disk, and removes leftovers of a crash.

        Raises:
            SystemFailureError: the disk failed.
        """
        self._volumes = await _in_thread(self._disk.open)
        await _in_thread(self.assigned.load, assignments)

    # -------------------------------------------------------------------------------- looking

    def all(self) -> Sequence[Volume]:
        """All volumes by name."""
        return [self._volumes[name] for name in sorted(self._volumes)]

    def get(self, name: str) -> Volume:
        """One volume.

        Raises:
            NotFoundError: "get x: no such volume".
        """
        if name not in self._volumes:
            raise NotFoundError(f"get {name}: no such volume")
        return self._volumes[name]

    def find(self, name: str) -> Volume | None:
        """One volume, or None."""
        return self._volumes.get(name)

    def path(self, name: str) -> str:
        """The directory of a volume's content."""
        return self._disk.path(name)

    def options(self, name: str) -> Mapping[str, str]:
        """The driver options of a volume; empty for a plain directory."""
        volume = self._volumes.get(name)
        return volume.options if volume else {}

    def users(self, name: str) -> frozenset[str]:
        """The containers that use a volume."""
        return frozenset(self._held.get(name, ()))

    def is_dangling(self, volume: Volume) -> bool:
        """Whether no container, service or move needs the volume."""
        name = volume.name
        return not (
            self._held.get(name)
            or self.assigned.get(name)
            or self.assigned.move_of(name)
            or volume.move_id
            or (volume.service_id and self.has_service(volume.service_id))
        )

    def is_missing(self, name: str) -> bool:
        """Whether a service's data was here, and its directory has disappeared."""
        return name in self.assigned.held and name not in self._volumes

    def running(self, name: str) -> Sequence[str]:
        """The running containers that use a volume."""
        return sorted(self._running.get(name, ()))

    def is_task(self, container_id: str) -> bool:
        """Whether a container that uses a volume belongs to a task."""
        return container_id in self._tasks

    def is_idle(self, name: str) -> bool:
        """Whether no container runs with the volume, and nothing is being copied into it."""
        return name not in self._running and name not in self._writes

    async def contents(self, names: Collection[str]) -> Mapping[str, Content]:
        """What these volumes without options contain. Notices directories that have disappeared or returned.

        Raises:
            SystemFailureError: the disk failed.
        """
        found = await _in_thread(self._disk.contents, names)
        for name, content in found.items():
            if (content is Content.ABSENT) == (name in self._volumes):
                async with self._locks.of(name):
                    await self._reload(name)
        return found

    async def _reload(self, name: str) -> None:
        """Follows a directory that has disappeared or returned, as with a disk that is mounted late."""
        found = await _in_thread(self._disk.read, name)
        if found is None and name in self._volumes:
            self._announce(self._volumes.pop(name))
        elif found is not None and name not in self._volumes:
            self._volumes[name] = found
            self._announce(found)

    async def size(self, name: str) -> int:
        """Size of a volume's files; -1 if its content is not on this disk.

        Raises:
            SystemFailureError: the disk failed.
        """
        if self.get(name).options:
            return -1
        async with self._counting:
            return await _in_thread(tree_size, self.path(name))

    # ------------------------------------------------------------------------------ by themselves

    async def create(
        self, name: str, *, driver: Driver | None = None, labels: Mapping[str, str] | None = None
    ) -> Volume:
        """Creates a volume, or returns the existing one; without a name it gets a random one.

        Raises:
            InvalidInputError: a name or an option that cannot be.
            NotImplementedHereError: a driver that there is not.
            SystemFailureError: the disk failed.
        """
        options = check_driver(driver)
        if name:
            check_name(name)
        wanted = Volume(
            name=name or self._new_name(),
            created_at=self._clock.now(),
            is_anonymous=not name,
            labels=labels or {},
            options=options,
            is_kept=True,
        )
        async with self._locks.of(wanted.name):
            await self._reload(wanted.name)
            if wanted.name not in self._volumes:
                await self._make(wanted, (), "")
            return self._volumes[wanted.name]

    async def remove(self, name: str, *, only_if: Callable[[Volume], bool] | None = None) -> None:
        """Removes a volume with its content; a stale or missing one together with the ended tasks that hold it.

        Raises:
            NotFoundError: "get x: no such volume".
            ConflictError: containers or a move use it, or ``only_if`` is false for it.
            SystemFailureError: the disk failed.
        """
        holders = self.users(name)
        is_obsolete = self.assigned.stale(name) or self.is_missing(name)
        if self.remove_container and is_obsolete and holders <= self._tasks and self.is_idle(name):
            self._refuse_moving(name, "remove")
            for container_id in sorted(holders):
                await self.remove_container(container_id)
        async with self._locks.of(name):
            volume = Volume(name=name, created_at=0.0) if self.is_missing(name) else self.get(name)
            self._refuse_moving(name, "remove")
            users = sorted(self.users(name))
            if users or (only_if is not None and not only_if(volume)):
                raise ConflictError(f"remove {name}: volume is in use - [{', '.join(users)}]")
            await run_whole(self._remove(volume))

    def _refuse_moving(self, name: str, action: str) -> None:
        volume = self._volumes.get(name)
        if self.assigned.move_of(name) or (volume and volume.move_id):
            raise ConflictError(
                f"{action} {name}: volume is being moved", hint="wait for the move to end"
            )

    async def prune(self, wanted: Callable[[Volume], bool]) -> Pruned:
        """Removes unused volumes for which ``wanted`` is true.

        Raises:
            SystemFailureError: the disk failed; some may be gone.
        """
        gone, freed = [], 0
        for volume in self.all():
            if not self.is_dangling(volume) or not wanted(volume):
                continue
            try:
                await self.contents(() if volume.options else (volume.name,))
                size = await self.size(volume.name)
                await self.remove(volume.name, only_if=self.is_dangling)
            except (NotFoundError, ConflictError):  # it was removed, or is used, meanwhile
                continue
            gone.append(volume.name)
            freed += max(size, 0)
        self._events.tell("volume", "prune", "", {"reclaimed": str(freed)})
        return Pruned(names=tuple(gone), bytes_freed=freed)

    async def _make(self, volume: Volume, layers: Sequence[str], target: str) -> None:
        await _in_thread(self._disk.make, volume, layers, target)
        await self._add(volume)

    async def _add(self, volume: Volume) -> None:
        self._volumes[volume.name] = volume
        self.assigned.note_created(volume)
        self._announce(volume)
        self._tell("create", volume.name)
        await self.save_assignments()

    async def _rewrite(self, volume: Volume) -> None:
        await _in_thread(self._disk.rewrite, volume)
        self._volumes[volume.name] = volume
        self._announce(volume)

    async def _remove(self, volume: Volume) -> None:
        await _in_thread(self._disk.remove, volume)
        self._volumes.pop(volume.name, None)
        self.assigned.note_removed(volume.name)
        self._announce(volume)
        self._tell("destroy", volume.name)
        await self.save_assignments()

    # ---------------------------------------------------------------------------------- swarm

    def assign(self, node_id: str, assignments: VolumeAssignments) -> None:
        """Applies the assignments of a manager, in memory."""
        self.assigned.assign(node_id, assignments, self._volumes)
        self.changed.notify()

    async def save_assignments(self) -> None:
        """Writes the assignments to disk. A full disk stops no task and no removal: the next change tries again."""
        try:
            await self.assigned.save()
        except OSError as error:
            _log.warning("cannot save the volume assignments: %s", error)

    async def leave_swarm(self, *, is_removed: bool) -> None:
        """Forgets the assignments, except for stale copies; keeps what unfinished moves have installed.

        Raises:
            SystemFailureError: the disk failed.
        """
        await self.end_moves()
        self.assigned.leave(self._volumes, is_removed=is_removed)
        await self.save_assignments()
        await self.end_moves(keeps_unlisted=True)

    async def end_moves(self, *, keeps_unlisted: bool = False) -> None:
        """Keeps the volumes that completed moves have installed, and removes those of failed moves.

        Raises:
            SystemFailureError: the disk failed.
        """
        for name in [name for name, volume in self._volumes.items() if volume.move_id]:
            async with self._locks.of(name):
                await run_whole(self._end_move(name, keeps_unlisted=keeps_unlisted))

    async def _end_move(self, name: str, *, keeps_unlisted: bool) -> None:
        volume = self._volumes.get(name)
        if volume is None or not volume.move_id:
            return
        move = self.assigned.moves.get(volume.move_id)
        if move is not None and move.phase is MovePhase.FAILED:
            await self._remove(volume)
        elif keeps_unlisted if move is None else move.phase is MovePhase.DONE:
            await self._rewrite(replace(volume, move_id=""))

    # ---------------------------------------------------------------------------------- staging

    @asynccontextmanager
    async def staging(self, key: str) -> AsyncIterator[str]:
        """An empty directory on the volumes' file system, for ``install``; removed on exit and at start-up.

        ``key`` is part of a file name; a second context with the same key waits for the first.

        Raises:
            SystemFailureError: the disk failed.
        """
        async with self._locks.of(f".{key}"):
            try:
                yield await run_whole(_in_thread(self._disk.stage, key))
            finally:
                await run_whole(_in_thread(self._disk.unstage, key))

    async def check_install(self, volume: Volume) -> None:
        """Checks that ``install`` would accept the volume now.

        Raises:
            InvalidInputError: the name is invalid.
            ConflictError: the existing volume of that name cannot be replaced.
            SystemFailureError: the disk failed.
        """
        name = volume.name
        check_name(name)
        if not volume.move_id:
            self._refuse_moving(name, "import")
        existing = self._volumes.get(name)
        if existing is None:
            return
        if existing.move_id:
            raise ConflictError(f"volume {name} belongs to a move whose outcome is not known yet")
        if existing.options:
            raise ConflictError(f"volume {name} already exists and has driver options")
        if not self.is_idle(name):
            raise ConflictError(f"volume {name} is in use - [{', '.join(self.running(name))}]")
        if volume.move_id and self.assigned.is_replaceable(name):
            return
        if (await _in_thread(self._disk.contents, (name,)))[name] is Content.DATA:
            raise ConflictError(f"volume {name} already exists and is not empty")

    async def install(self, staged: str, volume: Volume) -> None:
        """Makes a directory of ``staging`` the volume with this record, atomically and durably.

        It replaces an empty volume, and for a move also a replaceable stale copy, unless a running container uses it.
        After a crash either the old volume or the new one exists. Cancellation waits until it has finished.

        Raises:
            InvalidInputError: the name is invalid.
            ConflictError: the existing volume of that name cannot be replaced.
            SystemFailureError: the disk failed.
        """
        async with self._locks.of(volume.name):
            check_name(volume.name)
            await self._reload(volume.name)
            await self.check_install(volume)
            await run_whole(self._install(staged, volume))

    async def _install(self, staged: str, volume: Volume) -> None:
        await _in_thread(self._disk.install, staged, volume)
        await self._add(volume)

    # -------------------------------------------------------------------------------- in use

    async def acquire(
        self,
        mount: Mount,
        container_id: str,
        *,
        layers: Sequence[str],
        is_task: bool = False,
        slot: SlotVolumes | None = None,
    ) -> VolumePlace:
        """The volume of a mount; creates it, and fills it from the image, if it does not exist."""
        volume_options = mount.volume_options
        options = check_driver(volume_options.driver_config if volume_options else None)
        if mount.source:
            check_name(mount.source)
        wanted = Volume(
            name=mount.source or self._new_name(),
            created_at=self._clock.now(),
            is_anonymous=not mount.source,
            labels=volume_options.labels if volume_options else {},
            options=options,
        )
        source = (
            () if volume_options and (volume_options.no_copy or volume_options.subpath) else layers
        )
        if slot is not None and not mount.source:
            wanted = await self._slot_volume(wanted, slot, mount.target)
        name = wanted.name
        async with self._locks.of(name):
            self.hold(name, container_id, is_task=is_task)
            if mount.source or slot is not None:
                await self._check_usable(name, container_id)
            if name not in self._volumes:
                await self._make(wanted, source, mount.target)
            elif self.users(name) == {container_id} and not self.assigned.is_frozen(name):
                with self.writing((name,)):
                    volume = self._volumes[name]
                    await _in_thread(self._disk.fill_empty, volume, source, mount.target)
        return VolumePlace(name=name, path=self.path(name))

    async def _slot_volume(self, wanted: Volume, slot: SlotVolumes, target: str) -> Volume:
        """The record of a slot's anonymous volume. One that is taken over from the previous task keeps its name."""
        key = slot.key(target)
        known = self._volumes.get(key) or next(
            (volume for volume in self._volumes.values() if volume.slot_key == key), None
        )
        if known is not None:
            return known

        def kept(volume: Volume) -> Volume:
            labels = {**volume.labels, **slot.labels}
            return replace(
                volume, labels=labels, is_kept=True, service_id=slot.service_id, slot_key=key
            )

        name = slot.previous.get(normpath(target), "")
        async with self._locks.of(name):
            old = self._volumes.get(name)
            if old and old.is_anonymous and not old.is_kept and old.options == wanted.options:
                await self._rewrite(kept(old))
                return self._volumes[name]
        return kept(replace(wanted, name=key))

    async def _check_usable(self, name: str, container_id: str) -> None:
        """Refuses a volume that does not have the data that the container expects. The caller holds its lock."""
        await self._reload(name)
        await self._end_move(name, keeps_unlisted=self.is_task(container_id))
        if self.is_missing(name):
            raise ConflictError(
                f"volume {name} is missing: its directory {self.path(name)} has disappeared",
                hint=f"restore the directory, or run 'volume create {name}' on its node to start with an empty one",
            )
        volume = self._volumes.get(name)
        if volume is not None and volume.move_id:
            raise _being_moved(name)
        if volume is not None and self.is_task(container_id) and (why := self.assigned.stale(name)):
            raise ConflictError(
                f"volume {name} on this node is stale: {why}",
                hint="remove it, or select it with 'swarmctl volume use'",
            )

    def hold(self, name: str, container_id: str, *, is_task: bool = False) -> None:
        """Registers, after a restart, that a container uses a volume."""
        self._held.setdefault(name, set()).add(container_id)
        if is_task:
            self._tasks.add(container_id)

    @contextmanager
    def writing(self, names: Collection[str]) -> Iterator[None]:
        """Marks a copy into these volumes, which the final pass of a move waits for.

        Raises:
            UnavailableError: a move has frozen one, or has installed it and not ended yet.
        """
        for name in names:
            volume = self._volumes.get(name)
            if self.assigned.is_frozen(name) or (volume and volume.move_id):
                raise _being_moved(name)
        self._writes += Counter(names)
        try:
            yield
        finally:
            self._writes -= Counter(names)
            for name in names:
                self._announce_users(name)

    async def begin(
        self, name: str, container_id: str, *, destination: str, read_only: bool
    ) -> None:
        """Mounts the volume's file system, if its options name one, before the container starts.

        Raises:
            NotFoundError: it has been removed.
            ConflictError: it is missing, or it is stale and the container is a task's.
            UnavailableError: it is being moved.
            SystemFailureError: it cannot be mounted.
        """
        async with self._locks.of(name):
            await self._check_usable(name, container_id)
            with self.writing((name,)):
                await _in_thread(self._disk.mount, self.get(name))
                self._running.setdefault(name, set()).add(container_id)
        attributes = {"container": container_id, "destination": destination, "propagation": ""}
        self._tell("mount", name, {**attributes, "read/write": str(not read_only).lower()})

    async def end(self, container_id: str) -> None:
        """Unmounts the volumes that no other running container uses; idempotent.

        Raises:
            SystemFailureError: the kernel refused.
        """
        for name in [key for key, ids in self._running.items() if container_id in ids]:
            async with self._locks.of(name):
                running = self._running[name] - {container_id}
                if not running and name in self._volumes:
                    await _in_thread(self._disk.unmount, self._volumes[name])
                self._running[name] = running
                if not running:
                    del self._running[name]
            self._announce_users(name)
            self._tell("unmount", name, {"container": container_id})

    async def release(self, container_id: str, *, keep_anonymous: bool = False) -> None:
        """The container is gone: its anonymous volumes are removed, or kept until they are removed by name.

        Raises:
            SystemFailureError: the disk failed.
        """
        for name in [key for key, ids in self._held.items() if container_id in ids]:
            async with self._locks.of(name):
                volume = self._volumes.get(name)
                if volume and volume.is_anonymous and keep_anonymous and not volume.is_kept:
                    volume = self._volumes[name] = replace(volume, is_kept=True)
                    await _in_thread(self._disk.rewrite, volume)
                self._held.get(name, set()).discard(container_id)
                await self._remove_unheld(name)
            self._announce_users(name)
        self._tasks.discard(container_id)

    async def sweep(self, running: Collection[str] = ()) -> None:
        """After a crash: removes unused anonymous volumes, and mounts of containers that do not run.

        Raises:
            SystemFailureError: the disk failed.
        """
        alive = set(running)
        for name, volume in list(self._volumes.items()):
            async with self._locks.of(name):
                used = self._held.get(name, set()) & alive
                if used:
                    self._running[name] = used
                else:
                    await _in_thread(self._disk.unmount, volume)
                await self._remove_unheld(name)

    async def _remove_unheld(self, name: str) -> None:
        """Removes an anonymous volume after its last container was removed."""
        if self._held.get(name):
            return
        self._held.pop(name, None)
        volume = self._volumes.get(name)
        if volume and volume.is_anonymous and not (volume.is_kept or self.assigned.get(name)):
            await self._remove(volume)

    def _announce(self, volume: Volume) -> None:
        if not volume.is_anonymous or self.assigned.get(volume.name):
            self.changed.notify()

    def _announce_users(self, name: str) -> None:
        if self.assigned.move_of(name) or self.assigned.stale(name):
            self.changed.notify()

    def _tell(self, action: str, name: str, more: Mapping[str, str] | None = None) -> None:
        self._events.tell("volume", action, name, {**(more or {}), "driver": "local"})


def _being_moved(name: str) -> UnavailableError:
    return UnavailableError(f"volume {name} is being moved", hint="try again after the move")


async def _in_thread(work: Callable[..., T], *args: object) -> T:
    with _disk_errors():
        return await asyncio.to_thread(work, *args)


@contextmanager
def _disk_errors() -> Iterator[None]:
    try:
        yield
    except SwarmdError:
        raise
    except OSError as error:
        raise SystemFailureError(f"the disk of volumes: {error}") from error
