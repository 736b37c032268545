"""The ``local`` volume driver: creates, lists, mounts, prunes and removes the node's volumes."""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from typing import TypeVar

from common.aio.isolated_task import run_whole
from common.clock import Clock
from common.errors import ConflictError, NotFoundError, SwarmdError, SystemFailureError
from common.events import EventLog
from common.ids import IdSource
from common.model.container_spec import Driver, Mount
from worker.kernel.fs.directory_trees import tree_size
from worker.volumes.disk import Fill, Mounting, VolumeDisk
from worker.volumes.fill import fill
from worker.volumes.options import check_driver
from worker.volumes.volume import Volume, VolumePlace, check_name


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

    async def open(self) -> None:
        """Reads the volumes from disk, and removes leftovers of a crash.

        Raises:
            SystemFailureError: the disk failed.
        """
        self._volumes = await _in_thread(self._disk.open)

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
            if wanted.name not in self._volumes:
                await self._make(wanted, (), "")
            return self._volumes[wanted.name]

    async def remove(self, name: str) -> None:
        """Removes a volume with its content.

        Raises:
            NotFoundError: "get x: no such volume".
            ConflictError: containers use it.
            SystemFailureError: the disk failed.
        """
        async with self._locks.of(name):
            volume = self.get(name)
            if users := sorted(self.users(name)):
                raise ConflictError(f"remove {name}: volume is in use - [{', '.join(users)}]")
            await self._remove(volume)

    async def prune(self, wanted: Callable[[Volume], bool]) -> Pruned:
        """Removes unused volumes for which ``wanted`` is true.

        Raises:
            SystemFailureError: the disk failed; some may be gone.
        """
        gone, freed = [], 0
        for volume in self.all():
            if self.users(volume.name) or not wanted(volume):
                continue
            try:
                size = await self.size(volume.name)
                await self.remove(volume.name)
            except (NotFoundError, ConflictError):  # it was removed, or is used, meanwhile
                continue
            gone.append(volume.name)
            freed += max(size, 0)
        self._events.tell("volume", "prune", "", {"reclaimed": str(freed)})
        return Pruned(names=tuple(gone), bytes_freed=freed)

    async def _make(self, volume: Volume, layers: Sequence[str], target: str) -> None:
        await _in_thread(self._disk.make, volume, layers, target)
        self._volumes[volume.name] = volume
        self._tell("create", volume.name)

    async def _remove(self, volume: Volume) -> None:
        await _in_thread(self._disk.remove, volume)
        del self._volumes[volume.name]
        self._held.pop(volume.name, None)
        self._tell("destroy", volume.name)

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
        existing = self._volumes.get(name)
        if existing is None:
            return
        if existing.options:
            raise ConflictError(f"volume {name} already exists and has driver options")
        if running := sorted(self._running.get(name, ())):
            raise ConflictError(f"volume {name} is in use - [{', '.join(running)}]")
        if await _in_thread(self._disk.has_data, name):
            raise ConflictError(f"volume {name} already exists and is not empty")

    async def install(self, staged: str, volume: Volume) -> None:
        """Makes a directory of ``staging`` the volume with this record, atomically and durably.

        It replaces an empty volume that no running container uses. After a crash either the old volume or the new
        one exists. Cancellation waits until it has finished.

        Raises:
            InvalidInputError: the name is invalid.
            ConflictError: the existing volume of that name cannot be replaced.
            SystemFailureError: the disk failed.
        """
        async with self._locks.of(volume.name):
            await self.check_install(volume)
            await run_whole(self._install(staged, volume))

    async def _install(self, staged: str, volume: Volume) -> None:
        await _in_thread(self._disk.install, staged, volume)
        self._volumes[volume.name] = volume
        self._tell("create", volume.name)

    # -------------------------------------------------------------------------------- in use

    async def acquire(
        self, mount: Mount, container_id: str, *, layers: Sequence[str]
    ) -> VolumePlace:
        """The volume of a mount; creates it, and fills it from the image, if it does not exist."""
        volume_options = mount.volume_options
        options = check_driver(volume_options.driver_config if volume_options else None)
        if mount.source:
            check_name(mount.source)
        name = mount.source or self._new_name()
        wanted = Volume(
            name=name,
            created_at=self._clock.now(),
            is_anonymous=not mount.source,
            labels=volume_options.labels if volume_options else {},
            options=options,
        )
        source = (
            () if volume_options and (volume_options.no_copy or volume_options.subpath) else layers
        )
        async with self._locks.of(name):
            self.hold(name, container_id)
            if name not in self._volumes:
                await self._make(wanted, source, mount.target)
            elif self.users(name) == {container_id}:
                volume = self._volumes[name]
                await _in_thread(self._disk.fill_empty, volume, source, mount.target)
        return VolumePlace(name=name, path=self.path(name))

    def hold(self, name: str, container_id: str) -> None:
        """Registers, after a restart, that a container uses a volume."""
        self._held.setdefault(name, set()).add(container_id)

    async def begin(
        self, name: str, container_id: str, *, destination: str, read_only: bool
    ) -> None:
        """Mounts the volume's file system, if its options name one, before the container starts.

        Raises:
            NotFoundError: it has been removed.
            SystemFailureError: it cannot be mounted.
        """
        async with self._locks.of(name):
            volume = self.get(name)
            await _in_thread(self._disk.mount, volume)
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
        if volume is not None and volume.is_anonymous and not volume.is_kept:
            await self._remove(volume)

    def _tell(self, action: str, name: str, more: Mapping[str, str] | None = None) -> None:
        self._events.tell("volume", action, name, {**(more or {}), "driver": "local"})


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
