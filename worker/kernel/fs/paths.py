"""Opens paths that cannot leave a directory (openat2), and syncs file systems (syncfs)."""

import ctypes
import os

from common.system.descriptors import closing_fd
from worker.kernel import syscalls

_RESOLVE_BENEATH = 0x08
NO_MOUNTS = 0x01
"""No other file system is entered on the way (RESOLVE_NO_XDEV)."""
NO_LINKS = 0x04
"""No symbolic link is followed (RESOLVE_NO_SYMLINKS)."""

_libc = ctypes.CDLL(None, use_errno=True)


def open_in_root(root: int, path: bytes, flags: int, *, refuse: int = 0) -> int:
    """Opens ``path`` with the directory ``root`` as its root: neither ".." nor a symbolic link leads out of it.

    ``refuse`` is ``NO_MOUNTS``, ``NO_LINKS`` or both.

    Raises:
        OSError: as openat2(2) says.
    """
    return _open(root, path, flags, syscalls.RESOLVE_IN_ROOT | refuse)


def open_beneath_root(root: int, path: bytes, flags: int) -> int:
    """Opens ``path`` below the directory ``root``; a path that would lead out of it is refused (EXDEV).

    Raises:
        OSError: as openat2(2) says.
    """
    return _open(root, path, flags, _RESOLVE_BENEATH)


def _open(root: int, path: bytes, flags: int, resolve: int) -> int:
    where = os.fsdecode(path or b".")
    return syscalls.openat2(root, where, flags, resolve | syscalls.RESOLVE_NO_MAGICLINKS)


def sync_filesystem(path: str) -> None:
    """Syncs the file system of ``path``.

    Raises:
        OSError: the disk failed.
    """
    with closing_fd(os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)) as held:
        if _libc.syncfs(ctypes.c_int(held)) != 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number), path)
