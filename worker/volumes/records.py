"""The records of the node's volumes: applies each change to the disk, to memory and to the assignments."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from pathlib import Path
from typing import TypeVar

from common.aio.broadcast import Broadcast
from common.aio.key_locks import KeyLocks
from common.aio.write_retry import WriteRetry
from common.errors import ConflictError, SwarmdError, SystemFailureError
from common.events import EventLog
from common.system.clock import Clock
from worker.volumes.assigned import KEPT, AssignedVolumes
from worker.volumes.disk import Content, SyncedTree, VolumeDisk
from worker.volumes.volume import Volume

T = TypeVar("T")


class VolumeRecords:
    """The caller of a change holds the volume's ``lock``. A disk failure raises ``SystemFailureError``."""

    def __init__(self, disk: VolumeDisk, clock: Clock, events: EventLog) -> None:
        self._disk, self._events = disk, events
        self._volumes: dict[str, Volume] = {}
        self._locks = KeyLocks()
        self.assigned = AssignedVolumes()
        self.changed = Broadcast(clock)
        self.retry = WriteRetry("the volume assignments", clock)

    async def open(self, assignments: Path | None) -> None:
        """Reads the volumes and the file of their assignments, and removes leftovers of a crash."""
        self._volumes = await on_disk(self._disk.open)
        await on_disk(self.assigned.load, assignments)
        for name, created_at in self.assigned.held.items():
            volume = self._volumes.get(name)
            if volume and volume.restore_id and volume.created_at != created_at:
                # A crash followed its installation: it must not expire as the copy that it replaced.
                self.assigned.note_created(volume)

    @property
    def by_name(self) -> Mapping[str, Volume]:
        """All volumes."""
        return self._volumes

    def find(self, name: str) -> Volume | None:
        """One volume, or None."""
        return self._volumes.get(name)

    def lock(self, name: str) -> AbstractAsyncContextManager[None]:
        """Holds the lock of a name, whether or not the volume exists."""
        return self._locks.one(name)

    async def reload(self, name: str) -> None:
        """Follows a directory that has disappeared or returned, as with a disk that is mounted late."""
        found = await on_disk(self._disk.read, name)
        if found is None and name in self._volumes:
            self._announce(self._volumes.pop(name))
        elif found is not None and name not in self._volumes:
            self._volumes[name] = found
            self._announce(found)

    def refuse_moving(self, name: str, action: str) -> None:
        """Raises ``ConflictError`` if the volume is part of a move."""
        volume = self._volumes.get(name)
        if self.assigned.move_of(name) or (volume and volume.move_id):
            raise ConflictError(
                f"{action} {name}: volume is being moved", hint="wait for the move to end"
            )

    async def create(self, volume: Volume, layers: Sequence[str], target: str) -> None:
        """Creates a volume, filled with what the image layers have at ``target``."""
        await on_disk(self._disk.make, volume, layers, target)
        await self._add(volume)

    async def install(self, staged: str | SyncedTree, volume: Volume, kept: Volume | None) -> None:
        """Turns a staging directory into the volume, and the volume that it replaces into ``kept``."""
        if kept:
            self.assigned.note_set_aside(kept.name)
            await self.save_assignments()
        try:
            await on_disk(self._disk.install, staged, volume, kept)
        except SystemFailureError:
            if await on_disk(self._disk.read, volume.name) == volume:
                await self._add_installed(volume, kept)
            elif kept and not await on_disk(self._disk.is_taken, kept.name):
                self.assigned.note_removed(kept.name)
                await self.save_assignments()
            raise
        is_standby = isinstance(staged, SyncedTree) and not (volume.is_kept or volume.clone_id)
        await self._add_installed(volume, kept, is_activated=is_standby and bool(volume.restore_id))

    async def _add_installed(
        self, volume: Volume, kept: Volume | None, *, is_activated: bool = False
    ) -> None:
        if kept:
            self._volumes[kept.name] = kept
            self.log_event("create", kept.name)
        await self._add(volume, is_activated=is_activated)

    async def _add(self, volume: Volume, *, is_activated: bool = False) -> None:
        self._volumes[volume.name] = volume
        self.assigned.note_created(volume)
        if is_activated:
            self.assigned.note_activated(volume.name)
        self._announce(volume)
        self.log_event("create", volume.name)
        await self.save_assignments()

    async def rewrite(self, volume: Volume) -> None:
        """Replaces the record of a volume."""
        await on_disk(self._disk.rewrite, volume)
        self._volumes[volume.name] = volume
        self._announce(volume)

    async def keep(self, volume: Volume) -> None:
        """Marks an anonymous volume as kept; in memory even if the disk fails."""
        volume = self._volumes[volume.name] = replace(volume, is_kept=True)
        await on_disk(self._disk.rewrite, volume)

    async def remove(self, volume: Volume) -> None:
        """Removes a volume with its content."""
        await on_disk(self._disk.remove, volume)
        await self._forget(volume)

    async def uninstall(self, volume: Volume, tree: Path) -> None:
        """Removes a volume, and returns its content to the place that it was installed from."""
        await on_disk(self._disk.uninstall, volume, tree)
        await self._forget(volume)

    async def set_aside(self, volume: Volume, kept: Volume) -> None:
        """Turns a volume into ``kept``."""
        self.assigned.note_set_aside(kept.name, KEPT)
        await self.save_assignments()
        await on_disk(self._disk.rename, volume, kept)
        self._volumes[kept.name] = kept
        self.log_event("create", kept.name)
        await self._forget(volume)

    async def has_data(self, name: str) -> bool:
        """Whether a volume without options has any entry."""
        return (await on_disk(self._disk.contents, (name,)))[name] is Content.DATA

    async def _forget(self, volume: Volume) -> None:
        self._volumes.pop(volume.name, None)
        self.assigned.note_removed(volume.name)
        self._announce(volume)
        self.log_event("destroy", volume.name)
        await self.save_assignments()

    async def save_assignments(self) -> None:
        """Writes the assignments to disk. A full disk stops no task and no removal: ``retry`` tries again."""
        seals = {name: self.assigned.durable_seal(name) for name in self.assigned.unwritten}
        try:
            await self.assigned.save()
        except OSError as error:
            self.retry.failed(error)
        if any(self.assigned.durable_seal(name) != at for name, at in seals.items()):
            self.changed.notify()

    def _announce(self, volume: Volume) -> None:
        if not volume.is_anonymous or self.assigned.get(volume.name):
            self.changed.notify()

    def log_event(self, action: str, name: str, more: Mapping[str, str] | None = None) -> None:
        """Publishes an event about a volume."""
        self._events.tell("volume", action, name, {**(more or {}), "driver": "local"})


async def on_disk(work: Callable[..., T], *args: object) -> T:
    """Runs blocking work on the volumes' disk in a thread.

    Raises:
        SystemFailureError: the disk failed.
    """
    try:
        return await asyncio.to_thread(work, *args)
    except SwarmdError:
        raise
    except OSError as error:
        raise SystemFailureError(f"volume storage error: {error}") from error
