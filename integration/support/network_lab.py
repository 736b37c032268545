"""A host of its own for a network test: a thread in new network and mount namespaces, with a world outside.

Threads that the test starts are born there, too, and so are programs. Everything is gone when the thread ends.
"""

import asyncio
import contextlib
import ctypes
import os
import socket
import subprocess
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

from common.system.clock import SystemClock
from worker.balancer.published_ports import PublishedPorts
from worker.balancer.userland_proxy.client import UserlandProxy
from worker.kernel.namespaces import create_network_namespace, in_network_namespace_at
from worker.kernel.nft.nftables import Netfilter
from worker.kernel.syscalls import CLONE_NEWNET, CLONE_NEWNS, unshare
from worker.network.node_network import NodeNetwork
from worker.network.options import NetworkOptions

HOST_ADDRESS = "203.0.113.1"
OUTSIDE_ADDRESS = "203.0.113.2"
HOST_ADDRESS6, OUTSIDE_ADDRESS6 = "2001:db8::1", "2001:db8::2"
"""Once ``give_ipv6`` was called."""
UPLINK_MTU = 1400
BODY_SECONDS_MAX = 120.0
DATAGRAM_SECONDS_MAX = 1.0
ANSWER_SECONDS_MAX = 20.0
"""The kernel asks again for a lost packet after one, three and seven seconds."""
_MS_REC_AND_PRIVATE = 0x44000
_libc = ctypes.CDLL(None, use_errno=True)


@dataclass
class Lab:
    """The host under test."""

    root: Path
    outside: Path
    netfilter: Netfilter
    ports: PublishedPorts
    clock: SystemClock = field(default_factory=SystemClock)

    def another(self, renew: Callable[[], Awaitable[None]] | None = None) -> PublishedPorts:
        """As another swarmd would have them."""
        return published_ports(self.root, self.netfilter, renew)

    def network(
        self, *, routes_for_others: bool = False, changes_firewalls: bool = True
    ) -> NodeNetwork:
        options = NetworkOptions(
            data_root=self.root / "data",
            exec_root=self.root / "exec",
            routes_for_others=routes_for_others,
            changes_firewalls=changes_firewalls,
        )
        return NodeNetwork(options, self.netfilter, self.clock)


def in_lab(root: Path, body: Callable[[Lab], Coroutine[None, None, None]]) -> None:
    """Runs ``body`` as if on a host of its own."""
    failures: list[BaseException] = []

    def run() -> None:
        try:
            leave_the_real_host()
            asyncio.run(_run_body(root, body))
        except BaseException as error:  # noqa: BLE001 - raised again in the test's own thread
            failures.append(error)

    thread = threading.Thread(target=run, name="lab")
    thread.start()
    thread.join()
    if failures:
        raise failures[0]


async def _run_body(root: Path, body: Callable[[Lab], Coroutine[None, None, None]]) -> None:
    outside = root / "outside"
    _make_world(outside)
    netfilter = Netfilter()
    try:
        async with (
            asyncio.timeout(BODY_SECONDS_MAX),
            published_ports(root, netfilter) as ports,
        ):
            await body(Lab(root=root, outside=outside, netfilter=netfilter, ports=ports))
    finally:
        await published_ports(root, netfilter).teardown()
        netfilter.close()


def published_ports(
    root: Path, netfilter: Netfilter, renew: Callable[[], Awaitable[None]] | None = None
) -> PublishedPorts:
    """Of the host whose directory this is."""
    clock = SystemClock()
    return PublishedPorts(netfilter, UserlandProxy(root / "exec", clock), clock, renew)


def leave_the_real_host() -> None:
    """The calling thread is on a host of its own from now on: new network and mount namespaces."""
    unshare(CLONE_NEWNS | CLONE_NEWNET)
    if _libc.mount(b"none", b"/", None, _MS_REC_AND_PRIVATE, None):
        raise OSError(ctypes.get_errno(), "mount")


