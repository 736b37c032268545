"""The API's listeners: unix sockets, and TCP with mutual TLS."""

import asyncio
import logging
import os
import socket
import ssl
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path
from types import MappingProxyType, TracebackType
from typing import Self
from weakref import WeakSet

from aiohttp import web

from cli.swarmd.local_api import LocalApi, api_runner
from cli.swarmd.options import Options
from common.aio.background import BackgroundTasks
from common.errors import brief_os_errors
from common.protocol.acceptor import (
    AcceptBounds,
    Acceptor,
    bound_tcp,
    start_listening,
)

SOCKET_MODE = 0o660
CONNECTIONS_MAX = 512
"""Concurrent connections of each listener, so that remote clients cannot lock out the socket."""
HANDSHAKES_MAX = 64
"""Concurrent TLS handshakes per listener."""
HANDSHAKES_PER_CLIENT_MAX = 32
HANDSHAKE_SECONDS = 10.0

log = logging.getLogger("swarmd.api")


class Listeners:
    """All addresses at which one application answers. An async context; leaving it ends every connection."""

    def __init__(
        self,
        application: web.Application,
        options: Options,
        local: LocalApi,
        given: Mapping[Path, socket.socket] = MappingProxyType({}),
    ) -> None:
        """``given`` are unix sockets that the service manager has bound: they are served, too, and their files stay."""
        self._options, self._local = options, local
        self._given = {path: one for path, one in given.items() if path.exists()}
        self._runner = api_runner(application)
        self._background = BackgroundTasks()
        self._bound: list[tuple[str, socket.socket]] = []

    async def __aenter__(self) -> Self:
        """Listens on all addresses; on none if one fails.

        Raises:
            SystemFailureError: an address is in use or unavailable.
        """
        await self._background.open()
        try:
            await self._runner.setup()
            self._local.server = self._runner.server
            for address in all_addresses(self._options.listeners, self._given):
                self._listen(address)
        except BaseException as error:
            await self._close(error)
            raise
        return self

    async def __aexit__(
        self,
        _kind: type[BaseException] | None,
        error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        """Takes no more requests; those under way get ``SHUTDOWN_SECONDS``."""
        await self._close(error)

    async def _close(self, error: BaseException | None) -> None:
        try:
            await self._background.close(error)
        finally:
            self._unbind()
            await asyncio.gather(self._local.close(), self._runner.cleanup())

    def _unbind(self) -> None:
        for address, bound in self._bound:
            bound.close()
            path = Path(address.removeprefix("unix://"))
            if address.startswith("unix://") and path not in self._given:
                path.unlink(missing_ok=True)
        self._bound.clear()

    def _listen(self, address: str) -> None:
        scheme, _, rest = address.partition("://")
        context: Callable[[], ssl.SSLContext] | None = None
        with brief_os_errors(f"cannot listen on {address}"):
            if scheme == "unix":
                path = Path(rest)
                bound = self._given[path] if path in self._given else _bound_unix(path)
            else:
                made = _tls(self._options)
                context = lambda: made  # noqa: E731 - it does not change while swarmd runs
                bound = bound_tcp(rest)
            self._bound.append((address, bound))
            start_listening(bound)
        connections = _Connections(self._runner.running_server)
        bounds = AcceptBounds(
            connections_max=CONNECTIONS_MAX,
            handshakes_max=HANDSHAKES_MAX,
            handshakes_per_address_max=HANDSHAKES_PER_CLIENT_MAX,
            handshake_seconds=HANDSHAKE_SECONDS,
        )
        acceptor = Acceptor(connections.new, connections.count, bounds, log)
        self._background.spawn(acceptor.run(bound, context, self._background))


class _Connections:
    """Creates and counts the connections of one listener."""

    def __init__(self, server: web.Server) -> None:
        self._server = server
        self._created: WeakSet[web.RequestHandler] = WeakSet()

    def new(self) -> web.RequestHandler:
        """The protocol of a new connection."""
        protocol = self._server()
        self._created.add(protocol)
        return protocol

    def count(self) -> int:
        """The number of open connections; below the limit, an upper bound."""
        if len(self._created) >= CONNECTIONS_MAX:
            self._created.intersection_update(self._server.connections)
        return len(self._created)


def all_addresses(wanted: Iterable[str], given: Collection[Path]) -> list[str]:
    """Where to listen: as the settings say, and on every socket that the service manager has bound, each once."""
    addresses = [f"unix://{path}" for path in given]
    paths = {path.resolve() for path in given}
    for address in wanted:
        scheme, _, rest = address.partition("://")
        if scheme != "unix" or Path(rest).resolve() not in paths:
            addresses.append(address)
    return addresses


def _bound_unix(path: Path) -> socket.socket:
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o711)
    path.unlink(missing_ok=True)  # we hold the lock of exec-root: whoever made it is gone
    server = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    before = os.umask(0o777 & ~SOCKET_MODE)
    try:
        server.bind(str(path))
    except OSError:
        server.close()
        raise
    finally:
        os.umask(before)
    return server


def _tls(options: Options) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(options.tlscert, options.tlskey)
    context.load_verify_locations(options.tlscacert)
    return context
