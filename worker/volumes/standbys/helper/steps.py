"""The undo step, a reverse delta that describes an older tree in terms of a newer one; and the composition of steps.

A step has a ``Node`` for each path that may differ, and for the directories above it. The saved blocks of a file follow
its node. Nothing in it depends on the host that has written it.
"""

import os
import sqlite3
import stat
import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import IO, Final

from xxhash import xxh3_64_intdigest

from common.encoding.codec import CodecError, decode, encode, tagged
from common.errors import SystemFailureError
from common.system.files import NEW_SUFFIX, sync_directory
from worker.kernel.fs.directory_trees import DEPTH_MAX
from worker.kernel.fs.file_ranges import write_back
from worker.volumes.standbys.helper.messages import CompressedWrite
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.checks import COUNT_MAX, is_name
from worker.volumes.transfer.content import BLOCK_BYTES
from worker.volumes.transfer.space import SpaceGuard

_HEADER: Final = struct.Struct(">IQ")
"""The length of a record, and its checksum, whose seed is its position."""
_UNWRITTEN_BYTES_MAX: Final = 4 * 1024 * 1024
_SCHEMA: Final = """
CREATE TABLE nodes (id INTEGER PRIMARY KEY, parent, name, node, base, base_bytes, step, UNIQUE (parent, name));
CREATE INDEX bases ON nodes (base);
CREATE TABLE blocks (node, offset, checksum, step, position, PRIMARY KEY (node, offset)) WITHOUT ROWID;
"""


@dataclass(slots=True)
class Node:
    """A path of the older tree, such as b"./a/b". Without metadata or a link, it did not exist."""

    path: bytes
    metadata: wire.Metadata | None = None
    target: bytes = b""
    """The target of a symbolic link."""
    link: bytes = b""
    """The first name of the file, if this is a further one."""
    base: bytes = b""
    base_bytes: int = 0
    """Below this offset, a block that is not saved is that of ``base`` in the newer tree. Others are zeros."""

    @property
    def name(self) -> bytes:
        """The last component of the path."""
        return self.path.rpartition(b"/")[2]

    @property
    def kind(self) -> int:
        """The file type; 0 without metadata."""
        return stat.S_IFMT(self.metadata.mode) if self.metadata else 0


Record = Node | CompressedWrite
_Framed = list[Record | wire.Confirm]
tagged(Node)


def write_step(path: Path, records: Iterable[Record], space: SpaceGuard) -> None:
    """Creates a step durably and atomically, in a directory that exists."""
    fresh = path.with_name(path.name + NEW_SUFFIX)
    try:
        with fresh.open("wb") as file:
            position = 0
            for record in chain(records, (wire.Confirm(),)):
                body = encode([record])
                data = _HEADER.pack(len(body), xxh3_64_intdigest(body, position)) + body
                space.spend(len(data))
                position += file.write(data)
                if position % _UNWRITTEN_BYTES_MAX < len(data):
                    write_back(file.fileno())  # the fsync of a service queues behind little data
                    _uncache(file)
            file.flush()
            os.fsync(file.fileno())
            _uncache(file)
        fresh.rename(path)
    finally:
        fresh.unlink(missing_ok=True)
    sync_directory(path.parent)


def _uncache(file: IO[bytes]) -> None:
    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def read_step(file: IO[bytes]) -> Iterator[tuple[int, Record]]:
    """Yields the records of an untrusted step with their positions.

    Raises:
        SystemFailureError: the step is damaged, and was deleted.
    """
    position = size = 0
    while not isinstance(record := _read_record(file, position), wire.Confirm):
        if isinstance(record, Node):
            size = record.metadata.size if record.metadata else 0
            offset, paths = record.base_bytes, filter(None, (record.link, record.base))
            is_valid = offset <= size < COUNT_MAX and all(map(_is_path, (record.path, *paths)))
        else:
            offset, is_valid = record.offset, record.offset < size
        if not is_valid or offset < 0 or offset % BLOCK_BYTES:
            raise _delete_damaged(file)
        yield position, record
        position = file.tell()


def _is_path(path: bytes) -> bool:
    root, *names = path.split(b"/")
    return root == wire.ROOT and len(names) <= DEPTH_MAX + 1 and all(map(is_name, names))


