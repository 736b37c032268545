"""The node's network: network drivers, containers' sandboxes, and the host's settings and firewall."""

import asyncio
import logging
import shutil
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from ipaddress import IPv4Network, IPv6Network
from typing import Final, Never, TypeVar

from common.errors import SwarmdError, UnavailableError, os_errors
from common.model.network import Network, NetworkSpec
from common.network.driver_options import BRIDGE_DRIVER
from common.network.host_routes import overlap_warning, overlapping
from common.system.clock import Clock
from worker.kernel.net import links
from worker.kernel.net.netlink_socket import NetlinkSocket
from worker.kernel.nft.nftables import TABLE, Netfilter
from worker.kernel.nft.watch import forward_changes
from worker.network import sysctls
from worker.network.attachment import (
    DEFAULT_JOIN,
    Attachment,
    Join,
    Sandbox,
    default_gateway,
    names_of,
)
from worker.network.bridge import Bridge, delete_bridges, ports_of_bridges
from worker.network.builtin import BRIDGE_ID, GATEWAY_ID
from worker.network.cluster_attachments import ClusterAttachments
from worker.network.connect import NetworkConnector
from worker.network.drivers import AttachableNetworks, Driver, SandboxHook
from worker.network.firewall.host_firewall import HostFirewall
from worker.network.host_routes import host_routes
from worker.network.local_networks import LocalNetworks
from worker.network.local_plan import subnets_of
from worker.network.options import NetworkOptions
from worker.network.resolv_conf import read_resolver
from worker.network.sandboxes import Sandboxes, remove_all_namespaces

_CANNOT_CONFIGURE: Final = "cannot configure the host network"
T = TypeVar("T")
log = logging.getLogger("swarmd.network")

