"""Builds the undo step of a journal from the tree that the journal has not changed yet."""

import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import chain, islice
from typing import Final

import zstandard
from xxhash import xxh3_128_digest

from common.system.descriptors import closing_fd
from worker.kernel.fs.directory_trees import GONE, open_beneath, walk
from worker.kernel.fs.page_cache import read_ranges
from worker.kernel.fs.ranges import merged
from worker.volumes.standbys.helper.messages import CompressedWrite
from worker.volumes.standbys.helper.steps import Node, Record, scratch_database
from worker.volumes.transfer import inodes
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.checks import COUNT_MAX
from worker.volumes.transfer.content import BLOCK_BYTES, SEGMENT_BYTES, data_extents
from worker.volumes.transfer.index import Index

LEVEL: Final = 1
_BATCH_BLOCKS: Final = 256
_SCHEMA: Final = """
CREATE TABLE paths (id INTEGER PRIMARY KEY, path UNIQUE, new_path UNIQUE, shortest);
CREATE TABLE written (file, offset, PRIMARY KEY (file, offset)) WITHOUT ROWID;
"""
"""``new_path`` is where the file of a path is after the changes so far, and NULL once it is removed."""


def undo_records(root: int, index: Index, changes: Iterable[wire.Change]) -> Iterator[Record]:
    """Yields the step that undoes checked changes of any number of rounds. The index has just scanned the tree."""
    with closing(_Footprint(root)) as footprint:
        for change in changes:
            footprint.add(change)
        yield from footprint.records(index)


@contextmanager
def open_path(root: int, path: bytes) -> Iterator[int | None]:
    """An O_PATH descriptor; None if the path does not exist, or leads through a symbolic link."""
    parent, _, name = path.rpartition(b"/")
    with ExitStack() as cleanup:
        try:
            with closing_fd(open_beneath(root, parent, os.O_PATH | os.O_DIRECTORY)) as directory:
                held = inodes.open_entry(directory, name, inodes.HELD)
            cleanup.callback(os.close, held)
        except OSError as error:
            if error.errno not in GONE:
                raise
            held = None
        yield held


def data_blocks(file: int, start: int, end: int) -> Iterator[int]:
    """Yields the offsets of the blocks in a range that are not holes. ``start`` is that of a block."""
    if end - start <= BLOCK_BYTES:  # saves the search for holes in the whole file
        yield from range(start, end, BLOCK_BYTES)
        return
    for low, high in data_extents(file, end):
        yield from range(max(start, low - low % BLOCK_BYTES), high, BLOCK_BYTES)
        start = max(start, high + -high % BLOCK_BYTES)


def read_blocks(
    file: int, offsets: Iterator[int], compressor: zstandard.ZstdCompressor
) -> Iterator[CompressedWrite]:
    """Reads and compresses blocks. Those of a large file bypass the page cache."""
    size = os.fstat(file).st_size
    while ranges := merged(
        (offset, min(size, offset + BLOCK_BYTES)) for offset in islice(offsets, _BATCH_BLOCKS)
    ):
        pieces = read_ranges(file, ranges) if size > BLOCK_BYTES else [os.pread(file, size, 0)]
        for (start, _), piece in zip(ranges, pieces, strict=True):
            for at in range(0, len(piece), BLOCK_BYTES):
                data = piece[at : at + BLOCK_BYTES]
                yield CompressedWrite(start + at, compressor.compress(data), xxh3_128_digest(data))


class _Footprint:
    """The paths and blocks of a tree that changes would destroy."""

    def __init__(self, root: int) -> None:
        self._root, self._db = root, scratch_database(_SCHEMA)
        self._directories: list[bytes] = []
        self._file = 0
        """The row of the open file; 0 if the changes have created it."""

    def close(self) -> None:
        self._db.close()

    def add(self, change: wire.Change) -> None:
        match change:
            case wire.Write(offset, data):
                self._write(offset, len(data))
            case wire.Punch(offset):
                self._write(offset, SEGMENT_BYTES)
            case wire.Enter(name):
                self._touch(self._path(name))
                self._directories.append(name)
            case wire.Leave():
                self._directories.pop()
            case wire.Close():
                self._file = 0
            case wire.Open(name, size, is_new=False):
                self._file = self._touch(self._path(name))
                update = "UPDATE paths SET shortest = min(shortest, ?) WHERE id = ?"
                self._db.execute(update, (max(size, 0), self._file))
            case wire.Rename(name, old_name):
                self._remove(self._path(name))
                self._move(self._touch(self._path(old_name)), self._path(name))
            case _:
                self._remove(self._path(change.name))

    def _path(self, name: bytes) -> bytes:
        return b"/".join((*self._directories, name))

    def _touch(self, path: bytes) -> int:
        """Adds a path to the step. Returns the row of the file that is there by now, or 0."""
        row = path, path, COUNT_MAX
        self._db.execute("INSERT OR IGNORE INTO paths VALUES (NULL, ?, ?, ?)", row)
        found = self._db.execute("SELECT id FROM paths WHERE new_path = ?", (path,)).fetchone()
        return found[0] if found else 0

    def _move(self, row: int, path: bytes | None) -> None:
        self._db.execute("UPDATE paths SET new_path = ? WHERE id = ?", (path, row))

    def _write(self, offset: int, length: int) -> None:
        if self._file:
            blocks = range(offset - offset % BLOCK_BYTES, offset + length, BLOCK_BYTES)
            rows = ((self._file, block) for block in blocks)
            self._db.executemany("INSERT OR IGNORE INTO written VALUES (?, ?)", rows)

    def _remove(self, path: bytes) -> None:
        if not (row := self._touch(path)):
            return
        self._move(row, None)
        with open_path(self._root, path) as held:
            if held is None or not stat.S_ISDIR(os.fstat(held).st_mode):
                return
            for below, _, names in walk(held):
                for name in names:
                    self._touch(b"/".join(filter(None, (path, below, name))))
        update = "UPDATE paths SET new_path = NULL WHERE path > ? AND path < ?"
        self._db.execute(update, (path + b"/", path + b"0"))  # "0" follows "/"

    def records(self, index: Index) -> Iterator[Record]:
        compressor = zstandard.ZstdCompressor(level=LEVEL)
        query = "SELECT offset FROM written WHERE file = ? AND offset < ? ORDER BY offset"
        for row, path, new_path, shortest in self._db.execute("SELECT * FROM paths"):
            with open_path(self._root, path) as held:
                node = Node(path) if held is None else _read_node(held, path, index)
                size = node.metadata.size if node.metadata else 0
                if new_path and size > BLOCK_BYTES:
                    # A partial last block is always saved, so each block has one length in all steps.
                    node.base = new_path
                    node.base_bytes = min(size, shortest) // BLOCK_BYTES * BLOCK_BYTES
                yield node
                if held is not None and size:
                    written = chain.from_iterable(self._db.execute(query, (row, node.base_bytes)))
                    with closing_fd(inodes.reopen(held)) as file:
                        offsets = chain(written, data_blocks(file, node.base_bytes, size))
                        yield from read_blocks(file, offsets, compressor)


def _read_node(held: int, path: bytes, index: Index) -> Node:
    status = os.fstat(held)
    if (first := index.first_name(status)) and first[1] != path:
        return Node(path, link=first[1])
    target = os.readlink(b"", dir_fd=held) if stat.S_ISLNK(status.st_mode) else b""
    return Node(path, inodes.read_metadata(f"/proc/self/fd/{held}", status), target)
