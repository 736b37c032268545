"""Virtual addresses and the routing mesh over hosts that are namespaces; the test makes the managers' records."""

import asyncio
import json
import runpy
import socket
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Never

import pytest

from common.model.endpoint import ClientAddress, PortConfig, Protocol
from common.protocol.network_records import EndpointRecord, ServiceRecord, record_key
from integration.support.former_release import V0_4_0, checkout
from integration.support.mesh_lab import (
    CLIENT_ADDRESS,
    INGRESS,
    NETWORK,
    World,
    in_world,
    network,
    task,
)
from integration.support.network_lab import ask, ask_by_datagram, open_in, serving, sh
from worker.balancer import virtual_addresses, virtual_table
from worker.balancer.unreachable_nodes import EffectiveRecords, as_suspected
from worker.balancer.userland_proxy.tcp import header
from worker.dataplane import return_path
from worker.dataplane.failure_detector import EchoRequests
from worker.kernel.namespaces import in_network_namespace_at
from worker.kernel.net.stray_segment import packet

TCP_REPAIR, TCP_REPAIR_QUEUE, TCP_QUEUE_SEQ = 19, 20, 21
TCP_RECV_QUEUE, TCP_SEND_QUEUE = 1, 2
TCP_REPAIR_OFF_QUIETLY = -1
TCP_ACK = 0x10
SOON_SECONDS_MAX = 20.0
"""On a busy host."""
VIP, VIP6 = "10.0.1.5", "fd00:1::5"
WEB = ServiceRecord(service_id="web", network_id=NETWORK, name="web", virtual_ips=(VIP, VIP6))
HIDDEN, PRESERVED, PROXY, DATAGRAMS = 8080, 8081, 8082, 8083
MESH = ServiceRecord(
    service_id="web",
    network_id=INGRESS,
    name="web",
    ports=(
        PortConfig(target_port=80, published_port=HIDDEN),
        PortConfig(
            target_port=80, published_port=PRESERVED, client_address=ClientAddress.PRESERVED
        ),
        PortConfig(
            target_port=80, published_port=PROXY, client_address=ClientAddress.PROXY_PROTOCOL
        ),
        PortConfig(target_port=53, published_port=DATAGRAMS, protocol=Protocol.UDP),
    ),
)
REQUESTS_BETWEEN_CHANGES = 50


@dataclass
class Service:
    """Tasks that serve on port 80, named s0, s1… on the hosts in turn."""

    tasks: list[EndpointRecord] = field(default_factory=list)
    containers: list[Path] = field(default_factory=list)


@asynccontextmanager
async def service(world: World, count: int, network_id: str = NETWORK) -> AsyncIterator[Service]:
    third = "1" if network_id == NETWORK else "0"
    made = Service()
    async with AsyncExitStack() as stack:
        for number in range(count):
            host = world.hosts[number % len(world.hosts)]
            addresses = [f"10.0.{third}.{10 + number}/24"]
            if network_id == NETWORK:
                addresses.append(f"fd00:1::{10 + number:x}/64")
            made.tasks.append(task(f"s{number}", host, network_id, *addresses))
            made.containers.append(
                host.container(f"{network_id[0]}{number}", (network_id, addresses))
            )
            await stack.enter_async_context(serving(made.containers[-1], 80, f"s{number}"))
        yield made


async def a_network(world: World) -> None:
    await world.tell(network(NETWORK, "10.0.1.0/24", 4097, subnet6="fd00:1::/64"))


async def the_ingress(world: World) -> None:
    await world.tell(network(INGRESS, "10.0.0.0/24", 4096))


async def answers(asked_from: Path, address: str, port: int, times: int = 6) -> Counter[str]:
    return Counter([" ".join(await ask(asked_from, address, port)) for _ in range(times)])


async def clean(world: World) -> bool:
    found = [
        await host.do(part.differences())
        for host in world.hosts
        for part in (host.virtual, host.mesh)
    ]
    return not any(found)


