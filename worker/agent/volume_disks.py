"""Finds out which file system each claimed volume is on, and marks the volumes of one that has failed.

The data root, its directory ``volumes`` and each volume can be a file system of their own.
"""

import asyncio
import errno
import logging
import math
import os
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, Never

from common.aio.doorbell import Doorbell
from common.errors import SwarmdError, SystemFailureError
from common.model.task import Task
from common.services.disconnect import silence_seconds_until_stopped, stop_grace_seconds
from common.services.service_volumes import volumes_of_task
from common.system.clock import Clock
from worker.agent.disk import (
    LOOK_SECONDS,
    Disk,
    DiskError,
    in_own_thread,
    raise_if_failure,
    write_block,
)
from worker.volumes.local import LocalVolumes

URGENT_SECONDS: Final = 2.0
"""Between two probes of a file system that has a volume with a standby."""
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskDependencies:
    """The parts of the worker that ``VolumeDisks`` uses."""

    root: Disk
    """Of the data root; the caller runs it."""
    volumes: LocalVolumes
    with_standby: Callable[[], Collection[str]]
    """The names of this node's volumes that have a standby."""
    stopping_tasks: Callable[[], Iterable[Task]]
    """The tasks that are to stop, and have not ended."""
    changed: Callable[[], None]
    """Called when ``fault`` or ``failure`` may have changed."""
    clock: Clock


@dataclass(frozen=True, slots=True)
class Place:
    """Where a directory is."""

    device: int | None
    """None if it cannot be read."""
    is_read_only: bool = False


