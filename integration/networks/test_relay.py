"""Paths between two managers and three workers in two homes, with real WireGuard devices and NAT routers.

Both homes have the same subnet, random ports and a timeout of 15 seconds. The test writes the records itself.
"""

import itertools
import os
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from common.engine_api.network_report import ProbedPath
from common.model.traffic import TrafficStage
from common.network.data_path import mesh_address
from common.protocol.network_records import EndpointRecord, Record, record_key
from integration.networks.test_encryption import MTU, NETWORK, MovedClock
from integration.support.encrypted_hosts import (
    NETNS,
    PREFIX,
    WIRE,
    EncryptedHost,
    Wire,
    in_namespace,
)
from integration.support.links import run
from worker.network.encryption.keys import PERIOD_SECONDS
from worker.network.encryption.relay import alias_subnet

MANAGERS = 1, 2
HOMES = {3: (13, "192.168.0.2"), 4: (14, "192.168.0.2"), 5: (13, "192.168.0.3")}
"""The router and the private address of each worker."""
ROUND_SECONDS = 0.1
ROUTER_RULES = """table ip router {
    chain out { type nat hook postrouting priority 100; oifname eth0 masquerade fully-random; }
    chain own { type filter hook input priority 0; policy drop; }
}"""


def ip(number: int, *commands: str) -> None:
    for command in commands:
        run("ip", "-n", f"{PREFIX}-{number}", *command.split())


def execute(number: int, *command: str) -> None:
    run("nsenter", f"--net={NETNS}/{PREFIX}-{number}", *command)


class Mesh:
    """The test runs the rounds, ten times faster than swarmd does."""

    def __init__(self, root: Path, stack: ExitStack) -> None:
        wire, self.clock = stack.enter_context(Wire()), MovedClock()
        self.clock.offset = PERIOD_SECONDS - self.clock.now() % PERIOD_SECONDS
        for router in (13, 14):
            wire.plug(f"{PREFIX}-{router}", f"192.0.2.{router}")
            stack.callback(run, "ip", "netns", "del", f"{PREFIX}-{router}")
            ip(router, "link add lan up type bridge", "address add 192.168.0.1/24 dev lan")
            execute(router, "nft", ROUTER_RULES)
            timeout = "net.netfilter.nf_conntrack_udp_timeout"
            execute(
                router, "sysctl", "net.ipv4.ip_forward=1", f"{timeout}=15", f"{timeout}_stream=15"
            )
        self.hosts: dict[int, EncryptedHost] = {}
        self.endpoints = {number: [f"192.0.2.{number}"] for number in MANAGERS}
        for number in (*MANAGERS, *HOMES):
            self.hosts[number] = EncryptedHost(number, root, wire, self.clock)
            stack.callback(self.hosts[number].erase)
        for number, (router, private) in HOMES.items():
            port = self.hosts[number].namespace[-12:]
            run("ip", "-n", WIRE, "link", "set", port, "netns", f"{PREFIX}-{router}")
            ip(router, f"link set {port} master lan up")
            ip(
                number,
                "-4 address flush dev eth0",
                f"address add {private}/24 dev eth0",
                "route add 192.0.2.0/24 via 192.168.0.1",
            )
            self.endpoints[number] = [f"192.0.2.{router}", private]
        self.sync()

    def sync(self, stage: TrafficStage = TrafficStage.ENCRYPTED) -> None:
        records: list[Record] = [NETWORK]
        for number, host in self.hosts.items():
            node = replace(host.record(), address=self.endpoints[number][0], stage=stage)
            if stage:
                node = replace(
                    node,
                    endpoints=tuple(self.endpoints[number]),
                    is_relay=number in MANAGERS,
                    is_outgoing_only=number in HOMES,
                )
            records += (
                node,
                EndpointRecord(
                    task_id=f"t{number}",
                    network_id="net",
                    node_id=node.node_id,
                    addresses=(f"10.0.1.1{number}/24",),
                ),
            )
        for host in self.hosts.values():
            host.sync({record_key(record): record for record in records})

    def run_until(self, is_done: Callable[[], object], rounds_max: int = 100) -> None:
        for _ in range(rounds_max):
            for host in self.hosts.values():
                host.call(host.encryption.tick())
            time.sleep(ROUND_SECONDS)
            if is_done():
                return
        pytest.fail(f"not done after {rounds_max} rounds")

    def namespace(self, number: int) -> Path:
        path = self.hosts[number].encryption.namespace()
        assert path
        return path

    def udp(self, number: int) -> socket.socket:
        opened = in_namespace(self.namespace(number), socket.AF_INET, socket.SOCK_DGRAM)
        opened.settimeout(0.2)
        return opened

    def source_seen(self, sender: int, receiver: int, *, source: str = "", to: str = "") -> str:
        """The source address with which a fragmented datagram arrives; "" if it does not."""
        payload = os.urandom(3000)
        with self.udp(sender) as client, self.udp(receiver) as server:
            server.bind(("", 0))
            client.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
            client.bind((source, 0))
            client.sendto(payload, (to or str(mesh_address(receiver)), server.getsockname()[1]))
            try:
                received, (address, _) = server.recvfrom(4096)
            except TimeoutError:
                return ""
        assert received == payload
        return str(address)

    def is_connected(self, *numbers: int) -> bool:
        pairs = itertools.permutations(numbers or self.hosts, 2)
        return all(self.source_seen(*pair) == str(mesh_address(pair[0])) for pair in pairs)

    def path(self, sender: int, receiver: int) -> ProbedPath:
        host = self.hosts[sender]
        probed = ProbedPath(node_id=f"n{receiver}", transport="wireguard", is_answered=True)
        return host.call(host.encryption.describe([probed]))[0]

    def is_settled(self) -> bool:
        pairs = itertools.permutations(self.hosts, 2)
        relayed = {pair for pair in pairs if self.path(*pair).relay_id}
        return relayed == {(3, 4), (4, 3), (4, 5), (5, 4)} and self.is_connected()


