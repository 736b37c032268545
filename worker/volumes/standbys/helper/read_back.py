"""Updates the target's index of a tree. Of a large file it reads only what a replay has written, or what is due."""

import os
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from typing import Final

from typing_extensions import override

from worker.kernel.fs.extent_map import EXTENTS_MAX
from worker.kernel.fs.ranges import Range
from worker.volumes.tracking.comparison import FILE_BYTES_MAX, Slices
from worker.volumes.transfer import blocks, inodes
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.content import SEGMENT_BYTES, Segment, data_extents
from worker.volumes.transfer.index import Entry, Index
from worker.volumes.transfer.sender import Sender, Settling
from worker.volumes.transfer.writer import TreeWriter

RANGES_MAX: Final = 200_000
"""Of one replay. With more, the changed files are read completely."""


class Written:
    """The ranges of existing files that one replay writes to."""

    def __init__(self) -> None:
        self._files: dict[int, tuple[bytes, list[Range]]] = {}
        """By inode: its stamp before the replay, and the ranges."""
        self._open: list[Range] = []
        self._room = RANGES_MAX

    def apply(self, writer: TreeWriter, change: wire.Change) -> None:
        """Applies a change, and records it."""
        self._room -= isinstance(change, wire.Open | wire.Write | wire.Punch | wire.Rename)
        match change:
            case _ if self._room < 0:
                self._files.clear()
            case wire.Open(name, size, is_new=False):
                status = os.lstat(name, dir_fd=writer.current)
                _, self._open = self._files.setdefault(status.st_ino, (inodes.stamp_of(status), []))
                self._open.append((min(size, status.st_size), max(size, status.st_size)))
            case wire.Rename(_, name):
                with suppress(FileNotFoundError):  # an interrupted replay has renamed it
                    status = os.lstat(name, dir_fd=writer.current)
                    self._files.setdefault(status.st_ino, (inodes.stamp_of(status), []))
            case wire.Write(offset, data):
                self._open.append((offset, offset + len(data)))
            case wire.Punch(offset):
                self._open.append((offset, offset + SEGMENT_BYTES))
            case _:
                self._open = []
        writer.apply(change)
        # A new file may have the inode of a removed one.
        if isinstance(change, wire.Open) and change.is_new:
            self._files.pop(os.fstat(writer.current).st_ino, None)

    def since(self, stamp: bytes, status: os.stat_result) -> list[Range] | None:
        """What has changed in a file since it had this stamp; None if that is unknown."""
        if status.st_ino not in self._files:
            return [] if stamp == inodes.stamp_of(status) else None
        before, ranges = self._files[status.st_ino]
        is_bounded = all(end <= FILE_BYTES_MAX for _, end in ranges)
        return ranges if before == stamp and is_bounded else None


class _NoOutput:
    """Discards changes. A sender flushes at regular intervals, which makes that a heartbeat."""

    def __init__(self, heartbeat: Callable[[], None]) -> None:
        self.flush = heartbeat

    def send(self, _operation: wire.Operation, _payload_bytes: int = 0) -> None:
        pass


class ReadBack(Sender):
    """It reads as a source reads its own volume, so digests and indexes are comparable."""

    def __init__(
        self,
        root: int,
        index: Index,
        heartbeat: Callable[[], None],
        written: Written,
        slices: Slices,
    ) -> None:
        super().__init__(root, _NoOutput(heartbeat), index, Settling.EXCLUSIVE, sends_renames=True)
        self._written, self._slices = written, slices

    @override
    def _send_segment(self, number: int, segment: Segment, layout: bytes, checksums: bytes) -> None:
        self._index.put_segment(number, segment.offset, segment.layout, segment.checksums)

    @override
    def _send_content(
        self, number: int, name: bytes, file: int, status: os.stat_result, old: Entry | None
    ) -> bytes:
        try:
            size = status.st_size
            written = self._written.since(old.stamp, status) if old else None
            data = [] if written is None else [*islice(data_extents(file, size), EXTENTS_MAX)]
            if old is None or written is None or len(data) == EXTENTS_MAX:
                return super()._send_content(number, name, file, status, old)
            wanted = [*written, *self._slices.ranges(number, size)]
            plans = blocks.plans(self._index, number, size, data, wanted)
            if self._send_blocks(number, blocks.BlockReader(file, size), plans):
                return self._index.content_digest(number, size)
            return inodes.content_of(old.summary)
        finally:  # the services of this node have more use for the memory
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
