"""Accepts connections with limits: open connections, concurrent TLS handshakes, and their duration."""

import asyncio
import logging
import select
import socket
import ssl
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final, Never

from common.aio.background import BackgroundTasks
from common.aio.readable import until_readable
from common.system.lag import NORMAL_SECONDS

SEGMENT_BYTES_MAX: Final = 1220
"""Fits a path MTU of 1,280, in both directions. On a narrow path without ICMP, a full segment stalls each handshake."""
_IP_FREEBIND = 15
BACKLOG: Final = 1024
"""The listen(2) backlog: thousands of agents dial a new leader at once, and a dropped SYN is retried only after a
second."""
ACCEPT_PAUSE_SECONDS: Final = 0.5
"""Pause after accept(2) failed, for lack of file descriptors or memory."""
TLS_SHUTDOWN_SECONDS: Final = 2.0
HANDSHAKES_PER_TURN_MIN: Final = 8
HANDSHAKES_PER_TURN_MAX: Final = 32
"""Handshakes that start in one turn of the event loop; established connections are served between the turns."""
ABANDONED_COST: Final = 1 / 32
"""The share of a handshake that closing an abandoned connection counts for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AcceptBounds:
    """Limits of an acceptor."""

    connections_max: int
    """Open connections; further ones are closed at once."""
    handshakes_max: int
    """Concurrent handshakes; further connections wait in the kernel's backlog."""
    handshakes_per_address_max: int
    """Concurrent handshakes per client address; further ones are closed."""
    handshake_seconds: float
    """Timeout of a TLS handshake."""


class Acceptor:
    """Accepts the connections of one listening socket for an aiohttp server (or any factory of protocols)."""

    def __init__(
        self,
        make_protocol: Callable[[], asyncio.Protocol],
        count_open: Callable[[], int],
        bounds: AcceptBounds,
        log: logging.Logger,
        *,
        admit: Callable[[asyncio.Transport], bool] | None = None,
    ) -> None:
        """``count_open`` returns the number of open connections; ``admit`` checks each one after its handshake."""
        self._make_protocol, self._count_open = make_protocol, count_open
        self._bounds, self._log, self._admit = bounds, log, admit
        self._handshakes: Counter[str] = Counter()
        self._pending: set[socket.socket] = set()
        """Accepted connections whose handshake has not started."""

    async def run(
        self,
        bound: socket.socket,
        context: Callable[[], ssl.SSLContext] | None,
        background: BackgroundTasks,
    ) -> Never:
        """Accepts until cancelled; handshakes run in ``background``. ``context`` is called for each connection."""
        handshake_slots = asyncio.Semaphore(self._bounds.handshakes_max)
        left: float = HANDSHAKES_PER_TURN_MIN
        while True:
            if left <= 0:
                left = await _next_turn()
            await handshake_slots.acquire()
            try:
                connection, address = bound.accept()
            except BlockingIOError:
                # Wait only when the backlog is empty: a busy loop accepts pending connections together.
                handshake_slots.release()
                await until_readable(bound)
                continue
            except OSError as error:
                handshake_slots.release()
                self._log.warning("cannot accept a connection", extra={"reason": error.strerror})
                await asyncio.sleep(ACCEPT_PAUSE_SECONDS)
                continue
            if context is not None:
                is_abandoned = _has_hung_up(connection)
                left -= ABANDONED_COST if is_abandoned else 1
                if is_abandoned:
                    handshake_slots.release()
                    connection.close()
                    continue
            connection.setblocking(False)  # noqa: FBT003 - as the socket has it
            host = str(address[0]) if isinstance(address, tuple) else ""
            self._pending.add(connection)
            handshake = background.spawn(
                self._admit_connection(connection, host, context() if context is not None else None)
            )
            handshake.add_done_callback(partial(self._finish, connection, handshake_slots))

    def _finish(
        self,
        connection: socket.socket,
        handshake_slots: asyncio.Semaphore,
        _done: asyncio.Task[None],
    ) -> None:
        handshake_slots.release()
        if connection in self._pending:  # cancelled before the handshake started
            self._pending.discard(connection)
            connection.close()

    async def _admit_connection(
        self, connection: socket.socket, host: str, context: ssl.SSLContext | None
    ) -> None:
        self._pending.discard(connection)
        if self._count_open() >= self._bounds.connections_max:
            most = self._bounds.connections_max
            self._log.warning("too many connections: closed one", extra={"most": most})
            connection.close()
            return
        if host and self._handshakes[host] >= self._bounds.handshakes_per_address_max:
            connection.close()
            return
        self._handshakes[host] += 1
        try:
            await self._handshake(connection, context)
        except OSError as error:
            self._log.info("TLS handshake failed", extra={"reason": error, "client": host})
            connection.close()
        finally:
            self._handshakes[host] -= 1
            if not self._handshakes[host]:
                del self._handshakes[host]

    async def _handshake(self, connection: socket.socket, context: ssl.SSLContext | None) -> None:
        is_tls = context is not None
        transport, _ = await asyncio.get_running_loop().connect_accepted_socket(
            self._make_protocol,
            connection,
            ssl=context,
            ssl_handshake_timeout=self._bounds.handshake_seconds if is_tls else None,
            ssl_shutdown_timeout=TLS_SHUTDOWN_SECONDS if is_tls else None,
        )
        if self._admit is not None and not self._admit(transport):
            transport.abort()


async def _next_turn() -> int:
    """Lets other work run; returns how many handshakes may start next: few if the event loop lags."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    await asyncio.sleep(0)
    is_lagging = loop.time() - began > NORMAL_SECONDS
    return HANDSHAKES_PER_TURN_MIN if is_lagging else HANDSHAKES_PER_TURN_MAX


def _has_hung_up(connection: socket.socket) -> bool:
    """Whether the client gave up while it waited in the backlog. Its hello is still there, and costly to answer."""
    poll = select.poll()
    poll.register(connection, select.POLLRDHUP)
    return bool(poll.poll(0))


def bound_tcp(address: str, *, may_be_missing: bool = False) -> socket.socket:
    """Binds a socket to ``host:port`` without listening.

    With ``may_be_missing`` the host need not have the address yet.

    Raises:
        OSError: the address is in use or unavailable.
    """
    host, _, port = address.rpartition(":")
    found = socket.getaddrinfo(
        host.strip("[]"), int(port), type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    family, kind, protocol, _, place = found[0]
    server = socket.socket(family, kind, protocol)
    try:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES_MAX)
        if may_be_missing:
            server.setsockopt(socket.SOL_IP, _IP_FREEBIND, 1)
        server.bind(place)
    except OSError:
        server.close()
        raise
    return server


def start_listening(bound: socket.socket) -> None:
    """Starts to listen on a bound socket.

    Raises:
        OSError: the address is in use.
    """
    bound.settimeout(0)
    bound.listen(BACKLOG)