@pytest.fixture(scope="module")
def shared_mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mesh]:
    with ExitStack() as stack:
        yield Mesh(tmp_path_factory.mktemp("relay"), stack)


@pytest.fixture
def mesh(shared_mesh: Mesh) -> Mesh:
    shared_mesh.run_until(shared_mesh.is_settled)
    return shared_mesh


@contextmanager
def connection(source: Path, target: Path, address: str) -> Iterator[Callable[[], bool]]:
    """Yields a function that tells whether a transfer on one TCP connection arrives intact."""
    with (
        in_namespace(source) as client,
        in_namespace(target) as listener,
        ThreadPoolExecutor() as pool,
    ):
        listener.listen()
        client.settimeout(20)
        client.connect((address, listener.getsockname()[1]))
        with listener.accept()[0] as server, server.makefile("rb") as stream:
            server.settimeout(20)

            def transfers() -> bool:
                payload = os.urandom(300_000)
                pool.submit(client.sendall, payload)
                return stream.read(len(payload)) == payload

            yield transfers


def test_workers_in_one_home_use_their_private_addresses(mesh: Mesh) -> None:
    assert mesh.path(3, 5).endpoint.startswith("192.168.0.3:")
    assert [host.call(host.encryption.differences()) for host in mesh.hosts.values()] == [[]] * 5


def test_a_worker_cannot_pass_for_another_node_or_be_a_relay(mesh: Mesh) -> None:
    through_manager = str(alias_subnet(1)[4])
    assert mesh.source_seen(3, 4, to=through_manager) == "169.254.0.3"
    for forged in (mesh_address(5), alias_subnet(1)[5], alias_subnet(3)[5]):
        assert not mesh.source_seen(3, 4, source=str(forged), to=through_manager)
        assert not mesh.source_seen(3, 1, source=str(forged))
    assert not mesh.source_seen(3, 1, to=str(alias_subnet(5)[1]))


