"""Gives the source an index of what the target has. The target is the authority; the source's index is a cache."""

from typing import Final

from worker.volumes.standbys.helper.messages import (
    IndexedEntry,
    IndexedSegment,
    IndexEnd,
    Peer,
    TreeDigest,
)
from worker.volumes.transfer.checks import COUNT_MAX, is_name
from worker.volumes.transfer.index import TOP, Entry, Index
from worker.volumes.transfer.inodes import DIGEST_BYTES
from worker.volumes.transfer.messages import ROOT, protocol_error
from worker.volumes.transfer.sender import is_stamp
from worker.volumes.transfer.space import SpaceGuard

ROWS_MAX: Final = 50_000_000
"""Files and segments of one volume; enough for more than 10 TiB."""
SEGMENT_ROW_BYTES_MAX: Final = 8192


def offer_index(source: Peer, index: Index) -> None:
    """The target's side, for one volume."""
    source.send(TreeDigest(index.digest))
    if source.expect(TreeDigest).digest == index.digest:
        return
    for entry in index.all_entries():
        source.output.send(IndexedEntry(*entry))
    for file, offset, layout, checksums in index.all_segments():
        source.output.send(IndexedSegment(file, offset, layout, checksums), len(layout))
    source.send(IndexEnd())


def match_index(target: Peer, index: Index, space: SpaceGuard) -> None:
    """The source's side. No received entry is settled, so the next round reads and compares every file.

    Raises:
        SwarmdError: the target is faulty, the connection was lost, or the disk is full.
    """
    digest = target.expect(TreeDigest).digest
    target.send(TreeDigest(index.digest))
    if digest == index.digest:
        return
    index.clear()
    for _ in range(ROWS_MAX):
        match row := target.receive():
            case IndexEnd():
                return
            case IndexedEntry(parent, name, number, stamp, summary) if _is_valid_entry(row):
                index.put(parent, Entry(name, number, stamp, is_settled=False, summary=summary))
            case IndexedSegment(file, offset, layout, checksums) if _is_valid_segment(row):
                index.put_segment(file, offset, layout, checksums)
            case _:
                raise protocol_error("an invalid row in its index", "target")
        space.spend(SEGMENT_ROW_BYTES_MAX)
    raise protocol_error(f"an index of more than {ROWS_MAX} rows", "target")


def _is_valid_entry(row: IndexedEntry) -> bool:
    """The sender looks up each name in its index, so a path would make it read outside of the volume."""
    return (
        (row.name == ROOT if row.parent == TOP else is_name(row.name))
        and TOP <= row.parent < COUNT_MAX
        and TOP < row.id < COUNT_MAX
        and is_stamp(row.stamp)
        and len(row.summary) <= 2 * DIGEST_BYTES
    )


def _is_valid_segment(row: IndexedSegment) -> bool:
    return (
        TOP < row.file < COUNT_MAX
        and 0 <= row.offset < COUNT_MAX
        and len(row.layout) + len(row.checksums) <= SEGMENT_ROW_BYTES_MAX
    )
