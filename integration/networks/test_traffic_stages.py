"""The stages of encryption in the kernel: jumps, restarts and failures."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import permutations
from pathlib import Path

import pytest

from common.model.container_spec import Driver
from common.model.network import IpamConfig, Network, NetworkSpec
from common.model.traffic import TrafficStage
from common.protocol.network_records import EndpointRecord, NetworkRecord, Record, record_key
from common.system.clock import SystemClock
from integration.support.encrypted_hosts import NETNS, EncryptedHost, Wire, in_namespace
from integration.support.host import wait_for
from worker.kernel.net import vxlan
from worker.kernel.net.failures import NetworksError

MARK = b"planted-cookie"
NETWORK = Network(
    id="net",
    spec=NetworkSpec(name="net", driver=Driver(name="overlay")),
    subnets=(IpamConfig(subnet="10.0.1.0/24", gateway="10.0.1.254"),),
    vni=4097,
)


class Pair:
    """Two hosts with a container each."""

    def __init__(self, root: Path, stack: ExitStack) -> None:
        self._wire = stack.enter_context(Wire())
        self.hosts = [EncryptedHost(number, root, self._wire, SystemClock()) for number in (1, 2)]
        self.first, self._sockets = self.hosts[0], []
        for host in self.hosts:
            stack.callback(host.erase)
            host.sync(self.records(TrafficStage.TESTING))
            address = f"10.0.1.{host.number}"
            container = NETNS / host.container("net", address, 1370)
            bound = stack.enter_context(in_namespace(container, socket.AF_INET, socket.SOCK_DGRAM))
            bound.bind((address, 7))
            bound.settimeout(0.3)
            self._sockets.append(bound)

    def records(self, stage: TrafficStage) -> dict[str, Record]:
        records: list[Record] = [NetworkRecord(network=NETWORK)]
        for host in self.hosts:
            node = replace(
                host.record(),
                stage=stage,
                endpoints=(host.address,),
                probed_transports=("wireguard",),
            )
            task = EndpointRecord(
                task_id=node.node_id,
                network_id="net",
                node_id=node.node_id,
                addresses=(f"10.0.1.{host.number}/24",),
            )
            records += node, task
        return {record_key(record): record for record in records}

    def send(self) -> tuple[bool, bool]:
        """Whether a datagram of the first host arrives, and whether it is readable on the wire."""
        arrived = wire = b""
        with self._wire.tap(self.first.namespace) as tap:
            self._sockets[0].sendto(MARK, ("10.0.1.2", 7))
            with suppress(TimeoutError):
                arrived = self._sockets[1].recv(100)
            tap.settimeout(0)
            with suppress(BlockingIOError):
                while True:
                    wire += tap.recv(2000)
        return arrived == MARK, MARK in wire

    def devices(self) -> set[str]:
        links = vxlan.links(self.first.overlays.segments()["net"].inside)
        return {name for name, link in links.items() if link.vxlan}


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    with ExitStack() as stack:
        yield Pair(tmp_path, stack)


@pytest.mark.parametrize("restarts", [pytest.param(False, marks=pytest.mark.exhaustive), True])
def test_a_node_gets_from_every_stage_to_every_other(pair: Pair, *, restarts: bool) -> None:
    host = pair.first
    pair.hosts[1].sync(pair.records(TrafficStage.ACCEPTING))
    devices = {"vx0"}, {"vx0"}, {"vx0", "vx1"}, {"vx0", "vx1"}, {"vx1"}
    for before, after in permutations(list(TrafficStage)[1:], 2):
        host.sync(pair.records(before))
        if restarts:
            host.forget()
            host.start()
        host.sync(pair.records(after))
        assert (host.overlays.stage, pair.devices()) == (after, devices[after])
        wait_for(f"a datagram after {before.name} and {after.name}", lambda: pair.send()[0])
        assert pair.send()[1] == (after < TrafficStage.SENDING)
        assert not host.call(host.overlays.differences())


def test_without_wireguard_a_node_confirms_nothing_and_then_falls_silent(pair: Pair) -> None:
    host = pair.first
    host.encryption.close()
    records = pair.records(TrafficStage.ACCEPTING)
    host.call(host.overlays.sync(records, records))
    assert (host.overlays.stage, pair.send()) == (TrafficStage.TESTING, (True, True))
    records = pair.records(TrafficStage.SENDING)
    with pytest.raises(NetworksError):
        host.call(host.overlays.sync(records, records))
    assert (host.overlays.stage, pair.send()) == (TrafficStage.TESTING, (False, False))


def test_a_peer_without_a_key_gets_nothing_and_a_deleted_network_keeps_no_device(
    pair: Pair,
) -> None:
    assert pair.send() == (True, True)
    records = pair.records(TrafficStage.SENDING)
    records["node/n2"] = replace(pair.hosts[1].record(), wireguard_key=b"")
    pair.first.sync(records)
    assert pair.send() == (False, False)
    del records["network/net"]
    pair.first.call(pair.first.overlays.sync(records, ["network/net"]))
    assert not pair.devices()
