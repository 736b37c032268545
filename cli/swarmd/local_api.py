"""In-process connections to this node's own API, used by tunnels from other managers."""

import asyncio
import socket

from aiohttp import web

from common.errors import UnavailableError

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class LocalApi:
    """Connects to the API while it is served."""

    def __init__(self) -> None:
        self.server: web.Server | None = None
        """The aiohttp server; None while the API is not served."""

    async def connect(self) -> Connection:
        """Opens a connection, equivalent to one on the unix socket.

        Raises:
            UnavailableError: the API is not served.
        """
        if self.server is None:
            raise UnavailableError("the API of this node is not ready yet")
        ours, theirs = socket.socketpair()
        for end in (ours, theirs):
            end.setblocking(False)  # noqa: FBT003 - the signature is Python's
        loop = asyncio.get_running_loop()
        try:
            await loop.connect_accepted_socket(self.server, theirs)
            return await asyncio.open_unix_connection(sock=ours)
        except BaseException:
            ours.close()
            theirs.close()
            raise
