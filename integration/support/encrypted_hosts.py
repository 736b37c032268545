"""Hosts on one wire, each a thread in a network namespace with an event loop, for tests of what goes over the wire."""

import asyncio
import ipaddress
import os
import socket
import threading
from collections.abc import Coroutine, Mapping
from pathlib import Path
from typing import Self, TypeVar

from common.network.data_path import mac_of
from common.protocol.network_records import NodeRecord, Record
from common.system.clock import Clock
from integration.support.links import run
from worker.kernel.nft.nftables import Netfilter
from worker.kernel.syscalls import CLONE_NEWNET, setns
from worker.network.encryption.encryption import Encryption
from worker.network.overlay.overlays import Overlays

NETNS = Path("/run/netns")
PREFIX = f"swarmd-c{os.getpid()}"
WIRE = f"{PREFIX}-wire"
CALL_SECONDS_MAX = 30.0
T = TypeVar("T")


def in_namespace(path: Path, *arguments: int) -> socket.socket:
    """A socket of another network namespace."""
    made: list[socket.socket] = []

    def work() -> None:
        with path.open("rb") as namespace:
            setns(namespace.fileno(), CLONE_NEWNET)
        made.append(socket.socket(*arguments))

    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    return made[0]


class Wire:
    """A bridge in a namespace of its own; hosts are plugged into it."""

    def __enter__(self) -> Self:
        run("ip", "netns", "add", WIRE)
        run("ip", "-n", WIRE, "link", "add", "br0", "type", "bridge")
        run("ip", "-n", WIRE, "link", "set", "br0", "up")
        return self

    def __exit__(self, *_: object) -> None:
        run("ip", "netns", "del", WIRE, check=False)

    def plug(self, namespace: str, address: str) -> None:
        """Makes a namespace that has the address on the wire."""
        run("ip", "netns", "add", namespace)
        run(
            "ip", "-n", WIRE, "link", "add", namespace[-12:], "type", "veth",
            "peer", "name", "eth0", "netns", namespace,
        )  # fmt: skip
        run("ip", "-n", WIRE, "link", "set", namespace[-12:], "master", "br0", "up")
        run("ip", "-n", namespace, "addr", "add", f"{address}/24", "dev", "eth0")
        for link in ("lo", "eth0"):
            run("ip", "-n", namespace, "link", "set", link, "up")

    def tap(self, namespace: str) -> socket.socket:
        """Hears everything that goes to and from a host."""
        raw = in_namespace(NETNS / WIRE, socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
        raw.bind((namespace[-12:], 3))
        raw.settimeout(0.2)
        return raw


class EncryptedHost:
    """A host with overlay networks and their encryption, and containers that are namespaces."""

    def __init__(self, number: int, root: Path, wire: Wire, clock: Clock) -> None:
        self.number = number
        self.address = f"192.0.2.{number}"
        self.namespace = f"{PREFIX}-{number}"
        self._containers: list[str] = []
        wire.plug(self.namespace, self.address)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._live, daemon=True)
        self._thread.start()
        self._root, self._clock = root, clock
        self.start()

    def start(self) -> None:
        """As swarmd starts: what is there is found."""
        data, execution = self._root / f"data{self.number}", self._root / f"exec{self.number}"
        data.mkdir(exist_ok=True)
        self.encryption = Encryption(data, execution, self._clock)
        self.netfilter = self.call(_netfilter())
        self.overlays = Overlays(
            execution / "networks", self.netfilter, encrypted=self.encryption.namespace
        )
        for part in (self.encryption, self.overlays):
            part.set_node_id(f"n{self.number}")
        self.call(self.encryption.start())

    def forget(self) -> None:
        """As kill -9 does: all in memory is gone."""

        async def work() -> None:
            self.encryption.close()
            self.overlays.close()
            self.netfilter.close()

        self.call(work())

    def record(self) -> NodeRecord:
        """What the managers tell of it."""
        return NodeRecord(
            node_id=f"n{self.number}",
            number=self.number,
            address=self.address,
            wireguard_key=self.encryption.public_keys,
        )

    def sync(self, records: Mapping[str, Record]) -> None:
        """As the data path does."""

        async def work() -> None:
            await self.encryption.sync(records, records.keys())
            await self.overlays.sync(records, records.keys())

        self.call(work())

    def container(self, network_id: str, address: str, mtu: int) -> str:
        """A namespace on a network."""
        name = f"{self.namespace}c{len(self._containers)}"
        self._containers.append(name)
        inside = self._root / f"exec{self.number}" / "networks" / network_id
        run("ip", "netns", "add", name)
        run(
            "ip", "-n", name, "link", "add", "eth0", "address", mac_of_text(address),
            "mtu", str(mtu), "type", "veth", "peer", "name", "port0",
        )  # fmt: skip
        run("ip", "-n", name, "link", "set", "port0", "netns", inside)
        enter = ("nsenter", f"--net={inside}", "ip", "link", "set", "port0")
        run(*enter, "master", "ob0", "up", "mtu", str(mtu))
        run("ip", "-n", name, "addr", "add", f"{address}/24", "dev", "eth0")
        for link in ("lo", "eth0"):
            run("ip", "-n", name, "link", "set", link, "up")
        return name

    def call(self, work: Coroutine[None, None, T]) -> T:
        """Has the host's own thread do something."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(CALL_SECONDS_MAX)

    def erase(self) -> None:
        """Takes everything back."""
        self.call(self.overlays.teardown())
        self.call(self.encryption.teardown())
        self.netfilter.close()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
        for name in (*self._containers, self.namespace):
            run("ip", "netns", "del", name, check=False)

    def _live(self) -> None:
        descriptor = os.open(NETNS / self.namespace, os.O_RDONLY | os.O_CLOEXEC)
        setns(descriptor, CLONE_NEWNET)
        os.close(descriptor)
        self._loop.run_forever()


async def _netfilter() -> Netfilter:
    return Netfilter()


def mac_of_text(address: str) -> str:
    """The link address that belongs to an address."""
    return mac_of(ipaddress.ip_address(address))
