"""etcd as a peer of the replicated log: the same number of members and of writes in flight, where it is installed.

    python -m integration.bench.etcd PORT IN_FLIGHT SECONDS

is the client, which prints the writes per second. It uses etcd's JSON gateway; members talk without TLS.
"""

import base64
import contextlib
import json
import os
import selectors
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from integration.bench.optional_peer import if_it_runs
from integration.bench.rows import Peer
from integration.support.host import REPOSITORY, wait_for
from integration.support.links import inside

HOST, FIRST_PORT, PORTS_PER_MEMBER = "127.0.0.1", 42300, 2
VALUE_BYTES = 250
ANSWER_BYTES_MAX = 65_536


class Etcd:
    """Running members in a network namespace; none where etcd is not installed."""

    def __init__(self, namespace: str, is_there: bool) -> None:  # noqa: FBT001 - the class's one state
        self._namespace, self._is_there = namespace, is_there

    def writes(self, in_flight: int, seconds: float, samples: int) -> Peer:
        """Writes per second, so many in flight."""
        return Peer(
            name="etcd",
            samples=[
                float(self._client(in_flight, seconds))
                for _ in range(samples if self._is_there else 0)
            ],
        )

    def _client(self, in_flight: int, seconds: float) -> str:
        words = [sys.executable, "-m", "integration.bench.etcd", FIRST_PORT, in_flight, seconds]
        command = [*inside(self._namespace), *map(str, words)]
        return subprocess.run(
            command, cwd=REPOSITORY, capture_output=True, text=True, check=True
        ).stdout


@contextlib.contextmanager
def etcd(namespace: str, directory: Path, count: int) -> Iterator[Etcd]:
    """So many members with data in a directory."""
    program = shutil.which("etcd")
    with contextlib.ExitStack() as stack:
        found = program and if_it_runs(
            "etcd", _members(program, namespace, directory, count), stack
        )
        yield found or Etcd(namespace, is_there=False)


@contextlib.contextmanager
def _members(program: str, namespace: str, directory: Path, count: int) -> Iterator[Etcd]:
    members: list[subprocess.Popen[bytes]] = []
    try:
        for number in range(count):
            with (directory / f"etcd{number}.log").open("wb") as log:
                command = [*inside(namespace), program, *_flags(directory, number, count)]
                members.append(subprocess.Popen(command, stdout=log, stderr=log))
        found = Etcd(namespace, is_there=True)
        wait_for("etcd to write", lambda: _writes_now(found))
        yield found
    finally:
        for member in members:
            member.kill()
            member.wait()


def _writes_now(found: Etcd) -> bool:
    try:
        return bool(found.writes(1, 0.1, 1).samples)
    except subprocess.CalledProcessError:
        return False


def _flags(directory: Path, number: int, count: int) -> Sequence[str]:
    clients, peers = _url(number), [_url(member, 1) for member in range(count)]
    cluster = ",".join(f"m{member}={url}" for member, url in enumerate(peers))
    return [
        f"--name=m{number}",
        f"--data-dir={directory / f'etcd{number}'}",
        f"--listen-client-urls={clients}",
        f"--advertise-client-urls={clients}",
        f"--listen-peer-urls={peers[number]}",
        f"--initial-advertise-peer-urls={peers[number]}",
        f"--initial-cluster={cluster}",
        "--log-level=error",
    ]


def _url(member: int, place: int = 0) -> str:
    return f"http://{HOST}:{FIRST_PORT + PORTS_PER_MEMBER * member + place}"


# ------------------------------------------------------------------------------------ the client


def writes_per_second(port: int, in_flight: int, seconds: float) -> float:
    """Writes through so many connections, each beginning the next write when one is answered."""
    value = base64.b64encode(os.urandom(VALUE_BYTES)).decode()
    waiting = selectors.DefaultSelector()
    for number in range(in_flight):
        connection = socket.create_connection((HOST, port))
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        body = json.dumps({"key": base64.b64encode(b"%d" % number).decode(), "value": value})
        head = f"POST /v3/kv/put HTTP/1.1\r\nHost: etcd\r\nContent-Length: {len(body)}\r\n\r\n"
        request = (head + body).encode()
        waiting.register(connection, selectors.EVENT_READ, request)
        connection.sendall(request)
    done, began = 0, time.perf_counter()
    while (took := time.perf_counter() - began) < seconds:
        for key, _ in waiting.select(seconds - took):
            connection = key.fileobj  # type: ignore[assignment]  # a socket, as registered
            answer = connection.recv(ANSWER_BYTES_MAX)
            assert answer.startswith(b"HTTP/1.1 200"), answer
            connection.sendall(key.data)
            done += 1
    return done / took


if __name__ == "__main__":
    print(writes_per_second(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3])))
