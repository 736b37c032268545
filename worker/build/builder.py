"""The image builder of a node: builds from Dockerfiles, and their cache."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cache as once
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Self

from common.aio.isolated_task import run_isolated
from common.errors import SystemFailureError, os_errors
from common.ids import IdSource
from common.model.network import Network
from common.system.ages import Ages
from common.system.clock import Clock
from common.system.lazy_import import LazyPackage
from worker.build.cache import BuildCache, is_stored
from worker.build.cache_mounts import CacheMounts
from worker.build.context.kept import KeptFiles
from worker.build.interfaces import (
    BuildOptions,
    BuiltFiles,
    BuiltImage,
    CacheRecord,
    ClientSecrets,
    Context,
    Progress,
    PruneOptions,
)
from worker.build.pruning import prunable, surplus
from worker.build.threads import in_build_thread, in_dockerfile_thread
from worker.containers.assembly import EngineBackends
from worker.images.spool import in_thread
from worker.images.store import ImageStore
from worker.kernel.fs.directory_trees import remove_tree

if TYPE_CHECKING:
    import worker.build.pipeline
    from worker.build.base_images import Puller
else:
    worker = LazyPackage("worker")

log = logging.getLogger("swarmd.build")

MEASURED_SECONDS: Final = 3600.0
"""How old the size of a cache mount may be when it is decided what has to go."""
BUILDS_MAX: Final = 16
"""At the same time; further ones wait."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BuilderPaths:
    """Where the builder keeps its things."""

    data_root: Path
    """``build`` in it is the builder's; it survives a reboot."""
    exec_root: Path


