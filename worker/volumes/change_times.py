"""Makes change times reliable for an incremental backup, which skips a file whose change time is unchanged.

A write sets no new time if it goes to a dirty page of a shared mapping, or falls into the same clock tick as the
previous one. A sync write-protects all pages again. So a file that was last changed before a sync cannot change
unnoticed afterwards, and only newer files are suspect. These get a new change time before the next pass.
"""

import ctypes
import logging
import os
import stat
import time
from typing import Final

from common.system.descriptors import closing_fd
from worker.kernel.fs.directory_trees import walk
from worker.kernel.fs.filesystems import tracks_mapped_writes
from worker.kernel.fs.paths import sync_filesystem

MARGIN_NS: Final = 2 * 10**9
"""For writes that were in progress at the sync, and for file systems that store whole seconds."""
_TICK_SECONDS: Final = 0.02
_CLOCK_REALTIME_COARSE: Final = 5
"""File times are never behind this clock."""
_UTIME_NOW: Final = 2**30 - 1
_UTIME_OMIT: Final = 2**30 - 2
_AT_SYMLINK_NOFOLLOW: Final = 0x100
_ACCESS_TIME_ONLY: Final = (ctypes.c_long * 4)(0, _UTIME_NOW, 0, _UTIME_OMIT)
_libc = ctypes.CDLL(None, use_errno=True)
_log = logging.getLogger(__name__)


def settle(directory: str) -> int:
    """Syncs the files before a pass; returns the time for ``touch_suspects``, in nanoseconds. Blocks.

    Raises:
        OSError: the disk failed.
    """
    time.sleep(_TICK_SECONDS)  # files that were just touched must not be suspect again
    settled_ns = time.clock_gettime_ns(_CLOCK_REALTIME_COARSE)
    sync_filesystem(directory)
    return settled_ns


def touch_suspects(directory: str, settled_ns: int) -> bool:
    """Gives a new change time to each file that may differ from what the pass after ``settle`` has read. Blocks.

    Returns False if that is not possible: the next pass must then read everything.
    """
    if time.time_ns() < settled_ns:  # the clock was set back
        return False
    try:
        with closing_fd(os.open(directory, os.O_RDONLY | os.O_DIRECTORY)) as root:
            return tracks_mapped_writes(root) and all(
                _touch_if_suspect(parent, name, settled_ns)
                for _, parent, names in walk(root, cross_mounts=True)
                for name in names
            )
    except OSError as error:
        _log.warning("a backup reads all files of %s again: %s", directory, error)
        return False


def _touch_if_suspect(parent: int, name: bytes, settled_ns: int) -> bool:
    """Sets the access time: every other way to change only the change time races with the application."""
    try:
        before = os.stat(name, dir_fd=parent, follow_symlinks=False)
        was_written = min(before.st_ctime_ns, before.st_mtime_ns) >= settled_ns - MARGIN_NS
        is_suspect = was_written or before.st_ctime_ns >= settled_ns
        if not (is_suspect and stat.S_ISREG(before.st_mode)):
            return True
        for _ in range(int(MARGIN_NS / 1e9 / _TICK_SECONDS)):
            if _libc.utimensat(parent, name, _ACCESS_TIME_ONLY, _AT_SYMLINK_NOFOLLOW) != 0:
                number = ctypes.get_errno()
                raise OSError(number, os.strerror(number), name)
            after = os.stat(name, dir_fd=parent, follow_symlinks=False)
            if after.st_ctime_ns != before.st_ctime_ns:
                return True
            time.sleep(_TICK_SECONDS)
    except FileNotFoundError:
        return True
    return False