def test_a_virtual_address_leads_to_every_task_from_every_task_and_to_itself(
    tmp_path: Path,
) -> None:
    async def body(world: World) -> None:
        await a_network(world)
        async with service(world, 3) as made:
            await world.tell(WEB, *made.tasks)
            assert await answers(made.containers[0], VIP, 80) == {
                # Who is led to itself sees the bridge.
                "s0 10.0.1.1": 2,
                "s1 10.0.1.10": 2,
                "s2 10.0.1.10": 2,
            }
            assert set(await answers(made.containers[1], VIP, 80)) == {
                "s0 10.0.1.11",
                "s1 10.0.1.1",
                "s2 10.0.1.11",
            }
            assert await clean(world)

    in_world(tmp_path, 2, body)


def test_backends_come_and_go_and_without_one_a_connection_is_refused(tmp_path: Path) -> None:
    async def body(world: World) -> None:
        await a_network(world)
        async with service(world, 2) as made:
            await world.tell(WEB, *made.tasks)
            await world.tell(replace(made.tasks[0], is_serving=False))
            assert set(await answers(made.containers[0], VIP, 80)) == {"s1 10.0.1.10"}
            await world.tell(replace(made.tasks[1], is_serving=False))
            for container in made.containers:
                try:
                    await ask(container, VIP, 80)
                except ConnectionRefusedError:
                    continue
                raise AssertionError("it was not refused")
            await world.tell(*made.tasks, replace(WEB, is_sticky=True))
            assert len(await answers(made.containers[0], VIP, 80)) == 1
            assert await clean(world)

    in_world(tmp_path, 2, body)


def test_virtual_addresses_of_ipv6(tmp_path: Path) -> None:
    async def body(world: World) -> None:
        await a_network(world)
        async with service(world, 2) as made:
            await world.tell(WEB, *made.tasks)
            with in_network_namespace_at(made.containers[1]):
                server = socket.create_server(("::", 81), family=socket.AF_INET6)
            with in_network_namespace_at(made.containers[0]):
                own = socket.create_server(("::", 81), family=socket.AF_INET6)
            clients = []
            for _ in range(2):
                with in_network_namespace_at(made.containers[0]):
                    client = socket.socket(socket.AF_INET6)
                client.settimeout(SOON_SECONDS_MAX)
                client.connect((VIP6, 81))
                clients.append(client)
            for listener, seen in ((server, "fd00:1::a"), (own, "fd00:1::1")):
                listener.settimeout(SOON_SECONDS_MAX)
                accepted, address = listener.accept()
                assert address[0] == seen
                accepted.close()
                listener.close()
            for client in clients:
                client.close()

    in_world(tmp_path, 2, body)


def test_every_node_leads_to_every_task_and_shows_the_client_as_asked(tmp_path: Path) -> None:
    async def body(world: World) -> None:
        await the_ingress(world)
        async with service(world, 2, INGRESS) as made:
            await world.tell(MESH, *made.tasks)
            for host in world.hosts:  # the third one has no task
                node = f"169.254.0.{host.number}"
                for asked_from, address in (
                    (world.client, host.address),
                    (host.namespace, host.address),
                    (host.namespace, "127.0.0.1"),
                ):
                    found = await answers(asked_from, address, HIDDEN, 4)
                    assert found == {f"s0 {node}": 2, f"s1 {node}": 2}
                found = await answers(world.client, host.address, PRESERVED, 4)
                assert found == {f"s0 {CLIENT_ADDRESS}": 2, f"s1 {CLIENT_ADDRESS}": 2}
            assert await clean(world)

    in_world(tmp_path, 3, body)


