"""What a name costs: questions of one container to its name server, both on this machine's processors.

The peer is the same loop around ``recvfrom`` and ``sendto``, which sends back what it gets: that is what language and
kernel take. Whoever asks has 32 questions under way.
"""

import asyncio
import contextlib
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import uvloop

from common.protocol.network_records import EndpointRecord, Record, ServiceRecord, record_key
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.support.host import REPOSITORY
from worker.dns.forwarding import HostServers
from worker.dns.name_servers import NameServers, NameServerSpec
from worker.dns.names import LocalEndpoint
from worker.dns.server import ADDRESS, READ_MAX
from worker.kernel.namespaces import (
    create_network_namespace,
    in_network_namespace_at,
    remove_network_namespace,
)

PAIRS, QUICK_PAIRS = 5, 1
QUESTIONS, QUICK_QUESTIONS = 50_000, 5_000
ECHO_PORT: Final = 5300
TASKS: Final = 6
OPENED, QUICK_OPENED = 100, 5
"""Name servers whose opening is measured."""


def measure() -> Iterator[Row]:
    """Every row."""
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        opened = QUICK_OPENED if os.environ.get(QUICK_VARIABLE) else OPENED
        paths = [Path(directory, f"{number:064x}") for number in range(opened)]
        for path in paths:
            create_network_namespace(path)
            stack.callback(remove_network_namespace, path)
            _enter(path, "ip", "link", "set", "lo", "up")
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            asked, taken = runner.run(_measure(paths))
    for name, samples in asked.items():
        yield row("network", name, "queries/s", samples, Peer(name="echo", samples=taken["echo"]))
    yield row("network", "name server opened", "ms", taken["opened"])


async def _measure(paths: list[Path]) -> tuple[dict[str, list[float]], dict[str, list[float]]]:
    records = _records()
    opened: list[float] = []
    async with NameServers(random.Random(1), HostServers(Path("/nowhere"))) as servers:
        servers.update(records, records.keys())
        for path in paths:
            began = time.perf_counter()
            servers.open(_asker(path))
            opened.append((time.perf_counter() - began) * 1000)
        asked: dict[str, list[float]] = {"names of a service": [], "names of its 6 tasks": []}
        echoed: list[float] = []
        with _echo(paths[0]):
            for _ in range(QUICK_PAIRS if os.environ.get(QUICK_VARIABLE) else PAIRS):
                asked["names of a service"].append(await _ask(paths[0], "web", 53))
                asked["names of its 6 tasks"].append(await _ask(paths[0], "tasks.web", 53))
                echoed.append(await _ask(paths[0], "web", ECHO_PORT))
    return asked, {"echo": echoed, "opened": opened}


def _asker(path: Path) -> NameServerSpec:
    place = LocalEndpoint(network_id="n", network_name="front")
    return NameServerSpec(container_id=path.name, namespace=str(path), places=[place])


def _records() -> dict[str, Record]:
    web = ServiceRecord(service_id="s", network_id="n", name="web", virtual_ips=("10.0.1.2",))
    tasks = [
        EndpointRecord(
            task_id=f"t{number}",
            network_id="n",
            node_id="n1",
            service_id="s",
            addresses=(f"10.0.1.{number + 3}/24",),
            names=(f"web.{number}.t{number}",),
            is_serving=True,
        )
        for number in range(TASKS)
    ]
    records: list[Record] = [web, *tasks]
    return {record_key(record): record for record in records}


@contextlib.contextmanager
def _echo(path: Path) -> Iterator[None]:
    with in_network_namespace_at(path):
        server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    server.bind((ADDRESS, ECHO_PORT))
    loop = asyncio.get_running_loop()

    def read() -> None:
        with contextlib.suppress(BlockingIOError):
            for _ in range(READ_MAX):
                server.sendto(*server.recvfrom(4096))

    loop.add_reader(server, read)
    try:
        yield
    finally:
        loop.remove_reader(server)
        server.close()


async def _ask(path: Path, name: str, port: int) -> float:
    count = QUICK_QUESTIONS if os.environ.get(QUICK_VARIABLE) else QUESTIONS
    asking = await asyncio.create_subprocess_exec(
        "nsenter", f"--net={path}", sys.executable, "-m", "integration.bench.asking",
        ADDRESS, str(port), name, str(count),
        stdout=subprocess.PIPE, cwd=REPOSITORY,
    )  # fmt: skip
    said, _ = await asking.communicate()
    return float(said)


def _enter(path: Path, *command: str) -> None:
    subprocess.run(["nsenter", f"--net={path}", *command], check=True)
