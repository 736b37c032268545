"""What one side remembers about the tree between passes, in an SQLite database with a bounded cache."""

import os
import sqlite3
from collections.abc import Iterator
from itertools import chain, islice
from typing import Final, NamedTuple

from worker.volumes.transfer.content import content_digest

CACHE_KIB: Final = 16 * 1024
"""Enough for about 120,000 files. Beyond it SQLite uses an unlinked file in ``$SQLITE_TMPDIR``."""
STORED_CACHE_KIB: Final = 512
"""Of an index with a file, which the page cache holds."""
NAMES_IN_MEMORY_MAX: Final = 100_000
"""Names of all open directories together; further directories are sorted in the database."""
TOP: Final = 0
"""The id of the root's parent."""
_PAGE_ROWS: Final = 128
_TEMPORARY: Final = f"PRAGMA journal_mode = OFF; PRAGMA cache_size = -{CACHE_KIB};"
_STORED: Final = f"PRAGMA synchronous = OFF; PRAGMA cache_size = -{STORED_CACHE_KIB};"
_SCHEMA: Final = """
BEGIN;
CREATE TABLE IF NOT EXISTS entries (parent, name, id, stamp, is_settled, summary, PRIMARY KEY (parent, name))
    WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS segments (file, offset, layout, checksums, PRIMARY KEY (file, offset)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS links (inode PRIMARY KEY, id, path) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS names (parent, name, PRIMARY KEY (parent, name)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS provisional (parent, name, PRIMARY KEY (parent, name)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS maps (file INTEGER PRIMARY KEY, map);
CREATE TABLE IF NOT EXISTS tree (digest);
"""


class Entry(NamedTuple):
    """A name in a directory, as the target has it."""

    name: bytes
    id: int
    """Identifies the target's inode: it changes when the file is created again."""
    stamp: bytes
    """``stamp_of`` the local file when it was read."""
    is_settled: bool
    """Whether an equal stamp proves that the file is unchanged."""
    summary: bytes
    """``summarize`` of its metadata and content."""


