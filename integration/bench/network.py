"""What the data path costs: between tasks on two hosts of a real swarm, beside the same hosts without us.

Hosts are network namespaces on one switch, so everything shares this machine's processors: only ratios count. Samples
of a row and its peer are taken in turn. ``bare vxlan`` is a VXLAN device, a bridge and a veth on each of the same
hosts, made by hand and without any rule; ``underlay`` is from host to host. ``balanced connections`` go to a virtual
address, ``mesh connections`` from outside to a node that has no task of the service; both
beside connections to the task itself.
"""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from typing import Final

from integration.bench import names, programming
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.support.cluster import Cluster, lab
from integration.support.host import REPOSITORY, Host
from integration.support.links import inside, run
from integration.support.network_cluster import Place, create, places, virtual_ip

PAIRS, QUICK_PAIRS = 7, 1
SECONDS, QUICK_SECONDS = 1.5, 0.3
SERVED_SECONDS: Final = 600
PORT: Final = 5201
BARE_ID, BARE_PORT = 77, 14789
BARE: Final = "10.99.0."


def measure() -> Iterator[Row]:
    """Every row."""
    with lab(f"swarmd-bn{os.getpid()}", ("m1", "w1")) as cluster:
        cluster.start()
        cluster.form(("m1",), ("w1",))
        for host in cluster.hosts.values():
            host.import_hello("1")
        yield from _data_path(cluster)
    yield from names.measure()
    yield from programming.measure()


def _data_path(cluster: Cluster) -> Iterator[Row]:
    manager = cluster["m1"]
    manager.docker("network", "create", "-d", "overlay", "plain")
    manager.docker("network", "create", "-d", "overlay", "--opt", "encrypted", "secret")
    both = ("--network", "plain", "--network", "secret")
    create(cluster, "server", "--constraint", "node.role==worker", *both, "-p", f"5201:{PORT}")
    create(cluster, "client", "--constraint", "node.role==manager", *both)
    client, server = places(cluster, "client")[0], places(cluster, "server", "plain")[0]
    with contextlib.ExitStack() as stack:
        stack.enter_context(_serving(_in(server)))
        stack.enter_context(_serving(inside(cluster["w1"].name), port=PORT + 1))
        bare = stack.enter_context(_bare(cluster))
        stack.enter_context(_serving(inside(bare[1])))
        ours = (_in(client), server.address, PORT)
        by_hand = (inside(bare[0]), f"{BARE}2", PORT)
        below = (inside(manager.name), cluster["w1"].address, PORT + 1)
        secret = (_in(client), places(cluster, "server", "secret")[0].address, PORT)
        vip = (_in(client), virtual_ip(cluster, "server", "plain"), PORT)
        mesh = (inside(manager.client), manager.address, 5201)
        direct = (inside(manager.client), cluster["w1"].address, PORT + 1)
        yield _pair("overlay throughput", "throughput", "Mbit/s", ours, ("bare vxlan", by_hand))
        yield _pair("overlay throughput", "throughput", "Mbit/s", ours, ("underlay", below))
        yield _pair("overlay latency", "latency", "us", ours, ("bare vxlan", by_hand))
        yield _pair("overlay latency", "latency", "us", ours, ("underlay", below))
        yield _pair("balanced connections", "connect", "connections/s", vip, ("direct", ours))
        yield _pair("mesh connections", "connect", "connections/s", mesh, ("direct", direct))
        yield _pair("encrypted throughput", "throughput", "Mbit/s", secret, ("overlay", ours))


End = tuple[Sequence[str], str, int]
"""From where, to which address and port."""


def _pair(name: str, mode: str, unit: str, ours: End, peer: tuple[str, End]) -> Row:
    quick = bool(os.environ.get(QUICK_VARIABLE))
    taken = [
        (_client(mode, ours), _client(mode, peer[1]))
        for _ in range((QUICK_PAIRS if quick else PAIRS) + 1)
    ][1:]
    mine, others = ([sample[column] for sample in taken] for column in (0, 1))
    return row("network", name, unit, mine, Peer(name=peer[0], samples=others))


def _client(mode: str, end: End) -> float:
    enter, address, port = end
    seconds = QUICK_SECONDS if os.environ.get(QUICK_VARIABLE) else SECONDS
    done = run(*enter, *_traffic(mode, address, port, seconds), cwd=REPOSITORY)
    return float(done.stdout)


def _traffic(mode: str, address: str, port: int, seconds: float) -> list[str]:
    return [
        sys.executable, "-m", "integration.bench.traffic", mode, address, str(port), str(seconds),
    ]  # fmt: skip


@contextlib.contextmanager
def _serving(enter: Sequence[str], port: int = PORT) -> Iterator[None]:
    process = subprocess.Popen(
        [*enter, *_traffic("serve", "0.0.0.0", port, SERVED_SECONDS)],
        stdout=subprocess.PIPE, text=True, cwd=REPOSITORY,
    )  # fmt: skip
    try:
        assert process.stdout is not None
        assert process.stdout.readline().strip() == "listening"
        yield
    finally:
        process.kill()
        process.communicate()


def _in(place: Place) -> list[str]:
    return ["nsenter", f"--net=/proc/{place.pid}/ns/net"]


@contextlib.contextmanager
def _bare(cluster: Cluster) -> Iterator[tuple[str, str]]:
    """A namespace beside each host, joined by VXLAN as one would make it by hand; gives their names."""
    hosts = [cluster["m1"], cluster["w1"]]
    names = [f"{host.name}-bare" for host in hosts]
    try:
        for number, (host, name) in enumerate(zip(hosts, names, strict=True), 1):
            other = hosts[2 - number]
            _bare_end(host, name, number, other)
        yield names[0], names[1]
    finally:
        for name in names:
            run("ip", "netns", "del", name, check=False)


def _bare_end(host: Host, name: str, number: int, other: Host) -> None:
    mine, others = (f"02:42:0a:63:00:0{end}" for end in (number, 3 - number))
    run("ip", "netns", "add", name)
    lines = [
        f"link add bare0 type vxlan id {BARE_ID} dstport {BARE_PORT} local {host.address} nolearning proxy",
        "link add barebr type bridge",
        "link set bare0 master barebr mtu 1450 up",
        "link set barebr mtu 1450 up",
        f"link add bare1 mtu 1450 type veth peer name eth0 mtu 1450 address {mine} netns {name}",
        "link set bare1 master barebr up",
        f"neigh add {BARE}{3 - number} lladdr {others} dev bare0 nud permanent",
    ]
    for line in lines:
        run("ip", "-n", host.name, *line.split())
    run(
        *inside(host.name), "bridge", "fdb", "add", others, "dev", "bare0", "dst", other.address,
        "self", "permanent",
    )  # fmt: skip
    run("ip", "-n", name, "addr", "add", f"{BARE}{number}/24", "dev", "eth0")
    run("ip", "-n", name, "link", "set", "eth0", "up")
