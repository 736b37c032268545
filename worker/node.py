"""The worker of a node: creates, starts and stops its parts in order."""

import asyncio
import contextlib
import logging
import random  # noqa: TID251 - only named as a type
import re
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Never, Self

from aiohttp import web

from common.aio.doorbell import Doorbell
from common.engine_api.facts import EngineFacts
from common.engine_api.network_report import NetworkReport
from common.errors import SwarmdError, SystemFailureError
from common.events import EventLog
from common.ids import container_id_source, id_source
from common.images.lookup import ImageLookup
from common.images.reference import Reference
from common.metrics.activity import Activity
from common.model.network import Network
from common.model.node import NodeAddresses, NodeDescription, TlsInfo
from common.model.resources import GenericResource
from common.protocol.volume_messages import AssignedPart
from common.system.clock import Clock
from common.system.files import replace_durably
from worker.agent.agent import Agent, AgentDependencies
from worker.agent.container_config import SERVICE_ID_LABEL
from worker.agent.disk import Disk
from worker.agent.lease import lease_file
from worker.agent.network_attachments import NetworkAttachments
from worker.agent.saved_dataplane import SavedDataplane
from worker.agent.saved_ports import saved_mesh_ports, saved_task_ports
from worker.agent.session import Connect
from worker.agent.state_file import StateFile
from worker.agent.volume_sync import VolumeSync
from worker.api import NodeParts, routes
from worker.api.interfaces import ApiDependencies
from worker.api.networks import OwnNetworks, report_route
from worker.balancer.port_owners import PortOwners
from worker.balancer.published_ports import PublishedPorts
from worker.balancer.routing_mesh import RoutingMesh
from worker.balancer.userland_proxy.client import UserlandProxy
from worker.build.builder import BuilderPaths, ImageBuilder
from worker.build.cache import DEFAULT_SIZE, BuildCache, cache_size, disk_bytes
from worker.containers.assembly import EngineBackends
from worker.containers.engine import EngineDependencies, LocalEngine
from worker.containers.record import Container, ContainerState
from worker.containers.security import Hardware
from worker.dataplane.cluster_networks import ClusterNetworks
from worker.dataplane.dns_standby import DnsStandby
from worker.dataplane.dns_sync import DnsHook, DnsSync
from worker.dataplane.network_events import NetworkEvents
from worker.dataplane.return_path import ReturnPathHook
from worker.dns.name_servers import NameServers
from worker.facts import describe, machine_facts
from worker.image_parts import ImageParts, ImageUsers
from worker.images.gc_policy import GcPolicy
from worker.images.pull_policy import Swarm
from worker.images.registry.settings import RegistrySettings
from worker.images.sharing.interfaces import NodeBlobs
from worker.images.store import Image
from worker.kernel.net import netlink
from worker.kernel.net.established import Established
from worker.kernel.nft.nftables import Netfilter
from worker.metrics.sampler import Sampler
from worker.network.bridge import is_ours
from worker.network.encryption.encryption import Encryption
from worker.network.ipam import DEFAULT_POOLS, AddressPool
from worker.network.node_network import NodeNetwork
from worker.network.options import NetworkOptions
from worker.runtime.cdi_files import DIRECTORIES as CDI_DIRECTORIES
from worker.runtime.cdi_files import SpecificationFiles
from worker.runtime.client import RuntimeClient
from worker.runtime.oci_runtimes import Runtimes
from worker.runtime.userns_remap import Remap
from worker.volumes.local import LocalVolumes

if TYPE_CHECKING:
    from common.access.rulings import Rulings
    from common.metrics.reports import NodeMonitor
    from worker.agent.backups.part import PartSaver
    from worker.volumes.moves.target import SourceLinks

