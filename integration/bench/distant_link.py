"""A TCP relay on loopback that puts a client at a distance from a unix socket, and counts its requests."""

import asyncio
import re
from collections.abc import Callable
from contextlib import closing, suppress

_REQUEST_LINE = re.compile(rb"[A-Z]+ /\S* HTTP/1\.1\r\n")


class DistantLink:
    """Delays each direction by half a round trip, and each new connection by a whole one for its TCP handshake."""

    def __init__(self, socket_path: str, round_trip_seconds: float) -> None:
        self._socket_path, self._round_trip_seconds = socket_path, round_trip_seconds
        self.requests = 0
        self.round_trips = 0
        """The longest chain of handshakes and requests, each of which began after the previous one had ended."""

    async def relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serves one connection of the client."""
        depth = self.round_trips + 1

        def on_request(data: bytes) -> None:
            nonlocal depth
            if _REQUEST_LINE.match(data):
                self.requests += 1
                depth = max(depth, self.round_trips) + 1

        def on_response(_data: bytes) -> None:
            self.round_trips = max(self.round_trips, depth)

        await asyncio.sleep(self._round_trip_seconds)
        responses, requests = await asyncio.open_unix_connection(self._socket_path)
        await asyncio.gather(
            self._copy(reader, requests, on_request), self._copy(responses, writer, on_response)
        )

    async def _copy(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        count: Callable[[bytes], None],
    ) -> None:
        delay, loop = self._round_trip_seconds / 2, asyncio.get_running_loop()
        with closing(writer):
            with suppress(ConnectionError):  # either side may close with data unread
                while data := await reader.read(1 << 20):
                    count(data)
                    loop.call_later(delay, writer.write, data)
            await asyncio.sleep(delay)
