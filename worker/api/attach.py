"""Handlers of ``…/attach`` and ``…/attach/ws``: connect a client to the streams of a container's first process."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, closing
from dataclasses import dataclass
from typing import Final

from aiohttp import WSMsgType, web

from common.engine_api.application import requested_version
from common.engine_api.detach_keys import detach_sequence
from common.engine_api.hijack import hijack, hijacked_response
from common.engine_api.http import flag
from common.engine_api.logs import MULTIPLEXED_STREAM, RAW_STREAM, STDERR, STDOUT, frame
from common.errors import InvalidInputError
from worker.api.pump import Client, EndReason, StreamPlan, copy_streams
from worker.containers.engine import LocalEngine
from worker.containers.interfaces import Streams
from worker.containers.logs import LogQuery
from worker.containers.record import Container

MULTIPLEXED_TYPE_SINCE: Final = (1, 42)


@dataclass(frozen=True, slots=True, kw_only=True)
class AttachOptions:
    """Query parameters of an attach request."""

    logs: bool
    stream: bool
    stdin: bool
    stdout: bool
    stderr: bool
    detach_keys: bytes

    @classmethod
    def of(cls, request: web.Request) -> "AttachOptions":
        """Parses the query string.

        Raises:
            InvalidInputError: a value that cannot be.
        """
        given = {
            name: flag(request, name) for name in ("logs", "stream", "stdin", "stdout", "stderr")
        }
        return cls(**given, detach_keys=detach_sequence(request.query.get("detachKeys", "")))


def stream_type(request: web.Request, *, tty: bool) -> str:
    """The content type of a streaming response, by API version."""
    is_told = not tty and requested_version(request) >= MULTIPLEXED_TYPE_SINCE
    return MULTIPLEXED_STREAM if is_told else RAW_STREAM


class Attach:
    """Handlers of ``…/attach`` and ``…/attach/ws``."""

    def __init__(self, engine: LocalEngine) -> None:
        self._engine = engine

    async def attach(self, request: web.Request) -> web.StreamResponse:
        """``POST /containers/{id}/attach``."""
        container = self._engine.find(request.match_info["id"])
        options = AttachOptions.of(request)
        async with self._attached(container, options) as streams:
            tty = container.config.spec.tty
            client = hijack(request, content_type=stream_type(request, tty=tty))
            try:
                await self._serve(client, container, options, streams, framed=not tty)
                await client.end()
            finally:
                client.abort()
        return hijacked_response()

    async def attach_web_socket(self, request: web.Request) -> web.StreamResponse:
        """``GET /containers/{id}/attach/ws``: the same over a web socket, and never with headers."""
        container = self._engine.find(request.match_info["id"])
        options = AttachOptions.of(request)
        if not any((options.stdin, options.stdout, options.stderr)):
            raise InvalidInputError("Bad parameters: you must choose at least one stream")
        async with self._attached(container, options) as streams:
            client = WebSocketClient(reads=options.stdin)
            async with client.listening(request):
                await self._serve(client, container, options, streams, framed=False)
        return client.socket

    @asynccontextmanager
    async def _attached(
        self, container: Container, options: AttachOptions
    ) -> AsyncIterator[Streams | None]:
        """Attaches before the response is sent, so that no output is missed."""
        if not options.stream:
            yield None
            return
        streams = await self._engine.attach(
            container.id,
            with_input=options.stdin,
            with_output=options.stdout or options.stderr,
        )
        with closing(streams):
            yield streams

    async def _serve(
        self,
        client: Client,
        container: Container,
        options: AttachOptions,
        streams: Streams | None,
        *,
        framed: bool,
    ) -> None:
        try:
            if options.logs:
                await self._replay(client, container, options, framed=framed)
        except ConnectionResetError:
            return
        if streams is None:
            return
        tty = container.config.spec.tty
        plan = StreamPlan(
            stdin=options.stdin and container.config.spec.open_stdin,
            stdout=options.stdout,
            stderr=options.stderr,
            framed=framed,
            closes_input=container.config.host.stdin_once and not tty,
            detach_keys=options.detach_keys if tty else b"",
        )
        if await copy_streams(client, streams, plan) is EndReason.DETACHED:
            self._engine.detached(container.id)

    async def _replay(
        self, client: Client, container: Container, options: AttachOptions, *, framed: bool
    ) -> None:
        """Sends the output so far, from the log."""
        query = LogQuery(stdout=options.stdout, stderr=options.stderr)
        numbers = {"stdout": STDOUT, "stderr": STDERR}
        async with aclosing(self._engine.logs(container.id, query)) as records:
            async for record in records:
                data = record.data
                await client.write(frame(numbers[record.stream], data) if framed else data)


MESSAGE_BYTES_MAX: Final = 1024 * 1024
"""Of one message of a client's input."""
MESSAGES_MAX: Final = 4
"""That wait for the process."""
BEAT_SECONDS: Final = 30.0
"""How often a browser is asked whether it is still there."""
CLOSE_SECONDS: Final = 5.0


class WebSocketClient:
    """Implements ``worker.api.pump.Client``."""

    def __init__(self, *, reads: bool) -> None:
        self.socket = web.WebSocketResponse(
            heartbeat=BEAT_SECONDS,
            max_msg_size=MESSAGE_BYTES_MAX,
            timeout=CLOSE_SECONDS,
            compress=False,
        )
        self._reads = reads
        self._inbox: asyncio.Queue[bytes] = asyncio.Queue(MESSAGES_MAX)
        self._gone = asyncio.Event()

    @asynccontextmanager
    async def listening(self, request: web.Request) -> AsyncIterator[None]:
        """Accepts the web socket, reads messages during the context, then closes it."""
        await self.socket.prepare(request)
        listener = asyncio.get_running_loop().create_task(self._listen())
        try:
            yield
        finally:
            listener.cancel()
            await asyncio.wait((listener,))
            await self.socket.close()

    async def _listen(self) -> None:
        try:
            while data := _content(await self.socket.receive()):
                if self._reads:
                    await self._inbox.put(data)
        finally:
            self._gone.set()

    async def read(self) -> bytes:
        """The client's next message; b"" after it has disconnected."""
        if not self._inbox.empty():
            return self._inbox.get_nowait()
        loop = asyncio.get_running_loop()
        waits = [loop.create_task(self._inbox.get()), loop.create_task(self._gone.wait())]
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()
        taken = waits[0]
        if taken.done() and not taken.cancelled() and isinstance(data := taken.result(), bytes):
            return data
        return b""

    async def write(self, data: bytes) -> None:
        """Sends a message.

        Raises:
            ConnectionResetError: it is gone.
        """
        if self._gone.is_set():
            raise ConnectionResetError("the client disconnected")
        await self.socket.send_bytes(data)

    async def until_gone(self) -> None:
        """Waits for the disconnection."""
        await self._gone.wait()


def _content(message: object) -> bytes:
    """The content of a message; b"" for one that closes the connection."""
    kind, data = getattr(message, "type", None), getattr(message, "data", b"")
    if kind is WSMsgType.TEXT:
        return str(data).encode()
    return bytes(data) if kind is WSMsgType.BINARY else b""
