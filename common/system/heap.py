"""Returns free memory of the C heap to the kernel. Does nothing with a C library other than glibc.

glibc gives each thread its own arena, and after a large buffer is freed it serves buffers of up to 32 MiB from these
arenas instead of mapping them. Their pages stay resident when they are freed, so builds, loads and pulls would leave
the daemon tens of MiB larger for good.
"""

import asyncio
import ctypes
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

from common.system.clock import Clock

TRIM_SECONDS: Final = 10.0
_M_ARENA_MAX: Final = -8
_libc = ctypes.CDLL(None)
_IS_GLIBC: Final = hasattr(_libc, "malloc_trim")


def use_one_arena() -> None:
    """Call it before any thread starts. Only the main arena can be trimmed completely.

    Threads hardly compete for it, because most of their allocations hold the interpreter lock.
    """
    if _IS_GLIBC:
        _libc.mallopt(_M_ARENA_MAX, 1)


@asynccontextmanager
async def trimmed_heap(clock: Clock) -> AsyncIterator[Callable[[], None]]:
    """Releases the heap's free pages ``TRIM_SECONDS`` after the start, and after each call of the yielded function.

    Buffers are reused in between, and an idle process is not woken.
    """
    activity = asyncio.Event()
    async with asyncio.TaskGroup() as group:
        task = group.create_task(_trim(activity, clock))
        yield activity.set
        task.cancel()


async def _trim(activity: asyncio.Event, clock: Clock) -> None:
    while _IS_GLIBC:
        await clock.sleep(TRIM_SECONDS)
        await asyncio.to_thread(_libc.malloc_trim, ctypes.c_size_t(0))
        await activity.wait()
        activity.clear()
