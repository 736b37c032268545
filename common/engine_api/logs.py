"""Log responses of containers, tasks and services, in Docker's multiplexed stream format."""

import re
import struct
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Self
from urllib.parse import quote_plus

from aiohttp import web

from common.engine_api.application import requested_version
from common.engine_api.http import flag, moment_ns
from common.errors import InvalidInputError
from common.model.engine_json import rfc3339_of_ns

RAW_STREAM = "application/vnd.docker.raw-stream"
MULTIPLEXED_STREAM = "application/vnd.docker.multiplexed-stream"
_MULTIPLEXED_TYPE_SINCE = (1, 42)
_NUMBER = re.compile(r"[+-]?[0-9]{1,18}")
ALL_LINES = -1
STDIN, STDOUT, STDERR, SYSTEM_ERROR = 0, 1, 2, 3
_STREAMS = {"stdout": STDOUT, "stderr": STDERR}
_HEADER = struct.Struct(">BxxxI")


@dataclass(frozen=True, slots=True, kw_only=True)
class LogOptions:
    """The options of a log request. ``tail`` -1 is all; ``since_ns`` and ``until_ns`` 0 are unbounded."""

    stdout: bool
    stderr: bool
    follow: bool = False
    timestamps: bool = False
    details: bool = False
    tail: int = ALL_LINES
    since_ns: int = 0
    until_ns: int = 0


def log_options(request: web.Request) -> LogOptions:
    """Reads the query string of ``…/logs``.

    Raises:
        InvalidInputError: neither stream is asked for, or a value is not what it should be.
    """
    stdout, stderr = flag(request, "stdout"), flag(request, "stderr")
    if not (stdout or stderr):
        raise InvalidInputError("Bad parameters: you must choose at least one stream")
    return LogOptions(
        stdout=stdout,
        stderr=stderr,
        follow=flag(request, "follow"),
        timestamps=flag(request, "timestamps"),
        details=flag(request, "details"),
        tail=_tail(request.query.get("tail", "all")),
        since_ns=moment_ns(request, "since") or 0,
        until_ns=moment_ns(request, "until") or 0,
    )


def _tail(text: str) -> int:
    """The number of lines; as with Docker, anything but a non-negative number means all."""
    return max(int(text), ALL_LINES) if _NUMBER.fullmatch(text) else ALL_LINES


class LogResponse:
    """A response that log lines are written to; a write waits while the client's buffer is full."""

    def __init__(self, response: web.StreamResponse, options: LogOptions, *, tty: bool) -> None:
        self._response, self._options, self._tty = response, options, tty

    @classmethod
    async def begin(cls, request: web.Request, options: LogOptions, *, tty: bool) -> Self:
        """Sends the headers: a raw stream for a container with a terminal, else a multiplexed one."""
        multiplexed = not tty and requested_version(request) >= _MULTIPLEXED_TYPE_SINCE
        response = web.StreamResponse(
            headers={"Content-Type": MULTIPLEXED_STREAM if multiplexed else RAW_STREAM}
        )
        response.enable_chunked_encoding()
        await response.prepare(request)
        return cls(response, options, tty=tty)

    async def line(
        self, stream: str, at_ns: int, data: bytes, details: Mapping[str, str] | None = None
    ) -> None:
        """Writes one line: its time and details before it where the client asked for them.

        Raises:
            ConnectionResetError: the client is gone.
        """
        text = data
        if self._options.details:
            text = _details(details or {}) + b" " + text
        if self._options.timestamps:
            text = rfc3339_of_ns(at_ns).encode() + b" " + text
        await self._write(_STREAMS[stream], text)

    async def fault(self, reason: str) -> None:
        """Tells the client, within the stream, that lines are missing."""
        await self._write(SYSTEM_ERROR, f"Error grabbing logs: {reason}\n".encode())

    async def end(self) -> web.StreamResponse:
        """Ends the stream and gives what the handler returns."""
        await self._response.write_eof()
        return self._response

    async def _write(self, stream: int, data: bytes) -> None:
        await self._response.write(data if self._tty else frame(stream, data))


def _details(details: Mapping[str, str]) -> bytes:
    pairs = (f"{quote_plus(key)}={quote_plus(details[key])}" for key in sorted(details))
    return ",".join(pairs).encode()


def frame(stream: int, data: bytes) -> bytes:
    """One frame of a multiplexed stream."""
    return _HEADER.pack(stream, len(data)) + data
