"""The worker of a node: lists its parts, in the order in which they start. ``worker.parts`` connects them."""

import asyncio
import contextlib
import logging
import random  # noqa: TID251 - only named as a type
from functools import cached_property
from typing import TYPE_CHECKING, Never, Self

from common.aio.gather import run_alongside
from common.errors import SystemFailureError
from common.events import EventLog
from common.system.clock import Clock
from common.system.disk_space import is_disk_full
from worker.agent.host_checker import HostChecker
from worker.agent.interfaces import AssignmentHandler
from worker.agent.load_reporter import LoadReporter
from worker.agent.route_reporter import RouteReporter
from worker.agent.session import Connect
from worker.agent.volume_sync import VolumeSync
from worker.containers.record import Container
from worker.images.sharing.interfaces import NodeBlobs
from worker.kernel.fs.reserve import Reserve
from worker.kernel.nft.nftables import Netfilter
from worker.metrics.task_cpu import CpuMeter
from worker.parts.agent import AgentParts
from worker.parts.api import WorkerApi
from worker.parts.description import Description
from worker.parts.engine import EngineParts
from worker.parts.networks import NetworkParts
from worker.parts.options import WorkerOptions

if TYPE_CHECKING:
    from worker.volumes.peers.dialing import SourceLinks
    from worker.volumes.standbys.source import StandbySource

log = logging.getLogger("swarmd.worker")


class WorkerNode:
    """The local engine and, in a swarm, this node's agent. An async context; leaving it stops no container.

    If no container is left, leaving ends the supervisor. Outside of a swarm it also removes everything from the host:
    bridge, nftables table, sysctls and userland proxy.
    """

    def __init__(
        self, options: WorkerOptions, events: EventLog, clock: Clock, rng: random.Random
    ) -> None:
        self._clock, self._stack = clock, contextlib.AsyncExitStack()
        self._netfilter = Netfilter()
        self._networks = NetworkParts(options, self._netfilter, self._container, events, clock, rng)
        self._engine = EngineParts(options, self._networks, self._is_in_swarm, events, clock, rng)
        self.images = self._engine.images
        self.tunnel = self._networks.tunnel
        self.description = Description(options, self._networks, clock)
        self.agent = AgentParts(self._engine, self._networks, self.description, clock, rng)
        self.api = WorkerApi(self._engine, self._networks, self.description, events, clock)

    @cached_property
    def volume_sync(self) -> VolumeSync:
        """Reports the volumes to the managers, and moves, backs up and restores them."""
        engine = self._engine
        sync = VolumeSync(
            engine.volumes, self.images.supply, self._clock, engine.new_saver, engine.freezer
        )
        self.images.of_standbys = sync.standbys.images
        engine.volumes.has_standby = sync.standbys.has_volume
        engine.volumes.standby_status = sync.standbys.volume_status
        sync.standbys.tracks_changes = engine.options.tracks_changes
        sync.standbys.writers = self.agent.paired_tasks
        sync.standbys.has_disk_failed = lambda: bool(self.description.disk_failure)
        return sync

    def _assignment_handlers(self, node_id: str, sources: "SourceLinks") -> list[AssignmentHandler]:
        """One for each assignment kind other than tasks, for a new agent."""
        return [
            self.volume_sync.for_agent(node_id, sources),
            LoadReporter(
                self._networks.routes,
                CpuMeter(self._engine.sampler, self._clock).measure,
                self._clock,
            ),
            RouteReporter(self._networks.routes, self._clock),
            HostChecker(self._clock),
        ]

    async def __aenter__(self) -> Self:
        networks, engine = self._networks, self._engine
        engine.prepare()
        async with contextlib.AsyncExitStack() as stack:
            stack.callback(self._netfilter.close)
            stack.callback(networks.local.close)
            stack.callback(networks.cluster.close)
            await networks.host.test()  # first, so that the log explains a failed start
            await self._start_local_networks()
            await stack.enter_async_context(networks.local.watched())
            await networks.encryption.start(self.description.changed.ring)
            await asyncio.to_thread(engine.build_cache.open)
            await engine.images.store.open()
            await stack.enter_async_context(engine.images.registries)
            await engine.volumes.open(self.agent.state_path.with_name("volumes"))
            stack.push_async_callback(self._restore_host)
            await stack.enter_async_context(engine.runtime)
            await stack.enter_async_context(networks.published)
            await stack.enter_async_context(run_alongside(networks.host.run()))
            await stack.enter_async_context(run_alongside(networks.mesh.retry_ports(self._clock)))
            await stack.enter_async_context(networks.names)
            await stack.enter_async_context(networks.routes.opened())
            await stack.enter_async_context(self.agent.stand_in.opened())
            await stack.enter_async_context(engine.containers)
            await stack.enter_async_context(engine.builder)
            await stack.enter_async_context(run_alongside(engine.task_logs.run()))
            await stack.enter_async_context(self.description.disk.watched())
            await stack.enter_async_context(run_alongside(self._watch_volume_disks()))
            await stack.enter_async_context(self.description.damage.watched())
            await stack.enter_async_context(run_alongside(engine.volumes.retry_writes()))
            await stack.enter_async_context(engine.sampler.sampling())
            await networks.names.begin(self._clock)
            networks.events.begin()
            self._stack = stack.pop_all()
        return self

    async def _watch_volume_disks(self) -> Never:
        volumes, description = self._engine.volumes, self.description
        await volumes.changed.until(lambda: bool(volumes.assigned.held))
        from worker.agent import volume_disks  # noqa: PLC0415 - only with claimed volumes

        standbys = self.standbys_of_own_volumes
        deps = volume_disks.DiskDependencies(
            root=description.disk,
            volumes=volumes,
            with_standby=lambda: {name for one in standbys() for name in one.assigned.volumes},
            stopping_tasks=self.agent.stopping_tasks,
            changed=description.changed.ring,
            clock=self._clock,
        )
        description.volume_disks = disks = volume_disks.VolumeDisks(deps)
        volumes.verify_disks = disks.verify
        await disks.run()

    async def _start_local_networks(self) -> None:
        """After a reboot this has to record the host's sysctls, which the firewall's rules depend on."""
        try:
            await self._networks.local.start()
        except (OSError, SystemFailureError) as error:
            if not is_disk_full(error):
                raise
            async with Reserve(self._engine.options.data_root).room():
                await self._networks.local.start()

    async def __aexit__(self, kind: object, error: object, trace: object) -> None:
        await self._stack.aclose()

    async def run_agent(
        self, node_id: str, connect: Connect, blobs: NodeBlobs, sources: "SourceLinks"
    ) -> Never:
        """Runs the agent until cancelled; containers keep running. ``blobs`` and ``sources`` lead to other nodes."""
        await self.agent.run(node_id, connect, blobs, self._assignment_handlers(node_id, sources))

    def standbys_of_own_volumes(self) -> list["StandbySource"]:
        """The standbys whose source is this node, as a manager has last assigned them."""
        if not self.agent.is_in_swarm():
            return []
        return list(self.volume_sync.standbys.sources.active().values())

    async def _restore_host(self) -> None:
        """Removes everything from the host if no container is left; in a swarm the network stays."""
        if self._engine.containers.all():
            return
        await self._engine.runtime.shutdown()
        if not self.agent.state_path.exists():
            await self._networks.teardown()
            log.info("no containers remain: restored the host's network settings")

    # Parts that are created earlier ask these later ones.

    def _container(self, container_id: str) -> Container | None:
        return self._engine.containers.get(container_id)

    def _is_in_swarm(self) -> bool:
        return self.agent.is_in_swarm()
