"""Turns what a step does into a layer of the image store, or finds that the step was done before."""

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from common.aio.key_locks import KeyLocks
from common.errors import InvalidInputError
from common.ids import IdSource
from common.system.clock import Clock
from common.system.descriptors import closing_fd
from worker.build.cache import BuildCache, Record, is_stored, key_of
from worker.build.layer_archive import LayerArchive, make_archive
from worker.build.mount_points import LowerLayers, remove_mount_points
from worker.build.threads import Check, in_build_thread
from worker.build.trees import Layer, Tree
from worker.containers.assembly import Assembler
from worker.images.spool import in_thread
from worker.images.store import ImageStore
from worker.kernel.fs.directory_trees import remove_tree

Make = Callable[[str, Path], Awaitable[Iterable[str]]]
"""Does a step, by its id and directory; gives the paths that the runtime has made for mounts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StepWork:
    """A step to be done."""

    key: str
    """Of all that it depends on."""
    description: str
    make: Make
    imported: Record | None = None
    """What an image of ``--cache-from`` has for it."""
    epoch: int | None = None
    """No file that it writes is younger afterwards."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StepResult:
    """What a step has given."""

    tree: Tree
    record: Record
    is_cached: bool
    left_out: tuple[str, ...] = ()
    """A sentence for each file that it has made and that no image can hold."""


class Layers:
    """Makes layers, each in a directory that is gone afterwards."""

    def __init__(
        self,
        images: ImageStore,
        cache: BuildCache,
        assembler: Assembler,
        clock: Clock,
        new_id: IdSource,
    ) -> None:
        self._images, self._cache, self._assembler = images, cache, assembler
        self._clock, self._new_id = clock, new_id
        self._locks = KeyLocks()

    def paths(self, tree: Tree) -> Sequence[str]:
        """The directories of a tree's layers, topmost first; one that comes twice counts at the top alone."""
        return self._images.content.lower_directories([layer.diff_id for layer in tree.layers])

    async def step(
        self,
        tree: Tree,
        work: StepWork,
        *,
        hold: Callable[[Record], None],
        is_cached: bool,
    ) -> StepResult:
        """The tree after a step: from the cache, or by doing it. Of two builds with the same step one waits.

        ``hold`` is called with the step's record before that, or its layer, could go.

        Raises:
            InvalidInputError: the image would have too many layers.
            SwarmdError: the step failed.
        """
        if len(tree.layers) >= self._images.limits.layers:
            raise InvalidInputError(f"max depth exceeded: {self._images.limits.layers} layers")
        async with self._locks.one(work.key):
            record = (self._cache.find(work.key) or work.imported) if is_cached else None
            if record is not None and is_stored(self._images.content, record):
                hold(record)
                if await self._images.repair.check(filter(None, [record.diff_id])):
                    return StepResult(tree=_after(tree, record), record=record, is_cached=True)
            async with self.directory() as (step_id, place):
                targets = await work.make(step_id, place)
                return await self._keep(tree, work, place, targets, hold)

    @asynccontextmanager
    async def directory(self) -> AsyncIterator[tuple[str, Path]]:
        """A directory for a step, with the writable layer ``upper``; removed in the end."""
        step_id = self._new_id()
        place = Path(self._assembler.paths(step_id).directory)

        def make(_check: Check) -> None:
            place.mkdir(parents=True, mode=0o710)
            for name in ("upper", "work"):
                (place / name).mkdir()
                (place / name).chmod(0o755)

        try:
            await in_build_thread(make)  # it completes even if the build is cancelled meanwhile
            yield step_id, place
        finally:
            await in_build_thread(lambda _: remove_tree(str(place)))

    async def _keep(
        self,
        tree: Tree,
        work: StepWork,
        place: Path,
        targets: Iterable[str],
        hold: Callable[[Record], None],
    ) -> StepResult:
        lower, upper, blob = LowerLayers(self.paths(tree)), place / "upper", place / "blob"

        def pack(check: Check) -> LayerArchive | None:
            with closing_fd(os.open(upper, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)) as root:
                remove_mount_points(root, lower, map(os.fsencode, targets))
                if not _has_entries(root):
                    return None
            return make_archive(upper, blob, lower, epoch=work.epoch, check=check)

        archive = await in_build_thread(pack)
        now = self._clock.now()
        record = Record(
            key=work.key,
            description=work.description,
            created_at=now,
            last_used_at=now,
            parent=tree.step,
        )
        if archive is None:
            hold(record)
            self._cache.add(record)
            await in_build_thread(lambda _: self._cache.save())
            return StepResult(tree=_after(tree, record), record=record, is_cached=False)
        record = replace(
            record,
            diff_id=archive.diff_id,
            size_bytes=archive.size_bytes,
            blob=archive.blob.digest,
            blob_size=archive.blob.size,
        )

        def adopt() -> None:
            self._images.content.adopt_files(record.diff_id, upper, record.size_bytes)
            self._images.content.adopt_blob(record.blob, blob)

        async with self._images.staging.arrival((record.diff_id, record.blob)):
            if self._images.content.has_layer(record.diff_id):  # a damaged one must make way
                await self._images.repair.check((record.diff_id,))
            await in_thread(adopt)
            hold(record)
            self._cache.add(record)
        await in_build_thread(lambda _: self._cache.save())
        return StepResult(
            tree=_after(tree, record), record=record, is_cached=False, left_out=archive.left_out
        )


def _has_entries(directory: int) -> bool:
    with os.scandir(directory) as entries:
        return next(entries, None) is not None


def _after(tree: Tree, record: Record) -> Tree:
    """The key has the step's result: done anew it may give something else, and so may all that follows."""
    key = key_of("after", record.key, record.diff_id)
    if not record.diff_id:
        return Tree(key=key, layers=tree.layers, step=record.key)
    layer = Layer(diff_id=record.diff_id, blob=record.layer)
    return Tree(key=key, layers=(*tree.layers, layer), step=record.key)
