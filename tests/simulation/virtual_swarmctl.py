"""The real swarmctl against the real API handlers, in one thread and in virtual time.

swarmctl is synchronous, so the event loop turns only while it waits: for a response, or in a sleep.
"""

import asyncio
import contextlib
import io
import json
import threading

from aiohttp import web

from cli.swarmctl.compose.release import Release
from cli.swarmctl.main import main
from common.engine_client import client
from common.system.stopwatch import Stopwatch
from tests.support.fake_clock import _settle_until_idle

COMMAND_SECONDS_MAX = 120
"""Then the user presses Ctrl-C."""


class _Transport(asyncio.Transport):
    """The server's end of a connection."""

    def __init__(self):
        super().__init__()
        self.written, self._is_closed = bytearray(), False

    def write(self, data):
        self.written += data

    def close(self):
        self._is_closed = True

    def is_closing(self):
        return self._is_closed


class _Socket:
    """The client's end. The whole response arrives at the first read."""

    def __init__(self, exchange):
        self._exchange, self._request, self._response = exchange, b"", None

    def sendall(self, data):
        self._request += data

    def recv(self, size):
        self._response = self._response or io.BytesIO(self._exchange(self._request))
        return self._response.read(size)

    def settimeout(self, _seconds):
        """``COMMAND_SECONDS_MAX`` bounds all waits."""

    def close(self):
        """It holds nothing."""


class VirtualSwarmctl:
    def __init__(self, loop, clock, server: web.Server, monkeypatch):
        self._loop, self._clock, self._server = loop, clock, server
        self._deadline = 0.0
        self._lock = threading.Lock()  # some commands ask all nodes from a thread pool
        connect = lambda *_: client._Connection(_Socket(self._exchange))  # noqa: E731
        monkeypatch.setattr(client, "_unix_connection", connect)
        monkeypatch.setattr(Stopwatch, "read", lambda _: clock.now())
        monkeypatch.setattr(Stopwatch, "sleep", lambda _, seconds: self._sleep(seconds))
        # Its thread follows the real time. A detached deploy is over before it is due.
        monkeypatch.setattr(Release, "keep_alive", lambda _: None)
        monkeypatch.setattr("sys.stdin", io.StringIO())

    def __call__(self, *words):
        self._deadline, output = self._clock.now() + COMMAND_SECONDS_MAX, io.StringIO()
        with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
            try:
                main(["-H", "unix:///simulated", *words])
            except SystemExit as end:
                return end.code, output.getvalue()
        raise AssertionError("swarmctl has not exited")

    def request(self, method, path, body=None):
        """The status code of a request as Docker's clients send it."""
        self._deadline, data = self._clock.now() + COMMAND_SECONDS_MAX, json.dumps(body or {})
        head = f"{method} /v1.43{path} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n"
        head += f"Content-Type: application/json\r\nContent-Length: {len(data)}\r\n\r\n"
        return int(self._exchange((head + data).encode()).split()[1])

    def _sleep(self, seconds):
        self._loop.run_until_complete(self._clock.advance(seconds))
        self._interrupt_if_late()

    def _interrupt_if_late(self):
        if self._clock.now() > self._deadline:
            self._deadline += COMMAND_SECONDS_MAX
            raise KeyboardInterrupt

    def _exchange(self, request):
        with self._lock:
            response = self._loop.run_until_complete(self._serve(request))
        self._interrupt_if_late()
        return response

    async def _serve(self, request):
        protocol, transport = self._server(), _Transport()
        protocol.connection_made(transport)
        protocol.data_received(request)
        await _settle_until_idle()
        while not transport.is_closing() and self._clock.now() <= self._deadline:
            await self._clock.advance(self._clock.next_at - self._clock.now())
        protocol.connection_lost(None)
        return bytes(transport.written)
