"""Finds the files that processes have open for direct writes (O_DIRECT), by reading /proc."""

import errno
import os
import re
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from common.system.descriptors import closing_fd

_RING: Final = b"anon_inode:[io_uring]"
_FILE_INFO_BYTES_MAX: Final = 256
_RING_INFO_BYTES_MAX: Final = 1024 * 1024
_FILE_INFO: Final = re.compile(rb"^flags:\t(\d+)\n.*^ino:\t(\d+)\n", re.MULTILINE | re.DOTALL)
_REGISTERED: Final = re.compile(rb"^ *\d+: (?:.*/)?(.+)$", re.MULTILINE)
_ESCAPE: Final = re.compile(rb"\\([0-3][0-7]{2})")
_UNREADABLE: Final = (FileNotFoundError, ProcessLookupError, PermissionError)
"""The process has exited, or it is none of ours: with CAP_SYS_PTRACE, those of containers can be read."""


@dataclass(slots=True)
class DirectFiles:
    """The files to which a direct write may be in flight."""

    links: dict[int, list[bytes]] = field(default_factory=dict)
    """The descriptors in /proc, by inode number."""
    registered_names: set[bytes] = field(default_factory=set)
    """Of the files that are registered with an io_uring. They need no descriptor, and /proc shows only their names."""
    has_rings: bool = False
    """Whether a process that has such files uses io_uring."""

    def includes(self, name: bytes, status: os.stat_result) -> bool:
        """Whether this file may be one of them."""
        if name in self.registered_names:
            return True
        # Only now: a stat of every open file could hang on some network file system.
        return any(_may_be(link, status) for link in self.links.get(status.st_ino, ()))


def find_direct_files() -> DirectFiles:
    """Looks at every descriptor of every process. Blocks.

    Raises:
        OSError: /proc cannot be read.
    """
    found = DirectFiles()
    for pid in os.listdir(b"/proc"):
        if pid.isdigit():
            with suppress(*_UNREADABLE):
                _add_process(found, b"/proc/" + pid)
    return found


def _add_process(found: DirectFiles, process: bytes) -> None:
    has_ring = has_files = False
    with closing_fd(os.open(process, os.O_RDONLY | os.O_DIRECTORY)) as directory:
        for number in os.listdir(process + b"/fd"):
            try:
                path = _path_of(directory, number)
                if path == _RING:
                    names = _registered_names(_info(directory, number, _RING_INFO_BYTES_MAX))
                    found.registered_names |= names
                    has_ring, has_files = True, has_files or bool(names)
                elif path.startswith(b"/") and (inode := _direct_inode(directory, number)):
                    found.links.setdefault(inode, []).append(b"%b/fd/%b" % (process, number))
                    has_files = True
            except FileNotFoundError:  # it was closed meanwhile
                continue
    found.has_rings |= has_ring and has_files


def _path_of(process: int, number: bytes) -> bytes:
    try:
        return os.readlink(b"fd/" + number, dir_fd=process)
    except OSError as error:
        if error.errno != errno.ENAMETOOLONG:
            raise
        return b"/"


def _info(process: int, number: bytes, bytes_max: int) -> bytes:
    with closing_fd(os.open(b"fdinfo/" + number, os.O_RDONLY, dir_fd=process)) as file:
        return os.read(file, bytes_max)


def _direct_inode(process: int, number: bytes) -> int | None:
    """The inode number of a descriptor for direct writes."""
    if info := _FILE_INFO.search(_info(process, number, _FILE_INFO_BYTES_MAX)):
        flags = int(info[1], 8)
        if flags & os.O_DIRECT and flags & os.O_ACCMODE != os.O_RDONLY:
            return int(info[2])
    return None


def _registered_names(info: bytes) -> set[bytes]:
    table = info.partition(b"\nUserFiles:")[2].partition(b"\nUserBufs:")[0]
    return {
        _ESCAPE.sub(lambda escape: bytes([int(escape[1], 8)]), name)
        for name in _REGISTERED.findall(table)
    }


def _may_be(link: bytes, status: os.stat_result) -> bool:
    """False only if the descriptor leads to a file with the same inode number on another file system."""
    try:
        other = os.stat(link)
    except OSError:
        return True
    return other.st_ino != status.st_ino or other.st_dev == status.st_dev
