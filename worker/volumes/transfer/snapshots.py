"""Snapshots of large files by reflink, which are read after the freeze instead of during it.

Each is an unlinked file beside the indexes, so neither a kill nor a power failure leaves one behind.
"""

import os
from typing import Final

from common.system.stopwatch import Stopwatch
from worker.kernel.fs.file_ranges import count_extents, flush, has_reflinks, open_unlinked, reflink
from worker.volumes.transfer.inodes import data_bytes_of
from worker.volumes.transfer.space import SpaceGuard

ACTIVE_BYTES_MIN: Final = 2 * 1024**3
"""Less is read during the freeze: a snapshot fragments a file that is overwritten meanwhile."""
FILE_BYTES_MIN: Final = 32 * 1024**2
FILES_MAX: Final = 1024
EXTENT_BYTES_MIN: Final = 1024**2
"""On average. XFS shares an extent in the time that it takes to read a sixth of this from the page cache."""
FLUSHES_MAX: Final = 5
SHORT_FLUSH_SECONDS: Final = 0.05
READ_BYTES_PER_SECOND: Final = 6e9
"""From the page cache."""


class Snapshots:
    """Decides for the volumes of one sync which files get a snapshot. An error only means that a file is read."""

    def __init__(self, directory: int) -> None:
        """``directory`` is on the file system of the volumes."""
        self._directory = directory
        self._active: list[int] = []
        self._is_enabled = False
        self._taken = self._taken_bytes = 0

    def note_read(self, file: int, status: os.stat_result) -> None:
        """A file that the last round had to read is likely to change again before the freeze."""
        if data_bytes_of(status) >= FILE_BYTES_MIN and len(self._active) < FILES_MAX:
            self._active.append(os.dup(file))

    def forget_reads(self) -> None:
        """Closes the files of ``note_read``."""
        while self._active:
            os.close(self._active.pop())

    def prepare(self) -> set[int]:
        """Writes back the dirty pages that the reflinks would wait for. Without that, ``take`` refuses.

        Returns the inodes of the files that are likely to get a snapshot.
        """
        files: list[int] = []
        try:
            if _data_bytes(self._active) >= ACTIVE_BYTES_MIN and has_reflinks(self._directory):
                files = [*filter(_is_contiguous, self._active)]
                self._is_enabled = _flush_until_short(files)
        except OSError:  # after a failed writeback, only the page cache has the data
            self._is_enabled = False
        likely = {os.fstat(file).st_ino for file in files if self._is_enabled}
        self.forget_reads()
        return likely

    def take(self, file: int, status: os.stat_result) -> int | None:
        """A descriptor of the file's present content, which the caller closes; None: read the file now."""
        if not self._is_enabled or data_bytes_of(status) < FILE_BYTES_MIN:
            return None
        # The writers need a new block for each one that they overwrite while the snapshot exists.
        needed_bytes = self._taken_bytes + status.st_blocks * 512
        if self._taken >= FILES_MAX or not SpaceGuard(self._directory).has_room(needed_bytes):
            return None
        snapshot = None
        try:
            if not _is_contiguous(file):
                return None
            snapshot = open_unlinked(self._directory)
            reflink(file, snapshot)
        except OSError:  # chattr +C, another file system, a quota, or a failed writeback
            if snapshot is not None:
                os.close(snapshot)
            return None
        self._taken, self._taken_bytes = self._taken + 1, needed_bytes
        return snapshot


def _data_bytes(files: list[int]) -> int:
    return sum(data_bytes_of(os.fstat(file)) for file in files)


def _is_contiguous(file: int) -> bool:
    limit = _data_bytes([file]) // EXTENT_BYTES_MIN
    return count_extents(file, limit + 1) <= limit


def _flush_until_short(files: list[int]) -> bool:
    """Returns whether one more flush is likely to take less time than reading the files."""
    watch, seconds = Stopwatch(), 0.0
    for _ in range(FLUSHES_MAX):
        began = watch.read()
        for file in files:
            flush(file)
        if (seconds := watch.read() - began) < SHORT_FLUSH_SECONDS:
            return True
    return seconds < _data_bytes(files) / READ_BYTES_PER_SECOND
