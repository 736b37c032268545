"""Computes the checksums of a large file on several CPUs, so that the sender reads only the segments that differ."""

from collections.abc import Iterator
from functools import partial
from itertools import chain, islice
from typing import Final

from common.encoding.codec import pack_plain, unpack_plain
from worker.kernel.fs.ranges import Range
from worker.volumes.transfer.blocks import BlockReader
from worker.volumes.transfer.content import (
    SEGMENT_BYTES,
    SegmentSummary,
    layouts,
)
from worker.volumes.transfer.parallel import parallel_map, process_count

ITEM_SEGMENTS: Final = 32
ITEMS_MAX: Final = 128
"""For one set of processes: 1 GiB."""
_Item = list[tuple[int, list[Range]]]


def summaries(file: int, size: int) -> Iterator[SegmentSummary]:
    """Like ``segments``. Those that another process has read lack their data."""
    remaining = layouts(file, size)
    all_items = iter(lambda: [*islice(remaining, ITEM_SEGMENTS)], [])
    while items := [*islice(all_items, ITEMS_MAX)]:
        if process_count(len(items)) <= 1:
            yield from BlockReader(file, size).segments(chain.from_iterable(items))
            continue
        results = parallel_map(partial(_summarize, file, size), items)
        for item, result in zip(items, results, strict=True):
            for layout, checksums in zip(item, unpack_plain(result), strict=True):
                yield SegmentSummary(*layout, checksums)


def _summarize(file: int, size: int, item: _Item) -> bytes:
    read = BlockReader(file, size).segments(item)
    return pack_plain([segment.checksums for segment in read])


def processes_for(size: int) -> int:
    """How many processes would read a file."""
    return max(1, process_count(size // (ITEM_SEGMENTS * SEGMENT_BYTES)))
