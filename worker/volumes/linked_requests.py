"""Keeps a freeze crash-consistent although a frozen io_uring still starts a linked request when the previous one ends.

If no write starts while the files are read, every write in the copy has started before, so the requests that it is
linked to were complete by then. That holds without a barrier, and across volumes.
"""

import os
import stat
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress

from common.system.descriptors import closing_fd
from worker.kernel.fs.directory_trees import walk
from worker.kernel.fs.pending_writes import PendingWrites
from worker.volumes.change_times import next_tick
from worker.volumes.transfer.inodes import (
    DIRECTORY,
    HELD,
    ChangedError,
    check_not_set_back,
    reopen,
    shown,
)


def drain(directories: Sequence[str]) -> int:
    """Lets the requests in flight end, where that is possible; returns the time for ``check_none_started``. Blocks.

    Raises:
        OSError: a directory or /proc cannot be read.
    """
    for directory in directories:
        with closing_fd(os.open(directory, DIRECTORY)) as root:
            writes = PendingWrites(root)
            for parent, name, status in _entries(root):
                if stat.S_ISREG(status.st_mode) and writes.writers().is_direct(name, status):
                    with suppress(FileNotFoundError):
                        _wait(writes, parent, name)
    return next_tick() if directories else 0


def _wait(writes: PendingWrites, parent: int, name: bytes) -> None:
    with closing_fd(os.open(name, HELD, dir_fd=parent)) as held:
        status = os.fstat(held)
        if stat.S_ISREG(status.st_mode):
            with closing_fd(reopen(held)) as file:
                writes.settle(file, name, status)


def check_none_started(directories: Sequence[str], drained_ns: int) -> None:
    """Follows the last read of the freeze. Blocks.

    Raises:
        ConflictError: a write has started since ``drain``.
        OSError: a directory cannot be read.
    """
    for directory in directories:
        with closing_fd(os.open(directory, DIRECTORY)) as root:
            for _, name, status in _entries(root):
                # A time in the future is from before the clock was set back.
                if drained_ns <= status.st_ctime_ns <= time.time_ns():
                    raise ChangedError(
                        f"{shown(name)} changed during the freeze, which does not stop linked io_uring requests",
                        hint="if this repeats, turn off io_uring in the service",
                    )
        check_not_set_back(drained_ns)


def _entries(root: int) -> Iterator[tuple[int, bytes, os.stat_result]]:
    yield root, b".", os.fstat(root)
    for _, parent, names in walk(root, cross_mounts=True):
        for name in names:
            with suppress(FileNotFoundError):  # then its directory has changed
                yield parent, name, os.stat(name, dir_fd=parent, follow_symlinks=False)
