"""The real swarmctl against the real API handlers, in one thread and in virtual time.

swarmctl is synchronous, so the event loop turns only while it waits: for a response, or in a sleep.
"""

import asyncio
import contextlib
import io
import json
import math
import threading

import pytest
from aiohttp import web

from cli.swarmctl.compose import clone, release
from cli.swarmctl.main import main
from common.engine_client import client
from common.system.stopwatch import Stopwatch
from tests.support.fake_clock import _settle_until_idle

COMMAND_SECONDS_MAX = 120
"""Then the user presses Ctrl-C."""


KILLED = -9


class _Killed(BaseException):
    """From now on, the command can neither send nor wait."""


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


def _encoded(method, path, body=None):
    data = json.dumps(body or {})
    head = f"{method} /v1.43{path} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n"
    head += f"Content-Type: application/json\r\nContent-Length: {len(data)}\r\n\r\n"
    return (head + data).encode()


class VirtualSwarmctl:
    def __init__(self, loop, clock, server: web.Server, monkeypatch):
        self._loop, self._clock, self._server = loop, clock, server
        self._deadline = 0.0
        self._requests_left, self._act_at, self._then = math.inf, math.inf, None
        self._is_killed = False
        self._lock = threading.Lock()  # some commands ask all nodes from a thread pool
        connect = lambda *_: client._Connection(_Socket(self._exchange))  # noqa: E731
        monkeypatch.setattr(client, "_unix_connection", connect)
        monkeypatch.setattr(Stopwatch, "read", lambda _: clock.now())
        monkeypatch.setattr(Stopwatch, "sleep", lambda _, seconds: self._sleep(seconds))
        self._leases, self._renewed_at = {}, 0.0
        for module in (release, clone):  # its thread would follow the real time
            monkeypatch.setattr(
                module, "renew_lease", lambda _, path, stop: self._leases.update({path: stop})
            )
        monkeypatch.setattr("sys.stdin", io.StringIO())

    def __call__(self, *words):
        self._deadline, output = self._clock.now() + COMMAND_SECONDS_MAX, io.StringIO()
        with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
            try:
                main(["-H", "unix:///simulated", *words])
            except SystemExit as end:
                return end.code, output.getvalue()
            except _Killed:
                return KILLED, output.getvalue()
            finally:
                self._requests_left, self._act_at, self._is_killed = math.inf, math.inf, False
                self._leases.clear()
        raise AssertionError("swarmctl has not exited")

    def after_requests(self, count, act):
        """Acts in the middle of the next command, if that sends more than so many requests."""
        self._requests_left, self._then = count, act

    def after_seconds(self, seconds, act):
        """Acts in the middle of the next command, if that still waits after this time."""
        self._act_at, self._then = self._clock.now() + seconds, act

    @contextlib.contextmanager
    def second_client(self):
        """Gives another swarmctl. A running command of this one is suspended meanwhile."""
        began = self._clock.now()
        with pytest.MonkeyPatch.context() as monkeypatch:
            yield VirtualSwarmctl(self._loop, self._clock, self._server, monkeypatch)
        self._deadline += self._clock.now() - began

    def kill(self):
        self._is_killed = True

    def request(self, method, path, body=None):
        """The status code of a request as Docker's clients send it."""
        self._deadline = self._clock.now() + COMMAND_SECONDS_MAX
        return int(self._exchange(_encoded(method, path, body)).split()[1])

    def _renew_leases(self):
        if self._clock.now() >= self._renewed_at + release.RENEW_SECONDS:
            self._renewed_at = self._clock.now()
            for path in [path for path, stop in self._leases.items() if not stop.is_set()]:
                self._serve(_encoded("POST", f"{path}/renew"))

    def _sleep(self, seconds):
        if self._is_killed:
            raise _Killed
        self._loop.run_until_complete(self._clock.advance(seconds))
        self._act_if_due()
        self._renew_leases()
        self._interrupt_if_late()

    def _act_if_due(self):
        if self._clock.now() >= self._act_at:
            self._act_at = math.inf
            self._then()
            if self._is_killed:
                raise _Killed

    def _interrupt_if_late(self):
        if self._clock.now() > self._deadline:
            self._deadline += COMMAND_SECONDS_MAX
            raise KeyboardInterrupt

    def _exchange(self, request):
        with self._lock:
            self._requests_left -= 1
            if self._requests_left == -1:
                self._then()
            if self._is_killed:
                raise _Killed
            response = self._serve(request)
        self._interrupt_if_late()
        return response

    def _serve(self, request):
        run, transport = self._loop.run_until_complete, _Transport()
        protocol = run(self._send(request, transport))
        try:
            while self._is_waiting(transport):
                run(self._await_response(transport))
                self._act_if_due()
                self._renew_leases()
        finally:
            protocol.connection_lost(None)
        return bytes(transport.written)

    def _is_waiting(self, transport):
        return not transport.is_closing() and self._clock.now() <= self._deadline

    async def _send(self, request, transport):
        protocol = self._server()
        protocol.connection_made(transport)
        protocol.data_received(request)
        await _settle_until_idle()
        return protocol

    async def _await_response(self, transport):
        clock, until = self._clock, min(self._act_at, self._renewed_at + release.RENEW_SECONDS)
        while self._is_waiting(transport) and clock.now() < until:
            await clock.advance(min(clock.next_at, until) - clock.now())
