"""Removes from a layer what the runtime has made in it to mount something: it is not the command's work.

Layers are looked at one by one, without a mount and without following any link.
"""

import errno
import os
import stat
from collections.abc import Iterable, Sequence

from common.system.descriptors import closing_fd
from worker.kernel.fs.directory_trees import GONE, open_beneath

_HELD = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_OPAQUE = "trusted.overlay.opaque"


class LowerLayers:
    """The layers below a writable one, topmost first."""

    def __init__(self, layers: Sequence[str]) -> None:
        self._layers = layers

    def find(self, path: bytes) -> os.stat_result | None:
        """What they have at a path; None where they have nothing, or a link on the way."""
        for layer in self._layers:
            with closing_fd(os.open(layer, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)) as root:
                found, is_last = _look(root, path)
            if found is not None or is_last:
                return found
        return None


def _look(root: int, path: bytes) -> tuple[os.stat_result | None, bool]:
    """What one layer has, and whether it hides those below it there."""
    parts = path.split(b"/")
    hides = False
    for count in range(1, len(parts) + 1):
        try:
            held = open_beneath(root, b"/".join(parts[:count]), _HELD)
        except FileNotFoundError:
            return None, hides
        except OSError as error:
            if error.errno not in GONE:
                raise
            return None, True
        with closing_fd(held):
            found = os.fstat(held)
            if stat.S_ISCHR(found.st_mode) and found.st_rdev == 0:
                return None, True
            if count == len(parts):
                return found, True
            if not stat.S_ISDIR(found.st_mode):
                return None, True
            hides = hides or _is_opaque(held)
    return None, hides


def _is_opaque(held: int) -> bool:
    try:
        return os.getxattr(f"/proc/self/fd/{held}", _OPAQUE) == b"y"
    except OSError as error:
        if error.errno in (errno.ENODATA, errno.ENOTSUP):
            return False
        raise


def remove_mount_points(upper: int, lower: LowerLayers, targets: Iterable[bytes]) -> None:
    """Removes empty targets that no layer below has, and then the empty directories above them.

    A directory above that a layer below has as well goes only if it is like that one: it was copied up for the target.
    """
    for target in sorted(targets, key=lambda path: -path.count(b"/")):
        path = target.strip(b"/")
        if path and _is_made(upper, lower, path, is_target=True):
            path = path.rpartition(b"/")[0]
            while path and _is_made(upper, lower, path, is_target=False):
                path = path.rpartition(b"/")[0]


def _is_made(upper: int, lower: LowerLayers, path: bytes, *, is_target: bool) -> bool:
    """Whether it was made for the mount, and could be removed."""
    above, _, name = path.rpartition(b"/")
    try:
        parent = open_beneath(upper, above, _DIRECTORY)
    except OSError as error:
        if error.errno not in GONE:
            raise
        return False
    try:
        found = os.stat(name, dir_fd=parent, follow_symlinks=False)
        before = lower.find(path)
        if before is not None and (is_target or _rights(before) != _rights(found)):
            return False
        if stat.S_ISDIR(found.st_mode):
            os.rmdir(name, dir_fd=parent)
        elif is_target and stat.S_ISREG(found.st_mode) and found.st_size == 0:
            os.unlink(name, dir_fd=parent)
        else:
            return False
    except OSError as error:
        if error.errno not in (errno.ENOTEMPTY, errno.ENOENT):
            raise
        return False
    finally:
        os.close(parent)
    return True


def _rights(found: os.stat_result) -> tuple[int, int, int]:
    return found.st_mode, found.st_uid, found.st_gid
