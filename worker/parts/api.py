"""What a worker offers to the API: its own endpoints, and the engine that the swarm's endpoints use."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from aiohttp import web

from common.engine_api.endpoints import Endpoint
from common.engine_api.facts import EngineFacts
from common.engine_api.network_report import NetworkReport
from common.events import EventLog
from common.system.clock import Clock
from worker.api import NodeParts, endpoint_table
from worker.api.interfaces import ApiDependencies
from worker.containers.record import ContainerState
from worker.facts import machine_facts
from worker.kernel.fs.reserve import Reserve
from worker.parts.description import Description
from worker.parts.engine import EngineParts
from worker.parts.networks import NetworkParts

if TYPE_CHECKING:
    from common.metrics.reports import NodeMonitor
    from worker.api.networks import OwnNetworks


class WorkerApi:
    """Implements ``manager.api.interfaces.LocalEngine``."""

    def __init__(
        self,
        engine: EngineParts,
        networks: NetworkParts,
        description: Description,
        events: EventLog,
        clock: Clock,
    ) -> None:
        self._engine, self._networks, self._description = engine, networks, description
        self._images, self._events, self._clock = engine.images, events, clock
        self.find_container = engine.containers.find
        self.cluster_networks = networks.cluster.known
        self.resolve_image = engine.images.named.resolve_image
        self.image_manifest = engine.images.manifest

    @cached_property
    def own_networks(self) -> "OwnNetworks":
        """The networks of this node alone."""
        from worker.api.networks import OwnNetworks  # noqa: PLC0415 - only for clients

        deps = ApiDependencies(clock=self._clock, events=self._events, new_id=self._engine.new_id)
        return OwnNetworks(self._networks.local, self._engine.containers, deps)

    def endpoints(self) -> list[Endpoint]:
        """The endpoints of the Engine API that concern this node alone."""
        engine, images = self._engine, self._images
        parts = NodeParts(
            images=images.store,
            engine=engine.containers,
            network=self._networks.local,
            volumes=engine.volumes,
            task_logs=engine.task_logs,
            builder=engine.builder,
            build_contexts=engine.builder.kept_contexts,
            network_report=self.network_report,
            image_sources=images.sources,
            address_filter=lambda: images.address_filter,
        )
        reserve = Reserve(engine.options.data_root)
        return [
            _with_room(endpoint, reserve) if _frees_space(endpoint) else endpoint
            for endpoint in endpoint_table(parts, self._clock, self._events, images.transfers)
        ]

    @cached_property
    def monitor(self) -> "NodeMonitor":
        """Reports this node's metrics and resource usage."""
        from worker.metrics.monitor import Monitor  # noqa: PLC0415 - only when they are read

        engine, routes = self._engine, self._networks.routes
        return Monitor(
            engine.sampler, engine.activity, self.facts, self._clock, lambda: routes.router
        )

    async def network_report(self) -> NetworkReport:
        """The managers' records of networks, and the differences from this node's state."""
        report = await self._networks.cluster.report()
        faults = [("", fault) for fault in await self._networks.local.check_firewalls()]
        return replace(report, differences=[*report.differences, *faults])

    async def facts(self) -> EngineFacts:
        """The data of ``GET /info`` that concerns this node."""
        engine, options = self._engine, self._engine.options
        states = [found.state for found in engine.containers.all()]
        running, paused = (
            states.count(state) for state in (ContainerState.RUNNING, ContainerState.PAUSED)
        )
        machine = machine_facts(
            self._description.describe(),
            engine_id=engine.engine_id,
            data_root=options.data_root,
            is_remapped=options.remap is not None,
            runtimes=engine.runtimes,
        )
        return replace(
            machine,
            driver_status=self._images.traffic(),
            images=len(self._images.store.catalog.all()),
            containers_running=running,
            containers_paused=paused,
            containers_stopped=len(states) - running - paused,
            n_fd=_open_files(),
            cdi_directories=engine.cdi.directories,
            cdi_devices=tuple(sorted((await asyncio.to_thread(engine.cdi.registry)).found)),
            warnings=machine.warnings
            + tuple(
                f"WARNING: {fault}"
                for fault in (
                    self._description.disk.fault,
                    self._description.damage.summary,
                    *self._networks.local.firewall_faults,
                    *self._images.faults(),
                )
                if fault
            ),
            registry_mirrors=options.registries.mirrors,
            insecure_registries=options.registries.insecure_registries,
        )

    async def load_images(self, archive: AsyncIterator[bytes], *, sets_tags: bool) -> None:
        """Loads the images of an archive."""
        await self._images.store.load(archive, sets_tags=sets_tags)


def _frees_space(endpoint: Endpoint) -> bool:
    return endpoint.method == "DELETE" or endpoint.path.endswith("/prune")


def _with_room(endpoint: Endpoint, reserve: Reserve) -> Endpoint:
    async def handler(request: web.Request) -> web.StreamResponse:
        async with reserve.room():
            return await endpoint.handler(request)

    return replace(endpoint, handler=handler)


def _open_files() -> int:
    return sum(1 for _ in Path("/proc/self/fd").iterdir())
