"""A parallel map in forked processes: during a freeze, the writers' CPUs are idle.

Threads would gain nothing, because each of the many short system calls hands over the interpreter lock.
"""

import os
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from typing import IO, Final, TypeVar

T = TypeVar("T")
PROCESSES_MAX: Final = 8
ITEMS_PER_PROCESS_MIN: Final = 8
"""An item should take a few milliseconds, as a fork does."""
_LENGTH_BYTES: Final = 4


def process_count(items: int) -> int:
    """How many processes would share that many items. None is forked for less than two."""
    return min(len(os.sched_getaffinity(0)), PROCESSES_MAX, items // ITEMS_PER_PROCESS_MIN)


def parallel_map(function: Callable[[T], bytes], items: Sequence[T]) -> Iterator[bytes]:
    """Like ``map``, for a function without side effects, in a process without threads.

    What a child does not deliver is computed here. So errors are raised as usual, and a killed child costs only time.
    """
    if (count := process_count(len(items))) <= 1:
        yield from map(function, items)
        return
    with ExitStack() as cleanup:
        pipes = [_fork(map(function, items[first::count]), cleanup) for first in range(count)]
        for position, item in enumerate(items):
            result = _receive(pipes[position % count])
            yield function(item) if result is None else result


def _receive(pipe: IO[bytes]) -> bytes | None:
    header = pipe.read(_LENGTH_BYTES)
    result = pipe.read(length := int.from_bytes(header))
    return result if len(header) + len(result) == _LENGTH_BYTES + length else None


def _fork(results: Iterator[bytes], cleanup: ExitStack) -> IO[bytes]:
    """If the parent is killed, the child ends at its next write."""
    ours, theirs = os.pipe()
    pipe = cleanup.enter_context(os.fdopen(ours, "rb"))
    # If the fork fails, the pipe stays empty.
    with os.fdopen(theirs, "wb") as output, suppress(OSError):
        if (pid := os.fork()) == 0:
            try:
                pipe.close()
                for result in results:
                    output.write(len(result).to_bytes(_LENGTH_BYTES) + result)
                    output.flush()
            finally:
                os._exit(0)
        cleanup.callback(os.waitpid, pid, 0)
        cleanup.callback(os.kill, pid, signal.SIGKILL)
    return pipe
