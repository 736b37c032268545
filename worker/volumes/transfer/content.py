"""Reads regular files in segments, with a checksum for each block; holes are skipped."""

import errno
import os
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from xxhash import xxh3_128, xxh3_128_digest

from worker.kernel.fs.extent_map import first_written
from worker.kernel.fs.filesystems import XFS, magic_of
from worker.kernel.fs.ranges import Range
from worker.volumes.transfer.inodes import DIGEST_BYTES

BLOCK_BYTES: Final = 16 * 1024
"""The unit in which changes are found and sent."""
SEGMENT_BYTES: Final = 16 * BLOCK_BYTES
"""The unit in which files are read and indexed."""
_ZEROS: Final = memoryview(bytes(SEGMENT_BYTES))


@dataclass(slots=True)
class SegmentSummary:
    """An aligned part of a file that is not all hole, without its data."""

    offset: int
    extents: list[Range]
    """Its ranges that are not holes."""
    checksums: bytes
    """One for each block."""

    @property
    def layout(self) -> bytes:
        """The extents in a form for the index."""
        return layout_of(self.extents)


@dataclass(slots=True)
class Segment(SegmentSummary):
    """The same with its data, which has zeros for the holes."""

    data: bytes

    def changed_extents(self, checksums: bytes) -> Iterator[Range]:
        """The ranges of data in the blocks that do not have these checksums."""
        runs: list[Range] = []
        for block, at in enumerate(range(0, len(self.checksums), DIGEST_BYTES)):
            if self.checksums[at : at + DIGEST_BYTES] != checksums[at : at + DIGEST_BYTES]:
                start = block * BLOCK_BYTES
                first = runs.pop()[0] if runs and runs[-1][1] == start else start
                runs.append((first, start + BLOCK_BYTES))
        for start, end in self.extents:
            for low, high in runs:
                if max(start, low) < min(end, high):
                    yield max(start, low), min(end, high)


def content_digest(checksums: Iterable[tuple[int, bytes]], size: int) -> bytes:
    """Of a file's segments, by offset. Zeros count as holes, because file systems differ in what they allocate."""
    zeros = zero_checksums(SEGMENT_BYTES), zero_checksums(size % SEGMENT_BYTES)
    digest = xxh3_128()
    for row in checksums:
        if row[1] not in zeros:
            digest.update(b"%d %b" % row)
    return digest.digest()


@lru_cache(maxsize=4)
def zero_checksums(length: int) -> bytes:
    """Those of a segment of zeros."""
    return checksums_of(bytes(length))


def read_small(file: int, size: int) -> bytes:
    """Reads a file of at most one block; pads it with zeros if it has shrunk."""
    if not size:
        return b""
    return os.pread(file, size, 0).ljust(size, b"\0")


def segments(file: int, size: int) -> Iterator[Segment]:
    """Reads the first ``size`` bytes of a file; what is missing because it has shrunk reads as zeros."""
    for offset, extents in layouts(file, size):
        yield read_segment(file, offset, extents, size)


def layouts(file: int, size: int) -> Iterator[tuple[int, list[Range]]]:
    """The offset and the extents of each segment."""
    offset = 0
    extents: list[Range] = []
    for start, end in data_extents(file, size):
        for base in range(start - start % SEGMENT_BYTES, end, SEGMENT_BYTES):
            if extents and base != offset:
                yield offset, extents
                extents = []
            offset = base
            extents.append((max(start - base, 0), min(end - base, SEGMENT_BYTES)))
    if extents:
        yield offset, extents


def data_extents(file: int, size: int) -> Iterator[Range]:
    """The ranges in the first ``size`` bytes of a file that are not holes."""
    end = 0
    while end < size:
        start = _seek(file, end, os.SEEK_DATA)
        start = size if start is None else min(start, size)
        # On Linux 6.1, a hole in a copy-on-write reservation also hides the uncached data in the rest of it.
        if start > end and magic_of(file) == XFS:
            start = first_written(file, end, start)
        if start == size:
            return
        end = min(max(_seek(file, start, os.SEEK_HOLE) or size, start + 1), size)
        yield start, end


def _seek(file: int, offset: int, whence: int) -> int | None:
    """None beyond the end of the data."""
    try:
        return os.lseek(file, offset, whence)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        return None


def read_segment(file: int, offset: int, extents: list[Range], size: int) -> Segment:
    """Reads one of the ``layouts`` of a file."""
    pieces = [(start, os.pread(file, end - start, offset + start)) for start, end in extents]
    data = assemble(pieces, min(SEGMENT_BYTES, size - offset))
    return Segment(offset, extents, checksums_of(data), data)


def assemble(pieces: Sequence[tuple[int, bytes]], length: int) -> bytes:
    """The pieces at their offsets, and zeros elsewhere. Beyond the end of a file, the length is negative."""
    parts, position = list[bytes | memoryview](), 0
    for start, piece in (*pieces, (max(length, 0), b"")):
        parts += filter(None, (_ZEROS[position:start], piece))
        position = start + len(piece)
    return b"".join(parts)


def checksums_of(data: bytes | memoryview) -> bytes:
    """One for each block."""
    view, starts = memoryview(data), range(0, len(data), BLOCK_BYTES)
    return b"".join([xxh3_128_digest(view[at : at + BLOCK_BYTES]) for at in starts])


def layout_of(extents: list[Range]) -> bytes:
    """The extents of a segment in a form for the index."""
    return b"%r" % extents
