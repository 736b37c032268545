"""Where the data of a file is on its disk, by FIEMAP."""

import fcntl
import struct
from bisect import bisect
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from worker.kernel.fs.file_ranges import FIEMAP, FS_IOC_FIEMAP
from worker.kernel.fs.ranges import Range

EXTENTS_MAX: Final = 200_000
_EXTENTS_PER_CALL: Final = 512
_EXTENT: Final = struct.Struct("QQQ16xI12x")
"""The offset in the file, that on the disk, the length and the flags."""
_DELAYED, _UNWRITTEN, _SHARED = 0x4, 0x800, 0x2000
_HARMLESS: Final = 0x1 | 0x1000 | _SHARED
"""LAST and MERGED too. Any other flag means that the sectors are not simply the file's bytes."""
_FS_IOC_GETFLAGS: Final = 0x80086601
_WRITTEN_ELSEWHERE: Final = 0x800 | 0x4000 | 0x2000000 | 0x10000000
"""The inode flags for encryption, data journaling, DAX and inline data."""

Placed = tuple[int, int, int]
"""A range of a file, and what to add to an offset in it to get that on the disk."""


class ExtentMap(NamedTuple):
    """The ranges that it lacks read as zeros, unless they were written since the file's last writeback."""

    placed: list[Placed]
    delayed: list[Range]
    """They have no place yet."""
    shared: list[Range]
    """The placed ranges that are reflinks."""


def read_map(file: int, size: int) -> ExtentMap | None:
    """Of the first ``size`` bytes; None if the file's sectors do not show its changes, or are too scattered.

    Raises:
        OSError: the file system lacks FIEMAP, or the disk failed.
    """
    if (
        struct.unpack_from("I", fcntl.ioctl(file, _FS_IOC_GETFLAGS, bytes(8)))[0]
        & _WRITTEN_ELSEWHERE
    ):
        return None
    found, end = ExtentMap([], [], []), 0
    for count, (offset, place, length, flags) in enumerate(_extents(file, size)):
        if count == EXTENTS_MAX:
            return None
        # Extents may have been merged since the previous one was reported.
        start, end = max(offset, end), max(min(offset + length, size), end)
        if flags & _UNWRITTEN or start >= end:
            continue
        if flags & _DELAYED:
            found.delayed.append((start, end))
        elif flags & ~_HARMLESS:
            return None
        else:
            found.placed.append((start, end, place - offset))
            if flags & _SHARED:
                found.shared.append((start, end))
    return found


def first_written(file: int, start: int, end: int) -> int:
    """The first offset in a range that has data on the disk, or else its end. Raises as ``read_map`` does."""
    for offset, _, length, flags in _extents(file, end, start):
        if not flags & (_UNWRITTEN | _DELAYED) and offset + length > start:
            return min(max(offset, start), end)
    return end


def _extents(file: int, size: int, start: int = 0) -> Iterator[tuple[int, ...]]:
    request = bytearray(FIEMAP.size + _EXTENTS_PER_CALL * _EXTENT.size)
    while start < size:
        FIEMAP.pack_into(request, 0, start, size - start, 0, 0, _EXTENTS_PER_CALL, 0)
        fcntl.ioctl(file, FS_IOC_FIEMAP, request)
        count = FIEMAP.unpack_from(request)[3]
        extents = [*_EXTENT.iter_unpack(request[FIEMAP.size : FIEMAP.size + count * _EXTENT.size])]
        yield from extents
        if count < _EXTENTS_PER_CALL:
            return
        start = extents[-1][0] + extents[-1][2]


def remapped(old: Sequence[Placed], new: Sequence[Placed]) -> list[Range]:
    """The ranges whose place differs, however the extents are split. Pure."""
    if old == new:
        return []
    before, after = sorted(set(old) - set(new)), sorted(set(new) - set(old))
    cuts = sorted({offset for extent in (*before, *after) for offset in extent[:2]})
    return [part for part in pairwise(cuts) if _shift(before, part[0]) != _shift(after, part[0])]


def _shift(extents: Sequence[Placed], offset: int) -> int | None:
    position = bisect(extents, (offset + 1, 0, 0)) - 1
    return extents[position][2] if position >= 0 and offset < extents[position][1] else None
