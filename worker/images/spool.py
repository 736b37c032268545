"""Copies request bodies to files and files to responses, in threads."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import IO, TypeVar

from common.errors import SystemFailureError, TooLargeError

T = TypeVar("T")

BATCH_BYTES = 1024 * 1024
_THREADS = ThreadPoolExecutor(4, "images")
"""Of their own: a slow disk, or many layers to be hashed, hold up no container that starts."""


async def spool(chunks: AsyncIterator[bytes], path: Path, *, bytes_max: int) -> int:
    """Writes what comes to a new file; gives its size.

    Raises:
        TooLargeError: more than ``bytes_max``; reading stopped there.
        SystemFailureError: the disk failed.
    """
    total, batch = 0, bytearray()
    with _created(path) as file:
        async for chunk in chunks:
            total += len(chunk)
            if total > bytes_max:
                raise TooLargeError(f"the archive is larger than {bytes_max} bytes")
            batch += chunk
            if len(batch) >= BATCH_BYTES:
                await in_thread(file.write, bytes(batch))
                batch.clear()
        await in_thread(file.write, bytes(batch))
    return total


async def pieces_of(path: Path, offset: int = 0) -> AsyncGenerator[bytes, None]:
    """What is in a file, piece by piece.

    Raises:
        SystemFailureError: the disk failed.
    """
    with closing(_opened(path, offset)) as file:
        while piece := await in_thread(file.read, BATCH_BYTES):
            yield piece


# Files are opened in the event loop, which takes no time: a thread would open one for a caller that was cancelled.
def _created(path: Path) -> IO[bytes]:
    with _disk_errors():
        return path.open("xb")


def _opened(path: Path, offset: int) -> IO[bytes]:
    with _disk_errors():
        file = path.open("rb", buffering=0)
        file.seek(offset)
        return file


async def in_thread(work: Callable[..., T], *args: object) -> T:
    """Does what blocks. A caller that is cancelled waits all the same: the thread may still write.

    Raises:
        SystemFailureError: the disk failed.
    """
    with _disk_errors():
        working = asyncio.get_running_loop().run_in_executor(_THREADS, work, *args)
        try:
            return await asyncio.shield(working)
        except asyncio.CancelledError:
            await _end_of(working)
            raise


async def _end_of(working: asyncio.Future[T]) -> None:
    while not working.done():
        with suppress(
            asyncio.CancelledError
        ):  # a further one; the first is raised once this returns
            await asyncio.wait((working,))
    working.exception()  # retrieved, so that asyncio does not log it


@contextmanager
def _disk_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise SystemFailureError(f"image storage error: {error.strerror or error}") from error
