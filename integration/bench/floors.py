"""Lower bounds for two figures: the memory of ``service``, and the CPU time of the node without tasks in ``fleet``.

Memory is that of a new interpreter after some imports. It has started nothing, and stores no state.

The CPU times are those of a blocking loop that does only what a node must do for a batch of changes to a published
service: it receives and acknowledges a message over TLS, changes neighbour entries, rewrites the port's nftables rule,
and searches for tracked connections. All requests are built beforehand. The loop waits for each batch as a node does,
because a step costs several times as much after a pause as in a tight loop.
"""

import ipaddress
import os
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

from common.model.endpoint import Protocol
from common.pki.web_tls import client_context
from integration.bench.fresh_process import pss_bytes
from integration.bench.rows import QUICK_VARIABLE, Row, row
from integration.support.host import TODAY
from integration.support.links import run
from integration.support.network_lab import leave_the_real_host
from tests.support.web_certificates import WebAuthority
from worker.balancer import rules
from worker.balancer.table import Backend, PublishedPort
from worker.kernel.net import conntrack, links, neighbours
from worker.kernel.net.neighbours import Entry, Table
from worker.kernel.net.netlink_socket import NETLINK_NETFILTER, Message, NetlinkSocket
from worker.kernel.nft.nftables import TABLE, Netfilter
from worker.network.overlay.plan import packed_mac

MIB = 1 << 20
LIBRARIES = "aiohttp.web, cryptography.x509, msgpack, pysyncobj, uvloop"
IMPORTS = {
    "Python": "sys",
    "Python and the libraries": LIBRARIES,
    "Python, the libraries and the daemon's modules": f"{LIBRARIES}, cli.swarmd.main",
}
TASKS = 60
BATCHES, QUICK_BATCHES = 60, 2
"""Each replaces one task."""
PAUSE_SECONDS = 0.15
MESSAGE_BYTES = 500
ANSWER_SECONDS_MAX = 30.0
_LINKS = (
    "link add ob0 up type bridge",
    "link add vx0 up master ob0 type vxlan id 1 dstport 4789 nolearning proxy",
)
_UNDERLAY = ipaddress.IPv4Address("192.0.2.2")
_FIRST_TASK = ipaddress.IPv4Address("10.0.0.2")

Steps = Mapping[str, Callable[[], object]]


def measure() -> Iterator[Row]:
    """The rows of memory, then those of CPU time."""
    for name, modules in IMPORTS.items():
        yield from _memory_rows(name, modules)
    batches = QUICK_BATCHES if os.environ.get(QUICK_VARIABLE) else BATCHES
    with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor(1) as thread:
        authority = WebAuthority(Path(directory))
        manager, node = socket.socketpair()
        samples = thread.submit(_follow, node, client_context(cafile=str(authority.file)), batches)
        _announce(manager, authority.serving("manager"), batches)
        for name, values in samples.result().items():
            yield row("floors", name, "ms", values)


def _memory_rows(name: str, modules: str) -> Iterator[Row]:
    # Like the daemon, it does not keep the system's CA bundle.
    environment = TODAY.environment | {"SSL_CERT_FILE": os.devnull}
    command = [sys.executable, "-c", f"import {modules}; print(flush=True); input()"]
    subprocess.run(
        command, input=b"\n", env=environment, capture_output=True, check=True
    )  # compiles
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment
    ) as process:
        assert process.stdout is not None
        process.stdout.readline()
        total, anonymous = pss_bytes(process.pid), pss_bytes(process.pid, "Anonymous")
        process.communicate(b"\n")
    yield row("floors", f"{name}: PSS", "MiB", [total / MIB])
    yield row("floors", f"{name}: anonymous", "MiB", [anonymous / MIB])


def _announce(plain: socket.socket, context: ssl.SSLContext, batches: int) -> None:
    plain.settimeout(ANSWER_SECONDS_MAX)
    with context.wrap_socket(plain, server_side=True) as channel:
        for _ in range(batches):
            time.sleep(PAUSE_SECONDS)
            channel.sendall(bytes(MESSAGE_BYTES))
            channel.recv(1)


def _follow(
    plain: socket.socket, context: ssl.SSLContext, batches: int
) -> Mapping[str, Sequence[float]]:
    """The CPU time of each step in each batch. The calling thread moves to namespaces of its own."""
    leave_the_real_host()
    for command in _LINKS:
        run("ip", *command.split())
    samples = defaultdict(list)
    with (
        context.wrap_socket(plain, server_hostname="manager") as channel,
        closing(Netfilter()) as netfilter,
        NetlinkSocket() as routes,
        NetlinkSocket(NETLINK_NETFILTER) as connections,
    ):
        bridge, device = links.index_of(routes, "ob0"), links.index_of(routes, "vx0")
        netfilter.run(rules.base_rules(TABLE, ()) + rules.difference(TABLE, {}, _port(0)))
        for task in range(TASKS):
            routes.run([neighbours.add(entry) for entry in _entries(task, bridge, device)])
        search = conntrack.unanswered(conntrack.IPV4, socket.IPPROTO_TCP)
        plan: list[Steps] = [
            {
                "receive a message": partial(channel.recv, MESSAGE_BYTES),
                "replace the neighbour entries of a task": partial(
                    routes.run, _replacement(task, bridge, device)
                ),
                f"rewrite the rule of a port with {TASKS} backends": partial(
                    netfilter.run, rules.difference(TABLE, _port(task), _port(task + 1))
                ),
                "acknowledge a message": partial(channel.sendall, bytes(1)),
                "search the tracked connections": partial(connections.dump, search),
            }
            for task in range(batches)
        ]
        for steps in plan:
            for name, step in steps.items():
                begun = time.thread_time()
                step()
                samples[name].append(1000 * (time.thread_time() - begun))
    return samples


def _port(first_task: int) -> rules.Table:
    tasks = range(first_task, first_task + TASKS)
    backends = tuple(Backend(str(_FIRST_TASK + task), 80) for task in tasks)
    return rules.rule_ports([PublishedPort(protocol=Protocol.TCP, port=8080, backends=backends)])


def _entries(task: int, bridge: int, device: int) -> Sequence[Entry]:
    address = _FIRST_TASK + task
    mac = packed_mac(address)
    return (
        Entry(Table.NEIGHBOURS, bridge, address.packed, mac),
        Entry(Table.NEIGHBOURS, device, address.packed, mac),
        Entry(Table.FORWARDING, device, mac, _UNDERLAY.packed),
    )


def _replacement(task: int, bridge: int, device: int) -> Sequence[Message]:
    old, new = _entries(task, bridge, device), _entries(task + TASKS, bridge, device)
    removals = [one for entry in old for one in neighbours.remove(*entry[:3])]
    return [*removals, *map(neighbours.add, new)]
