"""Read checks: whether this node can read a volume now. Everything here blocks.

The application's files are only read through the page cache. A flush or a direct read could consume a write error
that is meant for the application, so a direct read of the volume's record shows that the disk itself answers.
"""

import errno
import mmap
import os
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from common.errors import ConflictError
from common.model.read_check import ReadResult
from common.system.descriptors import closing_fd
from worker.kernel.fs.directory_trees import walk
from worker.volumes.disk import VolumeDisk

ENTRIES_MAX: Final = 256
"""Files and directories that a check of one volume visits."""
COMPARED_MAX: Final = 1_000_000
"""Entries whose change times a check compares. More would outlast the check."""
DEPTH_MAX: Final = 32
SAMPLE_BYTES: Final = 16 * 1024
"""Read from the start and from the end of each file."""
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_QUIET: Final = os.O_NOATIME if os.geteuid() == 0 else 0


def read_volumes(disk: VolumeDisk, volumes: Mapping[str, float]) -> ReadResult:
    """Reads a sample of each volume, which must have this creation time."""
    empty = []
    for name, created_at in volumes.items():
        try:
            if not _read_volume(disk, name, created_at):
                empty.append(name)
        except OSError as error:
            return ReadResult(error=f"volume {name}: {error.strerror}")
        except ConflictError as error:
            return ReadResult(error=str(error))
    return ReadResult(empty=tuple(empty))


def _read_volume(disk: VolumeDisk, name: str, created_at: float) -> bool:
    volume = disk.read(name)
    if volume is None:
        raise ConflictError(f"volume {name} is missing")
    if volume.created_at != created_at or volume.options:
        raise ConflictError(f"volume {name} was replaced")
    _read_direct(disk.record_path(name))
    return has_files(disk.path(name))


def why_changed(path: str | Path, since: float, entries_max: float = COMPARED_MAX) -> str:
    """Why a tree may differ from its state at that time; "" if it does not.

    Raises:
        OSError: it is missing, or the disk failed.
    """
    count = 0
    with closing_fd(os.open(path, _DIRECTORY | _QUIET)) as root:
        newest = os.fstat(root).st_mtime  # setting a volume aside may rename its root
        for _, parent, names in walk(root):
            if (count := count + len(names)) > entries_max:
                return f"it has more than {entries_max} files, too many to check for changes"
            times = (os.lstat(name, dir_fd=parent).st_ctime for name in names)
            if max((newest, *times)) > since:
                return "it has changed since its last sync"
    return ""


def _read_direct(path: Path) -> None:
    try:
        with (
            closing_fd(os.open(path, os.O_RDONLY | os.O_DIRECT)) as file,
            mmap.mmap(-1, SAMPLE_BYTES) as aligned,
        ):
            os.readv(file, [aligned])
    except OSError as error:
        # A directory that was put there by hand has no record, and some file systems have no direct reads.
        if error.errno not in (errno.ENOENT, errno.EINVAL):
            raise


def has_files(path: str | Path) -> bool:
    """Reads a sample of a tree; returns False if it has nothing but directories.

    Raises:
        OSError: it is missing, or the disk failed.
    """
    with closing_fd(os.open(path, _DIRECTORY | _QUIET)) as root:
        return _Sample().read_directory(root, 0)


class _Sample:
    """Follows no symbolic link and opens no device: a container may replace any entry meanwhile."""

    def __init__(self) -> None:
        self._entries = 0

    def read_directory(self, directory: int, depth: int) -> bool:
        """What lies beyond the limits counts as files."""
        found = False
        with os.scandir(directory) as entries:
            for entry in entries:
                self._entries += 1
                if self._entries > ENTRIES_MAX or depth == DEPTH_MAX:
                    return True
                # The application has removed it, or holds a lease on it.
                with suppress(FileNotFoundError, BlockingIOError):
                    found |= self._read_entry(directory, entry.name, depth)
        return found

    def _read_entry(self, directory: int, name: str, depth: int) -> bool:
        with closing_fd(os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=directory)) as held:
            status = os.fstat(held)
            if not (stat.S_ISDIR(status.st_mode) or stat.S_ISREG(status.st_mode)):
                return True
            flags = os.O_RDONLY | os.O_NONBLOCK | _QUIET
            with closing_fd(os.open(f"/proc/self/fd/{held}", flags)) as file:
                if stat.S_ISDIR(status.st_mode):
                    return self.read_directory(file, depth + 1)
                for offset in {0, max(status.st_size - SAMPLE_BYTES, 0)}:
                    os.pread(file, SAMPLE_BYTES, offset)
                return True
