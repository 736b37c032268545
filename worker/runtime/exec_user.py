"""Checks the user of an exec instance against a running container's passwd and group files, before the exec starts.

The daemon reads files that the container controls, so it opens only regular files of the container's root file system
and never waits for one. If it cannot read them that way, the start of the exec does the check.
"""

import errno
import os
import stat
from pathlib import Path

from common.errors import InvalidInputError
from common.system.descriptors import closing_fd
from worker.kernel.fs.paths import NO_MOUNTS, open_in_root
from worker.runtime.init.users import resolve_user
from worker.shim.errors import Refusal

FILE_BYTES_MAX = 1024 * 1024


def check_user(pid: int, user: str) -> None:
    """Refuses a user or group that the container of this first process does not have. Blocks.

    Raises:
        InvalidInputError: "unable to find user x: no matching entries in passwd file".
    """
    root = Path(f"/proc/{pid}/root")
    try:
        if root.readlink() != Path(
            "/"
        ):  # the process has called chroot; an exec does not follow it
            return
        passwd, group = _read(root, b"/etc/passwd"), _read(root, b"/etc/group")
    except OSError:
        return
    try:
        resolve_user(user, [], passwd, group)
    except Refusal as refusal:
        raise InvalidInputError(refusal.message) from refusal


def _read(root: Path, path: bytes) -> str:
    directory = os.open(root, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        held = open_in_root(directory, path, os.O_PATH, refuse=NO_MOUNTS)
    except FileNotFoundError:
        return ""
    finally:
        os.close(directory)
    with closing_fd(held):
        status = os.fstat(held)
        if not stat.S_ISREG(status.st_mode) or status.st_size > FILE_BYTES_MAX:
            raise OSError(errno.EINVAL, "not a small regular file")
        descriptor = os.open(f"/proc/self/fd/{held}", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    with os.fdopen(descriptor, "rb") as file:
        return file.read(FILE_BYTES_MAX).decode(errors="surrogateescape")
