"""Lets managers reach this node's API: on ``DialBack`` it opens a byte stream to the leader and forwards it."""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Never

from cli.swarmd.local_api import Connection
from common.access.caller import Caller
from common.access.tunnel import read_preamble
from common.errors import SwarmdError
from common.protocol.byte_stream import ByteStream
from common.protocol.messages import DialBack

CALLS_MAX: Final = 64
"""Tunnels open at the same time."""
READ_BYTES: Final = 64 * 1024
_log = logging.getLogger(__name__)


class NodeTunnel:
    """Opens tunnels while ``run`` runs."""

    def __init__(
        self,
        dial_back: Callable[[str], Awaitable[ByteStream]],
        connect: Callable[[Caller | None], Awaitable[Connection]],
    ) -> None:
        """``dial_back`` opens the byte stream to the leader, ``connect`` a connection to this node's API."""
        self._dial_back, self._connect = dial_back, connect
        self._calls: deque[str] = deque()
        self._count = 0
        self._queued = asyncio.Event()

    def on_dial_back(self, call: DialBack) -> None:
        """Queues a manager's request for a tunnel. Beyond ``CALLS_MAX`` it is dropped, and times out there."""
        if self._count >= CALLS_MAX:
            _log.warning(
                "dropped a tunnel request from a manager: %d tunnels are already open", self._count
            )
            return
        self._count += 1
        self._calls.append(call.request_id)
        self._queued.set()

    async def run(self) -> Never:
        """Opens the requested tunnels, until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                await self._queued.wait()
                self._queued.clear()
                while self._calls:
                    group.create_task(self._answer(self._calls.popleft()))
        raise AssertionError("it runs until it is cancelled")

    async def _answer(self, call_id: str) -> None:
        try:
            await self.serve(await self._dial_back(call_id))
        except (SwarmdError, OSError) as error:
            _log.warning("cannot open a tunnel to a manager: %s", error)
        finally:
            self._count -= 1

    async def serve(self, stream: ByteStream) -> None:
        """Copies bytes between a stream and a new connection to this node's API, with the rights of its preamble."""
        try:
            caller, start = await read_preamble(stream)
            reader, writer = await self._connect(caller)
        except SwarmdError as error:
            _log.warning("cannot connect a tunnel to this node's API: %s", error)
            stream.close()
            return
        except asyncio.CancelledError:
            stream.close()
            raise
        try:
            writer.write(start)
            async with asyncio.TaskGroup() as group:
                requests = group.create_task(_copy_requests(stream, writer))
                await _copy_responses(reader, stream)
                requests.cancel()
        except* (SwarmdError, OSError):
            pass  # one side has closed: close the other
        finally:
            stream.close()
            writer.close()


async def _copy_requests(stream: ByteStream, writer: asyncio.StreamWriter) -> None:
    """If the API stops reading, its response must still be copied: errors are ignored here."""
    with suppress(OSError):
        while piece := await stream.read():
            writer.write(piece)
            await writer.drain()
        writer.write_eof()


async def _copy_responses(reader: asyncio.StreamReader, stream: ByteStream) -> None:
    while piece := await reader.read(READ_BYTES):
        await stream.write(piece)
    await stream.end()
