"""A parallel map in forked processes: during a freeze, the writers' CPUs are idle.

Threads would gain nothing, because each of the many short system calls hands over the interpreter lock.
"""

import os
import pickle
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from typing import IO, Final, TypeVar

T = TypeVar("T")
R = TypeVar("R")
PROCESSES_MAX: Final = 8
ITEMS_PER_PROCESS_MIN: Final = 8
"""An item should take a few milliseconds, as a fork does."""


def parallel_map(function: Callable[[T], R], items: Sequence[T]) -> Iterator[R]:
    """Like ``map``, for a function without side effects, in a process without threads.

    What a child does not deliver is computed here. So errors are raised as usual, and a killed child costs only time.
    """
    count = min(len(os.sched_getaffinity(0)), PROCESSES_MAX, len(items) // ITEMS_PER_PROCESS_MIN)
    if count <= 1:
        yield from map(function, items)
        return
    with ExitStack() as cleanup:
        pipes = [_fork(map(function, items[first::count]), cleanup) for first in range(count)]
        for position, item in enumerate(items):
            try:
                result = pickle.load(pipes[position % count])  # noqa: S301 - from our own child
            except (EOFError, pickle.UnpicklingError):
                result = function(item)
            yield result


def _fork(results: Iterator[object], cleanup: ExitStack) -> IO[bytes]:
    """If the parent is killed, the child ends at its next write."""
    ours, theirs = os.pipe()
    pipe = cleanup.enter_context(os.fdopen(ours, "rb"))
    # If the fork fails, the pipe stays empty.
    with os.fdopen(theirs, "wb") as output, suppress(OSError):
        if (pid := os.fork()) == 0:
            try:
                pipe.close()
                for result in results:
                    pickle.dump(result, output)
                    output.flush()
            finally:
                os._exit(0)
        cleanup.callback(os.waitpid, pid, 0)
        cleanup.callback(os.kill, pid, signal.SIGKILL)
    return pipe