class VolumeDisks:
    """Keeps ``LocalVolumes.failures`` current."""

    def __init__(self, deps: DiskDependencies) -> None:
        self._deps, self._volumes = deps, deps.volumes
        self._shared = deps.root
        """Of the directory of all volumes."""
        self._own: dict[tuple[str, float], tuple[Disk, asyncio.Task[Never]]] = {}
        """By name and creation time. It is kept after an unmount, which leaves an empty directory."""
        self._group = asyncio.TaskGroup()
        self._due = Doorbell(deps.clock)
        deps.root.on_absent = self._due.ring
        self._has_failures = asyncio.Event()
        self.failure = ""
        """Why this node must be fenced although its data root works; "" if it need not."""

    @property
    def fault(self) -> str:
        """Why no volume or standby can be stored here although the data root works; "" if one can."""
        return "" if self._shared is self._deps.root else self._shared.failure

    async def run(self) -> Never:
        """Runs until cancelled."""
        clock, root, surveyed_at = self._deps.clock, self._deps.root, -math.inf
        async with self._group:
            self._group.create_task(self._watch_stops())
            while True:
                names = urgent = self._deps.with_standby()
                if not urgent or clock.monotonic() >= surveyed_at + LOOK_SECONDS:
                    names, surveyed_at = tuple(self._volumes.assigned.held), clock.monotonic()
                await self._survey(names)
                await self._due.wait(
                    URGENT_SECONDS if urgent and not root.expected else LOOK_SECONDS
                )
        raise AssertionError("unreachable: runs until cancelled")

    async def verify(self, names: Collection[str]) -> None:
        """Probes the file systems of these volumes now.

        Raises:
            SystemFailureError: one has an error, so what was read from it cannot be trusted.
        """
        self._due.ring()
        await self._survey(names)
        for disk in {one for name in names for one in self._disks_of(name)}:
            if error := await disk.check():
                raise SystemFailureError(f"disk error: {error}")

    def publish(self) -> None:
        """Passes on the state of the disks. Call it when that of the data root has changed."""
        failures = {
            name: disk.failure
            for name in self._volumes.assigned.held
            if not self._volumes.options(name)
            for disk in self._disks_of(name)
            if disk.failure
        }
        self._volumes.set_failures(failures)
        if failures:
            self._has_failures.set()
        self._deps.changed()

    def _disks_of(self, name: str) -> tuple[Disk, ...]:
        """A volume cannot be reached without the directory above it."""
        own = self._own.get((name, self._volumes.assigned.held.get(name, 0.0)))
        return (self._shared, own[0]) if own else (self._shared,)

    async def _survey(self, names: Iterable[str]) -> None:
        volumes, root = self._volumes, self._deps.root
        readable = (one for one in names if not (volumes.options(one) or one in volumes.failures))
        paths = {name: Path(volumes.path(name)) for name in readable}
        if not self._shared.failure:
            places = await in_own_thread(
                partial(locate, [root.directory, volumes.root, *paths.values()])
            )
            self._watch_new(paths, places)
            absent = {name for name, path in paths.items() if path not in places}
            await self._note_absent(absent.intersection(self._deps.with_standby()))
        for key in [key for key in self._own if volumes.assigned.held.get(key[0]) != key[1]]:
            self._own.pop(key)[1].cancel()
        urgent = {disk for name in self._deps.with_standby() for disk in self._disks_of(name)}
        for disk in (root, self._shared, *(disk for disk, _ in self._own.values())):
            disk.interval_seconds = URGENT_SECONDS if disk in urgent else LOOK_SECONDS
        if urgent:  # its containers are there
            root.interval_seconds = URGENT_SECONDS
        changing = set(self._deps.with_standby()).difference(*volumes.standbys.at_rest.values())
        root.is_at_rest = self._shared.is_at_rest = bool(urgent) and not changing
        # Its probes then replace the frequent surveys. No other file system may hold them up.
        expected = self._deps.with_standby() if root.is_at_rest and urgent == {root} else ()
        root.expected = tuple(Path(volumes.path(name)) for name in expected)
        if volumes.failures or self._shared.failure:  # other volumes may be claimed by now
            self.publish()

    def _watch_new(self, paths: Mapping[str, Path], places: Mapping[Path, Place]) -> None:
        volumes, root = self._volumes, self._deps.root
        shared, top = places.get(volumes.root), places.get(root.directory)
        if shared is None or top is None:
            return
        if self._shared is root and shared.device != top.device:
            self._shared = self._watch(volumes.root)[0]
        with_standby = self._deps.with_standby()
        for name, path in paths.items():
            place, created_at = places.get(path), volumes.assigned.held.get(name)
            if place is None or created_at is None or place.device == shared.device:
                continue
            is_meant = place.is_read_only and name not in with_standby
            if (name, created_at) not in self._own and not is_meant:
                self._own[name, created_at] = self._watch(path)

    def _watch(self, directory: Path) -> tuple[Disk, asyncio.Task[Never]]:
        disk = Disk(directory, self._deps.clock, self.publish, probe_volumes)
        return disk, self._group.create_task(disk.watch())

    async def _note_absent(self, names: Iterable[str]) -> None:
        if known := [name for name in names if self._volumes.find(name)]:
            try:
                await self._volumes.contents(known)
            except SwarmdError as error:
                _log.warning("cannot read the volumes: %s", error)

    async def _watch_stops(self) -> Never:
        """A process that waits for a disk cannot be killed. Only the expiry of its lease ends the wait for it."""
        clock, since = self._deps.clock, dict[str, float]()
        while True:
            await self._has_failures.wait()
            failed = self._volumes.failures.keys() & self._deps.with_standby()
            now, failure = clock.monotonic(), ""
            tasks = {
                task.id: (task, self._volumes.failures[volume.name])
                for task in self._deps.stopping_tasks()
                for volume in volumes_of_task(task)
                if volume.name in failed
            }
            since = {key: since.get(key, now) for key in tasks}
            for task, why in tasks.values():
                fence = silence_seconds_until_stopped(task)
                grace = stop_grace_seconds(task.spec.container_spec)
                if fence is not None and now >= since[task.id] + grace + fence:
                    failure = f"{why}; a task of service {task.service_name} cannot be stopped"
            if failure != self.failure:
                self.failure = failure
                self._deps.changed()
            if not self._volumes.failures:
                self._has_failures.clear()
            await clock.sleep(URGENT_SECONDS)


def locate(directories: Iterable[Path]) -> dict[Path, Place]:
    """The places of those directories that exist. Blocks."""
    places = {}
    for directory in directories:
        try:
            is_read_only = bool(os.statvfs(directory).f_flag & os.ST_RDONLY)
            places[directory] = Place(directory.stat().st_dev, is_read_only)
        except (FileNotFoundError, NotADirectoryError):
            continue
        except OSError:
            places[directory] = Place(None)
    return places


def probe_volumes(directory: Path, _had_fault: bool) -> str:  # noqa: FBT001 - a plain callable
    """As ``probe_disk``, but it never creates a name: the directory may be a service's."""
    try:
        if not write_block(directory) and os.statvfs(directory).f_flag & os.ST_RDONLY:
            raise DiskError(os.strerror(errno.EROFS))
    except OSError as error:
        raise_if_failure(error)
        return error.strerror or str(error)
    return ""
