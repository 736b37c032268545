"""Turns a request into a build that is ready to run. The first build imports this module, and all that it needs."""

import asyncio
import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from common.errors import InvalidInputError
from common.ids import IdSource
from common.model.network import Network
from common.system.clock import Clock
from worker.build.add import Additions
from worker.build.base_images import BaseImages, Puller, tree_of
from worker.build.cache import BuildCache
from worker.build.cache_mounts import CacheMounts
from worker.build.copy import FileCopies
from worker.build.dockerfile.instructions import Dockerfile
from worker.build.dockerfile.parser import parse_dockerfile
from worker.build.export import MergedLayers
from worker.build.interfaces import (
    BuildOptions,
    BuiltFiles,
    BuiltImage,
    ClientSecrets,
    Context,
    Progress,
)
from worker.build.layers import Layers
from worker.build.named_contexts import NamedContexts, with_replaced_stages
from worker.build.plan import Plan, plan, platform_of
from worker.build.run import CommandRunner
from worker.build.run_mounts import RunMounts
from worker.build.solve import Build, Machinery
from worker.build.threads import in_dockerfile_thread
from worker.containers.assembly import Assembler, EngineBackends
from worker.containers.published_ports import NoHostPorts
from worker.images.manifest import own_platform
from worker.images.store import ImageStore

STEPS_MIN: Final = 4
"""Steps that may run at the same time on a machine with fewer processors: one that waits holds up no other build."""


class Pipeline:
    """Connects the parts that all builds of a node share."""

    def __init__(  # noqa: PLR0913 - one value each
        self,
        *,
        root: Path,
        place: Path,
        exec_root: Path,
        images: ImageStore,
        puller: Puller,
        backends: EngineBackends,
        cache: BuildCache,
        mounts: CacheMounts,
        clock: Clock,
        new_id: IdSource,
        networks: Callable[[], Sequence[Network]],
    ) -> None:
        """``root`` is the builder's directory, and ``place`` the one in it where layers are mounted for reading."""
        self._place = place
        backends = replace(backends, ports=NoHostPorts())
        assembler = Assembler(str(root), str(exec_root), backends)
        layers = Layers(images, cache, assembler, clock, new_id)
        runner = CommandRunner(assembler, backends, clock, networks)
        self._machinery = Machinery(
            images=images,
            bases=BaseImages(images, puller),
            cache=cache,
            layers=layers,
            copies=FileCopies(layers, Additions(images), place),
            mounts=RunMounts(layers, mounts, runner, place),
            slots=asyncio.Semaphore(max(STEPS_MIN, len(os.sched_getaffinity(0)))),
        )

    async def prepare(
        self, options: BuildOptions, context: Context, secrets: ClientSecrets, progress: Progress
    ) -> Build:
        """Reads the Dockerfile and plans its stages."""
        if options.squash:
            raise InvalidInputError("squash is only supported with experimental mode")
        options = replace(options, contexts=NamedContexts(options.contexts))
        text = await self._text(options, context)
        own = own_platform()
        wanted = platform_of(options.platform, own)

        def read() -> tuple[Dockerfile, Plan]:
            dockerfile = with_replaced_stages(parse_dockerfile(text), options.contexts)
            return dockerfile, plan(dockerfile, options, own, wanted)

        dockerfile, planned = await in_dockerfile_thread(read)
        return Build(
            machinery=self._machinery,
            dockerfile=dockerfile,
            plan=planned,
            options=options,
            context=context,
            secrets=secrets,
            progress=progress,
            own=own,
        )

    def files(self, built: BuiltImage) -> BuiltFiles:
        """The files of a result."""
        return MergedLayers(self._machinery.layers.paths(tree_of(built)), self._place)

    @staticmethod
    async def _text(options: BuildOptions, context: Context) -> bytes:
        if options.dockerfile_text is not None:
            return options.dockerfile_text.encode()
        text = await context.read(options.dockerfile)
        if text is None:
            raise InvalidInputError(f"Cannot locate specified Dockerfile: {options.dockerfile}")
        return text
