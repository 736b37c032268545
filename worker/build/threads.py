"""Runs a build's blocking work in threads of its own, which end soon after their caller is cancelled."""

import asyncio
import os
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Final, TypeVar

from common.errors import SystemFailureError

T = TypeVar("T")
Check = Callable[[], None]
"""Raises when the work is not wanted any more."""

_THREADS: Final = ThreadPoolExecutor(max(2, len(os.sched_getaffinity(0))), "build")
_DOCKERFILE_THREAD: Final = ThreadPoolExecutor(1, "dockerfile")


class AbandonedError(Exception):
    """The build was cancelled. Nobody sees it."""


async def in_dockerfile_thread(work: Callable[[], T]) -> T:
    """Does pure work whose CPU time depends on a Dockerfile.

    All builds share one thread: more would only compete with the event loop for Python's global lock.
    """
    return await asyncio.get_running_loop().run_in_executor(_DOCKERFILE_THREAD, work)


async def in_build_thread(work: Callable[[Check], T]) -> T:
    """Does what blocks. A caller that is cancelled waits until the work has noticed.

    Raises:
        SystemFailureError: the disk failed, or is full.
    """
    is_cancelled = threading.Event()

    def check() -> None:
        if is_cancelled.is_set():
            raise AbandonedError

    working = asyncio.get_running_loop().run_in_executor(_THREADS, work, check)
    try:
        return await asyncio.shield(working)
    except asyncio.CancelledError:
        is_cancelled.set()
        while not working.done():
            with suppress(asyncio.CancelledError):  # a further one; the first is raised below
                await asyncio.wait((working,))
        if not working.cancelled():
            working.exception()  # retrieved, so that asyncio does not log it
        raise
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        raise SystemFailureError(f"{where}{error.strerror or error}") from error
