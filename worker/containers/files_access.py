"""Reads and writes the files of containers (``docker cp``, ``diff``, ``export``, ``commit``) through helper processes.

A container that runs is seen as its first process sees it, with all that is mounted in it. One that does not is mounted
for the helper alone; while it is written to, it cannot be started.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from common.errors import ConflictError, SystemFailureError
from common.model.container_spec import MountType
from worker.containerfs.helper import Helper, a_helper
from worker.containerfs.messages import TreeMount, TreeOrder, Work
from worker.containerfs.path import tree_path
from worker.containers.assembly import Assembler, EngineBackends
from worker.containers.freeze import Freezer
from worker.containers.interfaces import Images, Volumes
from worker.containers.record import Container, ContainerState, MountPoint
from worker.containers.registry import ContainerRegistry, LiveContainer
from worker.containers.stop import Stopper
from worker.containers.store import disk_errors
from worker.kernel.fs.paths import sync_filesystem

HELPERS_MAX = 8
"""Trees read or written at the same time; further ones wait."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """The answer of a helper: a header, then a stream of bytes."""

    head: Mapping[str, Any] = field(default_factory=dict)
    pieces: AsyncIterator[bytes]


class ContainerFiles:
    """Starts a helper (``worker.containerfs``) for each request; at most ``HELPERS_MAX`` at a time."""

    def __init__(
        self,
        registry: ContainerRegistry,
        assembler: Assembler,
        backends: EngineBackends,
        stopper: Stopper,
    ) -> None:
        self._registry, self._assembler, self._stopper = registry, assembler, stopper
        self._images: Images = backends.images
        self._volumes: Volumes = backends.volumes
        self._slots = asyncio.Semaphore(HELPERS_MAX)
        self.freezer = Freezer(registry, assembler, backends.runtime, stopper)

    async def stat(self, container_id: str, path: str) -> Mapping[str, Any]:
        """Stats a path (Engine API ``ContainerPathStat``).

        Raises:
            NotFoundError: there is no such container or path.
            InvalidInputError: it cannot be a path.
        """
        async with self._reading(container_id, Work.STAT, path) as found:
            return found.head

    @asynccontextmanager
    async def get(self, container_id: str, path: str) -> AsyncIterator[Reading]:
        """Reads a file or directory, as a tar archive.

        Raises:
            NotFoundError: there is no such container or path.
            InvalidInputError: it cannot be a path.
            SystemFailureError: it cannot be read to its end; raised while it is read.
        """
        async with self._reading(container_id, Work.GET, path) as found:
            self._log_event(container_id, "archive-path")
            yield found

    @asynccontextmanager
    async def export(self, container_id: str) -> AsyncIterator[Reading]:
        """Reads the whole file system, without mounts, as a tar archive.

        Raises:
            NotFoundError: there is no such container.
            SystemFailureError: it cannot be read to its end; raised while it is read.
        """
        async with self._reading(container_id, Work.EXPORT) as found:
            self._log_event(container_id, "export")
            yield found

    @asynccontextmanager
    async def changes(self, container_id: str) -> AsyncIterator[Reading]:
        """Lists the changes since the image, as JSON.

        Raises:
            NotFoundError: there is no such container.
            SystemFailureError: it cannot be read to its end; raised while it is read.
        """
        async with self._reading(container_id, Work.CHANGES) as found:
            yield found

    @asynccontextmanager
    async def layer(self, container_id: str) -> AsyncIterator[Reading]:
        """Reads the changes since the image, as a layer's tar archive.

        Raises:
            NotFoundError: there is no such container.
            SystemFailureError: it holds what no image can; raised while it is read.
        """
        live = self._registry.known(container_id)
        async with self._reading(container_id, Work.LAYER) as found:
            yield found
        self._registry.check_here(live)  # a removal may have deleted files before they were read

    @asynccontextmanager
    async def standing_still(self, container_id: str) -> AsyncIterator[None]:
        """Pauses a running container for the duration of the context; a crash does not leave it paused.

        Raises:
            NotFoundError: there is no such container.
            SystemFailureError: the kernel or the disk refused.
        """
        live = self._registry.known(container_id)
        if live.container.state is not ContainerState.RUNNING:
            yield
            return
        mark = self._mark(container_id)
        with disk_errors():
            mark.touch()
        try:
            with suppress(ConflictError):  # it has just ended
                await self._stopper.pause(live)
            yield
        finally:
            await self._go_on(live)

    async def recover(self) -> None:
        """Unpauses containers that ``standing_still`` had paused when swarmd ended, and thaws those of a backup."""
        await self.freezer.recover()
        for live in self._registry.all():
            if self._mark(live.container.id).exists():
                await self._go_on(live)

    async def _go_on(self, live: LiveContainer) -> None:
        with suppress(ConflictError):  # another request has unpaused it, or it was killed
            await self._stopper.unpause(live, may_defer=True)
        self._mark(live.container.id).unlink(missing_ok=True)

    def _mark(self, container_id: str) -> Path:
        return Path(self._assembler.paths(container_id).file("still"))

    async def put(
        self,
        container_id: str,
        path: str,
        chunks: AsyncIterator[bytes],
        *,
        is_strict: bool,
        as_user: bool,
    ) -> None:
        """Extracts a tar archive, compressed or not, into a directory of a container.

        ``is_strict`` keeps a directory from taking the place of something else and the other way round; ``as_user``
        makes everything the container's user's.

        Raises:
            NotFoundError: there is no such container or path.
            InvalidInputError: a damaged archive, or one that contradicts what is there; a part of it may be there.
            ForbiddenError: the path is read-only.
            UnavailableError: a volume of the container is being moved.
            SystemFailureError: the disk failed; a part of it may be there.
        """
        tree_path(path)
        live = self._registry.known(container_id)
        points = live.container.mounts
        writable = [point.name for point in points if point.name and not point.read_only]
        async with self._volumes.writing(writable):
            pass  # waits for a freeze before it takes a slot from other containers
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self._slots)
            await stack.enter_async_context(self._volumes.writing(writable))
            await live.lock.acquire()
            if live.has_process:
                live.lock.release()
            else:  # it may not be started in the middle
                stack.callback(live.lock.release)
            order = self._order(live, Work.PUT, path)
            order = _with_manner(order, live.container, is_strict=is_strict, as_user=as_user)
            helper = await stack.enter_async_context(a_helper(order))
            await self._first_line(helper, live)
            self._check_still(live, order)
            await helper.feed(chunks)
            await helper.line()
            await helper.end()
            places = [self._assembler.paths(container_id).directory]
            places += [point.source for point in points if point.name and not point.read_only]
            with disk_errors():
                await asyncio.to_thread(_sync_filesystems, places)
        self._log_event(container_id, "extract-to-dir")

    @asynccontextmanager
    async def _reading(
        self, container_id: str, work: Work, path: str = ""
    ) -> AsyncIterator[Reading]:
        if path or work in (Work.STAT, Work.GET):
            tree_path(path)
        live = self._registry.known(container_id)
        async with self._slots:
            order = self._order(live, work, path)
            async with a_helper(order) as helper:
                head = await self._first_line(helper, live)
                self._check_still(live, order)
                yield Reading(head=head, pieces=helper.pieces())

    async def _first_line(self, helper: Helper, live: LiveContainer) -> dict[str, Any]:
        """The helper's first answer; if the container was removed meanwhile, NotFoundError instead of its error."""
        try:
            return await helper.line()
        except SystemFailureError:
            self._registry.check_here(live)
            raise

    def _check_still(self, live: LiveContainer, order: TreeOrder) -> None:
        """Checks that the helper has opened this container's files, not those of a later container."""
        container = live.container
        if not self._registry.is_here(live):
            raise ConflictError(f"container {container.id} was removed during the operation")
        if order.pid and (not live.has_process or container.pid != order.pid):
            raise ConflictError(f"container {container.id} has just exited", hint="try again")

    def _order(self, live: LiveContainer, work: Work, path: str) -> TreeOrder:
        container = live.container
        paths = self._assembler.paths(container.id)
        is_whole = work in (Work.EXPORT, Work.CHANGES, Work.LAYER)
        reads_layers = work in (Work.CHANGES, Work.LAYER)  # whether the container runs or not
        return TreeOrder(
            work=work,
            container=container.id,
            pid=container.pid if live.has_process and not reads_layers else 0,
            lower=self._images.resolve(container.image_id).layers,
            upper=paths.file("upper"),
            overlay_work=paths.file("work"),
            place=paths.merged,
            root_read_only=container.config.spec.read_only,
            mounts=() if is_whole else self._mounts(container),
            path=path,
            working_dir=container.working_dir if container.state is ContainerState.CREATED else "",
        )

    def _mounts(self, container: Container) -> tuple[TreeMount, ...]:
        """Volumes and binds, parents before what is mounted below them."""
        subpaths = {
            mount.target: mount.volume_options.subpath
            for mount in container.config.spec.mounts
            if mount.volume_options is not None
        }
        kinds = (MountType.BIND.value, MountType.VOLUME.value)
        points = [point for point in container.mounts if point.type in kinds]
        points.sort(key=lambda point: point.destination.rstrip("/").count("/"))
        return tuple(self._mount(point, subpaths.get(point.destination, "")) for point in points)

    def _mount(self, point: MountPoint, subpath: str) -> TreeMount:
        return TreeMount(
            target=point.destination,
            source=point.source,
            subpath=subpath,
            read_only=point.read_only,
            options=self._volumes.options(point.name) if point.name else {},
        )

    def _log_event(self, container_id: str, action: str) -> None:
        live = self._registry.get(container_id)
        if live is not None:
            self._registry.log_event(live.container, action)


def _with_manner(
    order: TreeOrder, container: Container, *, is_strict: bool, as_user: bool
) -> TreeOrder:
    return replace(order, is_strict=is_strict, as_user=container.user if as_user else "")


def _sync_filesystems(directories: Iterable[str]) -> None:
    """Flushes each of their file systems once."""
    with suppress(FileNotFoundError):  # the container has been removed meanwhile
        for directory in {Path(one).stat().st_dev: one for one in directories}.values():
            sync_filesystem(directory)
