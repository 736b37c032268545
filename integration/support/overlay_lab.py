"""Hosts for overlay tests: each a thread in network and mount namespaces of its own, joined by a switch.

```
 switch (a host of its own): bridge sw0 ── eth0 of each host, 192.0.2.<number> and 2001:db8::<number>
```

There are no managers: a test makes the records itself. Everything is gone with the threads.
"""

import asyncio
import contextlib
import json
import os
import socket
import struct
import subprocess
import threading
from collections.abc import Callable, Coroutine, Mapping, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import Any, TypeVar

from common.model.container_spec import Driver
from common.model.network import IpamConfig, Network, NetworkSpec
from common.protocol.network_records import (
    EndpointRecord,
    NetworkRecord,
    NodeRecord,
    Record,
    record_key,
)
from integration.support.network_lab import leave_the_real_host, open_in
from worker.kernel.namespaces import (
    create_network_namespace,
    in_network_namespace_at,
    remove_network_namespace,
)
from worker.kernel.net.netns import NetworkNamespace
from worker.kernel.nft.nftables import Netfilter
from worker.network.attachment import Attachment, Join
from worker.network.overlay.driver import OverlayDriver
from worker.network.overlay.overlays import Overlays

T = TypeVar("T")
WAIT_SECONDS_MAX = 30.0
TRY_SECONDS, TRIES_MAX = 0.4, 10
"""A busy machine may take its time; where nobody answers two tries are enough."""
UPLINK_MTU = 1500
_IP_MTU_DISCOVER, _IP_PMTUDISC_DO = 10, 2


class EntryTable:
    """A thread with a loop in namespaces of its own."""

    def __init__(self, name: str) -> None:
        self._ready: Future[asyncio.AbstractEventLoop] = Future()
        self._end = asyncio.Event()
        self._tid = 0
        self._thread = threading.Thread(target=self._live, name=name)
        self._thread.start()
        self._loop = self._ready.result(WAIT_SECONDS_MAX)

    @property
    def namespace(self) -> str:
        """A path of its network namespace for other threads."""
        return f"/proc/{os.getpid()}/task/{self._tid}/ns/net"

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Does it there."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(WAIT_SECONDS_MAX)

    def sh(self, command: str, namespace: Path | None = None, *, check: bool = True) -> str:
        """Runs a program there, or in another namespace of that host; gives what it prints."""

        async def work() -> str:
            argv = command.split()
            if namespace is not None:
                argv = ["nsenter", f"--net={namespace}", *argv]
            done = await asyncio.to_thread(
                subprocess.run, argv, capture_output=True, text=True, check=False
            )
            assert not check or done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
            return done.stdout if done.returncode == 0 else ""

        return self.run(work())

    def open_in(
        self,
        namespace: Path | None,
        kind: int,
        family: int = socket.AF_INET,
        protocol: int = 0,
    ) -> socket.socket:
        """A socket of another namespace of that host (None: its own), for the calling thread."""

        async def work() -> socket.socket:
            return open_in(namespace, kind, family, protocol)

        made = self.run(work())
        made.settimeout(WAIT_SECONDS_MAX)
        return made

    def end(self) -> None:
        """Ends the thread, and its namespaces with it."""
        self._loop.call_soon_threadsafe(self._end.set)
        self._thread.join()

    def _live(self) -> None:
        try:
            leave_the_real_host()
        except OSError as error:
            self._ready.set_exception(error)
            return
        self._tid = threading.get_native_id()
        asyncio.run(self._wait())

    async def _wait(self) -> None:
        self._ready.set_result(asyncio.get_running_loop())
        await self._end.wait()


class Switch(EntryTable):
    """What the hosts' uplinks are plugged into."""

    def __init__(self) -> None:
        super().__init__("switch")
        self.sh("ip link set lo up")
        self.sh("ip link add sw0 type bridge")
        self.sh("ip link set sw0 up")
        self.sh("ip addr add 192.0.2.254/24 dev sw0")


