"""Encrypted overlay networks between hosts: what is on the wire, and what from the wire gets in."""

import ipaddress
import itertools
import os
import signal
import socket
import struct
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from typing_extensions import override

from common.model.container_spec import Driver
from common.model.network import IpamConfig, Network, NetworkSpec
from common.network.data_path import WIREGUARD_PORTS, mac_of
from common.protocol.network_records import (
    EndpointRecord,
    NetworkRecord,
    NodeRecord,
    Record,
    record_key,
)
from common.system.clock import SystemClock
from integration.support.encrypted_hosts import NETNS, PREFIX, EncryptedHost, Wire, in_namespace
from integration.support.host import wait_for
from integration.support.links import run
from worker.network.encryption import keys
from worker.network.encryption.keys import PERIOD_SECONDS

MARK = b"the quick brown fox jumps over the lazy dog"
VNI, VXLAN_PORT, ECHO_PORT, SINK_PORT, MTU = 4097, 4789, 7007, 7009, 1370
NETWORK = NetworkRecord(
    network=Network(
        id="net",
        spec=NetworkSpec(name="net", driver=Driver(name="overlay", options={"encrypted": ""})),
        subnets=(IpamConfig(subnet="10.0.1.0/24", gateway="10.0.1.1"),),
        vni=VNI,
    )
)
ADDRESSES = {1: "10.0.1.5", 2: "10.0.1.6"}
EVE = f"{PREFIX}-eve"
ANSWER_SECONDS_MAX = 20.0


class MovedClock(SystemClock):
    """The machine's, moved."""

    offset = 0.0

    @override
    def now(self) -> float:
        return super().now() + self.offset


class World:
    """Two hosts with a container each, and somebody else on the wire."""

    def __init__(self, root: Path, wire: Wire) -> None:
        self.wire = wire
        self.clock = MovedClock()
        self.clock.offset = PERIOD_SECONDS - SystemClock().now() % PERIOD_SECONDS
        self.hosts = {n: EncryptedHost(n, root, wire, self.clock) for n in ADDRESSES}
        wire.plug(EVE, "192.0.2.9")
        self.sync()
        self.containers = {
            n: host.container("net", ADDRESSES[n], MTU) for n, host in self.hosts.items()
        }
        self._echo = self.socket(2)
        self._echo.bind((ADDRESSES[2], ECHO_PORT))
        self._thread = threading.Thread(target=self._answer)
        self._thread.start()
        self._asking = self.socket(1)
        self._questions = itertools.count()

    def socket(self, number: int) -> socket.socket:
        """Of UDP, in a host's container."""
        made = in_namespace(NETNS / self.containers[number], socket.AF_INET, socket.SOCK_DGRAM)
        made.settimeout(1.0)
        return made

    def records(self) -> dict[str, Record]:
        told: list[Record] = [NETWORK, *(host.record() for host in self.hosts.values())]
        told += [
            EndpointRecord(
                task_id=f"t{n}", network_id="net", node_id=f"n{n}", addresses=(f"{address}/24",)
            )
            for n, address in ADDRESSES.items()
        ]
        return {record_key(record): record for record in told}

    def sync(self, records: Mapping[str, Record] | None = None) -> None:
        for host in self.hosts.values():
            host.sync(records or self.records())

    def asks(self, *, size: int = 0, seconds: float = ANSWER_SECONDS_MAX) -> bool:
        """Whether the answer comes back from the other host's container; to this question, not to one before."""
        question = (MARK + next(self._questions).to_bytes(4)).ljust(size, b"\0")
        self._asking.settimeout(seconds)
        self._asking.sendto(question, (ADDRESSES[2], ECHO_PORT))
        try:
            while self._asking.recv(65536) != question:
                pass
        except TimeoutError:
            return False
        return True

    def programs(self) -> list[int]:
        """Processes that encrypt."""
        found = []
        for host in self.hosts.values():
            for device in host.encryption.devices:
                path = f"/var/run/wireguard/{device.name}.sock"
                with socket.socket(socket.AF_UNIX) as probe:
                    probe.connect(path)
                    raw = probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
                found.append(struct.unpack("=iII", raw)[0])
        return found

    def erase(self) -> None:
        with self.socket(2) as last:
            last.sendto(b"", (ADDRESSES[2], ECHO_PORT))
        self._thread.join()
        self._echo.close()
        self._asking.close()
        for host in self.hosts.values():
            host.erase()
        run("ip", "netns", "del", EVE)

    def _answer(self) -> None:
        while True:
            try:
                data, whom = self._echo.recvfrom(65536)
            except TimeoutError:
                continue
            if not data:
                return
            self._echo.sendto(data, whom)


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    with Wire() as wire:
        made = World(tmp_path_factory.mktemp("crypt"), wire)
        try:
            wait_for("an answer through the encrypted network", lambda: made.asks(seconds=1.0))
            yield made
        finally:
            made.erase()


@contextmanager
def heard(world: World) -> Iterator[list[bytes]]:
    """Every frame on the wire of the first host."""
    frames: list[bytes] = []
    over = threading.Event()

    def listen() -> None:
        while True:
            try:
                frames.append(tap.recv(65536))
            except TimeoutError:
                if over.is_set():
                    return

    with world.wire.tap(world.hosts[1].namespace) as tap:
        thread = threading.Thread(target=listen)
        thread.start()
        try:
            yield frames
        finally:
            over.set()
            thread.join()