FIREWALL_SECONDS = 30.0
"""How often other firewalls are checked: the kernel reports no changes of iptables-legacy."""
FIREWALL_CHANGE_SECONDS = (0.1, 1.0, 5.0)
"""Pauses after a reported change: the other program may not be finished with it."""
LEAVE_ROUNDS_MAX = 40
LEAVE_ROUND_SECONDS = 0.05
"""How long a teardown waits for the kernel to take links away with their namespaces."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Started:
    """The parts that exist between ``start`` and ``close``."""

    local: LocalNetworks
    sandboxes: Sandboxes
    connector: NetworkConnector


class NodeNetwork:
    """Implements ``worker.containers.interfaces.Networks`` in the network namespace of the calling thread.

    A container's sandbox is set up on the event loop's own thread, one container per iteration: blocking the loop for 2
    ms is better than a second thread, which would compete for Python's lock at every system call (30 ms, measured on
    two busy cores). Rare operations, such as creating a network, run in a thread.
    """

    def __init__(self, options: NetworkOptions, netfilter: Netfilter, clock: Clock) -> None:
        self._options = options
        self._netfilter = netfilter
        self._clock = clock
        self._firewall = HostFirewall(netfilter, may_change=options.changes_firewalls)
        self._lock = asyncio.Lock()
        self._open: _Started | None = None
        self._drivers: list[Driver] = []
        self._hooks: list[SandboxHook] = []
        self._cluster_attachments = ClusterAttachments(self._is_own)
        self._clusters: Mapping[str, Network] = {}

    def ask(self, attachable: AttachableNetworks) -> None:
        """Allows containers of ``docker run`` to join networks of the cluster."""
        self._cluster_attachments.attachable = attachable

    def add(self, driver: Driver) -> None:
        """Adds a network driver. To be called before ``start``."""
        self._drivers.append(driver)

    def add_hook(self, hook: SandboxHook) -> None:
        """Adds a hook that is called for each sandbox. To be called before ``reconcile``."""
        self._hooks.append(hook)

    async def start(self) -> None:
        """Creates or restores the bridges, their rules and the host's settings; sandboxes stay as they are.

        Raises:
            ConflictError: the bridge's name belongs to an interface that is not ours.
            SystemFailureError: the host lacks something or the kernel refused.
        """
        async with self._lock:
            await _in_thread(self._start)

    async def renew(self) -> None:
        """Restores the bridges' rules if other programs have deleted some of them."""
        async with self._lock:
            if self._open is not None:
                await _in_thread(self._open.local.renew)

    @asynccontextmanager
    async def watched(self) -> AsyncIterator[None]:
        """Sees to it that the host's other firewalls let containers' packets pass, for as long as the context lasts."""
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(one)
                for one in (self._look_at_firewalls(), self._follow_firewalls())
            ]
            yield
            for task in tasks:
                task.cancel()

    @property
    def firewall_faults(self) -> Sequence[str]:
        """The host's other firewalls that drop containers' packets, as of the last check."""
        return self._firewall.faults

    async def check_firewalls(self) -> Sequence[str]:
        """The same as of now."""
        await _in_thread(self._firewall.renew)
        return self._firewall.faults

    async def _look_at_firewalls(self) -> Never:
        while True:
            await self._clock.sleep(FIREWALL_SECONDS)
            await _in_thread(self._firewall.renew)

    async def _follow_firewalls(self) -> None:
        """Checks again whenever the kernel reports a change."""
        async for _ in forward_changes(self._netfilter.ports, lambda: self._firewall.watched):
            for pause in FIREWALL_CHANGE_SECONDS:
                await _in_thread(partial(self._firewall.renew, has_changed=True))
                await self._clock.sleep(pause)
                if not self._firewall.faults:
                    break

    # --------------------------------------------------------------------- networks of this node

    @property
    def bridge(self) -> Bridge:
        """The default bridge, once started."""
        return self._started().local.bridge

    def bridges(self) -> Sequence[Bridge]:
        """All bridges; none before the start."""
        return () if self._open is None else self._open.local.bridges.all()

    def task_sources(self) -> Iterable[IPv4Network | IPv6Network]:
        """As ``LocalNetworks.task_sources``; none before the start."""
        return () if self._open is None else self._open.local.task_sources()

    def host_routes(self) -> Sequence[IPv4Network | IPv6Network]:
        """The routes of the host, apart from those to its own networks."""
        return host_routes({bridge.index for bridge in self.bridges()})

    def overlaps(self, network_id: str) -> Sequence[str]:
        """A warning for each requested subnet of a bridge network that overlaps a route of the host."""
        network = self.find(network_id)
        if not (
            network and network.spec.ipam.configs and network.spec.driver.name == BRIDGE_DRIVER
        ):
            return ()
        routes = self.host_routes()
        return [
            overlap_warning(subnet.network, route, "this host")
            for subnet in subnets_of(network)
            if (route := overlapping(subnet.network, routes))
        ]

    def host_address(self) -> str:
        """By which every container reaches the host: its address on the default bridge."""
        return str(self.bridge.gateway.ip)

    def networks(self) -> Sequence[Network]:
        """The networks of this node alone: bridge, host and none first. All have their subnets."""
        return self._started().local.table.own()

    def find(self, reference: str) -> Network | None:
        """One of these by id, name or the beginning of an id.

        Raises:
            InvalidInputError: the reference is ambiguous.
        """
        return self._started().local.table.find(reference)

    def has_name(self, name: str) -> bool:
        """Whether one of these has this name."""
        return any(not one.is_of_the_cluster for one in self._started().local.table.named(name))

    def get(self, network_id: str) -> Network | None:
        """A network that this node has made, for itself or for the cluster, by its id."""
        return self._started().local.table.get(network_id)

    async def follow_cluster(self, networks: Mapping[str, Network]) -> None:
        """Sets the cluster's networks that containers may join by id; each is created when it is first needed.

        Others are removed once no container uses them.

        Raises:
            SystemFailureError: the machine refused.
        """
        self._clusters = networks
        async with self._lock:
            await _in_thread(partial(self._started().local.remove_unused, networks.keys()))

    def fault(self, network_id: str) -> str:
        """Why a known network cannot be joined, such as a missing parent interface; "" if it can."""
        return self._started().local.fault(network_id)

    async def create(self, network_id: str, spec: NetworkSpec) -> Network:
        """Creates a network of this node (bridge or macvlan); returns it with its subnets and gateways.

        Raises:
            InvalidInputError: an option or a subnet cannot be.
            NotImplementedHereError: a driver or an option that there is not here.
            ConflictError: the name is another network's, or the interface's name another's.
            ForbiddenError: a subnet overlaps another network's.
            SystemFailureError: no pool has a free subnet, or the kernel refused; nothing of it is left.
        """
        network = Network(id=network_id, spec=spec, created_at=self._clock.now())
        async with self._lock:
            return await _in_thread(partial(self._started().local.create, network))

    async def remove(self, network_id: str) -> None:
        """Takes a network of this node away.

        Raises:
            NotFoundError: there is no such network.
            ForbiddenError: it is predefined, or containers are on it.
            SystemFailureError: the kernel refused; it can be removed again.
        """
        async with self._lock:
            await _in_thread(partial(self._started().local.remove, network_id))

    # ---------------------------------------------------------------------------------- sandboxes

    async def reconcile(self, keep: Mapping[str, Sequence[Attachment]]) -> None:
        """Restores the state after a crash.

        Removes unknown sandboxes and links, and repairs those of running containers.

        Args:
            keep: containers that run, with the networks that they are on; () for one without a network of its own.
        """
        places = {
            container_id: frozenset(found.network_id or BRIDGE_ID for found in attachments)
            for container_id, attachments in keep.items()
        }
        async with self._lock:
            opened = self._started()
            with os_errors(_CANNOT_CONFIGURE):
                for container_id in opened.sandboxes.all() - keep.keys():
                    await self._release(container_id)
                    opened.sandboxes.remove(container_id)
                await opened.connector.keep_only(places)
            for container_id, attachments in keep.items():
                if attachments:
                    await self._restore_sandbox(container_id, attachments)

    async def attach(
        self,
        container_id: str,
        joins: Sequence[Join] = (DEFAULT_JOIN,),
        *,
        name: str = "",
        present: Sequence[Attachment] | None = None,
    ) -> Sandbox:
        """Attaches the container's sandbox to exactly these networks. Calling it again returns the same.

        Args:
            container_id: the container.
            joins: the networks; () for the loopback interface alone.
            name: the container's name, for DNS.
            present: its attachments, with the gateway bridge: these interfaces stay. None: it does not run.

        Raises:
            NotFoundError: there is no such network here.
            InvalidInputError: a requested address is invalid.
            ForbiddenError: another container has it.
            SystemFailureError: no address is free, or the kernel refused; nothing is left of the attempt.
        """
        wanted = await self._cluster_attachments.settle(
            container_id, joins, present or (), name=name
        )
        try:
            async with self._lock:
                await self._prepare_networks(wanted)
                sandbox = await self._attach(container_id, wanted, name, present)
        except BaseException:
            self._cluster_attachments.keep_only(
                container_id, [found.task_id for found in present or ()]
            )
            raise
        self._cluster_attachments.keep_only(container_id, [join.task_id for join in wanted])
        return sandbox

    async def _attach(
        self,
        container_id: str,
        joins: Sequence[Join],
        name: str,
        present: Sequence[Attachment] | None,
    ) -> Sandbox:
        with os_errors(_CANNOT_CONFIGURE):
            attachments = await self._started().connector.attach(container_id, joins, present)
        named = [
            replace(found, names=names_of(container_id, name, found.aliases))
            for found in attachments
        ]
        sandbox = self._sandbox(container_id, named)
        try:
            await self._prepare(container_id, sandbox)
        except SwarmdError:
            if present is None:
                await self._take_away(container_id)
            raise
        return sandbox

    async def detach(self, container_id: str) -> None:
        """Takes its namespace, links and addresses away; may be called again."""
        async with self._lock:
            await self._take_away(container_id)
        self._cluster_attachments.keep_only(container_id, ())

    async def teardown(self) -> None:
        """Takes everything away that was ever made on this host, and puts its settings back. No start is needed.

        What users have made stays on disk, and is made again by the next start.
        """
        async with self._lock:
            self.close()
            await _in_thread(partial(remove_all_namespaces, self._options.namespaces))
            for _ in range(LEAVE_ROUNDS_MAX):
                if not await _in_thread(ports_of_bridges):
                    break
                await self._clock.sleep(LEAVE_ROUND_SECONDS)
            await _in_thread(self._remove_rest)

    def close(self) -> None:
        """Closes what is open; the network itself stays."""
        if self._open is not None:
            self._open.local.close()
        self._open = None

    def _start(self) -> None:
        self._options.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.close()
        local = LocalNetworks(self._options, self._netfilter, self._clock, self._firewall)
        try:
            local.start()
        except BaseException:
            local.close()
            raise
        sandboxes = Sandboxes(self._options.namespaces)
        drivers: Sequence[Driver] = (local.bridges, local.macvlans, *self._drivers)
        connector = NetworkConnector(sandboxes, drivers, self._ensure_gateway)
        self._open = _Started(local=local, sandboxes=sandboxes, connector=connector)

    async def _ensure_gateway(self) -> None:
        await _in_thread(self._started().local.ensure_gateway)

    def _is_own(self, network_id: str) -> bool:
        return self._started().local.knows(network_id)

    async def _prepare_networks(self, joins: Sequence[Join]) -> None:
        """Makes what is the cluster's and not here yet, and tries again what could not be made at the start."""
        for join in joins:
            told = self._clusters.get(join.network_id)
            if told is not None and not self._started().local.has(told.id):
                await _in_thread(partial(self._started().local.create_from_cluster, told))
            if self.fault(join.network_id):
                await _in_thread(partial(self._started().local.retry, join.network_id))

    async def _take_away(self, container_id: str) -> None:
        await self._release(container_id)
        with os_errors(_CANNOT_CONFIGURE):
            await self._started().connector.take_away(container_id)

    async def _prepare(self, container_id: str, sandbox: Sandbox) -> None:
        for hook in self._hooks:
            await hook.prepare(container_id, sandbox)

    async def _restore_sandbox(self, container_id: str, places: Sequence[Attachment]) -> None:
        """Repairs a running container. A failure is logged and does not affect others."""
        try:
            with os_errors(_CANNOT_CONFIGURE):
                await self._started().connector.repair(container_id, places)
            await self._prepare(container_id, self._sandbox(container_id, places))
        except SwarmdError:
            log.exception(
                "cannot repair the network of a running container",
                extra={"container": container_id},
            )

    async def _release(self, container_id: str) -> None:
        for hook in self._hooks:
            await hook.release(container_id)

    def _started(self) -> _Started:
        if self._open is None:
            raise UnavailableError("the node's network has not started")
        return self._open

    def _sandbox(self, container_id: str, places: Sequence[Attachment]) -> Sandbox:
        resolver = read_resolver(self._options.resolv_conf)
        first = default_gateway(places, 4) or default_gateway(places, 6)
        return Sandbox(
            namespace=str(self._options.namespaces / container_id),
            attachment=first or next(iter(places), Attachment(network="")),
            nameservers=resolver.nameservers,
            search=resolver.search,
            attachments=tuple(found for found in places if found.network_id != GATEWAY_ID),
        )

    def prepare_for_router(self) -> None:
        """Changes the host's settings that a router needs, until the teardown."""
        sysctls.lengthen_datagram_queues(self._options.sysctls_of_queues)

    def prepare_for_narrow_path(self) -> None:
        """Changes the host's settings that a narrow path between nodes needs, until the teardown."""
        sysctls.detect_black_holes(self._options.sysctls_of_tcp)

    def _remove_rest(self) -> None:
        with NetlinkSocket() as kernel:
            for index in ports_of_bridges():
                links.delete(kernel, index)
        delete_bridges()
        self._firewall.accept_bridges(())
        self._netfilter.run(f"add table {TABLE}\ndelete table {TABLE}")
        sysctls.restore(self._options.sysctls)
        sysctls.restore(self._options.sysctls6)
        sysctls.restore(self._options.sysctls_of_tracking)
        sysctls.restore(self._options.sysctls_of_queues)
        sysctls.restore(self._options.sysctls_of_tcp)
        self._forget_what_was_found()

    def _forget_what_was_found(self) -> None:
        options = self._options
        for path in (options.default_bridge, options.gateway_bridge):
            path.unlink(missing_ok=True)
        for path in (options.default_addresses, options.gateway_addresses):
            if path.is_dir():
                shutil.rmtree(path)
        for path in (options.networks, options.directory):
            if path.is_dir() and not any(path.iterdir()):
                path.rmdir()


async def _in_thread(job: Callable[[], T]) -> T:
    """Runs a blocking job in a thread.

    If cancelled it still waits for the end, so that no other call runs at the same time.
    """
    with os_errors(_CANNOT_CONFIGURE):
        working = asyncio.get_running_loop().run_in_executor(None, job)
        try:
            return await asyncio.shield(working)
        except asyncio.CancelledError:
            await asyncio.wait([working])
            raise
