"""How many services a second ``POST /services/create`` creates, with one client and with several.

``GET /_ping`` beside it shows what of that is the HTTP server's: it does nothing.

Ours is one manager, then three in network namespaces of this machine, asked at the leader. One manager is measured in
turn with the daemon that listens on the socket in ``PEER_DOCKER_HOST``, if that is set. The services have no replicas:
it is the API, the lookup of the image's tag and the durable write that are measured. The image is loaded on the leader.
A client sends its next request when it has the answer.
"""

import contextlib
import itertools
import json
import os
import selectors
import socket
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from time import perf_counter

from integration.bench.engine import API, REQUEST_SECONDS, Engine, EngineError, peer_socket
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.support.cluster import lab
from integration.support.host import Host

CLIENTS, SAMPLES = (1, 16), 5
REQUESTS, QUICK_REQUESTS = 400, 32
"""Of one sample."""
WARM_CLIENTS = 16
PREFIX = "swarmd-bench-api-"
MANAGERS = ("m1", "m2", "m3")

_numbers = itertools.count(1)


def measure() -> Iterator[Row]:
    """Every row of the benchmark."""
    with _one_manager() as ours, _peer() as peer:
        yield from _rows("ping", _ping, [ours, *peer])
        yield from _rows("service create", _creation, [ours, *peer])
    with lab(f"swarmd-api{os.getpid()}", MANAGERS) as cluster:
        cluster.start()
        cluster.form(managers=MANAGERS)
        cluster.hosts[MANAGERS[0]].import_hello("1")
        leader = cluster.hosts[MANAGERS[0]].socket.removeprefix("unix://")
        yield from _rows(f"service create, {len(MANAGERS)} managers", _creation, [leader])


def _rows(name: str, request: Callable[[], bytes], sockets: Sequence[str]) -> Iterator[Row]:
    """A row for each number of clients: of the first socket, beside the second if there is one."""
    count = QUICK_REQUESTS if os.environ.get(QUICK_VARIABLE) else REQUESTS
    for path in sockets:
        _rate(path, WARM_CLIENTS, count, request)
    for clients in CLIENTS:
        samples: list[list[float]] = [[] for _ in sockets]
        for _ in range(SAMPLES):
            for path, taken in zip(sockets, samples, strict=True):
                taken.append(_rate(path, clients, count, request))
        beside = Peer(name="dockerd", samples=samples[1]) if len(samples) > 1 else None
        title = f"{name}, {clients} client{'s' if clients > 1 else ''}"
        yield row("api", title, "requests/s", samples[0], beside)


def _rate(path: str, clients: int, count: int, request: Callable[[], bytes]) -> float:
    """Sends so many requests; gives how many a second."""
    return count / _seconds(path, clients, [request() for _ in range(count)])


def _seconds(path: str, clients: int, requests: list[bytes]) -> float:
    """How long the requests take over so many connections at a time.

    Raises:
        EngineError: one failed.
    """
    count = len(requests)
    with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
        connections = [stack.enter_context(socket.socket(socket.AF_UNIX)) for _ in range(clients)]
        for connection in connections:
            connection.connect(path)
            selector.register(connection, selectors.EVENT_READ, connection)
        began = perf_counter()
        for connection in connections[:count]:
            connection.sendall(requests.pop())
        for _ in range(count):
            connection = _answered(selector)
            if requests:
                connection.sendall(requests.pop())
        return perf_counter() - began


def _answered(selector: selectors.BaseSelector) -> socket.socket:
    """Waits for the next answer, which is so short that it comes whole."""
    ready = selector.select(REQUEST_SECONDS)
    if not ready:
        raise EngineError(f"waited {REQUEST_SECONDS:g} s for an answer")
    connection: socket.socket = ready[0][0].data
    answer = connection.recv(1 << 16)
    if not answer.startswith(b"HTTP/1.1 20"):
        raise EngineError(f"a request failed: {answer[-300:]!r}")
    return connection


def _ping() -> bytes:
    return _request("GET", "/_ping")


def _creation() -> bytes:
    spec = {
        "Name": f"{PREFIX}{os.getpid()}-{next(_numbers)}",
        "TaskTemplate": {"ContainerSpec": {"Image": "hello:1"}},
        "Mode": {"Replicated": {"Replicas": 0}},
    }
    return _request("POST", "/services/create", json.dumps(spec).encode())


def _request(method: str, path: str, body: bytes = b"") -> bytes:
    head = (
        f"{method} {API}{path} HTTP/1.1\r\nHost: localhost\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
    )
    return head.encode() + body


# ------------------------------------------------------------------------------------------ sides


@contextlib.contextmanager
def _one_manager() -> Iterator[str]:
    name = f"swarmd-b{os.getpid()}"
    host = Host(name, Path(tempfile.mkdtemp(prefix=f"{name}-")))
    try:
        host.make()
        host.start()
        host.init()
        host.import_hello("1")
        yield host.socket.removeprefix("unix://")
    finally:
        host.remove()


@contextlib.contextmanager
def _peer() -> Iterator[list[str]]:
    """The peer's socket, if there is a peer; afterwards it has none of our services."""
    path = peer_socket()
    if not path:
        yield []
        return
    engine = Engine(path)
    is_member = engine.call("GET", "/info")["Swarm"]["LocalNodeState"] == "active"
    if not is_member:
        engine.call("POST", "/swarm/init", {"ListenAddr": "0.0.0.0:2377"})
    try:
        yield [path]
    finally:
        if is_member:
            services = engine.call("GET", "/services")
            ours = [one["ID"] for one in services if one["Spec"]["Name"].startswith(PREFIX)]
            _seconds(path, WARM_CLIENTS, [_request("DELETE", f"/services/{one}") for one in ours])
        else:
            engine.call("POST", "/swarm/leave?force=true")
        engine.close()
