"""The sender that reads only what may have changed in a large file. ``tracking/README.md`` says why that is enough."""

import os
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, NamedTuple, Self

from typing_extensions import override

from common.encoding.codec import pack_plain, unpack_plain
from common.errors import SystemFailureError
from worker.kernel.fs.extent_map import EXTENTS_MAX, ExtentMap, Placed, read_map, remapped
from worker.kernel.fs.file_ranges import flush
from worker.kernel.fs.ranges import Range, common, merged, within
from worker.volumes.tracking.comparison import FILE_BYTES_MAX, Slices
from worker.volumes.tracking.write_log import Excerpt, WriteLog
from worker.volumes.transfer import blocks, inodes
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.content import BLOCK_BYTES, data_extents
from worker.volumes.transfer.freeze_sender import FreezeSender
from worker.volumes.transfer.index import Entry, Index
from worker.volumes.transfer.sender import Operations

FILE_BYTES_MIN: Final = 512 * 1024
"""A smaller file is read in less time than its writeback takes."""
DIFFERENCES_MAX: Final = 4096
"""Blocks of one file that a comparison examines."""
UNSURE_REFLINK_BYTES_MAX: Final = 4 * 1024 * 1024
"""Of one file. More would lengthen the freeze, so they are read again only while they differ from the index."""
RECHECK_SECONDS: Final = (0.0, 0.1, 2.0)
"""The waits before a difference counts: the data of a direct write can be read before the disk completes it."""


class MissedWriteError(SystemFailureError):
    """A comparison has found a change that neither the trace nor the extent map shows."""


@dataclass(slots=True)
class Tracking:
    """What the volumes of one sync share."""

    ask: Callable[[int], Excerpt]
    """Makes the daemon drain the trace."""
    cursor: int
    """The indexes have all writes up to this one."""
    slices: Slices = field(default_factory=Slices)
    log: WriteLog = field(init=False)

    def __post_init__(self) -> None:
        self.log = WriteLog(self.cursor)

    def drain(self) -> int:
        """Adds the writes until now to the log, and returns their cursor."""
        self.log.extend(self.ask(self.log.cursor))
        return self.log.cursor


class _Reading(NamedTuple):
    """A file just before it was read into the index."""

    inode: int
    size: int
    cursor: int
    placed: list[Placed]
    unsure: list[Range]
    """They can change without a write or a new place."""

    @classmethod
    def unpack(cls, packed: bytes) -> Self:
        inode, size, cursor, placed, unsure = unpack_plain(packed)
        return cls(inode, size, cursor, [*map(tuple, placed)], [*map(tuple, unsure)])


