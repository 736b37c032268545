"""Starts the helper process of a transfer, and talks to it from the daemon."""

import asyncio
import json
import socket
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final, Protocol

from common.aio.isolated_task import run_whole
from common.encoding.error_lines import error_of_text
from common.errors import SwarmdError, UnavailableError
from worker.volumes.transfer.fork_client import ForkedProcess, fork, fork_server
from worker.volumes.transfer.space import DISK_FULL_EXIT_CODE, DiskFullError

_PIECE_BYTES: Final = 256 * 1024
_SOCKET_BUFFER_BYTES: Final = 2 * 1024 * 1024
_SO_SNDBUFFORCE: Final = 32
MALLOC: Final = {
    "MALLOC_ARENA_MAX": "1",
    "MALLOC_MMAP_THRESHOLD_": str(4 << 20),
    "MALLOC_TRIM_THRESHOLD_": str(8 << 20),
}
"""Otherwise glibc returns the buffers of each frame to the kernel, and page faults take half of the CPU time.
An arena for each thread would use up the address space."""


class Stream(Protocol):
    """A reliable byte stream to the other node, such as ``common.protocol.byte_stream.ByteStream``."""

    async def read(self) -> bytes:
        """The next input; b"" after the peer has closed its side."""

    async def write(self, data: bytes) -> None:
        """Sends data; waits while the buffer is full."""

    async def end(self) -> None:
        """Closes the output."""

    def close(self) -> None:
        """Closes both directions."""


class Helper:
    """A helper process. One socket carries the data of the other node, and one carries lines of JSON."""

    def __init__(
        self, process: Process | ForkedProcess, data: socket.socket, control: socket.socket
    ) -> None:
        self._process, self._data, self._control = process, data, control
        self._loop = asyncio.get_running_loop()
        self._unread = b""

    async def send_line(self, **line: object) -> None:
        """Sends it a line. If it has exited, ``next_line`` gives the reason."""
        await self._write(self._control, json.dumps(line).encode() + b"\n")

    async def next_line(self) -> dict[str, Any]:
        """Its next line.

        Raises:
            SwarmdError: it has exited.
        """
        while b"\n" not in self._unread:
            if not (data := await self._read(self._control)):
                raise await self.error()
            self._unread += data
        line, _, self._unread = self._unread.partition(b"\n")
        parsed: dict[str, Any] = json.loads(line)
        return parsed

    async def error(self) -> SwarmdError:
        """Waits for its exit, and returns the reason."""
        _, text = await self._process.communicate()
        error = error_of_text(text, "volume transfer")
        if self._process.returncode == DISK_FULL_EXIT_CODE:
            return DiskFullError(error.message, hint=error.hint)
        return error

    async def write(self, data: bytes) -> bool:
        """Sends it data; False if it has exited."""
        return await self._write(self._data, data)

    async def relay_input(self, stream: Stream) -> None:
        """Passes on what the other node sends, and then the end of the stream."""
        with suppress(UnavailableError):  # the helper reports it, after the input that it has
            while data := await stream.read():
                if not await self.write(data):
                    return
        self._data.shutdown(socket.SHUT_WR)

    async def relay_output(self, stream: Stream) -> bool:
        """Sends its data to the other node until it exits; False if the connection was lost first."""
        try:
            while data := await self._read(self._data):
                await stream.write(data)
        except UnavailableError:
            self._data.shutdown(socket.SHUT_RD)
            while await self._read(self._data):  # wakes a write that is blocked, which then fails
                pass
            return False
        return True

    async def _read(self, connection: socket.socket) -> bytes:
        try:
            return await self._loop.sock_recv(connection, _PIECE_BYTES)
        except ConnectionResetError:  # it has exited with unread input
            return b""

    async def _write(self, connection: socket.socket, data: bytes) -> bool:
        try:
            await self._loop.sock_sendall(connection, data)
        except (BrokenPipeError, ConnectionResetError):
            return False
        return True


@asynccontextmanager
async def start_helper(
    program: Path, *arguments: str, scratch: Path, is_forked: bool = False
) -> AsyncIterator[Helper]:
    """Runs a helper until the context ends, and then kills it. Its unlinked files are in ``scratch``."""
    command, forked = (sys.executable, "-E", "-P", "-X", "utf8", str(program)), None
    (data, their_data), (control, their_control) = socket.socketpair(), socket.socketpair()
    with data, control, ExitStack() as cleanup:
        with their_data, their_control:
            for end in (data, their_data):
                with suppress(PermissionError):  # the default size is only slower
                    end.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, _SOCKET_BUFFER_BYTES)
            if is_forked:
                server = fork_server((*command, "serve"), MALLOC)
                streams = their_data.fileno(), their_control.fileno()
                forked = await fork(server, (str(scratch), *arguments), streams, cleanup)
            process = forked or await asyncio.create_subprocess_exec(
                *(command + arguments),
                stdin=their_data.fileno(),
                stdout=their_control.fileno(),
                stderr=PIPE,
                env={**MALLOC, "SQLITE_TMPDIR": str(scratch)},
                start_new_session=True,
            )
        try:
            for end in (data, control):
                end.setblocking(False)  # noqa: FBT003
            yield Helper(process, data, control)
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await run_whole(process.communicate())