def test_a_restart_of_swarmd_keeps_relays_and_learned_endpoints(mesh: Mesh) -> None:
    before = mesh.path(1, 3), mesh.path(3, 4), mesh.path(3, 5)
    for host in mesh.hosts.values():
        host.forget()
        host.start()
    mesh.sync()
    assert (mesh.path(1, 3), mesh.path(3, 4), mesh.path(3, 5)) == before
    assert mesh.is_connected()


def test_connections_survive_the_loss_of_their_relay_for_one_with_a_smaller_mtu(mesh: Mesh) -> None:
    relay, other = MANAGERS if mesh.path(3, 4).relay_id == "n1" else reversed(MANAGERS)
    client, server = (
        NETNS / mesh.hosts[number].container("net", f"10.0.1.1{number}", MTU) for number in (3, 4)
    )
    with (
        connection(client, server, "10.0.1.14") as between_tasks,
        connection(mesh.namespace(3), mesh.namespace(4), "169.254.0.4") as between_nodes,
    ):
        assert between_tasks()
        for device in mesh.hosts[other].encryption.devices:
            run(
                "nsenter",
                f"--net={mesh.namespace(other)}",
                "ip",
                "link",
                "set",
                device.name,
                "mtu",
                "1300",
            )
        ip(relay, "link set eth0 down")
        mesh.run_until(lambda: mesh.is_connected(3, 4), 5)
        assert between_tasks()
        assert between_nodes()
    ip(relay, "link set eth0 up")


def test_a_new_home_address_is_followed_without_a_new_record(mesh: Mesh) -> None:
    ip(14, "-4 address flush dev eth0", "address add 192.0.2.24/24 dev eth0")
    mesh.run_until(mesh.is_connected, 3)
    assert mesh.path(1, 4).endpoint.startswith("192.0.2.24:")


def test_workers_find_managers_that_have_lost_their_sessions(mesh: Mesh) -> None:
    for number in MANAGERS:
        mesh.hosts[number].call(mesh.hosts[number].overlays.teardown())
        mesh.hosts[number].call(mesh.hosts[number].encryption.teardown())
    mesh.sync()
    mesh.run_until(lambda: mesh.is_connected(3, 4), 10)


def test_the_idle_device_is_ready_with_its_new_keys(mesh: Mesh) -> None:
    before, rounds = mesh.hosts[3].encryption.public_keys, itertools.count()
    mesh.clock.offset += 1.5 * PERIOD_SECONDS
    mesh.run_until(lambda: mesh.hosts[3].encryption.public_keys != before)
    mesh.sync()
    mesh.run_until(lambda: next(rounds) == 30)
    mesh.clock.offset += PERIOD_SECONDS / 2
    for host in mesh.hosts.values():  # one after the other, as with clocks that differ
        host.call(host.encryption.tick())
        assert mesh.is_connected()


@pytest.mark.exhaustive
def test_paths_outlast_the_timeout_of_the_routers_without_swarmd(mesh: Mesh) -> None:
    time.sleep(35)
    assert mesh.is_connected()


def test_a_relayed_pair_changes_to_ipv6_and_back(mesh: Mesh) -> None:
    ip(3, f"link add six type veth peer name six netns {PREFIX}-4")
    for number in (3, 4):
        ip(number, "link set six up", f"address add 2001:db8::{number}/64 dev six nodad")
        mesh.endpoints[number].append(f"2001:db8::{number}")
    mesh.sync()
    mesh.run_until(lambda: mesh.path(3, 4).endpoint.startswith("[2001:db8::4]:"))
    assert mesh.is_connected()
    ip(3, "link del six")
    mesh.run_until(mesh.is_connected, 5)


def test_no_rules_remain_in_a_plain_swarm(mesh: Mesh) -> None:
    mesh.hosts[3].forget()
    mesh.hosts[3].start()
    mesh.sync(TrafficStage.PLAIN)
    for number in mesh.hosts:
        assert (
            "relay"
            not in run("nsenter", f"--net={mesh.namespace(number)}", "nft", "list tables").stdout
        )
    mesh.sync()
