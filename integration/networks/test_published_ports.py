"""Published ports, against the real kernel, on a host made of namespaces."""

import asyncio
import errno
import os
import select
import signal
import socket
import struct
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from common.model.container_spec import Driver
from common.model.endpoint import Protocol
from common.model.network import NetworkSpec
from common.system.clock import SystemClock
from integration.support.exhaustive import IS_EXHAUSTIVE
from integration.support.network_lab import (
    HOST_ADDRESS,
    HOST_ADDRESS6,
    OUTSIDE_ADDRESS,
    OUTSIDE_ADDRESS6,
    Lab,
    ask,
    ask_by_datagram,
    give_ipv6,
    in_lab,
    open_in,
    serving,
    sh,
)
from worker.balancer.flow_search import FlowSearch, StaleFlows
from worker.balancer.published_ports import PublishedPorts
from worker.balancer.table import Backend, PortFault, PublishedPort
from worker.balancer.userland_proxy import wire
from worker.balancer.userland_proxy.client import UserlandProxy
from worker.kernel.net import conntrack
from worker.network.attachment import DEFAULT_JOIN, Join, Sandbox

TCP, UDP = Protocol.TCP, Protocol.UDP
SOON_SECONDS_MAX = 20.0
"""On a busy host."""
REQUESTS_BETWEEN_CHANGES = 10


@dataclass
class Service:
    """Containers that serve on port 80."""

    sandboxes: list[Sandbox] = field(default_factory=list)
    seen: list[list[str]] = field(default_factory=list)

    def backends(self, *which: int) -> tuple[Backend, ...]:
        """Of both families where they have both."""
        places = [self.sandboxes[i].attachment for i in which or range(len(self.sandboxes))]
        return tuple(
            Backend(address=address, port=80)
            for place in places
            for address in (place.address, place.address6)
            if address
        )


DUAL = NetworkSpec(name="dual", driver=Driver(name="bridge"), ipv6_enabled=True)


@asynccontextmanager
async def service(
    lab: Lab, replicas: int, spec: NetworkSpec | None = None
) -> AsyncIterator[Service]:
    """On the default bridge, or on a network of its own."""
    network = lab.network()
    await network.start()
    joins = [DEFAULT_JOIN]
    if spec is not None:
        give_ipv6(lab)
        joins = [Join(network_id=(await network.create("d" * 64, spec)).id)]
    made = Service()
    async with AsyncExitStack() as stack:
        for number in range(replicas):
            sandbox = await network.attach(f"{number:064d}"[::-1], joins)
            made.sandboxes.append(sandbox)
            family = socket.AF_INET6 if spec else socket.AF_INET
            server = serving(sandbox.namespace, 80, f"s{number}", family)
            made.seen.append(await stack.enter_async_context(server))
        yield made
    network.close()


def published(
    *backends: Backend, port: int = 8080, protocol: Protocol = TCP, address: str = ""
) -> PublishedPort:
    return PublishedPort(protocol=protocol, port=port, backends=backends, address=address)


async def shares(asked_from: Path | str | None, address: str, times: int) -> Counter[str]:
    return Counter([(await ask(asked_from, address, 8080))[0] for _ in range(times)])


EVEN = Counter(s0=10, s1=10, s2=10)


@pytest.mark.parametrize("bridged_traffic_meets_rules", ["0", "1"])
def test_a_port_is_spread_evenly_from_wherever_it_is_asked(
    tmp_path: Path, bridged_traffic_meets_rules: str
) -> None:
    async def body(lab: Lab) -> None:
        sh(f"sysctl -qw net.bridge.bridge-nf-call-iptables={bridged_traffic_meets_rules}")
        async with service(lab, 3) as made:
            assert await lab.ports.sync([published(*made.backends())]) == []
            assert await shares(lab.outside, HOST_ADDRESS, 30) == EVEN
            assert await shares(None, HOST_ADDRESS, 30) == EVEN
            assert await shares(None, "127.0.0.1", 30) == EVEN
            # A container, by the host's address and by its gateway's; every third time it meets itself.
            inside = made.sandboxes[0]
            assert await shares(inside.namespace, HOST_ADDRESS, 30) == EVEN
            assert await shares(inside.namespace, inside.attachment.gateway, 30) == EVEN

    in_lab(tmp_path, body)


