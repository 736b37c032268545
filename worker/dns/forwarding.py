"""Forwards queries to upstream nameservers, each from its own port and with its own id."""

import asyncio
import errno
import ipaddress
import logging
import random  # noqa: TID251 - only named as a type
import socket
import struct
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from worker.dns.messages import (
    MESSAGE_BYTES_MAX,
    Question,
    ResponseCode,
    answers_question,
    code_of,
    failure,
    truncated,
)
from worker.kernel.namespaces import in_network_namespace_at

RESOLV_CONF = Path("/etc/resolv.conf")
RESOLV_CONF_BYTES_MAX = 64 * 1024
SERVERS_MAX = 3
"""The limit of the C library."""


class HostServers:
    """The host's nameservers; the file is read again when it has changed."""

    def __init__(self, path: Path = RESOLV_CONF) -> None:
        self._path = path
        self._seen: tuple[int, int] | None = None
        self._servers: tuple[str, ...] = ()

    def current(self) -> tuple[str, ...]:
        """Their addresses, including those on the host's loopback: they are queried from the host."""
        try:
            found = self._path.stat()
            seen = (found.st_ino, found.st_mtime_ns)
            if seen != self._seen:
                with self._path.open("rb") as file:
                    text = file.read(RESOLV_CONF_BYTES_MAX).decode(errors="replace")
                self._servers, self._seen = parse_servers(text), seen
        except OSError:  # A host without the file has no nameserver.
            self._servers, self._seen = (), None
        return self._servers


def parse_servers(text: str) -> tuple[str, ...]:
    """The nameservers of a resolv.conf."""
    found: list[str] = []
    for line in text.splitlines():
        match line.split("#")[0].split(";")[0].split():
            case ["nameserver", address, *_] if is_address(address):
                found.append(address)
            case _:
                pass
    return tuple(found[:SERVERS_MAX])


def is_address(text: str) -> bool:
    """Whether it is an address that needs no interface named with it."""
    try:
        parsed = ipaddress.ip_address(text)
    except ValueError:
        return False
    return not (parsed.version == 6 and parsed.scope_id)  # noqa: PLR2004 - the IP version


FORWARD_SECONDS_MAX = 4.0
"""For all servers of a question together: the C library waits five seconds."""
QUERIES_MAX = 1024
"""Questions passed on at once, of all containers."""
FREE_PER_QUERY = 8
"""Free capacity that a new query needs for each query that its container has in flight, plus one."""
UNRELATED_ANSWERS_MAX = 16
"""Datagrams that do not match the query, until the server is given up."""
DNS_PORT = 53
_FRAME = struct.Struct(">H")
_GIVEN_UP = frozenset(
    {ResponseCode.SERVER_FAILURE, ResponseCode.REFUSED, ResponseCode.NOT_IMPLEMENTED}
)
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Resolvers:
    """The upstream servers of a container."""

    servers: tuple[str, ...] = ()
    """Queried from the container's network; if empty, the host's servers are queried from the host."""
    namespace: str = ""
    """The path of the container's network namespace; the limit on queries counts by it."""


@dataclass(frozen=True, slots=True)
class _Upstream:
    """An open socket to an upstream server."""

    socket: socket.socket
    server: tuple[str, int]


class Forwarder:
    """Forwards queries, with a limit for all containers together."""

    def __init__(
        self,
        host_servers: Callable[[], Sequence[str]],
        rng: random.Random,
        *,
        port: int = DNS_PORT,
    ) -> None:
        self._host_servers = host_servers
        self._rng = rng
        self._asked = 0
        self._asked_by: Counter[str] = Counter()
        """By network namespace."""
        self._port = port

    async def ask(
        self, query: bytes, question: Question, resolvers: Resolvers, *, by_tcp: bool
    ) -> bytes:
        """Returns the upstream answer, or a SERVFAIL response.

        The less capacity is free, the less one container may use: containers that query silent servers leave room for
        others.
        """
        if self._asked_by[resolvers.namespace] * FREE_PER_QUERY >= QUERIES_MAX - self._asked:
            return failure(query, ResponseCode.SERVER_FAILURE, question)
        self._asked += 1
        self._asked_by[resolvers.namespace] += 1
        try:
            answer = await self._ask_all(query, question, resolvers, by_tcp=by_tcp)
        finally:
            self._asked -= 1
            self._asked_by[resolvers.namespace] -= 1
            if not self._asked_by[resolvers.namespace]:
                del self._asked_by[resolvers.namespace]
        if answer is None:
            return failure(query, ResponseCode.SERVER_FAILURE, question)
        if not by_tcp and len(answer) > question.udp_bytes:
            return truncated(query, question)
        return query[:2] + answer[2:]

    async def _ask_all(
        self, query: bytes, question: Question, resolvers: Resolvers, *, by_tcp: bool
    ) -> bytes | None:
        """The first answer that is worth something, else the last one of all."""
        servers = resolvers.servers or self._host_servers()
        namespace = resolvers.namespace if resolvers.servers else ""
        ask = _ask_by_tcp if by_tcp else _ask_by_udp
        last: bytes | None = None
        for server in servers:
            fresh = self._rng.getrandbits(16).to_bytes(2, "big") + query[2:]
            timeout = FORWARD_SECONDS_MAX / len(servers)
            try:
                async with asyncio.timeout(timeout):
                    answer = await ask(
                        self._open(server, namespace, by_tcp=by_tcp), fresh, question
                    )
            except (OSError, TimeoutError) as error:
                _log.debug(
                    "a nameserver is not responding", extra={"server": server, "reason": error}
                )
                continue
            if code_of(answer) not in _GIVEN_UP:
                return answer
            last = answer
        return last

    def _open(self, server: str, namespace: str, *, by_tcp: bool) -> _Upstream:
        version = ipaddress.ip_address(server).version
        family = socket.AF_INET if version == 4 else socket.AF_INET6  # noqa: PLR2004 - the IP version
        kind = (socket.SOCK_STREAM if by_tcp else socket.SOCK_DGRAM) | socket.SOCK_NONBLOCK
        place = (server, self._port)
        if not namespace:
            return _Upstream(socket.socket(family, kind), place)
        with in_network_namespace_at(namespace):
            return _Upstream(socket.socket(family, kind), place)


async def _ask_by_udp(upstream: _Upstream, query: bytes, question: Question) -> bytes:
    loop = asyncio.get_running_loop()
    with upstream.socket as server:
        server.connect(upstream.server)
        server.send(query)
        for _ in range(UNRELATED_ANSWERS_MAX):
            answer = await loop.sock_recv(server, MESSAGE_BYTES_MAX)
            if answers_question(answer, query, question):
                return answer
    raise OSError(errno.EPROTO, "the answer does not match the query")


async def _ask_by_tcp(upstream: _Upstream, query: bytes, question: Question) -> bytes:
    loop = asyncio.get_running_loop()
    with upstream.socket as server:
        await loop.sock_connect(server, upstream.server)
        await loop.sock_sendall(server, _FRAME.pack(len(query)) + query)
        (length,) = _FRAME.unpack(await _receive(server, _FRAME.size))
        answer = await _receive(server, length)
    if not answers_question(answer, query, question):
        raise OSError(errno.EPROTO, "the answer does not match the query")
    return answer


async def _receive(server: socket.socket, count: int) -> bytes:
    loop = asyncio.get_running_loop()
    received = bytearray()
    while len(received) < count:
        data = await loop.sock_recv(server, count - len(received))
        if not data:
            raise OSError(errno.ECONNRESET, "the connection was closed in the middle of a response")
        received += data
    return bytes(received)
