"""Reads chosen blocks of a large file past the page cache. The index supplies the checksums of the others."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

from worker.kernel.fs.page_cache import read_ranges
from worker.kernel.fs.ranges import Range, common, merged, within
from worker.volumes.transfer.content import (
    BLOCK_BYTES,
    SEGMENT_BYTES,
    Segment,
    assemble,
    checksums_of,
    layout_of,
    zero_checksums,
)
from worker.volumes.transfer.index import Index
from worker.volumes.transfer.inodes import DIGEST_BYTES

_BATCH_SEGMENTS: Final = 16
_WHOLE: Final = ((0, SEGMENT_BYTES),)


class Plan(NamedTuple):
    """How to read one segment. The ranges are relative to its offset."""

    offset: int
    extents: list[Range]
    """None are left if it has become a hole."""
    layout: bytes = b""
    checksums: bytes = b""
    """Both as the index has them."""
    blocks: Sequence[Range] = _WHOLE


def plans(
    index: Index, file_id: int, size: int, data: Sequence[Range], wanted: Iterable[Range]
) -> Iterator[Plan]:
    """For the ``wanted`` ranges of a file, which has holes outside of ``data``."""
    blocks = merged(wanted, BLOCK_BYTES)
    for start, end in merged(blocks, SEGMENT_BYTES):
        offset = start
        while offset < end:
            plan = Plan(offset, _in_segment(data, offset), *index.segment(file_id, offset))
            length = -(-min(SEGMENT_BYTES, size - offset) // BLOCK_BYTES) * DIGEST_BYTES
            offset += SEGMENT_BYTES
            if plan.layout == layout_of(plan.extents) and len(plan.checksums) == length:
                yield plan._replace(blocks=_in_segment(blocks, plan.offset))
            elif plan.extents or plan.layout:
                yield plan
            else:  # a hole costs the other node nothing, so it must take no time here
                hole_end, _ = next(within(data, offset, end), (end, end))
                offset = index.next_segment(file_id, offset, hole_end)
                offset -= offset % SEGMENT_BYTES


def _in_segment(ranges: Sequence[Range], offset: int) -> list[Range]:
    parts = within(ranges, offset, offset + SEGMENT_BYTES)
    return [(start - offset, end - offset) for start, end in parts]


class BlockReader:
    """Reads the first ``size`` bytes of a file; what is missing because it has shrunk reads as zeros."""

    def __init__(self, file: int, size: int, *, is_direct: bool = False) -> None:
        self._file, self._size, self._is_direct = file, size, is_direct
        self.shortest = size
        """The earliest end of the file that a read has met."""

    def segments(self, layouts: Iterable[tuple[int, list[Range]]]) -> Iterator[Segment]:
        """Reads whole segments."""
        return (segment for _, segment in self.read(Plan(*layout) for layout in layouts))

    def read(self, planned: Iterator[Plan]) -> Iterator[tuple[Plan, Segment]]:
        """Each segment has all its checksums, but only the data of the plan's blocks."""
        while batch := [*islice(planned, _BATCH_SEGMENTS)]:
            parts = [(plan, common(plan.blocks, plan.extents)) for plan in batch]
            ranges = [(plan.offset + a, plan.offset + b) for plan, own in parts for a, b in own]
            pieces = iter(read_ranges(self._file, ranges, is_direct=self._is_direct))
            for plan, own in parts:
                yield plan, _segment(plan, self._assemble(plan.offset, own, pieces))

    def _assemble(self, offset: int, ranges: Sequence[Range], pieces: Iterator[bytes]) -> bytes:
        parts = []
        for (start, end), piece in zip(ranges, pieces, strict=False):
            if len(piece) < end - start:
                self.shortest = min(self.shortest, offset + start + len(piece))
            parts.append((start, piece))
        return assemble(parts, min(SEGMENT_BYTES, self._size - offset))


def _segment(plan: Plan, data: bytes) -> Segment:
    view, checksums = memoryview(data), bytearray(b"" if plan.blocks is _WHOLE else plan.checksums)
    for start, end in plan.blocks:
        new = checksums_of(view[start:end])
        at = start // BLOCK_BYTES * DIGEST_BYTES
        checksums[at : at + len(new)] = new
    return Segment(plan.offset, plan.extents, bytes(checksums), data)


def differing_blocks(plan: Plan, segment: Segment) -> Iterator[tuple[int, bytes]]:
    """The offset and the new checksum of each block that differs from the index."""
    known = plan.checksums or zero_checksums(len(segment.data))
    for at in range(0, len(segment.checksums), DIGEST_BYTES):
        if (checksum := segment.checksums[at : at + DIGEST_BYTES]) != known[at : at + DIGEST_BYTES]:
            yield plan.offset + at // DIGEST_BYTES * BLOCK_BYTES, checksum