@pytest.mark.parametrize("bridged_traffic_meets_rules", ["0", "1"])
def test_over_ipv6_as_well(tmp_path: Path, bridged_traffic_meets_rules: str) -> None:
    async def body(lab: Lab) -> None:
        sh(f"sysctl -qw net.bridge.bridge-nf-call-ip6tables={bridged_traffic_meets_rules}")
        async with service(lab, 3, DUAL) as made:
            assert await lab.ports.sync([published(*made.backends())]) == []
            inside = made.sandboxes[0]
            for where, address in (
                (lab.outside, HOST_ADDRESS6),
                (None, HOST_ADDRESS6),
                (None, "::1"),
                (inside.namespace, HOST_ADDRESS6),
                (inside.namespace, inside.attachment.gateway6),
                (lab.outside, HOST_ADDRESS),
            ):
                assert await shares(where, address, 30) == EVEN, (where, address)

    in_lab(tmp_path, body)


def test_a_backend_sees_who_asks_from_outside(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        async with service(lab, 1, DUAL) as made:
            await lab.ports.sync([published(*made.backends())])
            for address, client in (
                (HOST_ADDRESS, f"::ffff:{OUTSIDE_ADDRESS}"),
                (HOST_ADDRESS6, OUTSIDE_ADDRESS6),
            ):
                assert await ask(lab.outside, address, 8080) == ["s0", client]

    in_lab(tmp_path, body)


@pytest.mark.parametrize(
    ("address", "others", "client"),
    [
        ("203.0.113.5", (HOST_ADDRESS, HOST_ADDRESS6), f"::ffff:{OUTSIDE_ADDRESS}"),
        ("2001:db8::5", (HOST_ADDRESS, HOST_ADDRESS6), OUTSIDE_ADDRESS6),
        ("0.0.0.0", (HOST_ADDRESS6,), f"::ffff:{OUTSIDE_ADDRESS}"),
        ("::", (HOST_ADDRESS,), OUTSIDE_ADDRESS6),
    ],
)
def test_a_port_of_one_address_or_family(
    tmp_path: Path, address: str, others: tuple[str, ...], client: str
) -> None:
    async def body(lab: Lab) -> None:
        async with service(lab, 2, DUAL) as made:
            sh("ip addr add 203.0.113.5/24 dev eth0")
            sh("ip addr add 2001:db8::5/64 dev eth0 nodad")
            asked = {"0.0.0.0": "203.0.113.5", "::": "2001:db8::5"}.get(address, address)
            assert await lab.ports.sync([published(*made.backends(), address=address)]) == []
            for _ in range(2):
                assert (await ask(lab.outside, asked, 8080))[1] == client
                assert (await ask(None, asked, 8080))[0] in ("s0", "s1")
                assert (await ask(made.sandboxes[0].namespace, asked, 8080))[0] in ("s0", "s1")
            for other in others:
                with pytest.raises(ConnectionRefusedError):
                    await ask(lab.outside, other, 8080)
            assert await lab.ports.is_complete()
            await lab.ports.sync([])
            with pytest.raises(ConnectionRefusedError):
                await ask(lab.outside, asked, 8080)

    in_lab(tmp_path, body)


@pytest.mark.parametrize("version", [4, 6])
def test_clients_of_the_family_that_a_container_lacks_pass_a_door(
    tmp_path: Path, version: int
) -> None:
    spec = replace(DUAL, ipv4_enabled=version == 4, ipv6_enabled=version == 6)

    async def body(lab: Lab) -> None:
        async with service(lab, 1, spec) as made:
            assert await lab.ports.sync([published(*made.backends())]) == []
            clients = {HOST_ADDRESS: f"::ffff:{OUTSIDE_ADDRESS}", HOST_ADDRESS6: OUTSIDE_ADDRESS6}
            for address, client in clients.items():
                keeps = (":" in address) is (version == 6)
                name, seen = await ask(lab.outside, address, 8080)
                assert (name, seen == client) == ("s0", keeps)
            for loopback in ("127.0.0.1", "::1"):
                assert (await ask(None, loopback, 8080))[0] == "s0"

    in_lab(tmp_path, body)


def crc32c(data: bytes) -> int:
    found = 0xFFFFFFFF
    for byte in data:
        found ^= byte
        for _ in range(8):
            found = (found >> 1) ^ (0x82F63B78 * (found & 1))
    return found ^ 0xFFFFFFFF


def sctp_init(port: int) -> bytes:
    """The first packet of an association, as of RFC 9260."""
    ports = struct.pack("!HHI", 40_000, port, 0)
    chunk = struct.pack("!BBHIIHHI", 1, 0, 20, 7, 65_536, 1, 1, 1)
    return ports + struct.pack("<I", crc32c(ports + bytes(4) + chunk)) + chunk


@pytest.mark.parametrize("address", ["", HOST_ADDRESS, HOST_ADDRESS6])
def test_sctp(tmp_path: Path, address: str) -> None:
    async def body(lab: Lab) -> None:
        loop = asyncio.get_running_loop()
        async with service(lab, 1, DUAL) as made:
            port = published(*made.backends(), protocol=Protocol.SCTP, address=address)
            assert await lab.ports.sync([port]) == []
            for asked, client in (
                (HOST_ADDRESS, OUTSIDE_ADDRESS),
                (HOST_ADDRESS6, OUTSIDE_ADDRESS6),
            ):
                if address not in ("", asked):
                    continue
                family = socket.AF_INET6 if ":" in asked else socket.AF_INET
                with (
                    open_in(lab.outside, socket.SOCK_RAW, family, socket.IPPROTO_SCTP) as sender,
                    open_in(
                        made.sandboxes[0].namespace, socket.SOCK_RAW, family, socket.IPPROTO_SCTP
                    ) as server,
                ):
                    sender.connect((asked, 0))
                    await loop.sock_sendall(sender, sctp_init(8080))
                    async with asyncio.timeout(SOON_SECONDS_MAX):
                        packet, source = await loop.sock_recvfrom(server, 100)
                assert source[0] == client
                assert packet[-32:-28] == struct.pack("!HH", 40_000, 80)

    in_lab(tmp_path, body)


def test_it_answers_on_ipv6_loopback(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        async with service(lab, 1) as made:
            await lab.ports.sync([published(*made.backends())])
            reader, writer = await asyncio.open_connection("::1", 8080)
            assert (await reader.readline()).startswith(b"s0 ")
            writer.close()
            await writer.wait_closed()

    in_lab(tmp_path, body)


def test_without_backends_it_refuses_at_once(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        async with service(lab, 1) as made:
            assert await lab.ports.sync([published()]) == []
            await refused_everywhere(lab)
            await lab.ports.sync([published(*made.backends())])
            await ask(lab.outside, HOST_ADDRESS, 8080)
            await lab.ports.sync([published()])
            await refused_everywhere(lab)
            await lab.ports.sync([])
            await refused_everywhere(lab)
            assert await lab.ports.sync([published(*made.backends())]) == []

    in_lab(tmp_path, body)


async def refused_everywhere(lab: Lab) -> None:
    for where, address in ((lab.outside, HOST_ADDRESS), (None, HOST_ADDRESS), (None, "127.0.0.1")):
        with pytest.raises(ConnectionRefusedError):
            await ask(where, address, 8080)
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection("::1", 8080)


@pytest.mark.parametrize(
    "asked", ["from outside", "from outside over IPv6", "on the host", "on loopback"]
)
def test_a_rolling_update_fails_no_connection(tmp_path: Path, asked: str) -> None:
    where, address = {
        "from outside": (True, HOST_ADDRESS),
        "from outside over IPv6": (True, HOST_ADDRESS6),
        "on the host": (False, HOST_ADDRESS),
        "on loopback": (False, "127.0.0.1"),
    }[asked]

    async def body(lab: Lab) -> None:
        async with service(lab, 4, DUAL) as made:
            await lab.ports.sync([published(*made.backends(0, 1))])
            done = asyncio.Event()
            counts: Counter[str] = Counter()

            async def load() -> None:
                while not done.is_set():
                    counts[(await ask(lab.outside if where else None, address, 8080))[0]] += 1

            async with asyncio.TaskGroup() as group:
                for _ in range(8):
                    group.create_task(load())
                for round_number in range(16 if IS_EXHAUSTIVE else 4):
                    pair = (0, 1) if round_number % 2 else (2, 3)
                    gone = (2, 3) if round_number % 2 else (0, 1)
                    await lab.ports.sync([published(*made.backends(*pair))])
                    assert await lab.ports.drained(made.backends(*gone), limit_seconds=30)
                    before = [len(made.seen[i]) for i in gone]
                    await asyncio.sleep(0.01)
                    assert [len(made.seen[i]) for i in gone] == before
                    enough = counts.total() + REQUESTS_BETWEEN_CHANGES
                    while counts.total() < enough:
                        await asyncio.sleep(0.01)
                done.set()

    in_lab(tmp_path, body)


@pytest.mark.parametrize("address", [HOST_ADDRESS, HOST_ADDRESS6, "127.0.0.1"])
def test_an_established_connection_outlives_its_backends_place(
    tmp_path: Path, address: str
) -> None:
    async def body(lab: Lab) -> None:
        async with service(lab, 2, DUAL) as made:
            await lab.ports.sync([published(*made.backends(0))])
            reader, writer = await asyncio.open_connection(address, 8080)
            assert (await reader.readline()).startswith(b"s0 ")
            await lab.ports.sync([published(*made.backends(1))])
            assert not await lab.ports.drained(made.backends(0), limit_seconds=0.1)
            writer.write(b"still here")
            writer.write_eof()
            assert await reader.read() == b""
            writer.close()
            await writer.wait_closed()
            assert await lab.ports.drained(made.backends(0), limit_seconds=30)

    in_lab(tmp_path, body)


def test_unanswered_connections_are_searched_for_only_if_there_may_be_some(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    walks = Mock(wraps=conntrack.forget_flows)
    monkeypatch.setattr(conntrack, "forget_flows", walks)
    search = FlowSearch()

    def is_searched() -> bool:
        walks.reset_mock()
        unrelated = StaleFlows(lambda *_: False, [bytes(4)], [socket.IPPROTO_TCP])
        search.forget(unrelated, lambda _: False)
        return any(call.args[1] == [bytes(4)] for call in walks.call_args_list)

    async def body(lab: Lab) -> None:
        async with service(lab, 2) as made:
            [silent], [good] = made.backends(0), made.backends(1)
            await lab.ports.sync([published(good)])
            assert [is_searched(), is_searched()] == [True, False]
            assert await shares(lab.outside, HOST_ADDRESS, 1) == Counter(s1=1)
            assert [is_searched(), is_searched()] == [True, False]
            sh(f"nsenter --net={made.sandboxes[0].namespace} ip route add blackhole {HOST_ADDRESS}")
            await lab.ports.sync([published(silent)])
            assert not is_searched()
            with socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as client:
                assert client.connect_ex((HOST_ADDRESS, 8080)) == errno.EINPROGRESS
                assert [is_searched(), is_searched()] == [True, True]
                await lab.ports.sync([published(good)])
                async with asyncio.timeout(SOON_SECONDS_MAX):
                    assert await asyncio.get_running_loop().sock_recv(client, 2) == b"s1"

    in_lab(tmp_path, body)


def test_a_port_that_a_process_has_is_a_fault_and_left_to_it(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        async with service(lab, 1) as made, serving(None, 8080, "someone"):
            wanted = [published(*made.backends()), published(*made.backends(), port=8081)]
            fault = PortFault(
                protocol=TCP, port=8080, reason="port 8080/tcp is already in use on this host"
            )
            assert await lab.ports.sync([published()]) == [fault]
            assert await lab.ports.sync(wanted) == [fault]
            assert (await ask(lab.outside, HOST_ADDRESS, 8080))[0] == "someone"
            assert (await ask(lab.outside, HOST_ADDRESS, 8081))[0] == "s0"

    in_lab(tmp_path, body)


def test_a_held_port_is_refused_to_processes_of_the_host(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        await lab.ports.sync([published(), published(port=53, protocol=UDP)])
        for kind, port in ((socket.SOCK_STREAM, 8080), (socket.SOCK_DGRAM, 53)):
            with open_in(None, kind) as other, pytest.raises(OSError) as refusal:  # noqa: PT011 - by its number
                other.bind(("127.0.0.1", port))
            assert refusal.value.errno == errno.EADDRINUSE

    in_lab(tmp_path, body)


def test_another_swarmd_takes_over_what_a_killed_one_left(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        async with service(lab, 2) as made:
            async with lab.another() as killed:
                await killed.sync([published(*made.backends()), published(port=1)])
            # Nobody is there now, and the kernel goes on.
            assert await shares(lab.outside, HOST_ADDRESS, 20) == Counter(s0=10, s1=10)
            await lab.ports.sync([published(*made.backends(1))])
            assert await shares(lab.outside, HOST_ADDRESS, 5) == Counter(s1=5)
            rules = sh("nft list ruleset")
            assert "port-tcp-" not in rules
            assert rules.count("tcp . ") == 1

    in_lab(tmp_path, body)


FORMER_RULES = """
add table inet swarmd
add map inet swarmd ports { type inet_proto . inet_service : verdict; }
add set inet swarmd refused { type inet_proto . inet_service; }
add chain inet swarmd port-tcp-8080
add rule inet swarmd port-tcp-8080 meta l4proto tcp dnat ip to numgen inc mod 1 map { 0 : ADDRESS . 80 }
add element inet swarmd ports { tcp . 8080 : goto port-tcp-8080 }
add chain inet swarmd published-in { type nat hook prerouting priority -100; }
add rule inet swarmd published-in meta nfproto ipv4 fib daddr type local meta l4proto . th dport vmap @ports
"""
"""As swarmd made them that knew no rules for IPv6."""


def test_what_a_former_release_left_is_replaced_without_a_gap(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        async with service(lab, 1, DUAL) as made:
            place = made.sandboxes[0].attachment
            lab.netfilter.run(FORMER_RULES.replace("ADDRESS", place.address))
            done = asyncio.Event()
            counts: Counter[str] = Counter()

            async def load() -> None:
                while not done.is_set():
                    counts[(await ask(lab.outside, HOST_ADDRESS, 8080))[0]] += 1

            async with asyncio.TaskGroup() as group:
                for _ in range(4):
                    group.create_task(load())

                async def goes_on() -> None:
                    before = counts.total()
                    async with asyncio.timeout(SOON_SECONDS_MAX):
                        while counts.total() < before + 20:
                            await asyncio.sleep(0.01)

                await goes_on()
                assert await lab.ports.sync([published(*made.backends())]) == []
                await goes_on()
                done.set()
            assert (await ask(lab.outside, HOST_ADDRESS6, 8080))[1] == OUTSIDE_ADDRESS6

    in_lab(tmp_path, body)


def kill_doorkeeper(lab: Lab) -> None:
    """When it returns, nobody has its ports, and nobody in this thread has noticed yet."""
    pid = int((lab.root / "exec" / "doorkeeper.pid").read_text())
    handle = os.pidfd_open(pid)
    os.kill(pid, signal.SIGKILL)
    assert select.select([handle], [], [], SOON_SECONDS_MAX)[0]
    os.close(handle)


def test_a_port_taken_while_no_doorkeeper_lived_is_left_to_who_took_it(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        async with service(lab, 1) as made:
            wanted = [published(*made.backends()), published(*made.backends(), port=8081)]
            assert await lab.ports.sync(wanted) == []
            kill_doorkeeper(lab)
            async with serving(None, 8080, "someone"), asyncio.timeout(SOON_SECONDS_MAX):
                while (await ask(lab.outside, HOST_ADDRESS, 8080))[0] != "someone":
                    await asyncio.sleep(0.01)
                assert await lab.ports.is_complete()  # and the doors with it
                assert (await ask(None, "127.0.0.1", 8081))[0] == "s0"
            assert await lab.ports.sync(wanted) == []
            assert (await ask(None, "127.0.0.1", 8080))[0] == "s0"

    in_lab(tmp_path, body)


async def answers_on_loopback() -> None:
    async with asyncio.timeout(SOON_SECONDS_MAX):
        while True:
            with suppress(ConnectionError):
                assert (await ask(None, "127.0.0.1", 8080))[0] == "s0"
                return
            await asyncio.sleep(0.01)


def test_ports_are_restored_in_a_proxy_that_the_dns_standby_has_started(tmp_path: Path) -> None:
    """It does so while the balancer pauses after a restart; the connection is healthy again by then."""

    async def body(lab: Lab) -> None:
        proxy = UserlandProxy(tmp_path / "exec", SystemClock())
        async with (
            service(lab, 1) as made,
            PublishedPorts(lab.netfilter, proxy, SystemClock()) as ports,
        ):
            assert await ports.sync([published(*made.backends())]) == []
            kill_doorkeeper(lab)
            await answers_on_loopback()
            kill_doorkeeper(lab)
            await proxy.ask_again(wire.LIST_NAMES, None)
            await answers_on_loopback()

    in_lab(tmp_path, body)


LOSSES = {
    "everything flushed": "flush ruleset",
    "the table deleted": "delete table inet swarmd",
    "all chains flushed": "flush table inet swarmd",
    "a port deleted": "delete element inet swarmd single-ipv4 { tcp . 8080 }",
    "the ports with one backend flushed": "flush map inet swarmd single-ipv4",
    "a port's chain flushed": "flush chain inet swarmd port-tcp-2",
    "the ports with a chain flushed": "flush map inet swarmd ports",
    "the frame flushed": "flush chain inet swarmd published-in",
    "what finds the ports flushed": "flush chain inet swarmd published",
    "a frame deleted": "delete chain inet swarmd published-in",
    "the masqueraded subnets flushed": "flush set inet swarmd bridge-masqueraded4",
    "masquerading deleted": "delete chain inet swarmd bridge-masquerade",
}


LIST_WITH_HANDLES = "nft --handle list table inet swarmd"


@pytest.mark.parametrize("loss", LOSSES.values(), ids=LOSSES)
def test_what_somebody_does_to_our_rules_is_outlived(tmp_path: Path, loss: str) -> None:
    async def body(lab: Lab) -> None:
        network = lab.network()
        await network.start()
        sandbox = await network.attach("a" * 64)
        async with (
            lab.another(network.renew) as ports,
            serving(sandbox.namespace, 80, "s0"),
            serving(lab.outside, 80, "world"),
        ):
            backend = Backend(address=sandbox.attachment.address, port=80)
            other = backend._replace(port=81)
            await ports.sync(
                [published(backend), published(port=1), published(backend, other, port=2)]
            )
            before = lab.netfilter.contents()
            for _ in range(3):
                untouched = sh(LIST_WITH_HANDLES)
                sh(f"nft {loss}")
                async with asyncio.timeout(20):
                    # They can be back before anybody sees the loss: handles tell old rules from new.
                    while lab.netfilter.contents() != before or sh(LIST_WITH_HANDLES) == untouched:
                        await asyncio.sleep(0.01)
                assert (await ask(lab.outside, HOST_ADDRESS, 8080))[0] == "s0"
                assert (await ask(sandbox.namespace, OUTSIDE_ADDRESS, 80))[1] == HOST_ADDRESS
        network.close()

    in_lab(tmp_path, body)


def test_our_own_changes_are_no_losses(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        renewed: list[None] = []

        async def renew() -> None:
            renewed.append(None)

        async with (
            service(lab, 2) as made,
            lab.another(renew) as ports,
        ):
            async with asyncio.timeout(SOON_SECONDS_MAX):
                while not renewed:  # as at every start
                    await asyncio.sleep(0.01)
            for count in (2, 1, 0) * 5:
                await ports.sync([published(*made.backends()[:count])])
            await ports.sync([])
            sh("nft add table inet other")
            sh("nft delete table inet other")
            await asyncio.sleep(0.1)
            assert len(renewed) == 1
            sh("nft flush chain inet swarmd published-in")
            async with asyncio.timeout(SOON_SECONDS_MAX):
                while len(renewed) < 2:
                    await asyncio.sleep(0.01)

    in_lab(tmp_path, body)


def test_a_dead_backend_is_passed_over_on_loopback(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        async with service(lab, 1) as made:
            nobody = Backend(address=made.sandboxes[0].attachment.address, port=81)
            await lab.ports.sync([published(*made.backends(), nobody)])
            assert await shares(None, "127.0.0.1", 6) == Counter(s0=6)
            await lab.ports.sync([published(nobody)])
            with pytest.raises(ConnectionError):
                await ask(None, "127.0.0.1", 8080)

    in_lab(tmp_path, body)


def test_bytes_pass_whole_in_both_directions_on_loopback(tmp_path: Path) -> None:
    size = 20_000_000

    async def body(lab: Lab) -> None:
        async with service(lab, 1) as made:
            listener = open_in(made.sandboxes[0].namespace)
            listener.bind(("0.0.0.0", 90))

            async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
                while data := await reader.read(100_000):
                    writer.write(data)
                    await writer.drain()
                writer.write(b"the end")
                writer.close()

            async with await asyncio.start_server(echo, sock=listener):
                backend = Backend(address=made.sandboxes[0].attachment.address, port=90)
                await lab.ports.sync([published(backend)])
                reader, writer = await asyncio.open_connection("127.0.0.1", 8080)

                async def send() -> None:
                    for _ in range(size // 100_000):
                        writer.write(b"x" * 100_000)
                        await writer.drain()
                    writer.write_eof()

                async with asyncio.TaskGroup() as group:
                    group.create_task(send())
                    got = await reader.read(-1)
                assert len(got) == size + 7
                assert got.endswith(b"xthe end")
                writer.close()
                await writer.wait_closed()

    in_lab(tmp_path, body)


@asynccontextmanager
async def datagram_service(lab: Lab) -> AsyncIterator[Sequence[tuple[Backend, ...]]]:
    """Two containers that send each datagram back behind their name."""
    loop = asyncio.get_running_loop()

    def answer(server: socket.socket, name: bytes) -> None:
        question, client = server.recvfrom(100)
        server.sendto(name + b" " + question, client)

    async with service(lab, 2, DUAL) as made:
        with ExitStack() as stack:
            for number, sandbox in enumerate(made.sandboxes):
                opened = open_in(sandbox.namespace, socket.SOCK_DGRAM, socket.AF_INET6)
                server = stack.enter_context(opened)
                server.bind(("::", 80))
                loop.add_reader(server, answer, server, f"s{number}".encode())
                stack.callback(loop.remove_reader, server)
            yield [made.backends(number) for number in range(2)]


@pytest.mark.parametrize("asked", [HOST_ADDRESS, HOST_ADDRESS6, "127.0.0.1", "::1"])
def test_datagrams_of_a_client_stay_with_a_backend_until_it_goes(
    tmp_path: Path, asked: str
) -> None:
    async def body(lab: Lab) -> None:
        where = None if asked in ("127.0.0.1", "::1") else lab.outside
        family = socket.AF_INET6 if ":" in asked else socket.AF_INET
        async with datagram_service(lab) as (s0, s1):
            with open_in(where, socket.SOCK_DGRAM, family) as client:
                client.connect((asked, 5353))

                await lab.ports.sync([published(*s0, *s1, port=5353, protocol=UDP)])
                first = await ask_by_datagram(client)
                assert [await ask_by_datagram(client) for _ in range(3)] == [first] * 3
                other, remaining = ("s1", s1) if first == "s0" else ("s0", s0)
                await lab.ports.sync([published(*remaining, port=5353, protocol=UDP)])
                async with asyncio.timeout(SOON_SECONDS_MAX):
                    while await ask_by_datagram(client) != other:
                        await asyncio.sleep(0.01)

    in_lab(tmp_path, body)
