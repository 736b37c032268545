"""Sleep and autoscaling on one host: the first request, a burst of them, a step of load, and many sleeping services.

A first request is timed from before its TLS handshake to the end of its response. ``PEER_DOCKER_HOST`` is
timed from the call that scales the same program from 0 to 1 until its published port answers; it has no healthcheck
to wait for.
"""

import asyncio
import contextlib
import http.client
import os
import resource
import ssl
import subprocess
import time
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from common.labels import table
from common.metrics.series import INTERVAL_SECONDS
from integration.bench import processes
from integration.bench.engine import Engine, wait
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.bench.service import peer_side
from integration.support.cluster import lab
from integration.support.host import Host, hello_archive
from integration.support.links import inside
from integration.support.routes import application
from worker.kernel.namespaces import in_network_namespace_at

BENCH = "routes"
BURST = 1000
AWAKE_MAX = 100
"""Each service runs once before it sleeps, and needs an address on the ingress network for that."""
CONNECTIONS, TARGET = 36, 10
NEEDED = 4
PEER_PORT = 18080


class Size(NamedTuple):
    """How much is measured."""

    first_requests: int
    services: int
    idle_seconds: float
    load_seconds: int


FULL, QUICK = Size(11, 500, 2 * INTERVAL_SECONDS, 30), Size(3, 10, 1, 15)


def measure(size: Size | None = None) -> Iterator[Row]:
    """Every row."""
    size = size or (QUICK if os.environ.get(QUICK_VARIABLE) else FULL)
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with lab(f"swarmd-bz{os.getpid()}", ("m1",)) as cluster:
        host = cluster["m1"]
        host.options = [*host.options, "--log-level", "info"]
        cluster.start()
        cluster.form(managers=("m1",), workers=())
        host.import_hello("1")
        with contextlib.closing(Engine(host.socket.removeprefix("unix://"))) as engine:
            yield from _first_requests(host, engine, size)
            yield from _step(host, engine, size)
            yield from _many(host, engine, size)


def _create_sleeping(engine: Engine, names: Sequence[str]) -> None:
    """Returns when all services sleep, and have no container."""
    for name in names:
        wait(
            "room", lambda: engine.call("GET", "/info")["Containers"] < AWAKE_MAX, poll_seconds=0.2
        )
        labels = {table.ROUTE.name: f"{name}.test:80", table.SLEEP_AFTER.name: "10s"}
        engine.create(name, "hello:1", 1, Labels=labels)

    def all_sleep() -> bool:
        return not engine.call("GET", "/info")["Containers"] and all(
            one["SwarmdScaling"]["Sleeping"] for one in engine.call("GET", "/services")
        )

    wait("all services to sleep", all_sleep, poll_seconds=0.5)


def _first_requests(host: Host, engine: Engine, size: Size) -> Iterator[Row]:
    names = [f"first{number}" for number in range(size.first_requests)]
    _create_sleeping(engine, [*names, "burst"])
    with in_network_namespace_at(f"/run/netns/{host.client}"):
        firsts = [asyncio.run(_served(host, name, 1))[0] * 1000 for name in names]
        burst = asyncio.run(_served(host, "burst", BURST))
    peer = Peer(name="dockerd, from 0 to 1 replica", samples=[*_peer_starts(size.first_requests)])
    yield row(BENCH, "sleep: first request", "ms", firsts, peer)
    yield row(BENCH, f"sleep: {BURST} first requests, served", "", [len(burst)])
    yield row(BENCH, f"sleep: {BURST} first requests, slowest", "s", [max(burst)])


