"""The target side: applies the operations of an untrusted source to the staging directory.

Nothing else writes to that directory. A name is a single path component, no call follows a symbolic link, and no
device node is created, so no operation reaches anything outside.
"""

import errno
import os
import stat
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple

from xxhash import xxh3_128_digest

from common.errors import SystemFailureError
from common.system.descriptors import closing_fd
from worker.kernel.fs.directory_trees import DEPTH_MAX, open_beneath
from worker.kernel.fs.file_ranges import punch_hole, start_writeback
from worker.kernel.fs.paths import sync_filesystem
from worker.volumes.transfer import inodes
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.content import SEGMENT_BYTES
from worker.volumes.transfer.index import TOP, Entry, Index
from worker.volumes.transfer.space import SpaceGuard, disk_full_error
from worker.volumes.transfer.verify import Verifier

WRITEBACK_BYTES: Final = 16 * 1024 * 1024
"""Writeback of a file starts after this much, so that the disk works while the network does."""
_NEW_FILE: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW
_SPECIAL_TYPES: Final = (stat.S_IFLNK, stat.S_IFIFO, stat.S_IFSOCK, stat.S_IFCHR)
_COUNT_MAX: Final = 2**62
_MESSAGE_CHARACTERS_MAX: Final = 1000

Report = Callable[[dict[str, int]], None]


class _Directory(NamedTuple):
    descriptor: int
    id: int
    name: bytes


class _File(NamedTuple):
    descriptor: int
    name: bytes
    size: int