REMOVALS_AT_A_TIME = 16
DATA_ROOT_MODE = 0o710
"""No other user of the host can access the files, logs, environments and volumes of containers, nor setuid programs
there."""
PRIVATE_DIRECTORIES = ("agent", "build", "containers", "images")
"""Closed as well, in case an administrator has opened the directory above."""
_ENGINE_ID = re.compile(r"[0-9a-f]{32}")
log = logging.getLogger("swarmd.worker")


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerOptions:
    """The paths and settings of a worker."""

    data_root: Path
    exec_root: Path
    cgroup_parent: str
    bridge: str
    routes_for_others: bool = False
    changes_firewalls: bool = True
    """As in ``worker.network.options.NetworkOptions``."""
    version: str
    default_runtime: str = ""
    """The runtime of containers that name none; "" is the built-in one."""
    pools: Sequence[AddressPool] = ()
    labels: Mapping[str, str] = field(default_factory=dict)
    generic_resources: Sequence[GenericResource] = ()
    registries: RegistrySettings = field(default_factory=RegistrySettings)
    cdi_directories: tuple[str, ...] = CDI_DIRECTORIES
    """Directories with CDI specifications."""
    build_cache_size: str = DEFAULT_SIZE
    """Of the build cache, without what images have as well: "20GB", or "10%" of the disk."""
    image_gc: GcPolicy = field(default_factory=GcPolicy)
    share_rate: int = 0
    """Bytes a second that this node gives to others of images; 0: no limit."""
    remap: Remap | None = None
    """The user namespace remapping (``--userns-remap``); None: none."""