async def _served(host: Host, name: str, count: int) -> list[float]:
    """The seconds of each request that got the page. All connect first, and then send at once."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    connected, began = asyncio.Barrier(count), time.monotonic()

    async def get() -> float | None:
        reader, writer = await asyncio.open_connection(host.address, 443, ssl=context)
        with contextlib.closing(writer):
            await connected.wait()
            writer.write(
                f"GET / HTTP/1.1\r\nHost: {name}.test\r\nConnection: close\r\n\r\n".encode()
            )
            return time.monotonic() - began if b"Hello from" in await reader.read() else None

    return [*filter(None, await asyncio.gather(*(get() for _ in range(count))))]


def _peer_starts(samples: int) -> Iterator[float]:
    def answers() -> bool:
        connection = http.client.HTTPConnection("127.0.0.1", PEER_PORT, timeout=0.05)
        with contextlib.closing(connection), contextlib.suppress(OSError):
            connection.request("GET", "/")
            return connection.getresponse().status == 200
        return False

    with peer_side() as peer:
        if peer is None:
            return
        # Docker's routing mesh needs IPVS, which not every kernel has.
        port = {"TargetPort": 80, "PublishedPort": PEER_PORT, "PublishMode": "host"}
        engine, ports = peer.engine, {"Ports": [port]}
        image = engine.import_image(hello_archive(), "swarmd-bench-wake:1", 'CMD ["/serve"]')
        try:
            for _ in range(samples):
                service = engine.create("swarmd-bench-wake", image, 0, EndpointSpec=ports)
                wait(
                    "its port",
                    lambda one=service: engine.call("GET", f"/services/{one}")["Endpoint"].get(
                        "Ports"
                    ),
                    poll_seconds=0.05,
                )
                with in_network_namespace_at(f"/proc/{engine.daemon_pid()}/ns/net"):
                    began = time.monotonic()
                    engine.scale(service, 1)
                    wait("its answer", answers, poll_seconds=0.005)
                    seconds = time.monotonic() - began
                engine.remove(service)
                yield 1000 * seconds
        finally:
            engine.remove_all("swarmd-bench-wake")
            engine.call("DELETE", "/images/swarmd-bench-wake:1")


def _step(host: Host, engine: Engine, size: Size) -> Iterator[Row]:
    """Each response takes a while, so that wrk's connections are concurrent requests."""
    application.import_image(host)
    host.ctl(
        "service", "create", "--name=api", "--route=api.test:80", "--env=PORT=80", "--env=SLOW=0.2",
        "--autoscale=1:20", f"--autoscale-requests={TARGET}", application.IMAGE,
    )  # fmt: skip
    wrk = (
        *inside(host.client), "wrk", "--threads=1", f"--connections={CONNECTIONS}", "--timeout=30s",
        f"--duration={size.load_seconds}s", "--header=Host: api.test", f"https://{host.address}/",
    )  # fmt: skip
    began = time.monotonic()
    with subprocess.Popen(wrk, stdout=subprocess.PIPE, text=True) as client:
        engine.wait_running("api", NEEDED, poll_seconds=0.1)
        seconds, report = time.monotonic() - began, client.communicate()[0]
    assert "Non-2xx" not in report and "Socket errors" not in report, report  # noqa: PT018 - one condition
    yield row(BENCH, f"autoscale: step of load to {NEEDED} running tasks", "s", [seconds])
    decisions = engine.call("GET", "/services/api")["SwarmdScaling"]["Decisions"]
    wrong = sum(not one["From"] < one["To"] <= NEEDED for one in decisions)
    yield row(BENCH, "autoscale: overshoots and reversals", "", [wrong])
    engine.remove(engine.call("GET", "/services/api")["ID"])


def _many(host: Host, engine: Engine, size: Size) -> Iterator[Row]:
    existing, title = len(engine.call("GET", "/services")), f"{size.services} sleeping services"
    _create_sleeping(engine, [f"many{number}" for number in range(existing, size.services)])
    pids = [pid for pid, _ in host.processes()]
    used = processes.cpu_seconds(pids)
    time.sleep(size.idle_seconds)
    share = 100 * (processes.cpu_seconds(pids) - used) / size.idle_seconds
    yield row(BENCH, f"{title}: CPU of swarmd and HAProxy", "%", [share])
    yield row(BENCH, f"{title}: containers", "", [engine.call("GET", "/info")["Containers"]])
