"""Applies changes that ``ChangeChecker`` has accepted to a directory tree.

Nothing else writes to that tree. A name is a single path component, no call follows a symbolic link, and no device
node is created, so no change reaches anything outside.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from common.errors import SystemFailureError
from common.system.descriptors import closing_fd
from common.system.disk_space import is_disk_full
from worker.kernel.fs.directory_trees import open_beneath
from worker.kernel.fs.file_ranges import punch_hole, start_writeback, write_back
from worker.volumes.transfer import inodes
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.content import SEGMENT_BYTES
from worker.volumes.transfer.space import disk_full_error

WRITEBACK_BYTES: Final = 16 * 1024 * 1024
"""Writeback of a file starts after this much, so that the disk works while the network does."""
PACED_BYTES: Final = 256 * 1024
"""A paced writer waits for the disk after this much. Another program's fsync then queues behind little data."""
_NEW_FILE: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW
_OLD_FILE: Final = os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK


class _Open(NamedTuple):
    descriptor: int
    name: bytes
    size: int = 0


class TreeWriter:
    """Calls ``spend`` before each write and new file, and ``finish`` to close each changed file and directory.

    With ``is_replay``, any part of the pass may have been applied before. A pass visits each name once, and never
    removes a file that it changes in place, so it is idempotent if whatever it creates is removed first.
    """

    def __init__(
        self,
        root: int,
        spend: Callable[[int], None],
        finish: Callable[[int], None] = os.close,
        *,
        is_replay: bool = False,
        is_paced: Callable[[], bool] = lambda: False,
    ) -> None:
        self._root, self._spend, self._finish, self._is_replay = root, spend, finish, is_replay
        self._is_paced = is_paced
        self._open = [_Open(root, b"")]
        """The directories down to the current one, and then the open file."""
        self._unflushed_bytes = 0

    def apply(self, change: wire.Change) -> None:
        """Applies one change.

        Raises:
            SwarmdError: it does not fit the tree, or the disk is full or failed; an ``OSError`` is then its cause.
        """
        try:
            self._apply(self._open[-1], change)
        except (OverflowError, ValueError) as error:
            raise wire.protocol_error(str(error)) from error
        except OSError as error:
            if is_disk_full(error):
                raise disk_full_error() from error
            names = [*(one.name for one in self._open), getattr(change, "name", b"")]
            path = inodes.shown(b"/".join(filter(None, names)))
            raise SystemFailureError(f"cannot write {path}: {error.strerror}") from error

    @property
    def current(self) -> int:
        """The descriptor of the open file, or else of the current directory."""
        return self._open[-1].descriptor

    def close(self) -> None:
        """Closes what an incomplete pass has left open."""
        while len(self._open) > 1:
            os.close(self._open.pop().descriptor)

    def _apply(self, current: _Open, change: wire.Change) -> None:
        match change:
            case wire.Write(offset, data):
                self._write(current.descriptor, offset, data)
            case wire.Punch(offset):
                if offset < current.size:
                    punch_hole(current.descriptor, offset, SEGMENT_BYTES)
            case wire.Enter(name):
                self._enter(current.descriptor, name)
            case wire.Leave(metadata) | wire.Close(metadata):
                inodes.clear_xattrs(current.descriptor)
                inodes.set_metadata(current.descriptor, metadata)
                self._finish(self._open.pop().descriptor)
            case wire.Open(is_new=False):
                self._open_file(current.descriptor, change, _OLD_FILE)
            case wire.Remove(name):
                self._remove(current.descriptor, name)
            case wire.Rename():
                self._rename(current.descriptor, change)
            case _:
                self._create(current.descriptor, change)

    def _create(
        self, parent: int, change: wire.SmallFile | wire.Open | wire.Special | wire.HardLink
    ) -> None:
        if self._is_replay:
            self._remove(parent, change.name)
        self._spend(0)
        match change:
            case wire.SmallFile(name, metadata, data):
                file = os.open(name, _NEW_FILE, 0o600, dir_fd=parent)
                try:
                    self._write(file, 0, data)
                    inodes.set_metadata(file, metadata)
                finally:
                    self._finish(file)
            case wire.Open():
                self._open_file(parent, change, _NEW_FILE)
            case wire.Special(name, metadata, target):
                inodes.create_special(parent, name, metadata, target)
            case wire.HardLink(name, path):
                above, _, last = path.rpartition(b"/")
                holder = open_beneath(self._root, above, os.O_PATH | os.O_DIRECTORY)
                with closing_fd(holder):
                    os.link(last, name, src_dir_fd=holder, dst_dir_fd=parent, follow_symlinks=False)

    def _remove(self, parent: int, name: bytes) -> None:
        try:
            _remove(parent, name)
        except FileNotFoundError:
            if not self._is_replay:
                raise

    def _rename(self, parent: int, change: wire.Rename) -> None:
        """If the new name exists, a replay has already renamed the file, and another may have the old name.

        If neither exists, the pass has removed the file afterwards.
        """
        if not _exists(parent, change.name) and _exists(parent, change.old_name):
            os.rename(change.old_name, change.name, src_dir_fd=parent, dst_dir_fd=parent)

    def _enter(self, parent: int, name: bytes) -> None:
        self._spend(0)
        with suppress(FileExistsError):
            os.mkdir(name, 0o700, dir_fd=parent)
        descriptor = inodes.open_entry(parent, name, inodes.DIRECTORY)
        self._open.append(_Open(descriptor, name))
        inodes.clear_xattrs(descriptor)  # new files must not inherit a default ACL

    def _open_file(self, parent: int, change: wire.Open, flags: int) -> None:
        file = os.open(change.name, flags, 0o600, dir_fd=parent)
        os.ftruncate(file, change.size)
        self._open.append(_Open(file, change.name, change.size))

    def _write(self, file: int, offset: int, data: bytes) -> None:
        self._spend(len(data))
        self._unflushed_bytes += len(data)
        while data:
            written = os.pwrite(file, data, offset)
            data, offset = data[written:], offset + written
        if self._unflushed_bytes >= PACED_BYTES and self._is_paced():
            self._unflushed_bytes = 0
            write_back(file)
        elif self._unflushed_bytes >= WRITEBACK_BYTES:
            self._unflushed_bytes = 0
            start_writeback(file)


def _exists(parent: int, name: bytes) -> bool:
    try:
        os.lstat(name, dir_fd=parent)
    except FileNotFoundError:
        return False
    return True


def _remove(parent: int, name: bytes) -> None:
    try:
        os.unlink(name, dir_fd=parent)
    except IsADirectoryError:
        with closing_fd(inodes.open_entry(parent, name, inodes.DIRECTORY)) as directory:
            empty_directory(directory)
        os.rmdir(name, dir_fd=parent)


def empty_directory(directory: int) -> None:
    """Removes the content of a directory without holding its names in memory."""
    with os.scandir(directory) as found:
        for one in found:
            _remove(directory, os.fsencode(one.name))
