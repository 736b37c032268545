"""The parts of the local engine: runtime, images, volumes, containers and builds."""

import random  # noqa: TID251 - only named as a type
import re
from collections.abc import Callable
from typing import TYPE_CHECKING

from common.errors import SystemFailureError, brief_os_errors
from common.events import EventLog
from common.ids import container_id_source
from common.metrics.activity import Activity
from common.protocol.volume_messages import AssignedPart
from common.system.clock import Clock
from common.system.files import replace_durably
from common.system.lag import Lag
from worker.build.builder import BuilderPaths, ImageBuilder
from worker.build.cache import BuildCache, cache_size, disk_bytes
from worker.containers.assembly import EngineBackends
from worker.containers.engine import EngineDependencies, LocalEngine
from worker.containers.oom import OomScores
from worker.containers.security import Hardware
from worker.images.store import Image
from worker.metrics.sampler import Sampler
from worker.parts.images import ImageParts, ImageUsers
from worker.parts.networks import NetworkParts
from worker.parts.options import WorkerOptions
from worker.runtime.cdi_files import SpecificationFiles
from worker.runtime.client import RuntimeClient
from worker.runtime.oci_runtimes import Runtimes
from worker.task_logs.keeper import TaskLogs
from worker.volumes.local import LocalVolumes

if TYPE_CHECKING:
    from worker.agent.backups.part import PartSaver
    from worker.volumes.freezer import VolumeFreezer

DATA_ROOT_MODE = 0o710
"""No other user of the host can access the files, logs, environments and volumes of containers, nor setuid programs
there."""
PRIVATE_DIRECTORIES = ("agent", "build", "containers", "images")
"""Closed as well, in case an administrator has opened the directory above."""
_ENGINE_ID = re.compile(r"[0-9a-f]{32}")


class EngineParts:
    """Creates the parts; ``WorkerNode`` opens them."""

    engine_id = ""

    def __init__(
        self,
        options: WorkerOptions,
        networks: NetworkParts,
        is_in_swarm: Callable[[], bool],
        events: EventLog,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self.options, self._clock, self._rng = options, clock, rng
        self.cdi, self.activity = SpecificationFiles(options.cdi_directories), Activity(clock)
        self.runtimes, self.lag = Runtimes(options.default_runtime), Lag()
        self.runtime = RuntimeClient(options.exec_root, options.cgroup_parent, clock=clock)
        self.build_cache = BuildCache(options.data_root / "build", clock)
        users = ImageUsers(
            cached_digests=self.build_cache.digests,
            expire_cache=self._expire_build_cache,
            has_task=self._has_task,
            is_in_swarm=is_in_swarm,
        )
        self.images = ImageParts(options, users, events, clock, rng)
        self.new_id = new_id = container_id_source(rng)
        self.volumes = LocalVolumes(str(options.data_root / "volumes"), clock, events, new_id)
        backends = EngineBackends(
            runtime=self.runtime,
            images=self.images.store.catalog,
            networks=networks.local,
            volumes=self.volumes,
            ports=networks.port_owners.owner(lambda key: self.containers.port_holder(*key)),
            remap=options.remap,
            runtimes=self.runtimes,
            hardware=Hardware(self.cdi),
            activity=self.activity,
            lag=self.lag,
            check_image=self.images.store.repair.check_image,
            oom=OomScores(lambda: self.containers.all(), self.runtime.cgroups, clock),  # noqa: PLW0108 - set below
        )
        self.containers = LocalEngine(
            str(options.data_root),
            str(options.exec_root),
            backends,
            EngineDependencies(clock=clock, events=events, new_id=new_id),
        )
        self.task_logs = TaskLogs(
            options.data_root / "task-logs", self.containers.log_options, clock
        )
        self.builder = ImageBuilder(
            BuilderPaths(data_root=options.data_root, exec_root=options.exec_root),
            self.images.store,
            self.images.named,
            backends,
            self.build_cache,
            clock=clock,
            new_id=new_id,
            networks=networks.local.networks,
            size_max=lambda: cache_size(options.build_cache_size, disk_bytes(options.data_root)),
        )
        self.images.store.pruner.sleeping_services = lambda: self.volumes.assigned.sleeping_services
        self.sampler = Sampler(self.containers.all, self.runtime.cgroups, options.data_root, clock)

    def prepare(self) -> None:
        """Checks the default runtime, creates the data root and loads the engine's id.

        Raises:
            InvalidInputError: there is no such runtime.
            SystemFailureError: the disk refused.
        """
        self.runtimes.settled("")
        self._make_directories()
        self.engine_id = self._load_engine_id()

    def freezer(self) -> "VolumeFreezer":
        """Freezes the writers of volumes, for backups and standbys."""
        from worker.agent.writer_freezer import WriterFreezer  # noqa: PLC0415 - only with those
        from worker.runtime.freeze import FreezeLauncher  # noqa: PLC0415

        options = self.options
        launcher = FreezeLauncher(exec_root=options.exec_root, cgroup_parent=options.cgroup_parent)
        return WriterFreezer(self.containers, self.volumes, launcher, self._clock)

    def new_saver(self, assigned: AssignedPart) -> "PartSaver":
        """The work on one part of a backup."""
        from worker.agent.backups import part  # noqa: PLC0415 - only with backups

        options = self.options
        deps = part.BackupDependencies(
            engine=self.containers,
            volumes=self.volumes,
            exec_root=options.exec_root,
            freezer=self.freezer(),
            data_root=options.data_root,
            clock=self._clock,
        )
        return part.PartSaver(assigned, deps)

    async def _expire_build_cache(self, unused_seconds: float, wanted_bytes: int | None) -> int:
        return await self.builder.expire_cache(unused_seconds, wanted_bytes)

    def _has_task(self, image: Image) -> bool:
        containers = filter(None, map(self.containers.get, image.container_ids))
        return any(one.config.task_id for one in containers)

    def _make_directories(self) -> None:
        root = self.options.data_root
        with brief_os_errors(f"cannot use {root}"):
            root.mkdir(mode=DATA_ROOT_MODE, parents=True, exist_ok=True)
            for name in PRIVATE_DIRECTORIES:
                (root / name).mkdir(mode=DATA_ROOT_MODE, exist_ok=True)

    def _load_engine_id(self) -> str:
        """The engine's id, created by its first start."""
        path = self.options.data_root / "engine-id"
        try:
            if path.exists() and _ENGINE_ID.fullmatch(known := path.read_text(errors="replace")):
                return known
            fresh = f"{self._rng.getrandbits(128):032x}"
            replace_durably(path, fresh.encode())
        except OSError as error:
            raise SystemFailureError(f"cannot save {path}: {error}") from error
        return fresh