class TrackedSender(FreezeSender):
    """A file without a usable map is read as the base class does."""

    def __init__(
        self, root: int, output: Operations, index: Index, tracking: Tracking, *, group_size: int
    ) -> None:
        super().__init__(root, output, index, group_size=group_size)
        self._tracking, self._slices = tracking, tracking.slices
        self.cursor = tracking.cursor
        """The index has all writes up to this one."""

    @override
    def walk(self, *, is_final: bool = False) -> tuple[bytes, wire.Scanned]:
        # Only the first pass of a sync reads the files whose barrier may have missed a write.
        cursor = self._tracking.drain() if self.cursor == self._tracking.cursor else self.cursor
        found = super().walk(is_final=is_final)
        self.cursor, self._slices = cursor, Slices()
        return found

    @override
    def _send_content(
        self, number: int, name: bytes, file: int, status: os.stat_result, old: Entry | None
    ) -> bytes:
        size, old_size = status.st_size, inodes.size_of(old.stamp) if old else 0
        last = _Reading.unpack(packed) if (packed := self._index.take_map(number)) else None
        if last and (ranges := self._slices.ranges(number, last.size)) and _map(file, size):
            self._compare(number, name, file, last, ranges)
        is_tracked = size >= FILE_BYTES_MIN and max(size, old_size) <= FILE_BYTES_MAX
        if not (is_tracked and (found := _flushed_map(file, size))):
            return super()._send_content(number, name, file, status, old)
        cursor = self._tracking.drain()
        wanted = self._candidates(last, status, found) if last else [(0, max(size, old_size))]
        # Not what the file has by now: a write into a hole leaves no sign if it is punched out before its writeback.
        data = merged([*(extent[:2] for extent in found.placed), *found.delayed])
        reader = self._reader(name, file, status)
        sent = self._send_blocks(
            number, reader, blocks.plans(self._index, number, size, data, wanted)
        )
        if after := _map(file, size):
            unsure = [
                *found.delayed,
                *remapped(found.placed, after.placed),
                (reader.shortest, size),
            ]
            shared = merged([*found.shared, *after.shared])
            if shared and not self._was_idle(file, status):
                reflinks = common(merged([*sent, *wanted]), shared)
                are_few = sum(end - start for start, end in reflinks) <= UNSURE_REFLINK_BYTES_MAX
                unsure += reflinks if are_few else common(sent, shared)
            reading = _Reading(status.st_ino, size, cursor, found.placed, merged(unsure))
            self._index.put_map(number, pack_plain(reading))
        if old and size == old_size and not sent and (digest := inodes.content_of(old.summary)):
            return digest
        # It takes time for each segment, so a file that is still changing gets it after the thaw.
        return self._index.content_digest(number, size) if self._can_settle(status) else b""

    def _was_idle(self, file: int, status: os.stat_result) -> bool:
        """Whether no change has begun since ``status``."""
        is_reliable = self._can_settle(status) or status.st_ctime_ns < self._frozen_ns
        return is_reliable and os.fstat(file).st_ctime_ns == status.st_ctime_ns

    def _reader(self, name: bytes, file: int, status: os.stat_result) -> blocks.BlockReader:
        is_direct = self.writes.writers().is_direct(name, status)
        return blocks.BlockReader(file, status.st_size, is_direct=is_direct)

    def _candidates(self, last: _Reading, status: os.stat_result, found: ExtentMap) -> list[Range]:
        """All that may differ from the index. The log must be later than the map."""
        shorter, longer = sorted((last.size, status.st_size))
        first = min((start + shift for start, _, shift in found.placed), default=0)
        beyond = max((end + shift for _, end, shift in found.placed), default=0)
        written = self._tracking.log.written_after(max(last.cursor, self.cursor), (first, beyond))
        if written is None or last.inode != status.st_ino:
            return [(0, longer)]
        overwritten = (
            (low - shift, high - shift)
            for start, end, shift in (found.placed if written else ())
            for low, high in within(written, start + shift, end + shift)
        )
        moved = remapped(last.placed, found.placed)
        return merged([*overwritten, *moved, *last.unsure, *found.delayed, (shorter, longer)])

    def _compare(
        self, number: int, name: bytes, file: int, last: _Reading, ranges: list[Range]
    ) -> None:
        """Raises ``MissedWriteError`` for a block that keeps differing from the index, and is no candidate."""
        suspects: set[tuple[int, bytes]] = set()
        for seconds in RECHECK_SECONDS:
            status = os.fstat(file)
            data = merged(data_extents(file, status.st_size))
            plans = blocks.plans(self._index, number, status.st_size, data, ranges)
            seen: set[tuple[int, bytes]] = set()
            for pair in self._reader(name, file, status).read(plans):
                self._step()
                seen.update(islice(blocks.differing_blocks(*pair), DIFFERENCES_MAX - len(seen)))
            if not (suspects := seen & suspects if suspects else seen):
                return
            self._watch.sleep(seconds)
            self.writes.settle(file, name, status)
            if (found := _flushed_map(file, status.st_size)) is None:
                return
            self._tracking.drain()
            for offset, _ in suspects:  # a reflink may have been replaced and restored meanwhile
                last.unsure.extend(within(found.shared, offset, offset + BLOCK_BYTES))
            explained = self._candidates(last, status, found)
            suspects = {
                block
                for block in suspects
                if not any(within(explained, block[0], block[0] + BLOCK_BYTES))
            }
            if not (ranges := [(offset, offset + BLOCK_BYTES) for offset, _ in suspects]):
                return
        path = inodes.shown(self._open[-1].path + name)
        raise MissedWriteError(f"change tracking has missed a write to {path}")


def _flushed_map(file: int, size: int) -> ExtentMap | None:
    """After this, every earlier write to the file is in the trace or the map."""
    try:
        flush(file)
    except OSError:  # a failing or full disk is no reason to stop copying it
        return None
    found = _map(file, size)
    if found and sum(end - start for start, end, _ in found.placed) < size:
        # After a failed writeback, XFS maps new blocks as a hole, but the application reads them from the cache.
        data = [(start, end, 0) for start, end in islice(data_extents(file, size), EXTENTS_MAX)]
        if len(data) == EXTENTS_MAX:
            return None
        found.delayed.extend(remapped([(start, end, 0) for start, end, _ in found.placed], data))
    return found


def _map(file: int, size: int) -> ExtentMap | None:
    try:
        return read_map(file, size)
    except OSError:  # a complete read follows, which raises a real error again
        return None
