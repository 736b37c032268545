"""A stat cache: what a pass saw of each name, so that one ``lstat`` a name finds what has changed since."""

import os
from collections.abc import Sequence
from functools import partial
from operator import attrgetter
from typing import Final

import zstandard

from common.encoding.codec import pack_plain, unpack_plain
from common.system.descriptors import closing_fd
from worker.kernel.fs.directory_trees import GONE, open_beneath
from worker.volumes.transfer.parallel import parallel_map

BATCH_NAMES: Final = 1000
PATH_BYTES_MAX: Final = 4096
CHANGES_BYTES_MAX: Final = 64 * 1024 * 1024
_CHANGE_BYTES: Final = 256
"""The memory that a change takes in addition to its path."""
_stamp_fields: Final = attrgetter("st_ino", "st_ctime_ns", "st_size", "st_mtime_ns", "st_atime_ns")

Changes = dict[bytes, set[bytes]]
"""Names by the path of their directory, which ends with a slash. The root is the name "." under the path b""."""
_Names = list[tuple[bytes, Sequence[int]]]


class StatCache:
    """Compressed in memory, because forked processes cannot read the index."""

    def __init__(self, bytes_max: int) -> None:
        self._room, self._compressor = bytes_max, zstandard.ZstdCompressor(level=1)
        self._batches: list[bytes] = []
        self._batch: dict[bytes, _Names] = {}
        self._count = self._unknown = 0

    def add(self, directory: bytes, name: bytes, status: os.stat_result | None) -> None:
        """Without a status, the name always counts as changed."""
        if len(directory) > PATH_BYTES_MAX:
            self._room = -1
            return
        self._unknown += status is None
        self._batch.setdefault(directory, []).append(
            (name, _stamp_fields(status) if status else ())
        )
        self._count += 1
        if self._count % BATCH_NAMES == 0:
            self._end_batch()

    def _end_batch(self) -> None:
        if self._room >= 0:
            # The copy frees the library's buffer, which has the uncompressed size.
            packed = bytes(
                memoryview(self._compressor.compress(pack_plain([*self._batch.items()])))
            )
            self._batches.append(packed)
            self._room -= len(packed)
        self._batch = {}

    def changes(self, root: int) -> Changes | None:
        """The names that differ or are gone; None if a limit was exceeded, or a whole walk is no slower.

        Raises:
            OSError: the disk failed.
        """
        self._end_batch()
        if self._room < 0 or not self._count or self._unknown > max(BATCH_NAMES, self._count // 2):
            return None
        found: Changes = {}
        room = CHANGES_BYTES_MAX
        for batch in parallel_map(partial(_changes_in, root), self._batches):
            for path, names in unpack_plain(batch):
                found.setdefault(path, set()).update(names)
                room -= len(path) + _CHANGE_BYTES * len(names)
            if room < 0:
                return None
        return found


def _changes_in(root: int, batch: bytes) -> bytes:
    directories = unpack_plain(zstandard.decompress(batch))
    found = ((path, _changed_names(root, path, names)) for path, names in directories)
    return pack_plain([(path, [*names]) for path, names in found if names])


def _changed_names(root: int, path: bytes, names: _Names) -> set[bytes]:
    try:
        directory = open_beneath(root, path + b".", os.O_PATH | os.O_DIRECTORY)
    except OSError as error:
        if error.errno not in GONE:
            raise
        return {name for name, _ in names}
    changed = set()
    with closing_fd(directory):
        for name, expected in names:
            try:
                if _stamp_fields(os.lstat(name, dir_fd=directory)) != tuple(expected):
                    changed.add(name)
            except FileNotFoundError:
                changed.add(name)
    return changed
