"""Makes change times reliable for an incremental backup, which skips a file whose change time is unchanged.

Data changes without a new time if a write is in flight, goes to a dirty page of a shared mapping, or falls into the
same clock tick as the previous one. A file that was last changed before a write barrier cannot change unnoticed after
it, so only newer files are suspect. These get a new change time before the next pass.
"""

import ctypes
import logging
import os
import stat
import time
from typing import Final, NamedTuple

from common.system.descriptors import closing_fd
from worker.kernel.fs.directory_trees import walk
from worker.kernel.fs.filesystems import tracks_mapped_writes
from worker.kernel.fs.pending_writes import SLOW_WRITE_NS, PendingWrites
from worker.volumes.transfer.inodes import HELD, reopen

MARGIN_NS: Final = 2 * 10**9
"""For file systems that store whole seconds."""
_TICK_SECONDS: Final = 0.02
_POLL_SECONDS: Final = 0.001
_CLOCK_REALTIME_COARSE: Final = 5
"""File times are never behind this clock."""
_UTIME_NOW: Final = 2**30 - 1
_UTIME_OMIT: Final = 2**30 - 2
_AT_SYMLINK_NOFOLLOW: Final = 0x100
_ACCESS_TIME_ONLY: Final = (ctypes.c_long * 4)(0, _UTIME_NOW, 0, _UTIME_OMIT)
_libc = ctypes.CDLL(None, use_errno=True)
_log = logging.getLogger(__name__)


class Risks(NamedTuple):
    """What the containers of a volume can do unnoticed."""

    has_slow_writes: bool
    """A write may outlast its barrier."""
    has_rings: bool
    """A write may start during a freeze."""


def find_risks(directory: str) -> Risks:
    """Follows ``settle``. Blocks.

    Raises:
        OSError: the directory or /proc cannot be read.
    """
    with closing_fd(os.open(directory, os.O_RDONLY | os.O_DIRECTORY)) as root:
        writes = PendingWrites(root)
        return Risks(writes.may_miss_any(), writes.writers().has_rings)


def next_tick() -> int:
    """Waits for a time that is later than the change times so far, and not later than any to come."""
    began_ns = time.time_ns()
    # The second comparison ends the wait if the clock is set back.
    while (tick_ns := time.clock_gettime_ns(_CLOCK_REALTIME_COARSE)) <= began_ns <= time.time_ns():
        time.sleep(_POLL_SECONDS)
    return tick_ns


def boot_time_ns() -> int:
    """When the host booted, by the wall clock. It decreases only if that is set back."""
    return time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def was_set_back(booted_ns: int) -> bool:
    """Since that ``boot_time_ns``. Later writes may then look older than a barrier, even if the clock has caught up."""
    return boot_time_ns() < booted_ns - MARGIN_NS // 2


def settle(directory: str, previous_ns: int = 0) -> int:
    """Waits for pending writes before a pass; returns the time for ``touch_suspects``, in nanoseconds. Blocks.

    ``previous_ns`` is an earlier result. Files that have not changed since then have no pending writes.
    """
    settled_ns = next_tick()  # files that were just touched must not be suspect again
    unsettled = range(previous_ns - MARGIN_NS, settled_ns)
    try:
        with closing_fd(os.open(directory, os.O_RDONLY | os.O_DIRECTORY)) as root:
            writes = PendingWrites(root)
            is_settled = tracks_mapped_writes(root) and all(
                _settle_file(writes, parent, name, unsettled)
                for _, parent, names in walk(root, cross_mounts=True)
                for name in names
            )
    except OSError as error:
        _log.warning("the next backup reads all files of %s again: %s", directory, error)
        return 0
    return settled_ns if is_settled else 0


def _settle_file(writes: PendingWrites, parent: int, name: bytes, unsettled: range) -> bool:
    """A file without a barrier gets a new change time, which makes it suspect."""
    try:
        status = os.stat(name, dir_fd=parent, follow_symlinks=False)
        if not stat.S_ISREG(status.st_mode) or status.st_ctime_ns not in unsettled:
            return True
        with closing_fd(os.open(name, HELD, dir_fd=parent)) as held:
            status = os.fstat(held)
            if not stat.S_ISREG(status.st_mode):  # it was replaced just now
                return True
            with closing_fd(reopen(held)) as file:
                return writes.settle(file, name, status) or _touch(parent, name, status)
    except FileNotFoundError:
        return True


def touch_suspects(directory: str, settled_ns: int, provisional_ns: int = 0) -> bool:
    """Gives a new change time to each file that may differ from what the pass after ``settle`` has read. Blocks.

    ``provisional_ns`` is a result of ``settle`` whose barriers may have missed slow writes.
    Returns False if that is not possible: the next pass must then read everything.
    """
    if time.time_ns() < settled_ns:  # the clock was set back
        return False
    written_ns = (provisional_ns - SLOW_WRITE_NS if provisional_ns else settled_ns) - MARGIN_NS
    try:
        with closing_fd(os.open(directory, os.O_RDONLY | os.O_DIRECTORY)) as root:
            return tracks_mapped_writes(root) and all(
                _touch_if_suspect(parent, name, settled_ns, written_ns)
                for _, parent, names in walk(root, cross_mounts=True)
                for name in names
            )
    except OSError as error:
        _log.warning("a backup reads all files of %s again: %s", directory, error)
        return False


def _touch_if_suspect(parent: int, name: bytes, settled_ns: int, written_ns: int) -> bool:
    try:
        status = os.stat(name, dir_fd=parent, follow_symlinks=False)
        was_written = min(status.st_ctime_ns, status.st_mtime_ns) >= written_ns
        is_suspect = was_written or status.st_ctime_ns >= settled_ns
        return not (is_suspect and stat.S_ISREG(status.st_mode)) or _touch(parent, name, status)
    except FileNotFoundError:
        return True


def _touch(parent: int, name: bytes, before: os.stat_result) -> bool:
    """Sets the access time: every other way to change only the change time races with the application."""
    for _ in range(int(MARGIN_NS / 1e9 / _TICK_SECONDS)):
        if _libc.utimensat(parent, name, _ACCESS_TIME_ONLY, _AT_SYMLINK_NOFOLLOW) != 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number), name)
        if os.stat(name, dir_fd=parent, follow_symlinks=False).st_ctime_ns != before.st_ctime_ns:
            return True
        time.sleep(_TICK_SECONDS)
    return False
