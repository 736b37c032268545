"""Reads regular files in segments, with a checksum for each block; holes are skipped."""

import errno
import os
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from xxhash import xxh3_128, xxh3_128_digest

from worker.volumes.transfer.inodes import DIGEST_BYTES

BLOCK_BYTES: Final = 16 * 1024
"""The unit in which changes are found and sent."""
SEGMENT_BYTES: Final = 16 * BLOCK_BYTES
"""The unit in which files are read and indexed."""
_ZEROS: Final = bytes(SEGMENT_BYTES)

Extent = tuple[int, int]
"""The start and the end of a range of bytes."""


@dataclass(slots=True)
class SegmentSummary:
    """An aligned part of a file that is not all hole, without its data."""

    offset: int
    extents: list[Extent]
    """Its ranges that are not holes."""
    checksums: bytes
    """One for each block."""
    is_zero: bool

    @property
    def layout(self) -> bytes:
        """The extents in a form for the index."""
        return layout_of(self.extents)


@dataclass(slots=True)
class Segment(SegmentSummary):
    """The same with its data, which has zeros for the holes."""

    data: bytes

    def changed_extents(self, checksums: bytes) -> Iterator[Extent]:
        """The ranges of data in the blocks that do not have these checksums."""
        runs: list[Extent] = []
        for block, at in enumerate(range(0, len(self.checksums), DIGEST_BYTES)):
            if self.checksums[at : at + DIGEST_BYTES] != checksums[at : at + DIGEST_BYTES]:
                start = block * BLOCK_BYTES
                first = runs.pop()[0] if runs and runs[-1][1] == start else start
                runs.append((first, start + BLOCK_BYTES))
        for start, end in self.extents:
            for low, high in runs:
                if max(start, low) < min(end, high):
                    yield max(start, low), min(end, high)


class ContentDigest:
    """The digest of a file's segments. Zeros count as holes, because file systems differ in what they allocate."""

    def __init__(self) -> None:
        self._hash = xxh3_128()

    def add(self, segment: SegmentSummary) -> None:
        """Adds the next segment."""
        if not segment.is_zero:
            self._hash.update(b"%d %b" % (segment.offset, segment.checksums))

    def digest(self) -> bytes:
        """The digest of the segments so far."""
        return self._hash.digest()


def read_small(file: int, size: int) -> bytes:
    """Reads a file of at most one block; pads it with zeros if it has shrunk."""
    if not size:
        return b""
    return os.pread(file, size, 0).ljust(size, b"\0")


def segments(file: int, size: int) -> Iterator[Segment]:
    """Reads the first ``size`` bytes of a file; what is missing because it has shrunk reads as zeros."""
    for offset, extents in layouts(file, size):
        yield read_segment(file, offset, extents, size)


def layouts(file: int, size: int) -> Iterator[tuple[int, list[Extent]]]:
    """The offset and the extents of each segment."""
    offset = 0
    extents: list[Extent] = []
    for start, end in data_extents(file, size):
        for base in range(start - start % SEGMENT_BYTES, end, SEGMENT_BYTES):
            if extents and base != offset:
                yield offset, extents
                extents = []
            offset = base
            extents.append((max(start - base, 0), min(end - base, SEGMENT_BYTES)))
    if extents:
        yield offset, extents


def data_extents(file: int, size: int) -> Iterator[Extent]:
    """The ranges in the first ``size`` bytes of a file that are not holes."""
    end = 0
    while end < size:
        start = _seek(file, end, os.SEEK_DATA)
        if start is None or start >= size:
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


def read_segment(file: int, offset: int, extents: list[Extent], size: int) -> Segment:
    """Reads one of the ``layouts`` of a file."""
    parts, position = [], 0
    for start, end in extents:
        if start > position:
            parts.append(bytes(start - position))
        parts.append(os.pread(file, end - start, offset + start).ljust(end - start, b"\0"))
        position = end
    data = b"".join(parts).ljust(min(SEGMENT_BYTES, size - offset), b"\0")
    return Segment(offset, extents, checksums_of(data), _ZEROS.startswith(data), data)


def checksums_of(data: bytes | memoryview) -> bytes:
    """One for each block."""
    view, starts = memoryview(data), range(0, len(data), BLOCK_BYTES)
    return b"".join([xxh3_128_digest(view[at : at + BLOCK_BYTES]) for at in starts])


def layout_of(extents: list[Extent]) -> bytes:
    """The extents of a segment in a form for the index."""
    return b"%r" % extents
