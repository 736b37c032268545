"""Hosts for tests of the data path without managers: each a thread in a network namespace of its own.

They share one underlay, with a client on it. The test makes the records that managers would send, and gives every host
the same. Everything is gone when the lab's thread ends.
"""

import asyncio
import ipaddress
import os
import threading
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from common.model.network import IpamConfig, Network, NetworkSpec
from common.network.data_path import mac_of, mesh_network
from common.protocol.network_records import (
    EndpointRecord,
    NetworkRecord,
    NodeRecord,
    Record,
    record_key,
)
from common.system.clock import SystemClock
from integration.support.network_lab import leave_the_real_host, published_ports, sh
from worker.balancer.port_owners import PortOwners
from worker.balancer.routing_mesh import RoutingMesh
from worker.balancer.virtual_addresses import VirtualAddresses
from worker.dataplane.return_path import ensure_return_path
from worker.kernel.namespaces import create_network_namespace
from worker.kernel.nft.nftables import Netfilter
from worker.kernel.syscalls import CLONE_NEWNET, setns
from worker.network.overlay.overlays import Overlays

T = TypeVar("T")
NETWORK, INGRESS = "n" * 25, "i" * 25
CLIENT_ADDRESS = "198.51.100.100"
BODY_SECONDS_MAX = 120.0


@dataclass
class World:
    """The underlay, and what the managers would tell."""

    root: Path
    hosts: list["Host"] = field(default_factory=list)
    records: dict[str, Record] = field(default_factory=dict)

    @property
    def client(self) -> Path:
        """A machine that has nothing to do with the swarm."""
        return self.root / "client"

    async def tell(self, *records: Record, gone: Iterable[str] = ()) -> None:
        """Has all hosts apply these, and forget those; when it returns, they have."""
        changed = {record_key(record): record for record in records}
        self.records = {key: old for key, old in self.records.items() if key not in set(gone)}
        self.records |= changed
        told, keys = dict(self.records), {*changed, *gone}
        await asyncio.gather(*(host.do(host.apply(told, keys)) for host in self.hosts))


class Host:
    """A machine of the swarm: whatever ``do`` is given runs there."""

    def __init__(self, world: World, number: int) -> None:
        self.number, self.id, self.address = number, f"node{number}", f"198.51.100.{number}"
        self.world = world
        self.root = world.root / self.id
        self.root.mkdir()
        self.namespace = self.root / "host"
        create_network_namespace(self.namespace)
        plug(world.root / "underlay", self.namespace, self.address)
        for setting in ("ipv4.ip_forward", "netfilter.nf_conntrack_tcp_be_liberal"):
            sh(f"sysctl -qw net.{setting}=1", self.namespace)
        self._loop = asyncio.new_event_loop()
        self._ready: Future[None] = Future()
        self._thread = threading.Thread(target=self._run, name=self.id)
        self._thread.start()
        self._ready.result()

    async def do(self, work: Coroutine[None, None, T]) -> T:
        """Runs it on the host's own loop, in its network namespace."""
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._loop))

    async def start(self) -> None:
        """As swarmd does."""
        self.netfilter = Netfilter()
        self.overlays = Overlays(self.root / "networks", self.netfilter)
        self.overlays.set_node_id(self.id)
        self.clock = SystemClock()
        self.stack = AsyncExitStack()
        self.published = await self.stack.enter_async_context(
            published_ports(self.root, self.netfilter)
        )
        owner = PortOwners(self.published, self.clock).owner(lambda _: "a service")
        self.mesh = RoutingMesh(owner.sync, self.published.is_complete)
        self.virtual = VirtualAddresses(self.overlays.namespace)
        self.virtual.set_node_id(self.id)
        self.settling = self._loop.create_task(self.virtual.run())

    async def restart(self) -> None:
        """As if swarmd were killed and started again: it finds what is there, and is told everything anew."""
        await self.stop()
        await self.start()
        await self.apply(self.world.records, self.world.records.keys())

    async def stop(self) -> None:
        """As if swarmd were killed: all of it stays in the kernel."""
        self.settling.cancel()
        self.virtual.close()
        await self.stack.aclose()
        self.overlays.close()
        self.netfilter.close()

    async def apply(self, records: Mapping[str, Record], changed: Iterable[str]) -> None:
        """As ``worker.dataplane`` does."""
        keys = frozenset(changed)
        await self.overlays.sync(records, keys)
        await self.virtual.sync(records, keys)
        await self.mesh.sync(records, keys)

    def end(self) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()

    def _run(self) -> None:
        try:
            descriptor = os.open(self.namespace, os.O_RDONLY)
            setns(descriptor, CLONE_NEWNET)
            os.close(descriptor)
            asyncio.set_event_loop(self._loop)
        except BaseException as error:  # noqa: BLE001 - raised again where the host is made
            self._ready.set_exception(error)
            return
        self._ready.set_result(None)
        self._loop.run_forever()
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())
        self._loop.close()

    def container(self, name: str, *places: tuple[str, Sequence[str]]) -> Path:
        """A namespace with an interface for each network and its addresses (IPv4 first): eth0, eth1…"""
        path = self.root / name
        create_network_namespace(path)
        sh("ip link set lo up", path)
        for number, (network_id, addresses) in enumerate(places):
            inside = self.overlays.namespace(network_id)
            assert inside is not None
            address = ipaddress.ip_interface(addresses[0]).ip
            here, there = f"v{address.packed[-1]}", f"eth{number}"
            peer = f"peer name {there} address {mac_of(address)} mtu 1450"
            sh(f"ip link add {here} mtu 1450 type veth {peer}", inside)
            sh(f"ip link set {there} netns {path}", inside)
            sh(f"ip link set {here} master ob0 up", inside)
            sh(f"bridge link set dev {here} hairpin on", inside)
            for one in addresses:
                sh(f"ip addr add {one} dev {there}{' nodad' if ':' in one else ''}", path)
            sh(f"ip link set {there} up", path)
            if network_id == INGRESS:
                self._open_to_the_mesh(path, there)
        return path

    def _open_to_the_mesh(self, container: Path, interface: str) -> None:
        """With another network that has the default route, which leads nowhere."""
        sh(f"ip route add {mesh_network()} dev {interface}", container)
        sh("ip link add gw0 type bridge", container)
        sh("ip addr add 172.18.0.2/16 dev gw0", container)
        sh("ip link set gw0 up", container)
        sh("ip route add default via 172.18.0.1", container)
        ensure_return_path(container, interface)