class OverlayHost(EntryTable):
    """A host with overlays."""

    def __init__(self, number: int, root: Path, switch: Switch) -> None:
        super().__init__(f"host{number}")
        self.number, self.node_id = number, f"n{number}"
        self.address, self.address6 = f"192.0.2.{number}", f"2001:db8::{number}"
        self._root = root
        root.mkdir()
        self.sh("ip link set lo up")
        peer = f"p{number}"
        self.sh(f"ip link add eth0 mtu {UPLINK_MTU} type veth peer name {peer} mtu {UPLINK_MTU}")
        self.sh(f"ip link set {peer} netns {switch.namespace}")
        switch.sh(f"ip link set {peer} master sw0 up")
        self.sh("ip link set eth0 up")
        self.sh(f"ip addr add {self.address}/24 dev eth0")
        self.sh(f"ip addr add {self.address6}/64 dev eth0 nodad")
        self.as_found = self._look()
        self.netfilter = self.run(_made(Netfilter))
        self.start()

    def start(self) -> None:
        """As a swarmd that has just started."""
        self.overlays = self.run(_made(lambda: Overlays(self._root / "networks", self.netfilter)))
        self.overlays.set_node_id(self.node_id)
        self.driver = OverlayDriver(self.overlays)

    def sync(self, records: Mapping[str, Record], changed: Sequence[str] | None = None) -> None:
        """Tells it of records."""
        self.run(self.overlays.sync(records, records.keys() if changed is None else changed))

    def differences(self) -> Sequence[tuple[str, str]]:
        """What is not as it was told."""
        return self.run(self.overlays.differences())

    def container(self, name: str, *joins: Join) -> Path:
        """A container's namespace that is on these networks."""
        path = self._root / name

        async def work() -> None:
            if not path.exists():
                create_network_namespace(path)
            with NetworkNamespace(path) as inside:
                for number, join in enumerate(joins):
                    await self.join(path.name, inside, join, f"eth{number}")

        self.run(work())
        return path

    async def join(
        self, name: str, inside: NetworkNamespace, join: Join, interface: str
    ) -> Attachment:
        """Puts a container on a network."""
        return await self.driver.join(name, inside, join, interface)

    def reaches(
        self,
        container: Path | None,
        address: str,
        *,
        size: int = 56,
        whole: bool = False,
        tries: int = TRIES_MAX,
    ) -> bool:
        """Whether an echo of that many bytes is answered; ``whole``: the packet may not be broken up."""

        async def work() -> bool:
            with contextlib.ExitStack() as stack:
                if container is not None:
                    stack.enter_context(in_network_namespace_at(container))
                is_6 = ":" in address
                family = socket.AF_INET6 if is_6 else socket.AF_INET
                protocol = socket.IPPROTO_ICMPV6 if is_6 else socket.IPPROTO_ICMP
                asking = socket.socket(family, socket.SOCK_RAW, protocol)
            with asking:
                if whole:
                    asking.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _IP_PMTUDISC_DO)
                return _echoes(asking, address, size, tries)

        return self.run(work())

    def misses(
        self, container: Path | None, address: str, *, size: int = 56, whole: bool = False
    ) -> bool:
        """Whether nobody answers."""
        return not self.reaches(container, address, size=size, whole=whole, tries=2)

    def forget(self, container: Path) -> None:
        """The container's namespace goes."""

        async def work() -> None:
            remove_network_namespace(container)
            await self.driver.forget(container.name)

        self.run(work())

    def leave(self) -> None:
        """Takes everything away, and checks that the host is as it was."""
        self.run(self.overlays.teardown())
        self.sh("nft delete table inet swarmd", check=False)
        found = self._look()
        assert found == self.as_found, f"{found}\n{self.as_found}"
        self.netfilter.close()
        self.end()

    def _look(self) -> tuple[str, ...]:
        what = ("ip -4 -o addr", "ip -4 route show table all", "nft list ruleset")
        links = sorted(link["ifname"] for link in json.loads(self.sh("ip -j link")))
        return (*(self.sh(command) for command in what), " ".join(links))

    def node(self, *, over_ipv6: bool = False) -> NodeRecord:
        """Its record."""
        address = self.address6 if over_ipv6 else self.address
        return NodeRecord(node_id=self.node_id, number=self.number, address=address)


def _echoes(asking: socket.socket, address: str, size: int, tries: int) -> bool:
    is_6 = asking.family == socket.AF_INET6
    request, reply, head = (128, 129, 0) if is_6 else (8, 0, 20)
    mark = os.urandom(8)
    echo = bytes([request, 0, 0, 0]) + mark[:4] + mark + bytes(size - len(mark))
    if not is_6:  # The kernel does it itself for IPv6.
        padded = echo + bytes(len(echo) % 2)
        total = sum(struct.unpack(f"!{len(padded) // 2}H", padded))
        total = (total & 0xFFFF) + (total >> 16)
        echo = echo[:2] + struct.pack("!H", ~(total + (total >> 16)) & 0xFFFF) + echo[4:]
    asking.settimeout(TRY_SECONDS)
    try:
        for _ in range(tries):
            asking.sendto(echo, (address, 0))
            try:
                while True:
                    answer = asking.recv(65536)[head:]
                    if answer[0] == reply and answer[8 : 8 + len(mark)] == mark:
                        return True
            except TimeoutError:
                continue
    except OSError:
        return False
    return False


async def _made(make: Callable[[], T]) -> T:
    return make()


def network(
    name: str,
    vni: int,
    *subnets: str,
    ingress: bool = False,
    options: Mapping[str, str] | None = None,
) -> NetworkRecord:
    """A network's record; the gateway is each subnet's first address."""
    spec = NetworkSpec(
        name=name, ingress=ingress, driver=Driver(name="overlay", options=options or {})
    )
    configs = tuple(
        IpamConfig(subnet=subnet, gateway=subnet.split("/")[0].removesuffix("0") + "1")
        if ":" not in subnet
        else IpamConfig(subnet=subnet, gateway=subnet.split("/")[0] + "1")
        for subnet in subnets
    )
    return NetworkRecord(network=Network(id=name, spec=spec, subnets=configs, vni=vni))


def endpoint(host: OverlayHost, network_id: str, *addresses: str) -> EndpointRecord:
    """A task's record."""
    return EndpointRecord(
        task_id=addresses[0].split("/")[0], network_id=network_id, node_id=host.node_id,
        addresses=addresses, is_serving=True,
    )  # fmt: skip


def join(network_id: str, address: str, address6: str = "") -> Join:
    """A container's wish."""
    return Join(network_id=network_id, network_name=network_id, address=address, address6=address6)


def keyed(*records: Record) -> dict[str, Record]:
    """By key."""
    return {record_key(record): record for record in records}
