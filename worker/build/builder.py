"""The image builder of a node: builds from Dockerfiles, and their cache."""

import asyncio
import logging
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from common.aio.isolated_task import run_isolated
from common.clock import Clock
from common.errors import InvalidInputError, SystemFailureError
from common.ids import IdSource
from common.model.network import Network
from common.oci import parse_platform
from worker.build.add import Additions
from worker.build.base_images import BaseImages, Puller, tree_of
from worker.build.cache import BuildCache
from worker.build.cache_mounts import CacheMounts
from worker.build.copy import FileCopies
from worker.build.dockerfile.parser import parse_dockerfile
from worker.build.export import MergedLayers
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
from worker.build.layers import Layers
from worker.build.named_contexts import NamedContexts, with_replaced_stages
from worker.build.plan import plan
from worker.build.pruning import prunable, surplus
from worker.build.run import CommandRunner
from worker.build.run_mounts import RunMounts
from worker.build.solve import Build, Machinery
from worker.build.threads import in_build_thread
from worker.containers.assembly import Assembler, EngineBackends
from worker.containers.published_ports import NoHostPorts
from worker.images.manifest import own_platform
from worker.images.store import ImageStore
from worker.kernel.fs.directory_trees import remove_tree

log = logging.getLogger("swarmd.build")

MEASURED_SECONDS: Final = 3600.0
"""How old the size of a cache mount may be when it is decided what has to go."""
STEPS_MIN: Final = 4
"""Steps that may run at the same time on a machine with fewer processors: one that waits holds up no other build."""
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
        puller: Puller,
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
        backends = replace(backends, ports=NoHostPorts())
        assembler = Assembler(str(self._root), str(paths.exec_root), backends)
        layers = Layers(images, cache, assembler, clock, new_id)
        self._mounts = CacheMounts(self._root, clock)
        self._place = self._root / "read"
        cores = len(os.sched_getaffinity(0))
        self._machinery = Machinery(
            images=images,
            bases=BaseImages(images, puller),
            cache=cache,
            layers=layers,
            copies=FileCopies(layers, Additions(images), self._place),
            mounts=RunMounts(
                layers,
                self._mounts,
                CommandRunner(assembler, backends, clock, networks),
                self._place,
            ),
            slots=asyncio.Semaphore(max(STEPS_MIN, cores)),
        )
        self._builds = asyncio.Semaphore(BUILDS_MAX)

    async def __aenter__(self) -> Self:
        await asyncio.to_thread(self._open)
        return self

    async def __aexit__(
        self,
        _kind: type[BaseException] | None,
        _error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        """Nothing: a build ends with the request that asked for it."""

    def _open(self) -> None:
        try:
            remove_tree(str(self._root / "containers"))  # steps of builds that a crash has ended
            for place in (self._root / "containers", self._place):
                place.mkdir(parents=True, exist_ok=True, mode=0o710)
            self._mounts.open()
        except OSError as error:
            raise SystemFailureError(f"cannot use {self._root}: {error}") from error

    async def build(
        self, options: BuildOptions, context: Context, secrets: ClientSecrets, progress: Progress
    ) -> BuiltImage:
        """Builds an image, as ``worker.build.interfaces.Builder`` says."""
        if options.squash:
            raise InvalidInputError("squash is only supported with experimental mode")
        options = replace(options, contexts=NamedContexts(options.contexts))
        text = await self._text(options, context)
        dockerfile = parse_dockerfile(text)
        for warning in dockerfile.warnings:
            progress.warned(f"{warning.rule}: {warning.message}", warning.line)
        dockerfile = with_replaced_stages(dockerfile, options.contexts)
        own = own_platform()
        wanted = parse_platform(options.platform, own) if options.platform else own
        build = Build(
            machinery=self._machinery,
            dockerfile=dockerfile,
            plan=plan(dockerfile, options, own, wanted),
            options=options,
            context=context,
            secrets=secrets,
            progress=progress,
            own=own,
        )
        async with self._builds:
            built = await run_isolated(build.run())
        await self._shrink()
        return built

    def files(self, built: BuiltImage) -> BuiltFiles:
        """The files of a result, as ``worker.build.interfaces.Builder`` says."""
        return MergedLayers(self._machinery.layers.paths(tree_of(built)), self._place)

    @staticmethod
    async def _text(options: BuildOptions, context: Context) -> bytes:
        if options.dockerfile_text is not None:
            return options.dockerfile_text.encode()
        text = await context.read(options.dockerfile)
        if text is None:
            raise InvalidInputError(f"Cannot locate specified Dockerfile: {options.dockerfile}")
        return text

    # ---------------------------------------------------------------------------------- the cache

    async def cache(self) -> Sequence[CacheRecord]:
        """The entries of the build cache, as ``worker.build.interfaces.Builder`` says."""
        return [*self._cache.listed(self._image_layers()), *await self._mounts.listed()]

    async def prune(self, options: PruneOptions) -> tuple[Sequence[str], int]:
        """Removes entries of the cache, as ``worker.build.interfaces.Builder`` says."""
        going = prunable(await self.cache(), options, now=self._clock.now())
        return [one.id for one in going], await self._remove(going)

    async def _shrink(self) -> None:
        """Removes the oldest entries of a cache that has become too large."""
        mounts = await self._mounts.listed(measured_within_seconds=MEASURED_SECONDS)
        records = [*self._cache.listed(self._image_layers()), *mounts]
        going = surplus(records, bytes_max=self._size_max(), now=self._clock.now())
        if going:
            log.info("the build cache is full: %d of its oldest entries go", len(going))
            await self._remove(going)

    async def _remove(self, going: Sequence[CacheRecord]) -> int:
        """Gives the bytes freed."""
        ids = {one.id for one in going}
        self._cache.remove(ids)
        await self._mounts.remove(ids)
        await in_build_thread(lambda _: self._cache.save())
        mounts = sum(one.size_bytes for one in going if one.type != "regular")
        return mounts + await self._images.sweep()

    def _image_layers(self) -> frozenset[str]:
        return frozenset(layer for image in self._images.all() for layer in image.stored.layers)
