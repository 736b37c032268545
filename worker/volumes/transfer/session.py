"""The two ends of a volume transfer in the daemon. The target pulls; one stream carries all passes over one tree.

Each end starts a helper process (``main.py``) for the file work, and relays bytes between it and the stream.
"""

import asyncio
import json
import socket
import sys
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Protocol, Self

from common.aio.gather import run_alongside
from common.encoding.error_lines import error_of_text
from common.errors import SwarmdError, UnavailableError
from worker.volumes.transfer.messages import COPY, FINISH

_PROGRAM: Final = Path(__file__).with_name("main.py")
_PIECE_BYTES: Final = 256 * 1024
_SOCKET_BUFFER_BYTES: Final = 2 * 1024 * 1024
_SO_SNDBUFFORCE: Final = 32
_MALLOC: Final = {"MALLOC_MMAP_THRESHOLD_": str(4 << 20), "MALLOC_TRIM_THRESHOLD_": str(8 << 20)}
"""Otherwise glibc returns the buffers of each frame to the kernel, and page faults take half of the CPU time."""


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


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """How much of the tree the target has. The totals are estimates while the source changes."""

    bytes_done: int = 0
    bytes_total: int = 0
    files_done: int = 0
    files_total: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class PassResult:
    """What one pass had to transfer, and how long it took."""

    bytes_changed: int
    files_changed: int
    seconds: float


class _Helper:
    """A helper process, and the socket to it."""

    def __init__(self, process: Process, connection: socket.socket) -> None:
        self._process, self._connection = process, connection
        self._loop = asyncio.get_running_loop()

    async def read(self) -> bytes:
        """Its next output.

        Raises:
            SwarmdError: it has exited.
        """
        with suppress(ConnectionResetError):  # it has exited with unread input
            if data := await self._loop.sock_recv(self._connection, _PIECE_BYTES):
                return data
        _, errors = await self._process.communicate()
        raise error_of_text(errors, "volume transfer")

    async def write(self, data: bytes) -> bool:
        """Sends it input; False if it has exited, for which ``read`` gives the reason."""
        try:
            await self._loop.sock_sendall(self._connection, data)
        except (BrokenPipeError, ConnectionResetError):
            return False
        return True

    def end(self) -> None:
        """Closes its input."""
        self._connection.shutdown(socket.SHUT_WR)


@asynccontextmanager
async def _start_helper(role: str, directory: str) -> AsyncIterator[_Helper]:
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            for end in (ours, theirs):
                with suppress(PermissionError):  # the default size is only slower
                    end.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, _SOCKET_BUFFER_BYTES)
            process = await asyncio.create_subprocess_exec(
                sys.executable,
                *("-E", "-P", "-X", "utf8", str(_PROGRAM), role, directory),
                stdin=theirs.fileno(),
                stdout=DEVNULL,
                stderr=PIPE,
                env={**_MALLOC, "SQLITE_TMPDIR": str(Path(directory).parent)},
                start_new_session=True,
            )
        try:
            ours.setblocking(False)  # noqa: FBT003
            yield _Helper(process, ours)
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await asyncio.shield(process.communicate())


async def send_tree(stream: Stream, directory: str) -> None:
    """Serves passes over ``directory`` until the target closes the stream, then closes it too.

    Raises:
        SwarmdError: the tree cannot be read; the target gets the same error.
    """

    async def relay_output(helper: _Helper) -> None:
        while True:
            data = await helper.read()
            try:
                await stream.write(data)
            except UnavailableError:  # the target is gone, which the next read reports too
                return

    with closing(stream):
        async with _start_helper("send", directory) as helper, run_alongside(relay_output(helper)):
            with suppress(UnavailableError):  # only the target can tell whether it is complete
                while requests := await stream.read():
                    await helper.write(requests)


class TreeReceiver:
    """Makes the existing directory ``staging`` equal to the source's. Leaving the context closes the stream."""

    _helper: _Helper

    def __init__(
        self, stream: Stream, staging: str, on_progress: Callable[[Progress], None]
    ) -> None:
        self._stream, self._staging, self._on_progress = stream, staging, on_progress
        self._cleanup = AsyncExitStack()
        self._unread = b""
        self._failure: SwarmdError | None = None

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as cleanup:
            cleanup.callback(self._stream.close)
            self._helper = await cleanup.enter_async_context(
                _start_helper("receive", self._staging)
            )
            self._cleanup = cleanup.pop_all()
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self._cleanup.aclose()

    async def copy(self) -> PassResult:
        """One pass while the source may change. Repeat it until a pass is short.

        Raises:
            SwarmdError: the transfer has failed and cannot continue.
        """
        return await self._run_pass(COPY)

    async def finish(self) -> PassResult:
        """The last pass, over a frozen source. Afterwards the copy is complete, verified and on disk.

        Raises:
            SwarmdError: the transfer has failed, the source still changes, or the copy differs from it.
        """
        return await self._run_pass(FINISH)

    async def _run_pass(self, request: bytes) -> PassResult:
        if self._failure is not None:
            raise self._failure
        self._failure = UnavailableError("an earlier pass of the transfer did not complete")
        loop = asyncio.get_running_loop()
        started = loop.time()
        await self._helper.write(request)
        with suppress(UnavailableError):  # the source may have sent its error before it closed
            await self._stream.write(request)
        async with run_alongside(self._relay_input()):
            while "progress" in (line := await self._next_line()):
                self._on_progress(Progress(**line["progress"]))
        self._failure = None
        return PassResult(**line["result"], seconds=loop.time() - started)

    async def _relay_input(self) -> None:
        with suppress(UnavailableError):  # the helper reports it, after the input that it has
            while data := await self._stream.read():
                if not await self._helper.write(data):
                    return
        self._helper.end()

    async def _next_line(self) -> dict[str, Any]:
        while b"\n" not in self._unread:
            self._unread += await self._helper.read()
        line, _, self._unread = self._unread.partition(b"\n")
        parsed: dict[str, Any] = json.loads(line)
        return parsed