def test_published_ports_work_without_the_egress_hook(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body(world: World) -> None:
        await the_ingress(world)
        async with service(world, 1, INGRESS) as made:
            await world.tell(MESH, *made.tasks)
            for host in world.hosts:
                found = await answers(world.client, host.address, HIDDEN, 1)
                assert found == {f"s0 169.254.0.{host.number}": 1}

    unknown_hook = "add chain netdev swarmd-mesh out { type filter hook unknown priority 0; }"
    monkeypatch.setattr(return_path, "_egress_chain", lambda _: unknown_hook)
    monkeypatch.setattr(return_path, "has_egress_hook", return_path.has_egress_hook.__wrapped__)
    in_world(tmp_path, 2, body)


def test_a_client_of_a_published_port_stays_with_its_task_where_asked(tmp_path: Path) -> None:
    async def body(world: World) -> None:
        await the_ingress(world)
        async with service(world, 4, INGRESS) as made:
            await world.tell(replace(MESH, is_sticky=True), *made.tasks)
            for port in (PRESERVED, PROXY):  # by the kernel's rules, and by the doorkeepers
                found = Counter[str]()
                for host in world.hosts:
                    found += await answers(world.client, host.address, port)
                assert len({words.split()[0] for words in found}) == 1
            assert await clean(world)

    in_world(tmp_path, 2, body)


def test_a_task_is_told_of_its_client_by_the_proxy_protocol(tmp_path: Path) -> None:
    async def body(world: World) -> None:
        await the_ingress(world)
        one, other = world.hosts
        told = task("p", other, INGRESS, "10.0.0.20/24")
        container = other.container("p", (INGRESS, ("10.0.0.20/24",)))
        with open_in(container) as listener, open_in(world.client) as client:
            listener.bind(("0.0.0.0", 80))
            listener.listen()
            await world.tell(MESH, told)
            loop = asyncio.get_running_loop()
            await loop.sock_connect(client, (one.address, PROXY))
            await loop.sock_sendall(client, b"hello")
            accepted, _ = await loop.sock_accept(listener)
            received = b""
            while not received.endswith(b"hello"):
                received += await loop.sock_recv(accepted, 100)
            accepted.close()
            assert received == header(client.getsockname(), (one.address, PROXY)) + b"hello"

    in_world(tmp_path, 2, body)


async def echo(opened: socket.socket, name: str) -> Never:
    """Says its name and the question again; from whatever address the kernel chooses."""
    loop = asyncio.get_running_loop()
    with opened:
        opened.bind(("0.0.0.0", 53))
        while True:
            question, client = await loop.sock_recvfrom(opened, 100)
            await loop.sock_sendto(opened, f"{name} ".encode() + question, client)


@pytest.mark.parametrize("is_away", [False, True], ids=["at once", "while swarmd is away"])
@pytest.mark.parametrize("network_id", [NETWORK, INGRESS], ids=["virtual address", "mesh"])
def test_datagrams_go_to_another_task_when_theirs_leaves(
    tmp_path: Path, network_id: str, *, is_away: bool
) -> None:
    async def body(world: World) -> None:
        await a_network(world)
        await the_ingress(world)
        loop = asyncio.get_running_loop()
        async with service(world, 2, network_id) as made:
            echoes = [
                asyncio.ensure_future(echo(open_in(container, socket.SOCK_DGRAM), f"s{number}"))
                for number, container in enumerate(made.containers)
            ]
            await world.tell(WEB, MESH, *made.tasks)
            host = world.hosts[0]
            asked_from, place = {
                NETWORK: (made.containers[0], (VIP, 53)),
                INGRESS: (world.client, (host.address, DATAGRAMS)),
            }[network_id]
            with open_in(asked_from, socket.SOCK_DGRAM) as client:
                await loop.sock_connect(client, place)

                (first,) = {await ask_by_datagram(client) for _ in range(3)}
                left = replace(made.tasks[int(first[1])], is_serving=False)
                if is_away:
                    await host.do(host.stop())
                    world.records[record_key(left)] = left
                    await host.do(host.start())
                    await host.do(host.apply(world.records, world.records.keys()))
                else:
                    await world.tell(left)
                async with asyncio.timeout(SOON_SECONDS_MAX):
                    while await ask_by_datagram(client) == first:
                        await asyncio.sleep(0.01)
                other = "s1" if first == "s0" else "s0"
                assert {await ask_by_datagram(client) for _ in range(3)} == {other}
            for one in echoes:
                one.cancel()
            await asyncio.wait(echoes)

    in_world(tmp_path, 2, body)


def test_a_node_answers_echo_requests_itself_and_through_its_tasks_on_the_mesh(
    tmp_path: Path,
) -> None:
    """Also where a firewall keeps the requests from the node itself."""

    async def asked(addresses: Sequence[str]) -> set[str]:
        link, found = EchoRequests(), set[str]()
        with closing(link):
            for _ in range(100):
                for address in addresses:
                    link.ask(address)
                await asyncio.sleep(0.01)
                found.update(link.answers())
                if found == set(addresses):
                    break
        return found

    async def body(world: World) -> None:
        await the_ingress(world)
        async with service(world, 2, INGRESS) as made:
            await world.tell(MESH, *made.tasks)
            one, other = world.hosts
            shown = EffectiveRecords(one.id)
            shown.update(world.records, world.records.keys())
            [addresses] = shown.peers().values()
            assert addresses == (other.address, "250.0.0.11")
            assert await one.do(asked(addresses)) == set(addresses)
            sh("nft add table inet test", other.namespace)
            sh("nft add chain inet test in { type filter hook input priority 0; }", other.namespace)
            sh("nft add rule inet test in icmp type echo-request drop", other.namespace)
            assert await one.do(asked(addresses)) == {"250.0.0.11"}

    in_world(tmp_path, 2, body)


@pytest.mark.parametrize("network_id", [NETWORK, INGRESS], ids=["virtual address", "mesh"])
def test_a_suspected_task_keeps_its_clients_and_gets_no_more_of_them(
    tmp_path: Path, network_id: str
) -> None:
    """It may be a false alarm. Once it is lost or stops, its clients go elsewhere."""

    async def body(world: World) -> None:
        await a_network(world)
        await the_ingress(world)
        loop = asyncio.get_running_loop()
        async with service(world, 2, network_id) as made:
            echoes = [
                asyncio.ensure_future(echo(open_in(container, socket.SOCK_DGRAM), f"s{number}"))
                for number, container in enumerate(made.containers)
            ]
            await world.tell(WEB, MESH, *made.tasks)
            asked_from, (address, tcp, udp) = {
                NETWORK: (made.containers[0], (VIP, 80, 53)),
                INGRESS: (world.client, (world.hosts[0].address, HIDDEN, DATAGRAMS)),
            }[network_id]
            with (
                open_in(asked_from, socket.SOCK_DGRAM) as old,
                open_in(asked_from, socket.SOCK_DGRAM) as new,
            ):
                await loop.sock_connect(old, (address, udp))
                (first,) = {await ask_by_datagram(old) for _ in range(3)}
                other = "s1" if first == "s0" else "s0"
                suspected = made.tasks[int(first[1])]
                await world.tell(as_suspected(suspected))
                found = await answers(asked_from, address, tcp)
                assert {words.split()[0] for words in found} == {other}
                await loop.sock_connect(new, (address, udp))
                for _ in range(10):
                    assert await ask_by_datagram(new) == other
                    assert await ask_by_datagram(old) == first
                    await asyncio.sleep(0.05)
                await world.tell(replace(suspected, is_serving=False))
                async with asyncio.timeout(SOON_SECONDS_MAX):
                    while await ask_by_datagram(old) == first:
                        await asyncio.sleep(0.01)
            for one in echoes:
                one.cancel()
            await asyncio.wait(echoes)

    in_world(tmp_path, 2, body)


def test_who_has_no_answer_yet_is_led_elsewhere_when_the_task_is_taken_out(tmp_path: Path) -> None:
    """As of a host without power: its tasks answer nothing, and clients ask again from the same port."""

    async def body(world: World) -> None:
        await a_network(world)
        await the_ingress(world)
        async with service(world, 1) as inner, service(world, 1, INGRESS) as outer:
            lost = [
                task("lost", world.hosts[1], NETWORK, "10.0.1.99/24"),
                task("lost-too", world.hosts[1], INGRESS, "10.0.0.99/24"),
            ]
            await world.tell(WEB, MESH, *lost)
            asked = [
                asyncio.ensure_future(ask(inner.containers[0], VIP, 80)),
                asyncio.ensure_future(ask(world.client, world.hosts[0].address, HIDDEN)),
            ]
            done, _ = await asyncio.wait(asked, timeout=0.5)
            assert not done
            await world.tell(
                *inner.tasks, *outer.tasks, *(replace(one, is_serving=False) for one in lost)
            )
            assert [words[0] for words in await asyncio.gather(*asked)] == ["s0", "s0"]

    in_world(tmp_path, 2, body)


def test_who_waits_for_a_task_of_a_lost_node_is_told_at_once(tmp_path: Path) -> None:
    """With and without another task: clients are reset, also those that have nothing to say."""

    async def body(world: World) -> None:
        await a_network(world)
        await the_ingress(world)
        one, other = world.hosts
        loop = asyncio.get_running_loop()
        inner, outer = ("10.0.1.11/24", "fd00:1::b/64"), ("10.0.0.11/24",)
        lost = (task("s", other, NETWORK, *inner), task("m", other, INGRESS, *outer))
        stays = (
            task("c", one, NETWORK, "10.0.1.10/24", "fd00:1::a/64"),
            task("d", one, INGRESS, "10.0.0.10/24"),
        )
        client = one.container("c", (NETWORK, stays[0].addresses))
        one.container("d", (INGRESS, stays[1].addresses))
        places = (
            (client, VIP, 80),
            (client, VIP6, 80),
            (world.client, one.address, HIDDEN),
            (world.client, one.address, PRESERVED),
            (world.client, one.address, PROXY),
            (one.namespace, "127.0.0.1", HIDDEN),
        )
        with ExitStack() as stack:
            for name, place in (("s", (NETWORK, inner)), ("m", (INGRESS, outer))):
                with in_network_namespace_at(other.container(name, place)):
                    server = socket.create_server(
                        ("::", 80), family=socket.AF_INET6, dualstack_ipv6=True
                    )
                stack.enter_context(server)
            await world.tell(WEB, MESH)
            for has_others in (True, False):
                await world.tell(*lost, *(replace(task, is_serving=False) for task in stays))
                clients = []
                for asked_from, address, port in places:
                    family = socket.AF_INET6 if ":" in address else socket.AF_INET
                    clients.append(stack.enter_context(open_in(asked_from, family=family)))
                    await loop.sock_connect(clients[-1], (address, port))
                for network_id in (NETWORK, INGRESS):
                    sh("ip link set v11 down", other.overlays.namespace(network_id))
                await world.tell(
                    *(replace(task, is_serving=has_others) for task in stays),
                    *(replace(task, is_serving=False, is_lost=True) for task in lost),
                )
                async with asyncio.timeout(SOON_SECONDS_MAX):  # Nobody else would ever tell them.
                    said = await asyncio.gather(
                        *(loop.sock_recv(client, 100) for client in clients), return_exceptions=True
                    )
                assert [type(one) for one in said] == [ConnectionResetError] * len(places)
                for network_id in (NETWORK, INGRESS):
                    sh("ip link set v11 up", other.overlays.namespace(network_id))

    in_world(tmp_path, 2, body)


def outside_of_window(connection: socket.socket) -> bytes:
    """A packet to the other end of a connection, far ahead of what was sent."""
    connection.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
    numbers = []
    for queue in (TCP_SEND_QUEUE, TCP_RECV_QUEUE):
        connection.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR_QUEUE, queue)
        numbers.append(connection.getsockopt(socket.IPPROTO_TCP, TCP_QUEUE_SEQ) & 0xFFFFFFFF)
    connection.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, TCP_REPAIR_OFF_QUIETLY)
    ahead = (numbers[0] + 10_000_000) & 0xFFFFFFFF
    ends = (
        (socket.inet_aton(host), port)
        for host, port in (connection.getsockname(), connection.getpeername())
    )
    return packet(*ends, flags=TCP_ACK, numbers=(ahead, numbers[1]))