class Receiver:
    """Applies the passes over one tree; ``report`` gets the fields of ``session.Progress``."""

    def __init__(self, root: int, operations: Iterator[wire.Operation], report: Report) -> None:
        self._root, self._operations, self._report = root, operations, report
        self._index, self._space = Index(), SpaceGuard(root)
        self._open = [_Directory(root, TOP, b"")]
        self._file: _File | None = None
        self._total, self._done = wire.Totals(0, 0), wire.Scanned(0, 0)
        self._bytes_changed = self._files_changed = self._unflushed_bytes = 0
        _empty(root)

    def run_pass(self) -> dict[str, int]:
        """Applies one pass, verifies the tree and syncs it to disk; returns how much has changed.

        Raises:
            SwarmdError: the source failed or is faulty, the disk is full, or the copy differs from the source.
            OSError: the disk failed.
        """
        self._bytes_changed = self._files_changed = 0
        while not isinstance(operation := self._next(), wire.End):
            try:
                self._apply(operation)
            except (OSError, OverflowError, ValueError) as error:
                raise self._explain(error, operation) from error
        if len(self._open) > 1 or self._index.get(TOP, wire.ROOT) is None:
            raise wire.protocol_error("the pass is incomplete")
        with ThreadPoolExecutor(1) as pool:
            synced = pool.submit(sync_filesystem, f"/proc/self/fd/{self._root}")
            verifier = Verifier(self._index)
            verifier.check(self._root, operation.digest)
            synced.result()
        if verifier.has_restored_times:
            sync_filesystem(f"/proc/self/fd/{self._root}")
        if not isinstance(self._next(), wire.Confirm):
            raise wire.protocol_error("changes after the end of the pass")
        self._total = wire.Totals(self._done.data_bytes, self._done.files)
        self._progress(self._done)
        return {"bytes_changed": self._bytes_changed, "files_changed": self._files_changed}

    def _next(self) -> wire.Change | wire.End | wire.Confirm:
        while True:
            match operation := next(self._operations):
                case wire.Failure():
                    message = operation.message[:_MESSAGE_CHARACTERS_MAX]
                    raise SystemFailureError(f"on the source node: {message}")
                case wire.Totals():
                    _check_counts(operation)
                    self._space.require(operation.data_bytes, operation.files)
                    self._total = operation
                    self._progress(self._done)
                case wire.Scanned():
                    _check_counts(operation)
                    self._progress(operation)
                case _:
                    return operation

    def _progress(self, scanned: wire.Scanned) -> None:
        """Progress never goes back, although each pass counts from zero."""
        done = self._done = wire.Scanned(
            max(scanned.data_bytes, self._done.data_bytes), max(scanned.files, self._done.files)
        )
        self._report(
            {
                "bytes_done": done.data_bytes,
                "bytes_total": max(self._total.data_bytes, done.data_bytes),
                "files_done": done.files,
                "files_total": max(self._total.files, done.files),
            }
        )

    def _explain(self, error: Exception, operation: wire.Operation) -> Exception:
        if not isinstance(error, OSError):
            return wire.protocol_error(str(error))
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            return disk_full_error()
        name = self._file.name if self._file else getattr(operation, "name", b"")
        return SystemFailureError(f"cannot write {self._shown(name)}: {error.strerror}")

    def _shown(self, name: bytes) -> str:
        return inodes.shown(b"/".join([*(one.name for one in self._open[1:]), name]))

    def _apply(self, operation: wire.Change | wire.Confirm) -> None:
        if self._file is not None:
            self._apply_to_file(self._file, operation)
        elif isinstance(operation, wire.Enter):
            self._enter(operation.name)
        elif len(self._open) == 1:
            raise wire.protocol_error("an operation outside of the root directory")
        elif isinstance(operation, wire.Leave):
            self._leave(operation.metadata)
        elif isinstance(operation, wire.Write | wire.Punch | wire.Close | wire.Confirm):
            raise wire.protocol_error(f"unexpected {type(operation).__name__}")
        else:
            _check_name(operation.name)
            self._apply_to_name(self._open[-1], operation)

    def _apply_to_name(
        self,
        parent: _Directory,
        operation: wire.SmallFile | wire.Open | wire.Special | wire.HardLink | wire.Remove,
    ) -> None:
        if isinstance(operation, wire.Remove):
            _remove(parent.descriptor, operation.name)
            self._index.remove(parent.id, operation.name)
            return
        self._files_changed += 1
        self._space.spend(0)
        match operation:
            case wire.SmallFile():
                self._small_file(parent, operation)
            case wire.Open():
                self._open_file(parent, operation)
            case wire.Special():
                self._special(parent, operation)
            case wire.HardLink():
                self._hard_link(parent, operation)

    def _expect(self, name: bytes, summary: bytes, number: int = TOP) -> None:
        """Records what the verifier has to find under a name in the current directory."""
        entry = Entry(name, number, b"", is_settled=False, summary=summary)
        self._index.put(self._open[-1].id, entry)

    def _enter(self, name: bytes) -> None:
        parent = self._open[-1]
        if len(self._open) > DEPTH_MAX + 1:
            raise wire.protocol_error("directories are nested too deeply")
        if parent.id != TOP:
            _check_name(name)
        elif name != wire.ROOT:
            raise wire.protocol_error("an operation outside of the root directory")
        entry = self._index.get(parent.id, name)
        if entry is None and parent.id != TOP:
            self._space.spend(0)
            os.mkdir(name, 0o700, dir_fd=parent.descriptor)
        descriptor = inodes.open_entry(parent.descriptor, name, inodes.DIRECTORY)
        self._open.append(_Directory(descriptor, entry.id if entry else self._index.new_id(), name))
        inodes.clear_xattrs(descriptor)  # new files must not inherit a default ACL

    def _leave(self, metadata: wire.Metadata) -> None:
        inodes.set_metadata(self._open[-1].descriptor, metadata)
        directory = self._open.pop()
        os.close(directory.descriptor)
        self._expect(directory.name, inodes.summarize(metadata, b""), directory.id)

    def _small_file(self, parent: _Directory, operation: wire.SmallFile) -> None:
        file = os.open(operation.name, _NEW_FILE, 0o600, dir_fd=parent.descriptor)
        with closing_fd(file):
            self._write(file, operation.name, 0, operation.data, operation.checksum)
            inodes.set_metadata(file, operation.metadata)
        self._expect(operation.name, inodes.summarize(operation.metadata, operation.checksum))

    def _special(self, parent: _Directory, operation: wire.Special) -> None:
        name, metadata = operation.name, operation.metadata
        if stat.S_IFMT(metadata.mode) not in _SPECIAL_TYPES:
            raise wire.protocol_error(f"{self._shown(name)} has an unsupported file type")
        inodes.create_special(parent.descriptor, name, metadata, operation.target)
        self._expect(name, inodes.summarize(metadata, xxh3_128_digest(operation.target)))

    def _hard_link(self, parent: _Directory, operation: wire.HardLink) -> None:
        above, _, last = operation.path.rpartition(b"/")
        for part in operation.path.removeprefix(wire.ROOT + b"/").split(b"/"):
            _check_name(part)
        with closing_fd(open_beneath(self._root, above, os.O_PATH | os.O_DIRECTORY)) as holder:
            os.link(
                last,
                operation.name,
                src_dir_fd=holder,
                dst_dir_fd=parent.descriptor,
                follow_symlinks=False,
            )
        self._expect(operation.name, inodes.summarize_link(operation.path))

    def _open_file(self, parent: _Directory, operation: wire.Open) -> None:
        flags = _NEW_FILE if operation.is_new else os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK
        file = os.open(operation.name, flags, 0o600, dir_fd=parent.descriptor)
        self._file = _File(file, operation.name, operation.size)
        os.ftruncate(file, operation.size)

    def _apply_to_file(self, file: _File, operation: wire.Operation) -> None:
        match operation:
            case wire.Write(offset, data, checksum) if 0 <= offset <= file.size - len(data):
                self._write(file.descriptor, file.name, offset, data, checksum)
                self._unflushed_bytes += len(data)
                if self._unflushed_bytes >= WRITEBACK_BYTES:
                    self._unflushed_bytes = 0
                    start_writeback(file.descriptor)
            case wire.Punch(offset) if offset >= 0:
                if offset < file.size:
                    punch_hole(file.descriptor, offset, SEGMENT_BYTES)
            case wire.Close(metadata, digest):
                inodes.clear_xattrs(file.descriptor)
                inodes.set_metadata(file.descriptor, metadata)
                self._file = None
                os.close(file.descriptor)
                self._expect(file.name, inodes.summarize(metadata, digest))
            case _:
                raise wire.protocol_error(f"unexpected {type(operation).__name__} in a file")

    def _write(self, file: int, name: bytes, offset: int, data: bytes, checksum: bytes) -> None:
        if xxh3_128_digest(data) != checksum:
            raise SystemFailureError(f"checksum mismatch in {self._shown(name)} at byte {offset}")
        self._space.spend(len(data))
        self._bytes_changed += len(data)
        while data:
            written = os.pwrite(file, data, offset)
            data, offset = data[written:], offset + written


def _check_name(name: bytes) -> None:
    if name in (b"", b".", b"..") or b"/" in name or b"\0" in name:
        raise wire.protocol_error(f"the file name {inodes.shown(name)}")


def _check_counts(counts: wire.Totals | wire.Scanned) -> None:
    if not (0 <= counts.data_bytes < _COUNT_MAX and 0 <= counts.files < _COUNT_MAX):
        raise wire.protocol_error("a size is out of range")


def _remove(parent: int, name: bytes) -> None:
    try:
        os.unlink(name, dir_fd=parent)
    except IsADirectoryError:
        with closing_fd(inodes.open_entry(parent, name, inodes.DIRECTORY)) as directory:
            _empty(directory)
        os.rmdir(name, dir_fd=parent)


def _empty(directory: int) -> None:
    """Removes the content of a directory without holding its names in memory."""
    with os.scandir(directory) as found:
        for one in found:
            _remove(directory, os.fsencode(one.name))
