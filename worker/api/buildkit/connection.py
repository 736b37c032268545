"""gRPC over a connection that an HTTP request has upgraded, in either direction.

```
 POST /grpc     (Upgrade: h2c)   the client calls us     ▶ serve
 POST /session  (Upgrade: h2c)   we call the client      ▶ ClientChannel
 Control/Session                 the same, inside a gRPC stream (Tunnel)
```

grpclib speaks HTTP/2; this module hands it the transport that aiohttp has accepted.
"""

import asyncio
import logging
from collections.abc import Callable, Collection
from typing import Final, cast

from aiohttp import web
from grpclib.client import Channel
from grpclib.encoding.base import StatusDetailsCodecBase
from grpclib.protocol import H2Protocol
from grpclib.server import Server, Stream
from typing_extensions import override

from common.aio.gather import run_alongside
from common.errors import InvalidInputError, UnavailableError
from common.protocol.upgrade import HijackedResponse
from worker.api.buildkit import messages_pb2 as pb

PROTOCOL: Final = "h2c"
_HEAD: Final = (
    b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: "
    + PROTOCOL.encode()
    + b"\r\n\r\n"
)
TUNNEL_BUFFER_BYTES: Final = 1024 * 1024
"""Unsent bytes from which on writers wait."""
for name in ("hpack", "h2"):  # they log each header, and secrets may be among them
    logging.getLogger(name).setLevel(logging.WARNING)


class Upgraded:
    """A transport between aiohttp, which counts it, and grpclib, which uses it."""

    def __init__(self, request: web.Request) -> None:
        """Raises InvalidInputError: the request asks for no upgrade. Raises UnavailableError: the client is gone."""
        words = {word.strip().lower() for word in request.headers.get("Connection", "").split(",")}
        if "upgrade" not in words or request.headers.get("Upgrade", "").lower() != PROTOCOL:
            raise InvalidInputError(f"this path requires an upgrade to {PROTOCOL}")
        transport = request.transport
        if transport is None or transport.is_closing():
            raise UnavailableError("the client disconnected")
        self._transport, self._before = transport, transport.get_protocol()
        self._gone = asyncio.Event()

    def begin(self, factory: Callable[[], H2Protocol]) -> H2Protocol:
        """Answers the request, and gives the transport to grpclib."""
        protocol = factory()
        self._transport.write(_HEAD)
        self._transport.set_protocol(_Watched(protocol, self._lost))
        protocol.connection_made(self._transport)
        self._transport.resume_reading()
        return protocol

    def _lost(self, error: Exception | None) -> None:
        self._gone.set()
        self._before.connection_lost(error)

    async def until_gone(self) -> web.StreamResponse:
        """Waits for the connection's end; gives what the handler returns."""
        try:
            await self._gone.wait()
        finally:
            self._transport.abort()
        return HijackedResponse()


class _Watched(asyncio.Protocol):
    """Passes all on to grpclib, and tells of the end."""

    def __init__(self, inner: H2Protocol, lost: Callable[[Exception | None], None]) -> None:
        self._inner, self._lost = inner, lost
        self.data_received = inner.data_received  # type: ignore[method-assign]
        self.pause_writing = inner.pause_writing  # type: ignore[method-assign]
        self.resume_writing = inner.resume_writing  # type: ignore[method-assign]

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._inner.connection_lost(exc)
        self._lost(exc)


class Tunnel(asyncio.Transport):
    """A connection whose bytes travel as the messages of a gRPC stream. bake opens sessions this way."""

    def __init__(self, stream: Stream[pb.Bytes, pb.Bytes]) -> None:
        super().__init__()
        self._stream = stream
        self._protocol: H2Protocol | None = None
        self._unsent, self._has_unsent = bytearray(), asyncio.Event()
        self._is_closing = False

    def begin(self, factory: Callable[[], H2Protocol]) -> H2Protocol:
        """Gives the transport to grpclib."""
        self._protocol = factory()
        self._protocol.connection_made(self)
        return self._protocol

    async def until_gone(self) -> None:
        """Moves bytes in both directions until the stream ends."""
        protocol = cast("H2Protocol", self._protocol)
        try:
            async with run_alongside(self._send(protocol)):
                while (message := await self._stream.recv_message()) and not self._is_closing:
                    protocol.data_received(message.data)
                    if len(self._unsent) > 16 * TUNNEL_BUFFER_BYTES:
                        raise UnavailableError("the client stopped reading from its session")
        finally:
            self._is_closing = True
            protocol.connection_lost(None)

    async def _send(self, protocol: H2Protocol) -> None:
        while await self._has_unsent.wait():
            data = bytes(self._unsent[:TUNNEL_BUFFER_BYTES])
            del self._unsent[:TUNNEL_BUFFER_BYTES]
            if not self._unsent:
                self._has_unsent.clear()
            await self._stream.send_message(pb.Bytes(data=data))
            if len(self._unsent) < TUNNEL_BUFFER_BYTES and not self._is_closing:
                protocol.resume_writing()

    @override
    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._unsent += data
        self._has_unsent.set()
        if self._protocol is not None and len(self._unsent) >= TUNNEL_BUFFER_BYTES:
            self._protocol.pause_writing()

    @override
    def is_closing(self) -> bool:
        return self._is_closing

    @override
    def close(self) -> None:
        self._is_closing = True


async def serve(
    request: web.Request, services: Collection[object], details: StatusDetailsCodecBase
) -> web.StreamResponse:
    """Answers the client's calls until it disconnects; those under way are cancelled then."""
    server = Server(cast(list, services), status_details_codec=details)  # type: ignore[type-arg]
    upgraded = Upgraded(request)
    upgraded.begin(server._protocol_factory)  # noqa: SLF001 - it would listen on a socket of its own
    return await upgraded.until_gone()


class ClientChannel(Channel):
    """A channel to a client that offers its services."""

    def __init__(self, connection: Upgraded | Tunnel) -> None:
        super().__init__("client", 0)
        self._connection = connection

    @override
    async def _create_connection(self) -> H2Protocol:
        return self._connection.begin(self._protocol_factory)