def _read_record(file: IO[bytes], position: int) -> Record | wire.Confirm:
    file.seek(position)
    try:
        length, checksum = _HEADER.unpack(file.read(_HEADER.size))
        body = file.read(min(length, wire.FRAME_BYTES_MAX))
        if xxh3_64_intdigest(body, position) == checksum:
            return decode(_Framed, body)[0]
    except (struct.error, CodecError, IndexError) as error:
        raise _delete_damaged(file) from error
    raise _delete_damaged(file)


def _delete_damaged(file: IO[bytes]) -> SystemFailureError:
    """Deletes a damaged step, so that the points that need it are no longer reported."""
    Path(file.name).unlink(missing_ok=True)
    return SystemFailureError(f"the undo data in {file.name} is damaged")


def check_step(path: Path) -> None:
    """Reads a whole step, and raises as ``read_step`` does."""
    with path.open("rb") as file:
        for _ in read_step(file):
            pass
        _uncache(file)


def scratch_database(schema: str) -> sqlite3.Connection:
    """A temporary database, which keeps the memory bounded however many files have changed."""
    database = sqlite3.connect("", isolation_level=None)
    database.executescript(f"PRAGMA journal_mode = OFF; PRAGMA cache_size = -8192; BEGIN; {schema}")
    return database


class Overlay:
    """Consecutive steps as one. For each path and block, the oldest step that has it wins."""

    def __init__(self, steps: Sequence[IO[bytes]]) -> None:
        """The steps are oldest first, and must stay open. Raises as ``read_step`` does."""
        self._steps, self._db = steps, scratch_database(_SCHEMA)
        for step, file in enumerate(steps):
            number = limit = 0
            for position, record in read_step(file):
                if isinstance(record, Node):
                    number, limit = self._add(record, step)
                elif record.offset < limit:
                    row = number, record.offset, record.checksum, step, position
                    self._db.execute("INSERT OR IGNORE INTO blocks VALUES (?, ?, ?, ?, ?)", row)

    def close(self) -> None:
        """Deletes the temporary database."""
        self._db.close()

    def _add(self, node: Node, step: int) -> tuple[int, int]:
        """Returns the file that takes the blocks of this node, and the offset below which it does."""
        query = "SELECT id, base_bytes FROM nodes WHERE base = ? AND step < ?"
        if older := self._db.execute(query, (node.path, step)).fetchone():
            number, limit = older
            self._db.execute(
                "UPDATE nodes SET base = ?, base_bytes = ?, step = ? WHERE id = ?",
                (node.base, min(limit, node.base_bytes), step, number),
            )
            return number, limit
        parent, _, name = node.path.rpartition(b"/")
        added = self._db.execute(
            "INSERT OR IGNORE INTO nodes VALUES (NULL, ?, ?, ?, ?, ?, ?)",
            (parent, name, encode(node), node.base, node.base_bytes, step),
        )
        return added.lastrowid or 0, COUNT_MAX if added.rowcount else 0

    def children(self, parent: bytes) -> Iterator[tuple[int, Node]]:
        """Yields the number and the node of each name in a directory, in order. The root is in b""."""
        query = "SELECT id, node, base, base_bytes FROM nodes WHERE parent = ? ORDER BY name"
        for number, encoded, base, base_bytes in self._db.execute(query, (parent,)):
            node = decode(Node, encoded)
            node.base, node.base_bytes = base, base_bytes
            yield number, node

    def checksums(self, number: int) -> Iterator[tuple[int, bytes]]:
        """Yields the offset and the checksum of each saved block of a file, in order."""
        query = "SELECT offset, checksum FROM blocks WHERE node = ? ORDER BY offset"
        return self._db.execute(query, (number,))

    def blocks(self, number: int) -> Iterator[CompressedWrite]:
        """Yields the saved blocks of a file, in order."""
        query = "SELECT step, position FROM blocks WHERE node = ? ORDER BY offset"
        for step, position in self._db.execute(query, (number,)):
            if not isinstance(block := _read_record(self._steps[step], position), CompressedWrite):
                raise _delete_damaged(self._steps[step])
            yield block

    def records(self, parent: bytes = b"") -> Iterator[Record]:
        """Yields the records of the merged step."""
        for number, node in self.children(parent):
            yield node
            yield from self.blocks(number)
            yield from self.records(node.path)
