"""Compares two indexes, so that an undo step can connect trees that are on different nodes."""

from collections.abc import Iterator
from itertools import chain
from typing import Final

from worker.kernel.fs.directory_trees import DEPTH_MAX
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.content import BLOCK_BYTES
from worker.volumes.transfer.index import TOP, Entry, Index
from worker.volumes.transfer.inodes import DIGEST_BYTES, size_of
from worker.volumes.transfer.sender import DIRECTORY_STAMP, LINK_STAMP

_METADATA: Final = wire.Metadata(0, 0, 0, 0, 0, 0, {})


def outline_changes(older: Index, newer: Index) -> Iterator[wire.Change]:
    """Yields the paths and blocks that differ, as changes without data for ``undo_records``. ``newer`` is untrusted."""
    visited: set[int] = set()

    def directory(old_id: int | None, new_id: int, depth: int) -> Iterator[wire.Change]:
        if new_id in visited or depth > DEPTH_MAX + 1:
            raise wire.protocol_error("an index that is not a tree", "target")
        visited.add(new_id)
        for removed in () if old_id is None else older.entries(old_id):
            if newer.get(new_id, removed.name) is None:
                yield wire.Remove(removed.name)
        for new in newer.entries(new_id):
            old = None if old_id is None else older.get(old_id, new.name)
            if old and _is_directory(old) != _is_directory(new):
                yield wire.Remove(old.name)
                old = None
            if not _is_directory(new):
                yield from _file(older, newer, old, new)
                continue
            below = directory(old.id if old else None, new.id, depth + 1)
            if (first := next(below, None)) or old is None or old.summary != new.summary:
                yield from chain([wire.Enter(new.name)], filter(None, [first]), below)
                yield wire.Leave(_METADATA)

    return directory(TOP, TOP, 0)


def _is_directory(entry: Entry) -> bool:
    return entry.stamp.startswith(DIRECTORY_STAMP)


def _file(older: Index, newer: Index, old: Entry | None, new: Entry) -> Iterator[wire.Change]:
    """Every hard link counts as changed, because the file behind it may be replaced."""
    if old is None or LINK_STAMP in (old.stamp, new.stamp):
        yield wire.Remove(new.name)
    elif old.summary == new.summary:
        return
    elif min(size_of(old.stamp), size_of(new.stamp)) <= BLOCK_BYTES:
        yield wire.Remove(new.name)
    else:
        yield wire.Open(new.name, size_of(new.stamp), is_new=False)
        for offset, _, checksums in older.segments(old.id):
            _, others = newer.segment(new.id, offset)
            for at in range(0, len(checksums), DIGEST_BYTES):
                if checksums[at : at + DIGEST_BYTES] != others[at : at + DIGEST_BYTES]:
                    yield wire.Write(offset + at // DIGEST_BYTES * BLOCK_BYTES, b"\0", b"")
        for offset, _, _ in newer.segments(new.id):
            if not any(older.segment(old.id, offset)):
                yield wire.Punch(offset)
        yield wire.Close(_METADATA, b"")