class Index:
    """The entries of each directory, the checksums of large files, and the files with several names."""

    def __init__(self, path: str = "") -> None:
        """With a ``path``, what was committed survives the process. The file is unusable after a power failure."""
        self._db = sqlite3.connect(path, isolation_level=None)
        self._db.executescript((_STORED if path else _TEMPORARY) + _SCHEMA)
        self._last_id: int = self._db.execute("SELECT max(id) FROM entries").fetchone()[0] or TOP
        self._names_in_memory = 0
        self._has_orphans = False

    def close(self) -> None:
        """Discards the changes since the last commit."""
        self._db.close()

    @property
    def digest(self) -> bytes:
        """The digest of the tree at the last commit; b"" without one."""
        row = self._db.execute("SELECT digest FROM tree").fetchone()
        return row[0] if row else b""

    def commit(self, digest: bytes) -> None:
        """Stores the index as that of the tree with this digest, without the rows below removed entries."""
        if self._has_orphans:
            orphans = (
                "DELETE FROM entries WHERE parent != ? AND parent NOT IN (SELECT id FROM entries)"
            )
            while self._db.execute(orphans, (TOP,)).rowcount:
                pass
            self._db.execute("DELETE FROM segments WHERE file NOT IN (SELECT id FROM entries)")
            self._db.execute("DELETE FROM maps WHERE file NOT IN (SELECT id FROM entries)")
            self._has_orphans = False
        self._db.execute("REPLACE INTO tree (rowid, digest) VALUES (1, ?)", (digest,))
        self._db.execute("COMMIT")
        self._db.execute("BEGIN")

    def clear(self) -> None:
        """Forgets the tree."""
        self._db.execute("DELETE FROM entries")
        self._db.execute("DELETE FROM segments")
        self._db.execute("DELETE FROM maps")
        self._db.execute("DELETE FROM tree")

    def all_entries(self) -> Iterator[tuple[int, bytes, int, bytes, bytes]]:
        """Yields the parent, name, id, stamp and summary of each entry."""
        return self._db.execute("SELECT parent, name, id, stamp, summary FROM entries")

    def all_segments(self) -> Iterator[tuple[int, int, bytes, bytes]]:
        """Yields the file, offset, layout and checksums of each segment."""
        return self._db.execute("SELECT file, offset, layout, checksums FROM segments")

    def new_id(self) -> int:
        """An id that no row refers to."""
        self._last_id += 1
        return self._last_id

    def get(self, parent: int, name: bytes) -> Entry | None:
        """One entry of a directory."""
        row = self._db.execute(
            "SELECT name, id, stamp, is_settled, summary FROM entries WHERE parent = ? AND name = ?",
            (parent, name),
        ).fetchone()
        return Entry._make(row) if row else None

    def put(self, parent: int, entry: Entry) -> None:
        """Adds or replaces an entry."""
        self._last_id = max(self._last_id, entry.id)
        self._db.execute("REPLACE INTO entries VALUES (?, ?, ?, ?, ?, ?)", (parent, *entry))

    def remove(self, parent: int, name: bytes) -> None:
        """Removes an entry. The rows below it stay until the commit, but nothing refers to their id any more."""
        self._has_orphans = True
        self._db.execute("DELETE FROM entries WHERE parent = ? AND name = ?", (parent, name))

    def mark_provisional(self, parent: int, name: bytes) -> None:
        """Records that an entry is settled only until ``unsettle_provisional``."""
        self._db.execute("REPLACE INTO provisional VALUES (?, ?)", (parent, name))

    def unsettle_provisional(self) -> None:
        """Makes the next pass read the marked entries."""
        self._db.execute("UPDATE entries SET is_settled = 0 WHERE (parent, name) IN provisional")
        self._db.execute("DELETE FROM provisional")

    def listing(self, parent: int, directory: int) -> Iterator[tuple[bytes, Entry | None]]:
        """Yields each name that is in an open directory or in the index, in order, with its entry."""
        entries = self.entries(parent)
        entry = next(entries, None)
        for name in self.sorted_names(parent, directory):
            while entry is not None and entry.name < name:
                yield entry.name, entry
                entry = next(entries, None)
            if entry is not None and entry.name == name:
                yield name, entry
                entry = next(entries, None)
            else:
                yield name, None
        while entry is not None:
            yield entry.name, entry
            entry = next(entries, None)

    def new_names(self, parent: int, directory: int) -> Iterator[bytes]:
        """Yields the names in an open directory that have no entry, in any order."""
        query = "SELECT name FROM entries WHERE parent = ? LIMIT ?"
        known = {name for (name,) in self._db.execute(query, (parent, NAMES_IN_MEMORY_MAX))}
        with os.scandir(directory) as found:
            for one in found:
                name = one.name.encode(errors="surrogateescape")
                if name not in known and self.get(parent, name) is None:
                    yield name

    def entries(self, parent: int) -> Iterator[Entry]:
        """Reads in pages, so that the caller may change the entries up to the last one that it got."""
        last = b""
        while True:
            rows = self._db.execute(
                "SELECT name, id, stamp, is_settled, summary FROM entries"
                " WHERE parent = ? AND name > ? ORDER BY name LIMIT ?",
                (parent, last, _PAGE_ROWS),
            ).fetchall()
            yield from map(Entry._make, rows)
            if len(rows) < _PAGE_ROWS:
                return
            last = rows[-1][0]

    def sorted_names(self, parent: int, directory: int) -> Iterator[bytes]:
        """Yields the names in an open directory in order, each once; ``parent`` is its id."""
        room = NAMES_IN_MEMORY_MAX - self._names_in_memory
        with os.scandir(directory) as found:
            unread = (one.name.encode(errors="surrogateescape") for one in found)
            names = sorted(set(islice(unread, room + 1)))
            if (more := next(unread, None)) is not None or len(names) > room:
                rows = ((parent, name) for name in chain(names, filter(None, [more]), unread))
                self._db.executemany("REPLACE INTO names VALUES (?, ?)", rows)
                names = []
        if not names:
            yield from self._spilled_names(parent)
            return
        self._names_in_memory += len(names)
        yield from names
        self._names_in_memory -= len(names)

    def _spilled_names(self, parent: int) -> Iterator[bytes]:
        while rows := self._db.execute(
            "SELECT name FROM names WHERE parent = ? ORDER BY name LIMIT ?", (parent, _PAGE_ROWS)
        ).fetchall():
            self._db.execute(
                "DELETE FROM names WHERE parent = ? AND name <= ?", (parent, rows[-1][0])
            )
            yield from (name for (name,) in rows)

    def segments(self, file: int) -> Iterator[tuple[int, bytes, bytes]]:
        """Yields the offset, layout and checksums of each segment of a file, in order and in pages like the entries."""
        last = -1
        while True:
            rows = self._db.execute(
                "SELECT offset, layout, checksums FROM segments"
                " WHERE file = ? AND offset > ? ORDER BY offset LIMIT ?",
                (file, last, _PAGE_ROWS),
            ).fetchall()
            yield from rows
            if len(rows) < _PAGE_ROWS:
                return
            last = rows[-1][0]

    def segment(self, file: int, offset: int) -> tuple[bytes, bytes]:
        """The layout and the checksums of one segment; both are empty for a hole."""
        query = "SELECT layout, checksums FROM segments WHERE file = ? AND offset = ?"
        return self._db.execute(query, (file, offset)).fetchone() or (b"", b"")

    def next_segment(self, file: int, start: int, end: int) -> int:
        """The offset of a file's first segment in a range, or else its end."""
        query = "SELECT min(offset) FROM segments WHERE file = ? AND offset BETWEEN ? AND ?"
        found: int | None = self._db.execute(query, (file, start, end)).fetchone()[0]
        return end if found is None else found

    def content_digest(self, file: int, size: int) -> bytes:
        """Of the segments of a file."""
        query = "SELECT offset, checksums FROM segments WHERE file = ? ORDER BY offset"
        return content_digest(self._db.execute(query, (file,)), size)

    def put_map(self, file: int, packed: bytes) -> None:
        """Stores what change tracking knows about the read that a file's segments are from."""
        self._db.execute("REPLACE INTO maps VALUES (?, ?)", (file, packed))

    def take_map(self, file: int) -> bytes:
        """Removes and returns that, since the next read outdates it; b"" if there is none."""
        row = self._db.execute("SELECT map FROM maps WHERE file = ?", (file,)).fetchone()
        self._db.execute("DELETE FROM maps WHERE file = ?", (file,))
        return row[0] if row else b""

    def forget_maps(self) -> None:
        """Makes the next pass read all tracked files completely."""
        if self._db.execute("SELECT 1 FROM maps").fetchone():
            self._db.execute(
                "UPDATE entries SET is_settled = 0 WHERE id IN (SELECT file FROM maps)"
            )
            self._db.execute("DELETE FROM maps")

    def put_segment(self, file: int, offset: int, layout: bytes, checksums: bytes) -> None:
        """Adds or replaces a segment."""
        self._db.execute(
            "REPLACE INTO segments VALUES (?, ?, ?, ?)", (file, offset, layout, checksums)
        )

    def remove_segment(self, file: int, offset: int) -> None:
        """Removes a segment."""
        self._db.execute("DELETE FROM segments WHERE file = ? AND offset = ?", (file, offset))

    def first_name(self, status: os.stat_result) -> tuple[int, bytes] | None:
        """The id and the path under which this pass has already seen the inode."""
        if status.st_nlink <= 1:
            return None
        row: tuple[int, bytes] | None = self._db.execute(
            "SELECT id, path FROM links WHERE inode = ?", (_inode(status),)
        ).fetchone()
        return row

    def put_first_name(self, status: os.stat_result, file: int, path: bytes) -> None:
        """Records the first name of an inode with several names."""
        self._db.execute("REPLACE INTO links VALUES (?, ?, ?)", (_inode(status), file, path))

    def begin_pass(self) -> None:
        """Forgets the first names, and the listings of a walk that ended early."""
        self._db.execute("DELETE FROM links")
        self._db.execute("DELETE FROM names")
        self._names_in_memory = 0


def _inode(status: os.stat_result) -> bytes:
    return b"%d %d" % (status.st_dev, status.st_ino)