class WorkerNode:
    """The local engine and, in a swarm, this node's agent. An async context; leaving it stops no container.

    If no container is left, leaving ends the supervisor. Outside of a swarm it also removes everything from the host:
    bridge, nftables table, sysctls and userland proxy.
    """

    _image_port = 0
    _snapshot_fault = _audit_fault = ""
    _trust: TlsInfo | None = None
    _agent: Agent | None = None
    _node_addresses = NodeAddresses()

    def __init__(
        self, options: WorkerOptions, events: EventLog, clock: Clock, rng: random.Random
    ) -> None:
        self._options, self._events = options, events
        self._labels, self._generic_resources = options.labels, options.generic_resources
        self._cdi = SpecificationFiles(options.cdi_directories)
        self._description_changed = Doorbell(clock)
        self._clock, self._rng = clock, rng
        self._stack = contextlib.AsyncExitStack()
        self._netfilter = Netfilter()
        self._network = NodeNetwork(
            NetworkOptions(
                data_root=options.data_root,
                exec_root=options.exec_root,
                bridge=options.bridge,
                routes_for_others=options.routes_for_others,
                changes_firewalls=options.changes_firewalls,
                pools=options.pools or DEFAULT_POOLS,
            ),
            self._netfilter,
            clock,
        )
        proxy = UserlandProxy(options.exec_root, clock)
        self._names = NameServers(rng, standby=DnsStandby(proxy))
        self._encryption = Encryption(options.data_root, options.exec_root, clock)
        self._published = PublishedPorts(self._netfilter, proxy, clock, self._renew_rules)
        self._owners = PortOwners(self._published, clock)
        self._ports, self._mesh_ports = (
            self._owners.owner(lambda _: "a task of this node"),
            self._owners.owner(lambda _: "a service of the swarm"),
        )
        self._mesh = RoutingMesh(self._mesh_ports.sync, self._published.is_complete)
        self._cluster_networks = ClusterNetworks(
            options.exec_root,
            self._netfilter,
            clock,
            self._encryption,
            self._network,
            {"names": DnsSync(self._names), "mesh": self._mesh},
        )
        self._network.add(self._cluster_networks.driver)
        self._network_events = NetworkEvents(events, self._network.get)
        for hook in (
            DnsHook(self._names, self._nameservers_of),
            ReturnPathHook(self._mesh.is_ingress),
            self._network_events,
        ):
            self._network.add_hook(hook)
        self._runtimes = Runtimes(options.default_runtime)
        self._runtime = RuntimeClient(options.exec_root, options.cgroup_parent, clock=clock)
        self._build_cache = BuildCache(options.data_root / "build", clock)
        self.images = ImageParts(
            options.data_root / "images",
            ImageUsers(
                cached_digests=self._build_cache.digests,
                expire_cache=self._expire_build_cache,
                has_task=self._has_task,
                is_in_swarm=self._is_in_swarm,
            ),
            settings=options.registries,
            gc_policy=options.image_gc,
            share_rate=options.share_rate,
            events=events,
            clock=clock,
            rng=rng,
        )
        new_name = container_id_source(rng)
        self._volumes = LocalVolumes(str(options.data_root / "volumes"), clock, events, new_name)
        backends = EngineBackends(
            runtime=self._runtime,
            images=self.images.store.catalog,
            networks=self._network,
            volumes=self._volumes,
            ports=self._owners.owner(lambda key: self._engine.port_holder(*key)),
            remap=options.remap,
            runtimes=self._runtimes,
            hardware=Hardware(self._cdi),
            activity=self._activity,
        )
        self._engine = LocalEngine(
            str(options.data_root),
            str(options.exec_root),
            backends,
            EngineDependencies(clock=clock, events=events, new_id=new_name),
        )
        self.builder = ImageBuilder(
            BuilderPaths(data_root=options.data_root, exec_root=options.exec_root),
            self.images.store,
            self.images.named,
            backends,
            self._build_cache,
            clock=clock,
            new_id=new_name,
            networks=self._network.networks,
            size_max=lambda: cache_size(options.build_cache_size, disk_bytes(options.data_root)),
        )
        """Builds images, for the API."""
        self.network_attachments = NetworkAttachments(clock, id_source(rng))
        """Attaches containers of ``docker run`` to networks of the cluster."""
        self._network.ask(self.network_attachments)
        self._disk = Disk(options.data_root, clock, self._description_changed.ring)
        self._data_path_address = self._engine_id = ""
        self.own_networks = OwnNetworks(
            self._network,
            self._engine,
            ApiDependencies(clock=clock, events=events, new_id=new_name),
        )
        """The networks of this node alone, for the API."""

    @cached_property
    def volume_sync(self) -> VolumeSync:
        """Reports the volumes to the managers, and moves, backs up and restores them."""
        return VolumeSync(self._volumes, self.images.supply, self._clock, self._new_saver)

    def _new_saver(self, assigned: AssignedPart) -> "PartSaver":
        from worker.agent.backups import hold, part  # noqa: PLC0415 - only with backups

        options = self._options
        deps = hold.BackupDependencies(
            engine=self._engine,
            volumes=self._volumes,
            exec_root=options.exec_root,
            cgroup_parent=options.cgroup_parent,
            data_root=options.data_root,
            clock=self._clock,
        )
        return part.PartSaver(assigned, deps)

    @cached_property
    def _saved_dataplane(self) -> SavedDataplane:
        return SavedDataplane(self._state_path, self._cluster_networks.dataplane, self._clock)

    @cached_property
    def _activity(self) -> Activity:
        return Activity(self._clock)

    @cached_property
    def _sampler(self) -> Sampler:
        data_root = self._options.data_root
        return Sampler(self._engine.all, self._runtime.cgroups, data_root, self._clock)

    @cached_property
    def monitor(self) -> "NodeMonitor":
        """Reports this node's metrics and resource usage."""
        from worker.metrics.monitor import Monitor  # noqa: PLC0415 - only when they are read

        return Monitor(self._sampler, self._activity, self.facts, self._clock)

    async def _expire_build_cache(self, unused_seconds: float, wanted_bytes: int | None) -> int:
        return await self.builder.expire_cache(unused_seconds, wanted_bytes)

    def _has_task(self, image: Image) -> bool:
        containers = filter(None, map(self._engine.get, image.container_ids))
        return any(one.config.task_id for one in containers)

    def _has_service(self, service_id: str) -> bool:
        return (self._agent is not None and self._agent.has_service(service_id)) or any(
            found.config.labels.get(SERVICE_ID_LABEL) == service_id for found in self._engine.all()
        )

    async def __aenter__(self) -> Self:
        self._runtimes.settled("")
        self._make_directories()
        self._engine_id = self._load_engine_id()
        async with contextlib.AsyncExitStack() as stack:
            stack.callback(self._netfilter.close)
            stack.callback(self._network.close)
            stack.callback(self._cluster_networks.close)
            await self._network.start()
            await stack.enter_async_context(self._network.watched())
            await self._encryption.start(self._description_changed.ring)
            await asyncio.to_thread(self._build_cache.open)
            await self.images.store.open()
            await stack.enter_async_context(self.images.registries)
            self._volumes.remove_container = partial(self._engine.remove, force=False)
            self._volumes.has_service = self._has_service
            await self._volumes.open(self._state_path.with_name("volumes"))
            stack.push_async_callback(self._restore_host)
            await stack.enter_async_context(self._runtime)
            await stack.enter_async_context(self._published)
            await stack.enter_async_context(self._names)
            if self._state_path.exists():
                self._expect_saved_ports()
            await stack.enter_async_context(self._engine)
            await stack.enter_async_context(self.builder)
            await stack.enter_async_context(self._disk.watched())
            await stack.enter_async_context(self._sampler.sampling())
            await stack.enter_async_context(self._saved_dataplane.opened())
            await self._names.begin(self._clock)
            self._network_events.begin()
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, kind: object, error: object, trace: object) -> None:
        await self._stack.aclose()

    async def _restore_host(self) -> None:
        """Removes everything from the host if no container is left; in a swarm the network stays."""
        if self._engine.all():
            return
        await self._runtime.shutdown()
        if self._state_path.exists():
            return
        await self._published.teardown()
        await self._cluster_networks.teardown()
        await self._network.teardown()
        log.info("no containers remain: restored the host's network settings")

    def _expect_saved_ports(self) -> None:
        path, namespace_of = self._state_path, self._cluster_networks.overlays.namespace
        self._owners.expect(self._ports, partial(saved_task_ports, path, self._engine.all))
        self._owners.expect(self._mesh_ports, partial(saved_mesh_ports, path, namespace_of))

    def _nameservers_of(self, container_id: str) -> Sequence[str]:
        """The ``--dns`` servers of a container."""
        container = self._engine.get(container_id)
        dns = container.config.spec.dns_config if container else None
        return dns.nameservers if dns else ()

    async def _renew_rules(self) -> None:
        """Restores the networks' rules after another program has deleted our table."""
        await self._network.renew()
        await self._cluster_networks.renew()

    def _make_directories(self) -> None:
        root = self._options.data_root
        try:
            root.mkdir(mode=DATA_ROOT_MODE, parents=True, exist_ok=True)
            for name in PRIVATE_DIRECTORIES:
                (root / name).mkdir(mode=DATA_ROOT_MODE, exist_ok=True)
        except OSError as error:
            raise SystemFailureError(f"cannot use {root}: {error.strerror or error}") from error

    def _load_engine_id(self) -> str:
        """The engine's id, created by its first start."""
        path = self._options.data_root / "engine-id"
        try:
            if path.exists() and _ENGINE_ID.fullmatch(known := path.read_text()):
                return known
            fresh = f"{self._rng.getrandbits(128):032x}"
            replace_durably(path, fresh.encode())
        except (OSError, UnicodeDecodeError) as error:
            raise SystemFailureError(f"cannot save {path}: {error}") from error
        return fresh

    # ------------------------------------------------------------------------ for the API

    def routes(self) -> list[web.RouteDef]:
        """The routes of the Engine API that concern this node alone."""
        return [
            *routes(self._parts(), self._clock, self._events, self.images.transfers),
            report_route(self.network_report),
        ]

    def rulings(self) -> "Rulings":
        """Which roles may call each of ``routes``. Only credentials need these modules."""
        from worker.api.rulings import rulings  # noqa: PLC0415

        images = self.images
        return rulings(
            self._parts(), images.sources(), images.address_filter, self._clock, self._events
        )

    def find_container(self, reference: str) -> Container:
        """As ``LocalEngine.find``."""
        return self._engine.find(reference)

    def _parts(self) -> NodeParts:
        return NodeParts(
            images=self.images.store,
            engine=self._engine,
            network=self._network,
            volumes=self._volumes,
            builder=self.builder,
            build_contexts=self.builder.kept_contexts,
        )

    def cluster_networks(self) -> Collection[Network]:
        """The networks of the cluster that this node has: those of its containers, and ingress."""
        return self._cluster_networks.known()

    async def network_report(self) -> NetworkReport:
        """The managers' records of networks, and the differences from this node's state."""
        report = await self._cluster_networks.report()
        faults = [("", fault) for fault in await self._network.check_firewalls()]
        return replace(report, differences=[*report.differences, *faults])

    async def facts(self) -> EngineFacts:
        """The data of ``GET /info`` that concerns this node."""
        states = [found.state for found in self._engine.all()]
        running, paused = (
            states.count(state) for state in (ContainerState.RUNNING, ContainerState.PAUSED)
        )
        machine = machine_facts(
            self.describe(),
            engine_id=self._engine_id,
            data_root=self._options.data_root,
            is_remapped=self._options.remap is not None,
            runtimes=self._runtimes,
        )
        return replace(
            machine,
            driver_status=self.images.traffic(),
            images=len(self.images.store.catalog.all()),
            containers_running=running,
            containers_paused=paused,
            containers_stopped=len(states) - running - paused,
            n_fd=_open_files(),
            cdi_directories=self._cdi.directories,
            cdi_devices=tuple(sorted((await asyncio.to_thread(self._cdi.registry)).found)),
            warnings=machine.warnings
            + tuple(
                f"WARNING: {fault}"
                for fault in (
                    self._disk.fault,
                    *self._network.firewall_faults,
                    *self.images.faults(),
                )
                if fault
            ),
            registry_mirrors=self._options.registries.mirrors,
            insecure_registries=self._options.registries.insecure_registries,
        )

    async def resolve_image(self, image: str, auth: str) -> ImageLookup:
        """What the tag of a service's image means now.

        Raises:
            UnavailableError: the leader does not answer.
        """
        return await self.images.named.resolve_image(image, auth)

    async def load_images(self, archive: AsyncIterator[bytes]) -> None:
        """Loads the images of an archive."""
        await self.images.store.load(archive)

    async def image_manifest(
        self, name: Reference, registry_auth: str, *, is_filtered: bool = False
    ) -> tuple[str, bytes]:
        """Digest and bytes of the manifest that a registry has for a name, for the managers.

        Raises:
            SwarmdError: it has none, refuses, or cannot be reached.
        """
        return await self.images.manifest(name, registry_auth, is_filtered=is_filtered)

    def _is_in_swarm(self) -> bool:
        """Also while the agent does not run yet: after a restart, or in a locked swarm."""
        return self._agent is not None or self._state_path.exists()

    # ------------------------------------------------------------------------ in a swarm

    def describe(self) -> NodeDescription:
        """The description of this node for the managers."""
        machine = describe(self._options.version, self._labels, self._generic_resources)
        return replace(
            machine,
            tls_info=self._trust,
            data_path_address=self._data_path_address,
            addresses=self._node_addresses,
            overlay=self._cluster_networks.reachability,
            wireguard_key=self._encryption.public_keys,
            disk_fault=self._disk.fault,
            image_port=self._image_port,
            snapshot_fault=self._snapshot_fault,
            audit_fault=self._audit_fault,
        )

    def redescribe(
        self, labels: Mapping[str, str], generic_resources: Sequence[GenericResource]
    ) -> None:
        """Changes the node's labels and generic resources, and reports them to the managers."""
        self._labels, self._generic_resources = labels, generic_resources
        self._description_changed.ring()

    def show_data_path(self, address: str) -> None:
        """Sets the address to which other nodes send overlay packets; "": the agent's source address."""
        self._data_path_address = address
        self._description_changed.ring()

    def show_addresses(self, addresses: NodeAddresses) -> None:
        """Reports the state of this node's addresses to the managers. Call it after ``show_data_path``."""
        own = self._data_path_address if addresses.owns_data_path else ""
        self._cluster_networks.overlays.own_address = own
        if addresses != self._node_addresses:
            self._node_addresses = addresses
            self._description_changed.ring()

    def show_image_port(self, port: int) -> None:
        """Sets the port at which other nodes get layers from here; 0: only through the managers."""
        self._image_port = port
        self._description_changed.ring()

    def show_snapshot_fault(self, fault: str) -> None:
        """Reports why this manager's last local snapshot failed; "" if it did not."""
        if fault != self._snapshot_fault:
            self._snapshot_fault = fault
            self._description_changed.ring()

    def show_audit_fault(self, fault: str) -> None:
        """Reports why this node's audit log cannot be written; "" if it can."""
        if fault != self._audit_fault:
            self._audit_fault = fault
            self._description_changed.ring()

    def show_trust(self, trust: TlsInfo | None) -> None:
        """Sets the node's trusted roots and certificate issuer, and reports them to the managers."""
        self._trust = trust
        self._description_changed.ring()

    async def addresses(self) -> Mapping[str, Sequence[str]]:
        """The addresses of this machine by interface, without loopback and swarmd's own bridges."""
        return await asyncio.to_thread(self._addresses)

    def _addresses(self) -> Mapping[str, Sequence[str]]:
        names = {link.index: link.name for link in netlink.interfaces() if not is_ours(link)}
        found: dict[str, list[str]] = {}
        for item in (*netlink.addresses(), *netlink.stable_ipv6_addresses()):
            if not item.address.ip.is_loopback and item.interface in names:
                found.setdefault(names[item.interface], []).append(str(item.address.ip))
        return found

    def resume_dataplane(self, node_id: str) -> None:
        """Runs the data path from the saved records until an agent runs; not after a reboot, which ends all tasks."""
        if self._cluster_networks.overlays.segments():
            self._saved_dataplane.start(node_id)

    async def run_agent(
        self, node_id: str, connect: Connect, blobs: NodeBlobs, sources: "SourceLinks"
    ) -> Never:
        """Runs the agent until cancelled; containers keep running. ``blobs`` and ``sources`` lead to other nodes."""
        await self._saved_dataplane.stop()
        self._cluster_networks.on_reachability = self._description_changed.ring
        async with self._cluster_networks.dataplane(node_id) as dataplane:
            machine = AgentDependencies(
                containers=self._engine,
                images=self.images.supply,
                ports=self._ports,
                describe=self.describe,
                description_changed=self._description_changed,
                state_path=self._state_path,
                clock=self._clock,
                rng=self._rng,
                dataplane=dataplane,
                attachments=self.network_attachments,
                image_requests=self.images.requests,
                connections=Established(self._clock),
                handlers=(self.volume_sync.for_agent(node_id, sources),),
            )
            self.images.requests.expect_session()
            self._agent = agent = Agent(node_id, connect, machine)
            self.images.supply.swarm = Swarm(managers=self.images.requests, nodes=blobs)
            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(self.images.kept.run())
                    group.create_task(self.images.collector.run())
                    group.create_task(self.volume_sync.run())
                    await agent.run()
            finally:
                self.images.supply.swarm = self._agent = None
        raise AssertionError("unreachable: the agent runs until cancelled")

    async def abandon_volumes(self) -> None:
        """Marks the volumes of services as stale: the swarm has removed this node. No agent may run.

        Raises:
            SystemFailureError: the disk failed.
        """
        await self._volumes.membership.leave(is_removed=True)

    async def forget_tasks(self) -> None:
        """Removes the containers of all tasks, and the agent's state. No agent may run.

        Raises:
            SystemFailureError: some could not be removed; all others are gone, and nothing is remembered.
        """
        await self._saved_dataplane.stop()
        await self._ports.sync([])
        await self._mesh.clear()
        removals = asyncio.Semaphore(REMOVALS_AT_A_TIME)
        failures: list[str] = []

        async def remove(container_id: str) -> None:
            async with removals:
                try:
                    await self._engine.remove(container_id)
                except (SwarmdError, OSError) as error:
                    failures.append(f"{container_id[:12]}: {error}")

        async with asyncio.TaskGroup() as group:
            for found in self._engine.all():
                if found.config.task_id:
                    group.create_task(remove(found.id))
        await self._disconnect_from_cluster_networks()
        self._names.forget_records()
        await self._cluster_networks.forget_cluster()
        StateFile(self._state_path).clear()
        lease_file(self._state_path).unlink(missing_ok=True)
        await self._volumes.membership.leave(is_removed=False)
        if failures:
            raise SystemFailureError(f"cannot remove {len(failures)} containers: {failures[0]}")

    async def _disconnect_from_cluster_networks(self) -> None:
        """Disconnects running containers from the swarm's networks, as Docker does, so that they can restart."""
        attached = [
            (found.id, attachment.network)
            for found in self._engine.all()
            if found.has_process and not found.config.task_id
            for attachment in found.attachments
            if attachment.task_id
        ]
        for container_id, network in attached:
            try:
                await self._engine.disconnect(container_id, network)
            except SwarmdError as error:
                where = {"container": container_id, "network": network, "reason": error}
                log.warning("cannot disconnect a container from a swarm network", extra=where)

    @property
    def _state_path(self) -> Path:
        return self._options.data_root / "agent" / "assignments"


def _open_files() -> int:
    return sum(1 for _ in Path("/proc/self/fd").iterdir())