def test_a_packet_outside_of_the_window_ends_no_connection(tmp_path: Path) -> None:
    """Connection tracking alone would let it pass as it is, and the client would reset what it does not know."""

    async def body(world: World) -> None:
        await a_network(world)
        await the_ingress(world)
        one, other = world.hosts
        loop = asyncio.get_running_loop()
        asking = task("c", one, NETWORK, "10.0.1.10/24")
        client = one.container("c", (NETWORK, asking.addresses))
        tasks = task("s", other, NETWORK, "10.0.1.11/24"), task("m", other, INGRESS, "10.0.0.11/24")
        await world.tell(WEB, MESH, replace(asking, is_serving=False), *tasks)
        for answering, asked_from, address, port in (
            (tasks[0], client, VIP, 80),
            (tasks[1], world.client, one.address, HIDDEN),
        ):
            place = (answering.network_id, answering.addresses)
            with in_network_namespace_at(other.container(answering.task_id, place)):
                server = socket.create_server(("0.0.0.0", 80))
                raw = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
            with server, raw, open_in(asked_from) as opened:
                await loop.sock_connect(opened, (address, port))
                accepted, seen = server.accept()
                with accepted:
                    raw.sendto(outside_of_window(accepted), (seen[0], 0))
                    await asyncio.sleep(0.2)
                    accepted.sendall(b"still here")
                    async with asyncio.timeout(SOON_SECONDS_MAX):
                        assert await loop.sock_recv(opened, 100) == b"still here"

    in_world(tmp_path, 2, body)


