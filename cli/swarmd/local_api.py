"""This node's own API, for the parts of the daemon that start before it: tunnels and the API port."""

import asyncio
import socket
from typing import TYPE_CHECKING, Final

from aiohttp import web
from aiohttp.typedefs import Handler

from common.access.caller import Caller
from common.access.permissions import CALLER
from common.errors import UnavailableError
from common.protocol.http_server import HttpServer

if TYPE_CHECKING:
    from cli.swarmd.applications import Applications

SHUTDOWN_SECONDS: Final = 2.0
"""How long pending requests may take when swarmd stops; endless streams are closed after it."""
KEEPALIVE_SECONDS: Final = 75.0
"""Timeout for the headers of a connection's first or next request."""
MAX_LINE_BYTES: Final = 1024 * 1024
"""Size limit of the request line, as in Go. dockerode repeats the body in the query."""
MAX_HEADER_BYTES: Final = 64 * 1024
"""Size limit of each header."""
MAX_HEADERS: Final = 128

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def api_runner(application: web.Application) -> HttpServer:
    """The runner of an application of the API, with the limits of a request's head."""
    return HttpServer(
        application,
        keepalive_seconds=KEEPALIVE_SECONDS,
        shutdown_seconds=SHUTDOWN_SECONDS,
        header_bytes_max=MAX_HEADER_BYTES,
        headers_max=MAX_HEADERS,
        line_bytes_max=MAX_LINE_BYTES,
    )


class LocalApi:
    """Connects to the API while it is served."""

    def __init__(self) -> None:
        self.server: web.Server | None = None
        """The aiohttp server; None while the API is not served."""
        self._applications: asyncio.Future[Applications] | None = None
        self._restricted: HttpServer | None = None
        self._starting = asyncio.Lock()
        self._callers: dict[web.RequestHandler, Caller] = {}

    @property
    def applications(self) -> "asyncio.Future[Applications]":
        """Done once the daemon has created the handlers. Shield it when you wait for it."""
        if self._applications is None:
            self._applications = asyncio.get_running_loop().create_future()
        return self._applications

    async def connect(self, caller: Caller | None = None) -> Connection:
        """Opens a connection with the rights of a caller; without one it is equivalent to the unix socket.

        Raises:
            UnavailableError: the API is not served.
        """
        if self.server is None:
            raise UnavailableError("the API of this node is not ready yet")
        server = self.server if caller is None else await self._restricted_server()
        ours, theirs = socket.socketpair()
        for end in (ours, theirs):
            end.setblocking(False)  # noqa: FBT003 - the signature is Python's
        loop = asyncio.get_running_loop()
        try:
            _, protocol = await loop.connect_accepted_socket(server, theirs)
            if caller is not None:
                still_open = {one: known for one, known in self._callers.items() if one.transport}
                self._callers = {**still_open, protocol: caller}
            return await asyncio.open_unix_connection(sock=ours)
        except BaseException:
            ours.close()
            theirs.close()
            raise

    async def close(self) -> None:
        """Refuses new connections, and ends those of callers."""
        self.server = None
        if self._restricted is not None:
            await self._restricted.cleanup()

    async def _restricted_server(self) -> web.Server:
        @web.middleware
        async def identify(request: web.Request, handler: Handler) -> web.StreamResponse:
            request[CALLER] = self._callers[request.protocol]
            return await handler(request)

        async with self._starting:
            if self._restricted is None:
                runner = api_runner(self.applications.result().for_tunnels(identify))
                await runner.setup()
                self._restricted = runner
        return self._restricted.running_server
