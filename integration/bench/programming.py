"""What it takes to put the kernel right: containers joined to a network, endpoints made known, one backend changed.

All of it on one host that is a network namespace, by the parts of the data path as swarmd runs them. The peer of the
joins is ``ip -batch`` with the same links, addresses and routes; that of endpoints ``bridge -batch`` and ``ip -batch``.
"""

import asyncio
import ipaddress
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from common.network.data_path import mac_of
from common.protocol.network_records import (
    EndpointRecord,
    NodeRecord,
    Record,
    ServiceRecord,
    record_key,
)
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.support.overlay_lab import OverlayHost, Switch, endpoint, join, keyed, network
from worker.balancer.virtual_addresses import VirtualAddresses

NETWORK: Final = "net"
SUBNET: Final = "10.0.0.0/16"
VIRTUAL: Final = "10.0.255.1"
JOINED, QUICK_JOINED = (1, 100), (1, 5)
ENDPOINTS, QUICK_ENDPOINTS = (1_000, 10_000), (100, 1_000)
ROUNDS, QUICK_ROUNDS = 5, 1
CHANGES, QUICK_CHANGES = 50, 5


def measure() -> Iterator[Row]:
    """Every row."""
    quick = bool(os.environ.get(QUICK_VARIABLE))
    root = Path(tempfile.mkdtemp(prefix="bench-np-"))
    switch = Switch()
    try:
        host = OverlayHost(1, root / "1", switch)
        try:
            rounds = QUICK_ROUNDS if quick else ROUNDS
            yield from _joins(host, QUICK_JOINED if quick else JOINED, rounds)
            for count in QUICK_ENDPOINTS if quick else ENDPOINTS:
                yield from _endpoints(host, count, rounds, QUICK_CHANGES if quick else CHANGES)
        finally:
            host.leave()
    finally:
        switch.end()
        shutil.rmtree(root)


def _base(host: OverlayHost) -> dict[str, Record]:
    other = NodeRecord(node_id="n2", number=2, address="192.0.2.2")
    here = endpoint(host, NETWORK, "10.0.0.9/16")
    return keyed(host.node(), other, network(NETWORK, 4097, SUBNET), here)


def _joins(host: OverlayHost, counts: Sequence[int], rounds: int) -> Iterator[Row]:
    host.sync(_base(host))
    for count in counts:
        ours, peers = [], []
        for turn in range(rounds):
            taken, paths = _join_many(host, count, turn)
            ours.append(taken * 1000)
            for path in paths:
                host.forget(path)
            peers.append(_join_by_ip(host, count, turn) * 1000)
        name = f"network of {count} container{'s' if count > 1 else ''}"
        yield row("network", name, "ms", ours, Peer(name="ip -batch", samples=peers))


def _join_many(host: OverlayHost, count: int, turn: int) -> tuple[float, list[Path]]:
    begun = time.perf_counter()
    paths = [
        host.container(f"{turn:03}{number:05}" + "0" * 20, join(NETWORK, _address(number)))
        for number in range(count)
    ]
    return time.perf_counter() - begun, paths


def _join_by_ip(host: OverlayHost, count: int, turn: int) -> float:
    """The same by hand: names of namespaces cannot be given to a batch, so each is a program of its own, too."""
    names = [f"swarmd-np{os.getpid()}-{turn}-{number}" for number in range(count)]
    begun = time.perf_counter()
    try:
        for number, name in enumerate(names):
            host.sh(f"ip netns add {name}")
            link = f"nb{turn}x{number}"
            lines = [
                f"link add {link} type veth peer name eth0 address {_mac(number)} netns {name}",
                f"link set {link} up",
            ]
            _batch(host, "ip", lines)
            inside = [
                "link set lo up",
                f"addr add {_address(number)}/16 dev eth0",
                "link set eth0 up",
            ]
            _batch(host, f"ip -n {name}", inside)
        return time.perf_counter() - begun
    finally:
        for name in names:
            host.sh(f"ip netns del {name}", check=False)


def _endpoints(host: OverlayHost, count: int, rounds: int, changes: int) -> Iterator[Row]:
    base = _base(host)
    others = _others(count)
    ours, peers = [], []
    for _ in range(rounds):
        host.sync(base)
        begun = time.perf_counter()
        host.sync({**base, **others}, [*others])
        ours.append((time.perf_counter() - begun) * 1000)
        peers.append(_endpoints_by_ip(host, count) * 1000)
        host.sync(base, [*others])
    peer = Peer(name="ip and bridge -batch", samples=peers)
    yield row("network", f"{count} endpoints made known", "ms", ours, peer)
    records = {**base, **others}
    host.sync(records)
    yield from _backends(host, records, count, changes)
    host.sync(base, [key for key in records if key not in base])


def _backends(
    host: OverlayHost, records: dict[str, Record], count: int, changes: int
) -> Iterator[Row]:
    service = ServiceRecord(
        service_id="web", network_id=NETWORK, name="web", virtual_ips=(VIRTUAL,)
    )
    records = {**records, record_key(service): service}
    keys = [key for key, record in records.items() if _is_backend(record)]

    async def all_of_it() -> tuple[float, list[float]]:
        virtual = VirtualAddresses(host.overlays.namespace)
        virtual.set_node_id(host.node_id)
        begun = time.perf_counter()
        await virtual.sync(records, records.keys())
        first = time.perf_counter() - begun
        taken = []
        for key in keys[:changes]:
            fewer = {name: record for name, record in records.items() if name != key}
            begun = time.perf_counter()
            await virtual.sync(fewer, [key])
            taken.append((time.perf_counter() - begun) * 1000)
            await virtual.sync(records, [key])
        virtual.close()
        return first * 1000, taken

    first, taken = host.run(all_of_it())
    yield row("network", f"{count} backends of one address", "ms", [first])
    yield row("network", f"one of {count} backends taken out", "ms", taken)


def _is_backend(record: Record) -> bool:
    return isinstance(record, EndpointRecord) and record.service_id == "web"


def _others(count: int) -> dict[str, Record]:
    found: list[Record] = [
        EndpointRecord(
            task_id=f"t{number}",
            network_id=NETWORK,
            node_id="n2",
            service_id="web",
            addresses=(f"{_address(number + 1000)}/16",),
            is_serving=True,
        )
        for number in range(count)
    ]
    return {record_key(record): record for record in found}


def _endpoints_by_ip(host: OverlayHost, count: int) -> float:
    host.sh("ip link add bench0 type vxlan id 9999 dstport 9999 nolearning proxy")
    host.sh("ip link set bench0 up")
    numbers = range(1000, 1000 + count)
    begun = time.perf_counter()
    try:
        to = "dev bench0 dst 192.0.2.9 self permanent"
        _batch(host, "bridge", [f"fdb append {_mac(one)} {to}" for one in numbers])
        to = "dev bench0 nud permanent"
        _batch(
            host,
            "ip",
            [f"neigh replace {_address(one)} lladdr {_mac(one)} {to}" for one in numbers],
        )
        return time.perf_counter() - begun
    finally:
        host.sh("ip link del bench0")


def _batch(host: OverlayHost, program: str, lines: Sequence[str]) -> None:
    async def work() -> None:
        done = await asyncio.to_thread(
            subprocess.run,
            [*program.split(), "-batch", "-"],
            input="\n".join(lines) + "\n",
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr

    host.run(work())


def _address(number: int) -> str:
    return f"10.0.{1 + number // 250}.{1 + number % 250}"


def _mac(number: int) -> str:
    return mac_of(ipaddress.IPv4Address(_address(number)))