def test_connections_outlast_a_rollback_to_the_rules_of_0_4_0_and_an_upgrade(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    former = runpy.run_path(str(checkout(V0_4_0).source / "worker/balancer/virtual_rules.py"))

    async def body(world: World) -> None:
        await a_network(world)
        host = world.hosts[0]
        async with service(world, 2) as made, AsyncExitStack() as stack:
            await world.tell(WEB, *made.tasks)
            client, connections = made.containers[0], []
            monkeypatch.setattr(virtual_addresses, "frame", former["frame"])
            monkeypatch.setattr(
                virtual_table,
                "spread",
                lambda *given, is_sticky, **_: former["spread"](*given, is_sticky=is_sticky),
            )
            for form in ("daddr . numgen", "daddr . meta mark"):
                for _ in made.tasks:
                    connections += [await stack.enter_async_context(lasting(client, VIP, 80))]
                await host.do(host.restart())
                assert form in sh("nft list ruleset", host.overlays.namespace(NETWORK))
                assert len(await answers(client, VIP, 80)) == 2
                monkeypatch.undo()
            for reader, writer in connections:
                writer.write_eof()
                assert await reader.read() == b""
            assert await clean(world)

    in_world(tmp_path, 2, body)


def test_routing_rules_of_the_host_do_not_see_the_mark_of_a_slot(tmp_path: Path) -> None:
    async def body(world: World) -> None:
        await a_network(world)
        host = world.hosts[0]
        sh("ip rule add fwmark 1 prohibit", host.namespace)
        async with service(world, 2) as made:
            await world.tell(WEB, *made.tasks)
            assert len(await answers(made.containers[0], VIP, 80, 2)) == 2
            # A repeated SYN has no mark, so the connection would only be late.
            link = sh("ip -s -j link show vx0", host.overlays.namespace(NETWORK))
            assert json.loads(link)[0]["stats64"]["tx"]["errors"] == 0

    in_world(tmp_path, 2, body)


def test_a_restart_interrupts_nothing(tmp_path: Path) -> None:
    async def body(world: World) -> None:
        await a_network(world)
        await the_ingress(world)
        async with service(world, 2) as within, service(world, 2, INGRESS) as published:
            await world.tell(WEB, MESH, *within.tasks, *published.tasks)
            async with AsyncExitStack() as stack:
                connections = [
                    await stack.enter_async_context(lasting(asked_from, address, port))
                    for asked_from, address, port in (
                        (within.containers[0], VIP, 80),
                        (within.containers[1], VIP, 80),
                        (world.client, world.hosts[0].address, HIDDEN),
                        (world.client, world.hosts[1].address, PRESERVED),
                    )
                ]
                for host in world.hosts:
                    await host.do(host.stop())
                # Nobody is there now, and the kernel goes on.
                assert len(await answers(within.containers[0], VIP, 80)) == 2
                assert len(await answers(world.client, world.hosts[0].address, HIDDEN)) == 2
                for host in world.hosts:
                    await host.do(host.start())
                    await host.do(host.apply(world.records, world.records.keys()))
                for reader, writer in connections:
                    writer.write_eof()
                    assert await reader.read() == b""
            assert len(await answers(within.containers[0], VIP, 80)) == 2
            assert await clean(world)

    in_world(tmp_path, 2, body)


@asynccontextmanager
async def lasting(
    asked_from: Path, address: str, port: int
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """A connection that the server has answered, and that both sides keep."""
    client = open_in(asked_from)
    async with asyncio.timeout(SOON_SECONDS_MAX):
        await asyncio.get_running_loop().sock_connect(client, (address, port))
        reader, writer = await asyncio.open_connection(sock=client)
        assert (await reader.readline()).startswith(b"s")
    yield reader, writer
    writer.close()
    await writer.wait_closed()


def test_no_connection_fails_while_tasks_come_and_go(tmp_path: Path) -> None:
    async def body(world: World) -> None:
        await a_network(world)
        await the_ingress(world)
        done = asyncio.Event()
        counts: Counter[str] = Counter()

        async def load(asked_from: Path, address: str, port: int) -> None:
            while not done.is_set():
                counts[(await ask(asked_from, address, port))[0]] += 1

        async with service(world, 4) as within, service(world, 4, INGRESS) as published:
            await world.tell(WEB, MESH, *within.tasks, *published.tasks)
            async with asyncio.TaskGroup() as group:
                for host in world.hosts:
                    for port in (HIDDEN, PRESERVED):
                        group.create_task(load(world.client, host.address, port))
                group.create_task(load(within.containers[0], VIP, 80))
                group.create_task(load(within.containers[1], VIP, 80))
                for number in range(6):
                    changed = [
                        replace(made.tasks[which], is_serving=which % 2 == number % 2)
                        for made in (within, published)
                        for which in range(4)
                    ]
                    await world.tell(*changed)
                    enough = counts.total() + REQUESTS_BETWEEN_CHANGES
                    while counts.total() < enough:
                        await asyncio.sleep(0.01)
                done.set()
            assert set(counts) == {"s0", "s1", "s2", "s3"}

    in_world(tmp_path, 2, body)


def test_what_somebody_does_to_the_rules_is_made_good(tmp_path: Path) -> None:
    async def body(world: World) -> None:
        await a_network(world)
        host = world.hosts[0]
        namespace = host.overlays.namespace(NETWORK)
        assert namespace is not None
        async with service(world, 1) as made:
            await world.tell(WEB, *made.tasks)
            for loss in (
                "flush ruleset",
                "delete table inet swarmd",
                "flush map inet swarmd slots4",
                "flush chain inet swarmd virtual-in",
                "delete element inet swarmd vips4 { 10.0.1.5 }",
            ):
                sh(f"nft {loss}", namespace)
                assert await host.do(host.virtual.differences())
                await host.do(host.virtual.check())
                assert await clean(world)
                assert await answers(made.containers[0], VIP, 80, 1)

    in_world(tmp_path, 1, body)


def test_a_namespace_that_went_later_than_its_network_is_let_go(tmp_path: Path) -> None:
    async def body(world: World) -> None:
        await a_network(world)
        host = world.hosts[0]
        async with service(world, 1) as made:
            await world.tell(WEB, *made.tasks)
            gone = [record_key(WEB), *map(record_key, made.tasks)]
            await world.tell(gone=[f"network/{NETWORK}", *gone])
            assert host.overlays.namespace(NETWORK) is not None  # A container is on it still.
        sh("ip link del eth0", made.containers[0])
        await host.do(host.overlays.check())
        assert host.overlays.namespace(NETWORK) is None
        host.virtual._opened[NETWORK].close()  # As with many networks.
        await host.do(host.virtual.check())
        assert not host.virtual._opened

    in_world(tmp_path, 1, body)