def _make_world(outside: Path) -> None:
    sh("ip link set lo up")
    plug_in(outside, "eth0", "peer0")
    sh(f"ip addr add {HOST_ADDRESS}/24 dev eth0")
    sh("ip link set eth0 up")
    sh(f"ip route add default via {OUTSIDE_ADDRESS}")
    sh("ip link set lo up", outside)
    sh(f"ip addr add {OUTSIDE_ADDRESS}/24 dev peer0", outside)
    sh("ip link set peer0 up", outside)


def give_ipv6(lab: Lab) -> None:
    """The host and the world outside have IPv6 addresses from now on, and the host heeds routers."""
    sh("sysctl -qw net.ipv6.conf.eth0.accept_ra=1")
    sh(f"ip addr add {HOST_ADDRESS6}/64 dev eth0 nodad")
    sh(f"ip addr add {OUTSIDE_ADDRESS6}/64 dev peer0 nodad", lab.outside)


def plug_in(namespace: Path, link: str, peer: str) -> None:
    """Makes a namespace with a link to the host, of which neither end is up."""
    create_network_namespace(namespace)
    sh(f"ip link add {link} mtu {UPLINK_MTU} type veth peer name {peer} mtu {UPLINK_MTU}")
    descriptor = os.open(namespace, os.O_RDONLY)
    try:
        subprocess.run(
            ["ip", "link", "set", peer, "netns", f"/proc/{os.getpid()}/fd/{descriptor}"],
            check=True,
        )
    finally:
        os.close(descriptor)


def sh(command: str, namespace: Path | None = None) -> str:
    """Runs a program, in the lab's host or another namespace of it."""
    argv = command.split()
    if namespace is not None:
        argv = ["nsenter", f"--net={namespace}", *argv]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stderr}"
    return done.stdout


def open_in(
    namespace: Path | str | None,
    kind: int = socket.SOCK_STREAM,
    family: int = socket.AF_INET,
    protocol: int = 0,
) -> socket.socket:
    """A socket of another namespace of the lab (None: of its host)."""
    with ExitStack() as stack:
        if namespace is not None:
            stack.enter_context(in_network_namespace_at(namespace))
        opened = socket.socket(family, kind, protocol)
        opened.setblocking(False)  # noqa: FBT003 - the socket's own way
        return opened


@asynccontextmanager
async def serving(
    namespace: Path | str | None, port: int, name: str, family: int = socket.AF_INET
) -> AsyncIterator[list[str]]:
    """A server that says its name and whom it sees, waits for the client's end, and closes; gives the clients seen."""
    seen: list[str] = []

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client = writer.get_extra_info("peername")[0]
        seen.append(client)
        writer.write(f"{name} {client}\n".encode())
        await reader.read()
        writer.close()

    listener = open_in(namespace, family=family)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind(("0.0.0.0" if family == socket.AF_INET else "::", port))
    server = await asyncio.start_server(answer, sock=listener, backlog=1024)
    async with server:
        yield seen


async def ask(namespace: Path | str | None, address: str, port: int) -> list[str]:
    """Connects from a namespace; gives the words that the server answers: its name and the client it sees."""
    client = open_in(namespace, family=socket.AF_INET6 if ":" in address else socket.AF_INET)
    try:
        async with asyncio.timeout(ANSWER_SECONDS_MAX):
            await asyncio.get_running_loop().sock_connect(client, (address, port))
            reader, writer = await asyncio.open_connection(sock=client)
            words = (await reader.readline()).decode().split()
            writer.write_eof()
            assert await reader.read() == b""
            writer.close()
            await writer.wait_closed()
            return words
    finally:
        client.close()


async def ask_by_datagram(client: socket.socket) -> str:
    """The name in front of a question that came back; asked again when a datagram is lost, as its senders do."""
    loop = asyncio.get_running_loop()
    question = os.urandom(8).hex()
    while True:
        await loop.sock_sendall(client, question.encode())
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(DATAGRAM_SECONDS_MAX):
                while True:  # Answers to earlier questions may still come.
                    name, _, asked = (await loop.sock_recv(client, 100)).decode().partition(" ")
                    if asked == question:
                        return name
