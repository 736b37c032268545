"""The limits of the swarmd process: open files, and how often the garbage collector runs.

A store contains hundreds of thousands of immutable objects without reference cycles. By default Python traverses all of
them whenever their number has grown by a quarter, which blocks the event loop for 250 ms at 100,000 tasks.
"""

import gc
import resource
from collections.abc import Iterator
from contextlib import contextmanager

INITIAL_NOFILE_LIMIT: tuple[int, int] = resource.getrlimit(resource.RLIMIT_NOFILE)
"""The soft and hard limits at the start of the process, which containers get."""
DESCRIPTORS_MAX = 1 << 20
"""swarmd raises its limit to at most this."""
YOUNG_THRESHOLD = 2_000
"""Allocations minus deallocations before the young generation is collected; Python's default is 700."""
MIDDLE_THRESHOLD = 10
OLD_THRESHOLD = 100
"""Collections of the middle generation before a full one; Python's default is 10. Full collections are still needed:
long-lived connections leave reference cycles."""
_NEVER = 2**31 - 1
_postponed: list[int] = []
"""For each active ``postponed_full_collections``, the threshold before the first of them."""


def raise_open_files_limit() -> None:
    """Raises the soft limit of open files to the hard limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = raised(soft, hard)
    if wanted != soft:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def raised(soft: int, hard: int) -> int:
    """The new soft limit."""
    if soft == resource.RLIM_INFINITY:
        return soft
    allowed = DESCRIPTORS_MAX if hard == resource.RLIM_INFINITY else min(hard, DESCRIPTORS_MAX)
    return max(soft, allowed)


def tune_garbage_collection() -> None:
    """Excludes existing objects from garbage collection, and makes full collections rare."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_THRESHOLD, MIDDLE_THRESHOLD, OLD_THRESHOLD)


@contextmanager
def postponed_full_collections() -> Iterator[None]:
    """For work with many temporary objects, which a full collection would traverse in one step."""
    young, middle, old = gc.get_threshold()
    _postponed.append(_postponed[0] if _postponed else old)
    gc.set_threshold(young, middle, _NEVER)
    try:
        yield
    finally:
        old = _postponed.pop()
        if not _postponed:
            gc.set_threshold(young, middle, old)