class ImageBuilder:
    """Implements ``worker.build.interfaces.Builder``. An async context; entering removes what a crash has left."""

    def __init__(  # noqa: PLR0913 - one value each
        self,
        paths: BuilderPaths,
        images: ImageStore,
        puller: "Puller",
        backends: EngineBackends,
        cache: BuildCache,
        *,
        clock: Clock,
        new_id: IdSource,
        networks: Callable[[], Sequence[Network]] = tuple,
        size_max: Callable[[], int],
    ) -> None:
        """``cache`` is opened before the image store, which keeps its layers.

        ``networks`` are those of this node; ``size_max`` says how many bytes the cache may have.
        """
        self._clock, self._size_max = clock, size_max
        self._root, self._images, self._cache = paths.data_root / "build", images, cache
        self._mounts = CacheMounts(self._root, clock)
        self._ages = Ages(self._root / "ages")
        self.kept_contexts = KeptFiles(clock, self._shrink_contexts)
        """The unpacked contexts of the last builds, which count towards the cache."""
        self._total_bytes = 0
        """Of steps and cache mounts, after the last build."""
        self._place = self._root / "read"
        self._pipeline = once(
            lambda: worker.build.pipeline.Pipeline(
                root=self._root,
                place=self._place,
                exec_root=paths.exec_root,
                images=images,
                puller=puller,
                backends=backends,
                cache=cache,
                mounts=self._mounts,
                clock=clock,
                new_id=new_id,
                networks=networks,
            )
        )
        self._builds = asyncio.Semaphore(BUILDS_MAX)

    async def __aenter__(self) -> Self:
        await asyncio.to_thread(self._open)
        return self

    async def __aexit__(self, *_: object) -> None:
        """Nothing: a build ends with the request that asked for it."""

    def _open(self) -> None:
        with os_errors(f"cannot use {self._root}"):
            # Steps of builds that a crash has ended. The directory stays: a full disk would not give it back.
            for leftover in (self._root / "containers").glob("*"):
                remove_tree(str(leftover))
            remove_tree(str(self._root / "contexts"))  # release 0.1.0 kept synced contexts there
            for place in (self._root / "containers", self._place):
                place.mkdir(parents=True, exist_ok=True, mode=0o710)
            self._mounts.open()
            self._cache.retain(partial(is_stored, self._images.content))
            self._cache.save()

    async def build(
        self, options: BuildOptions, context: Context, secrets: ClientSecrets, progress: Progress
    ) -> BuiltImage:
        """Builds an image, as ``worker.build.interfaces.Builder`` says."""
        pipeline = await in_dockerfile_thread(self._pipeline)  # its import would stall the loop
        build = await pipeline.prepare(options, context, secrets, progress)
        async with self._builds:
            try:
                built = await run_isolated(build.run())
            finally:
                await self._flush()
        await self._shrink()
        return built

    async def _flush(self) -> None:
        """Flushes what storing an image has not: cache mounts, and the steps of a build that stored none."""
        try:
            with self._mounts.flushing() as has_mounts:
                if has_mounts or await in_thread(self._images.content.has_unflushed):
                    await self._images.flush()
        except (SystemFailureError, OSError) as error:  # a power failure would discard it
            log.warning("cannot flush the build cache: %s", error)

    def files(self, built: BuiltImage) -> BuiltFiles:
        """The files of a result, as ``worker.build.interfaces.Builder`` says."""
        return self._pipeline().files(built)

    # ---------------------------------------------------------------------------------- the cache

    async def cache(self) -> Sequence[CacheRecord]:
        """The entries of the build cache, as ``worker.build.interfaces.Builder`` says."""
        return await self._listed(measured_within_seconds=0.0)

    async def _listed(self, *, measured_within_seconds: float) -> list[CacheRecord]:
        mounts = await self._mounts.listed(measured_within_seconds=measured_within_seconds)
        layers = self._image_layers()
        steps = await in_dockerfile_thread(lambda: self._cache.listed(layers))
        return [*steps, *mounts, *self.kept_contexts.listed()]

    async def _aged(self) -> list[CacheRecord]:
        """The entries for automatic removal: their times of use are by the boot clock, with the present as 0."""
        records = await self._listed(measured_within_seconds=MEASURED_SECONDS)
        records.sort(key=lambda record: record.last_used_at)  # decides among equal ages
        ages = await self._ages.track(record.last_used_at for record in records)
        return [replace(record, last_used_at=-ages[record.last_used_at]) for record in records]

    async def prune(self, options: PruneOptions) -> tuple[Sequence[str], int]:
        """Removes entries of the cache, as ``worker.build.interfaces.Builder`` says."""
        going = prunable(await self.cache(), options, now=self._clock.now())
        return [one.id for one in going], await self._remove(going)

    async def expire_cache(self, unused_seconds: float, wanted_bytes: int | None) -> int:
        """Removes entries that were unused for so long: all, or the oldest until ``wanted_bytes`` are freed.

        Returns the bytes freed.
        """
        records = await self._aged()
        total = sum(one.size_bytes for one in records if not one.is_shared)
        keep = 0 if wanted_bytes is None else max(total - wanted_bytes, 0)
        options = PruneOptions(unused_for_seconds=unused_seconds, keep_bytes=keep)
        going = prunable(records, options, now=0.0)
        return await self._remove(going) if going else 0

    async def _shrink(self) -> None:
        """Removes the oldest entries of a cache that has become too large."""
        records = await self._aged()
        self._total_bytes = sum(
            one.size_bytes for one in records if one.type != "source.local" and not one.is_shared
        )
        going = surplus(records, bytes_max=self._size_max(), now=0.0)
        if going:
            log.info("the build cache is full: evicting the %d oldest entries", len(going))
            await self._remove(going)

    async def _shrink_contexts(self) -> None:
        """A context is still in use when its build shrinks the cache, and a failed build shrinks nothing."""
        contexts = sum(one.size_bytes for one in self.kept_contexts.listed())
        if self._total_bytes + contexts > self._size_max():
            await self._shrink()

    async def _remove(self, going: Sequence[CacheRecord]) -> int:
        """Gives the bytes freed."""
        ids = {one.id for one in going}
        self._cache.remove(ids)
        await self._mounts.remove(ids)
        await self.kept_contexts.remove(ids)
        await in_build_thread(lambda _: self._cache.save())
        others = sum(one.size_bytes for one in going if one.type != "regular")
        return others + await self._images.staging.sweep()

    def _image_layers(self) -> frozenset[str]:
        return frozenset(layer for one in self._images.catalog.all() for layer in one.stored.layers)