def test_nothing_on_the_wire_tells_what_containers_say(world: World) -> None:
    with heard(world) as frames:
        assert all(world.asks() for _ in range(20))
    assert len(frames) >= 40
    assert not [frame for frame in frames if MARK in frame]
    ports = {
        struct.unpack_from("!H", frame, 36)[0]
        for frame in frames
        if frame[12:14] == b"\x08\0" and frame[23] == socket.IPPROTO_UDP
    }
    assert ports <= set(WIREGUARD_PORTS)


def test_packets_as_large_as_the_network_allows_go_through_in_one_piece(world: World) -> None:
    with heard(world) as frames:
        assert world.asks(size=MTU - 28)
    assert not [frame for frame in frames if frame[12:14] == b"\x08\0" and frame[20] & 0x3F]


def plaintext(source: str) -> bytes:
    """A packet for the second container, as VXLAN carries it without encryption."""
    udp = struct.pack("!HHHH", 4000, SINK_PORT, 8 + len(MARK), 0) + MARK
    ip = struct.pack(
        "!BBHHHBBH4s4s", 0x45, 0, 20 + len(udp), 1, 0, 64, socket.IPPROTO_UDP, 0,
        socket.inet_aton(source), socket.inet_aton(ADDRESSES[2]),
    )  # fmt: skip
    total = sum(struct.unpack("!10H", ip))
    checksum = ~(total + (total >> 16)) & 0xFFFF
    ip = ip[:10] + struct.pack("!H", checksum) + ip[12:]
    macs = (mac_of_packed(ADDRESSES[2]), mac_of_packed(source))
    frame = b"".join(macs) + b"\x08\0" + ip + udp
    return struct.pack("!II", 0x08000000, VNI << 8) + frame


def mac_of_packed(address: str) -> bytes:
    return bytes.fromhex(mac_of(ipaddress.ip_address(address)).replace(":", ""))


@pytest.mark.parametrize("sender", [EVE, f"{PREFIX}-1"], ids=["a stranger", "a node"])
def test_plaintext_for_an_encrypted_network_gets_nowhere(world: World, sender: str) -> None:
    with world.socket(2) as sink:
        sink.bind((ADDRESSES[2], SINK_PORT))
        sink.settimeout(0.3)
        with in_namespace(NETNS / sender, socket.AF_INET, socket.SOCK_DGRAM) as raw:
            for _ in range(5):
                raw.sendto(plaintext(ADDRESSES[1]), ("192.0.2.2", VXLAN_PORT))
        with pytest.raises(TimeoutError):
            sink.recv(4096)
        # The same packet is taken from inside: what is dropped above is dropped for being plain.
        crypt = world.hosts[1].encryption.namespace()
        assert crypt is not None
        with in_namespace(crypt, socket.AF_INET, socket.SOCK_DGRAM) as raw:
            raw.sendto(plaintext(ADDRESSES[1]), ("169.254.0.2", VXLAN_PORT))
        sink.settimeout(5.0)
        assert sink.recv(4096) == MARK


def test_a_node_with_another_key_than_the_managers_tell_reaches_nobody(world: World) -> None:
    records = world.records()
    true = records["node/n1"]
    assert isinstance(true, NodeRecord)
    other = keys.announced(keys.first_keys(0.0))
    world.hosts[2].sync({**records, "node/n1": replace(true, wireguard_key=other)})
    assert not world.asks(seconds=0.5)
    world.hosts[2].sync(records)
    wait_for("an answer with the true key", lambda: world.asks(seconds=1.0))


def test_an_end_of_swarmd_interrupts_nothing(world: World) -> None:
    before = world.programs()
    for host in world.hosts.values():
        host.forget()
    assert world.asks()
    for host in world.hosts.values():
        host.start()
    assert world.asks()
    world.sync()
    assert world.asks()
    assert world.programs() == before


def test_keys_are_replaced_without_a_packet_lost(world: World) -> None:
    over = threading.Event()
    answers: list[bool] = []

    def ask() -> None:
        while not over.is_set():
            answers.append(world.asks())

    before = {n: host.encryption.public_keys for n, host in world.hosts.items()}

    def go_on() -> None:
        """Some are asked with the keys as they are now."""
        enough = len(answers) + 5
        wait_for("more answers", lambda: len(answers) >= enough)

    thread = threading.Thread(target=ask)
    thread.start()
    try:
        for _ in range(3):
            world.clock.offset += PERIOD_SECONDS / 2
            for host in world.hosts.values():
                host.call(host.encryption.tick())
                go_on()
            world.sync()
            go_on()
            world.clock.offset += PERIOD_SECONDS / 2
            for host in world.hosts.values():
                host.call(host.encryption.tick())
                go_on()
    finally:
        over.set()
        thread.join()
    after = {n: host.encryption.public_keys for n, host in world.hosts.items()}
    for n in ADDRESSES:
        assert not {keys.slot_of(before[n], slot) for slot in range(2)} & {
            keys.slot_of(after[n], slot) for slot in range(2)
        }
    assert all(answers)
    assert [host.call(host.encryption.differences()) for host in world.hosts.values()] == [[], []]


def test_a_program_that_was_killed_is_started_again(world: World) -> None:
    for process in world.programs()[:2]:
        os.kill(process, signal.SIGKILL)
    host = world.hosts[1]
    wait_for("its end", lambda: not any(device.is_alive() for device in host.encryption.devices))
    assert host.call(host.encryption.differences())
    host.call(host.encryption.tick())
    wait_for("an answer of the new program", lambda: world.asks(seconds=1.0))
