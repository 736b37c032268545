"""Validates the changes of an untrusted source without touching the disk: their order, names, ranges and checksums."""

import stat
from typing import Final

from xxhash import xxh3_128_digest

from common.errors import SystemFailureError
from worker.kernel.fs.directory_trees import DEPTH_MAX
from worker.volumes.transfer import inodes
from worker.volumes.transfer import messages as wire

COUNT_MAX: Final = 2**62
NAME_BYTES_MAX: Final = 255
_SPECIAL_TYPES: Final = (stat.S_IFLNK, stat.S_IFIFO, stat.S_IFSOCK, stat.S_IFCHR)


class ChangeChecker:
    """Follows the current directory and the open file."""

    def __init__(self) -> None:
        self._path: list[bytes] = []
        self._file: wire.Open | None = None

    def check(self, operation: object) -> wire.Change:
        """Returns the operation if it is a valid next change.

        Raises:
            SwarmdError: it is not.
        """
        if self._file is not None:
            return self._check_in_file(self._file, operation)
        if not self._path and operation != wire.Enter(wire.ROOT):
            raise wire.protocol_error("an operation outside of the root directory")
        match operation:
            case wire.Enter(name):
                if len(self._path) > DEPTH_MAX:
                    raise wire.protocol_error("directories are nested too deeply")
                if self._path:
                    _check_name(name)
                self._path.append(name)
            case wire.Leave():
                self._path.pop()
            case wire.SmallFile() | wire.Open() | wire.Special() | wire.HardLink() | wire.Remove():
                _check_name(operation.name)
                self._check_entry(operation)
            case wire.Rename(name, old_name):
                _check_name(name)
                _check_name(old_name)
            case _:
                raise wire.protocol_error(f"unexpected {type(operation).__name__}")
        return operation

    def check_end(self) -> None:
        """Raises ``InvalidInputError`` if a directory is still open."""
        if self._path:
            raise wire.protocol_error("the pass is incomplete")

    def _check_entry(self, change: wire.Change) -> None:
        match change:
            case wire.SmallFile(name, _, data, checksum):
                self._check_data(name, 0, data, checksum)
            case wire.Open():
                self._file = change
            case wire.Special(name, metadata) if stat.S_IFMT(metadata.mode) not in _SPECIAL_TYPES:
                raise wire.protocol_error(f"{self._shown(name)} has an unsupported file type")
            case wire.HardLink(_, path):
                for part in path.removeprefix(wire.ROOT + b"/").split(b"/"):
                    _check_name(part)
            case _:
                pass

    def _check_in_file(self, file: wire.Open, operation: object) -> wire.Change:
        match operation:
            case wire.Write(offset, data, checksum) if 0 <= offset <= file.size - len(data):
                self._check_data(file.name, offset, data, checksum)
            case wire.Punch(offset) if offset >= 0:
                pass
            case wire.Close():
                self._file = None
            case _:
                raise wire.protocol_error(f"unexpected {type(operation).__name__} in a file")
        return operation

    def _check_data(self, name: bytes, offset: int, data: bytes, checksum: bytes) -> None:
        if xxh3_128_digest(data) != checksum:
            raise SystemFailureError(f"checksum mismatch in {self._shown(name)} at byte {offset}")

    def _shown(self, name: bytes) -> str:
        return inodes.shown(b"/".join([*self._path, name]))


def is_name(name: bytes) -> bool:
    """Whether it is a single path component that stays in its directory."""
    is_special = name in (b"", b".", b"..") or b"/" in name or b"\0" in name
    return not is_special and len(name) <= NAME_BYTES_MAX


def _check_name(name: bytes) -> None:
    if not is_name(name):
        raise wire.protocol_error(f"the file name {inodes.shown(name)}")


def check_counts(counts: wire.Totals | wire.Scanned) -> None:
    """Raises ``InvalidInputError`` if a count is negative or absurd."""
    if not (0 <= counts.data_bytes < COUNT_MAX and 0 <= counts.files < COUNT_MAX):
        raise wire.protocol_error("a size is out of range")
