"""The files of a member: create, write, sync, rename, remove, lock."""

import errno
import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Concatenate, ParamSpec, Protocol, TypeVar

from common.errors import SystemFailureError
from common.system.files import sync_directory

FILE_MODE = 0o600
DIRECTORY_MODE = 0o700
NEW_SUFFIX = ".new"
"""The suffix of an incomplete file; one that is left over is ignored."""
_NOT_AHEAD = frozenset({errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
_P = ParamSpec("_P")
_R = TypeVar("_R")


class File(Protocol):
    """An open file. Every method may block and raise OSError."""

    name: str
    """The path, for messages."""

    def size(self) -> int:
        """The size in bytes."""
        ...

    def read(self, offset: int, size: int) -> bytes:
        """Reads that many bytes at an offset; fewer at the end."""
        ...

    def write(self, data: bytes, offset: int) -> None:
        """Writes bytes at an offset. After an error any part of them may be written."""
        ...

    def allocate(self, size: int) -> None:
        """Makes it that long, filled up with zeros, so that later syncs record no new size. Best effort."""
        ...

    def truncate(self, size: int) -> None:
        """Truncates the file."""
        ...

    def sync(self) -> None:
        """Returns when all that was written or cut is durable. Says nothing of the file's name."""
        ...

    def close(self) -> None:
        """Closes the file."""
        ...


class Directory(Protocol):
    """A flat directory of files. Every method may block and raise OSError."""

    name: str
    """The path, for messages."""

    def list(self) -> list[str]:
        """The names of the files, in any order."""
        ...

    def create(self, name: str) -> File:
        """Creates an empty file, or empties an existing one."""
        ...

    def open(self, name: str) -> File:
        """Opens a file."""
        ...

    def rename(self, old: str, new: str) -> None:
        """Renames a file, replacing any with the new name."""
        ...

    def remove(self, name: str) -> None:
        """Removes a file; open ones stay readable."""
        ...

    def sync(self) -> None:
        """Returns when all that was created, renamed and removed is durable. Says nothing of what is in the files."""
        ...

    def close(self) -> None:
        """Closes the directory, and releases its lock."""
        ...


def _tells_where(
    method: "Callable[Concatenate[DiskFile, _P], _R]",
) -> "Callable[Concatenate[DiskFile, _P], _R]":
    """Adds the name of the file to errors."""

    def telling(self: "DiskFile", /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        try:
            return method(self, *args, **kwargs)
        except OSError as error:
            error.filename = self.name
            raise

    return telling


class DiskFile:
    """A ``File`` on the real file system."""

    def __init__(self, descriptor: int, name: str) -> None:
        self._descriptor, self.name = descriptor, name

    @_tells_where
    def size(self) -> int:
        """The size in bytes."""
        return os.fstat(self._descriptor).st_size

    @_tells_where
    def read(self, offset: int, size: int) -> bytes:
        """Reads that many bytes at an offset; fewer at the end."""
        parts: list[bytes] = []
        while size > 0 and (part := os.pread(self._descriptor, size, offset)):
            parts.append(part)
            offset += len(part)
            size -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    @_tells_where
    def write(self, data: bytes, offset: int) -> None:
        """Writes bytes at an offset."""
        rest = memoryview(data)
        while rest:
            written = os.pwrite(self._descriptor, rest, offset)
            rest = rest[written:]
            offset += written

    @_tells_where
    def allocate(self, size: int) -> None:
        """Allocates space, if the file system supports it and has room."""
        try:
            os.posix_fallocate(self._descriptor, 0, size)
        except OSError as error:
            if error.errno not in _NOT_AHEAD:  # the write will report the error
                raise

    @_tells_where
    def truncate(self, size: int) -> None:
        """Truncates the file."""
        os.ftruncate(self._descriptor, size)

    @_tells_where
    def sync(self) -> None:
        """Returns when all that was written or cut is durable."""
        os.fdatasync(self._descriptor)

    def close(self) -> None:
        """Closes the file."""
        os.close(self._descriptor)


class DiskDirectory:
    """A ``Directory`` on the real file system, locked for this process."""

    def __init__(self, descriptor: int, path: Path) -> None:
        self._descriptor, self._path, self.name = descriptor, path, str(path)

    def list(self) -> list[str]:
        """The names of the files."""
        return [found.name for found in self._path.iterdir()]

    def create(self, name: str) -> DiskFile:
        """Creates an empty file."""
        return self._open(name, os.O_RDWR | os.O_CREAT | os.O_TRUNC)

    def open(self, name: str) -> DiskFile:
        """Opens a file."""
        return self._open(name, os.O_RDWR)

    def rename(self, old: str, new: str) -> None:
        """Renames a file, replacing any with the new name."""
        (self._path / old).replace(self._path / new)

    def remove(self, name: str) -> None:
        """Removes a file."""
        (self._path / name).unlink()

    def sync(self) -> None:
        """Returns when all names are durable."""
        try:
            os.fsync(self._descriptor)
        except OSError as error:
            error.filename = self.name
            raise

    def close(self) -> None:
        """Closes the directory, and releases its lock."""
        os.close(self._descriptor)

    def _open(self, name: str, flags: int) -> DiskFile:
        path = self._path / name
        return DiskFile(os.open(path, flags | os.O_CLOEXEC, FILE_MODE), str(path))


def open_directory(path: Path) -> DiskDirectory:
    """Opens a directory and locks it for this process; creates it durably if necessary.

    Raises:
        SystemFailureError: another process has it open, or the disk fails.
    """
    with describe_failure(f"open {path}"):
        _make(path)
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(descriptor)
        raise SystemFailureError(
            f"{path} is in use by another process", hint="is another swarmd running?"
        ) from error
    return DiskDirectory(descriptor, path)


@contextmanager
def describe_failure(action: str) -> Iterator[None]:
    """Turns an OSError into a message about the failed action.

    Raises:
        SystemFailureError: in the place of the OSError.
    """
    try:
        yield
    except OSError as error:
        prefix = (
            f"{error.filename}: " if error.filename and str(error.filename) not in action else ""
        )
        raise SystemFailureError(f"cannot {action}: {prefix}{error.strerror or error}") from error


def _make(path: Path) -> None:
    """Creates a directory and its missing parents, durably."""
    if not path.is_dir():
        _make(path.parent)
        path.mkdir(mode=DIRECTORY_MODE)
        sync_directory(path.parent)