def plug(underlay: Path, namespace: Path, address: str) -> None:
    """Connects a machine to the underlay."""
    last = address.rsplit(".", maxsplit=1)[1]
    sh(f"ip link add p{last} type veth peer name eth0", underlay)
    sh(f"ip link set eth0 netns {namespace}", underlay)
    sh(f"ip link set p{last} master br0 up", underlay)
    sh(f"ip addr add {address}/24 dev eth0", namespace)
    sh("ip link set eth0 up", namespace)
    sh("ip link set lo up", namespace)


def in_world(root: Path, hosts: int, body: Callable[[World], Coroutine[None, None, None]]) -> None:
    """Runs ``body`` with so many hosts that know each other."""
    failures: list[BaseException] = []

    def run() -> None:
        try:
            leave_the_real_host()
            asyncio.run(_run_body(root, hosts, body))
        except BaseException as error:  # noqa: BLE001 - raised again in the test's own thread
            failures.append(error)

    thread = threading.Thread(target=run, name="world")
    thread.start()
    thread.join()
    if failures:
        raise failures[0]


async def _run_body(
    root: Path, hosts: int, body: Callable[[World], Coroutine[None, None, None]]
) -> None:
    world = World(root)
    create_network_namespace(root / "underlay")
    sh("ip link add br0 type bridge", root / "underlay")
    sh("ip link set br0 up", root / "underlay")
    create_network_namespace(world.client)
    plug(root / "underlay", world.client, CLIENT_ADDRESS)
    try:
        for number in range(1, hosts + 1):
            world.hosts.append(Host(world, number))
        async with asyncio.timeout(BODY_SECONDS_MAX):
            for host in world.hosts:
                await host.do(host.start())
            await world.tell(
                *(
                    NodeRecord(node_id=host.id, number=host.number, address=host.address)
                    for host in world.hosts
                )
            )
            await body(world)
    finally:
        for host in world.hosts:
            try:
                await host.do(host.stop())
                await host.do(host.published.teardown())
            finally:
                host.end()


def network(network_id: str, subnet: str, vni: int, *, subnet6: str = "") -> NetworkRecord:
    """A network with the first address of each subnet as its gateway."""
    subnets = tuple(
        IpamConfig(subnet=text, gateway=f"{text.split('/')[0].removesuffix('0')}1")
        for text in (subnet, subnet6)
        if text
    )
    spec = NetworkSpec(name=network_id, ingress=network_id == INGRESS)
    return NetworkRecord(network=Network(id=network_id, spec=spec, subnets=subnets, vni=vni))


def task(
    name: str, host: Host, network_id: str, *addresses: str, service: str = "web"
) -> EndpointRecord:
    return EndpointRecord(
        task_id=name,
        network_id=network_id,
        node_id=host.id,
        service_id=service,
        addresses=addresses,
        is_serving=True,
    )
