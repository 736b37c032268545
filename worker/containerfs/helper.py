"""Starts the helper process (``main``) for one request, and exchanges data with it."""

import asyncio
import json
import logging
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final

from common.encoding.error_lines import error_of_text
from common.errors import SystemFailureError
from common.system.streams import read_up_to
from worker.containerfs.hard_links import LIMIT_WARNING
from worker.containerfs.messages import TreeOrder

STALLED_SECONDS_MAX = 300.0
"""How long a helper may say nothing, or take nothing, before it is killed."""
ORDER_BYTES_MAX = 1024 * 1024
_LINE_BYTES_MAX: Final = 64 * 1024
_PIECE_BYTES: Final = 256 * 1024
_PROGRAM = Path(__file__).with_name("main.py")
_FLAGS = ("-E", "-P", "-X", "utf8")
_log = logging.getLogger(__name__)


class Helper:
    """A helper process that has its order."""

    def __init__(self, process: Process) -> None:
        if process.stdin is None or process.stdout is None or process.stderr is None:
            raise SystemFailureError("cannot open the pipes of the file system helper")
        self._process = process
        self._given, self._out, self._errors = process.stdin, process.stdout, process.stderr

    async def order(self, order: TreeOrder) -> None:
        """Sends the order."""
        data = order.encode()
        if len(data) > ORDER_BYTES_MAX:
            raise SystemFailureError(f"file system helper request too large: {len(data)} bytes")
        await self._give(len(data).to_bytes(4, "big") + data)

    async def line(self) -> dict[str, Any]:
        """Reads the next line of the answer.

        Raises:
            SwarmdError: it says that it cannot.
        """
        async with _patience():
            line = await self._out.readline()
        if not line.endswith(b"\n"):
            await self._fail()
        answer: dict[str, Any] = json.loads(line)
        return answer

    async def feed(self, chunks: AsyncIterator[bytes]) -> None:
        """Sends an archive; the helper may stop reading, and gives the reason in its next line."""
        try:
            while (chunk := await _next(chunks)) is not None:
                await self._give(chunk)
        except (BrokenPipeError, ConnectionResetError):
            return
        finally:
            self._given.close()

    async def _give(self, data: bytes) -> None:
        self._given.write(data)
        async with _patience():
            await self._given.drain()

    async def pieces(self) -> AsyncIterator[bytes]:
        """Yields the helper's output to its end.

        Raises:
            SwarmdError: it broke off.
        """
        while True:
            async with _patience():
                piece = await self._out.read(_PIECE_BYTES)
            if not piece:
                break
            yield piece
        await self.end()

    async def end(self) -> None:
        """Waits until the helper has exited.

        Raises:
            SwarmdError: it did not come to its end.
        """
        async with _patience():
            code = await self._process.wait()
        if code != 0:
            await self._fail()
        await self._read_errors()

    async def _fail(self) -> None:
        raise error_of_text(await self._read_errors(), "accessing the container's file system")

    async def _read_errors(self) -> bytes:
        """Logs the helper's warning, and returns the rest of its standard error."""
        async with _patience():
            text = await read_up_to(self._errors, _LINE_BYTES_MAX)
        rest = text.removeprefix(f"{LIMIT_WARNING}\n".encode())
        if rest != text:
            _log.warning(LIMIT_WARNING)
        return rest

    async def close(self) -> None:
        """Kills the helper, if it still runs."""
        if self._process.returncode is None:
            with suppress(ProcessLookupError):
                self._process.kill()
        self._given.close()
        while await self._out.read(_PIECE_BYTES):  # what was in the pipe
            pass
        await self._errors.read()
        await self._process.wait()
        with suppress(
            BrokenPipeError, ConnectionResetError
        ):  # it was told all that it wanted to know
            await self._given.wait_closed()


@asynccontextmanager
async def a_helper(order: TreeOrder) -> AsyncIterator[Helper]:
    """Starts a helper with an order; kills it at the end of the context."""
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *_FLAGS,
        str(_PROGRAM),
        stdin=PIPE,
        stdout=PIPE,
        stderr=PIPE,
        cwd="/",
        env={},
        start_new_session=True,
    )
    helper = Helper(process)
    try:
        await helper.order(order)
        yield helper
    finally:
        await asyncio.shield(helper.close())


async def _next(chunks: AsyncIterator[bytes]) -> bytes | None:
    """The next piece of an archive, None at its end; waits a bounded time for a client that sends nothing."""
    async with _patience():
        return await anext(chunks, None)


@asynccontextmanager
async def _patience() -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(STALLED_SECONDS_MAX):
            yield
    except TimeoutError as error:
        raise SystemFailureError(
            f"accessing the container's file system made no progress for {STALLED_SECONDS_MAX:.0f} seconds"
        ) from error
