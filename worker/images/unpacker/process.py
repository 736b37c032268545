"""Starts unpackers, and sends them layers, also while they are being downloaded."""

import asyncio
import json
import os
import socket
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final, Self

from common.aio.gather import run_alongside
from common.encoding.error_lines import error_of, error_of_text
from common.errors import SystemFailureError, os_errors
from common.system.streams import read_up_to
from worker.images.limits import Limits

RESULT_BYTES_MAX: Final = 16 * 1024 * 1024
"""Of one answer: an error may quote a name of the archive."""
_PROGRAM: Final = Path(__file__).with_name("main.py")
_FLAGS: Final = ("-E", "-P", "-X", "utf8")
_ERROR_BYTES_MAX: Final = 64 * 1024


class DownloadProgress:
    """How much of a file has been downloaded."""

    def __init__(self, size: int, available: int = 0) -> None:
        self.size, self.available = size, available
        self.has_stopped = False
        """The download was broken off: nothing more will come."""
        self._changed = asyncio.Event()

    def reach(self, available: int) -> None:
        """So many bytes are there now."""
        self.available = available
        self._changed.set()

    def stop(self) -> None:
        """Nothing more will come."""
        self.has_stopped = True
        self._changed.set()

    async def beyond(self, known: int) -> int:
        """Waits until more than ``known`` bytes are there, or the download has stopped; gives how many there are."""
        while self.available <= known and not self.has_stopped:
            self._changed.clear()
            await self._changed.wait()
        return self.available


@dataclass(frozen=True, slots=True, kw_only=True)
class LayerFile:
    """A layer's tar archive, compressed or not: a section of a file."""

    path: Path
    start: int = 0
    size: int
    growth: DownloadProgress | None = None
    """None: all of it is there."""
    is_layer: bool = True
    """False: the files of a build, in which ``.wh.`` has no meaning."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnpackedLayer:
    """Result of an extraction."""

    diff_id: str
    size_bytes: int
    """Of its regular files."""
    blob: str = ""
    """Digest of the file that was made for registries, where one was wanted."""
    blob_size: int = 0


class Unpacker:
    """Extracts one layer at a time."""

    def __init__(self, process: Process, orders: socket.socket, limits: Limits) -> None:
        if process.stdout is None or process.stderr is None:
            raise SystemFailureError("cannot open the pipes of the unpacker")
        self._process, self._orders, self._limits = process, orders, limits
        self._out, self._errors = process.stdout, process.stderr

    async def unpack(
        self,
        source: LayerFile,
        target: str,
        *,
        blob: str = "",
        marked_end: bool = False,
        progress: Callable[[int], None] = lambda _: None,
    ) -> UnpackedLayer:
        """Extracts a layer into a new directory ``target`` of the unpacker's own, and makes its ``blob`` there, too.

        After an error the unpacker is of no more use.

        Raises:
            InvalidInputError: damaged, dangerous or too large.
            SystemFailureError: the disk failed, or the process ended.
        """
        growth = source.growth or DownloadProgress(source.size, source.size)
        known = growth.available
        order = {
            "start": source.start,
            "size": source.size,
            "available": known,
            "target": target,
            "blob": blob,
            "marked_end": marked_end,
            "is_layer": source.is_layer,
            "limits": asdict(self._limits),
        }
        self._order(order, source.path)
        async with run_alongside(self._feed(growth, known)):
            return await self._result(progress)

    def _order(self, order: dict[str, Any], path: Path) -> None:
        with os_errors("cannot send a layer to the unpacker"), path.open("rb", buffering=0) as file:
            socket.send_fds(self._orders, [json.dumps(order).encode()], [file.fileno()])

    async def _feed(self, growth: DownloadProgress, known: int) -> None:
        loop = asyncio.get_running_loop()
        with suppress(BrokenPipeError, ConnectionResetError):  # its last words say why
            while known < growth.size and not growth.has_stopped:
                known = await growth.beyond(known)
                await loop.sock_sendall(self._orders, known.to_bytes(8, "big"))

    async def _result(self, progress: Callable[[int], None]) -> UnpackedLayer:
        while True:
            line = await self._out.readline()
            if not line.endswith(b"\n"):
                raise error_of_text(
                    await read_up_to(self._errors, _ERROR_BYTES_MAX), "unpacking a layer"
                )
            answer = json.loads(line)
            if "error" in answer:
                raise error_of(answer)
            if "read" not in answer:
                return UnpackedLayer(
                    diff_id=answer["diff_id"],
                    size_bytes=answer["size"],
                    blob=answer.get("blob", ""),
                    blob_size=answer.get("blob_size", 0),
                )
            progress(answer["read"])

    async def close(self) -> None:
        """Ends it."""
        self._orders.close()
        if self._process.returncode is None:
            with suppress(ProcessLookupError):
                self._process.kill()
        while await self._out.read(_ERROR_BYTES_MAX):  # what was in the pipe
            pass
        await self._errors.read()
        await self._process.wait()


@asynccontextmanager
async def an_unpacker(directory: Path, limits: Limits) -> AsyncIterator[Unpacker]:
    """A new unpacker that sees nothing but ``directory``; in the end it is no more."""
    ours, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    ours.setblocking(False)  # noqa: FBT003 - the signature is Python's
    try:
        with child_end:
            process = await asyncio.create_subprocess_exec(
                sys.executable,
                *_FLAGS,
                str(_PROGRAM),
                str(directory),
                stdin=child_end.fileno(),
                stdout=PIPE,
                stderr=PIPE,
                cwd="/",
                env={},
                start_new_session=True,
                limit=RESULT_BYTES_MAX,
            )
    except BaseException:
        ours.close()
        raise
    unpacker = Unpacker(process, ours, limits)
    try:
        yield unpacker
    finally:
        await asyncio.shield(unpacker.close())


def unpackers_max() -> int:
    """As many as there are processors: a layer takes one whole."""
    return max(1, len(os.sched_getaffinity(0)))


class Unpackers:
    """A pool of unpackers for one directory, limited by a semaphore that the node shares; an async context manager."""

    def __init__(self, limits: Limits, slots: asyncio.Semaphore) -> None:
        """``slots`` is what all of a node share."""
        self._limits, self._slots = limits, slots
        self._idle: list[Unpacker] = []
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    @asynccontextmanager
    async def one(self, directory: Path) -> AsyncIterator[Unpacker]:
        """An unpacker for the next layer."""
        async with self._slots:
            unpacker = (
                self._idle.pop()
                if self._idle
                else await self._stack.enter_async_context(an_unpacker(directory, self._limits))
            )
            yield unpacker
            self._idle.append(unpacker)  # after an error it is not used again
