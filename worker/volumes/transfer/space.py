"""Keeps a copy from filling the file system that it is written to."""

import os
from typing import Final

from common.errors import SystemFailureError

RESERVE_BYTES_MAX: Final = 1024**3
RESERVE_SHARE: Final = 0.05
"""This much of the file system stays free, but at most ``RESERVE_BYTES_MAX``."""
RESERVE_INODES: Final = 1024
CHECK_BYTES_MAX: Final = 4 * 1024 * 1024
"""Written between two checks."""
FILE_BYTES: Final = 4096
"""What a file or a write is assumed to take in addition to its data."""
DISK_FULL_EXIT_CODE: Final = 28
"""Of a helper process."""
_MIB: Final = 1024 * 1024
_HINT: Final = "free some space on the node, or choose another node"


class DiskFullError(SystemFailureError):
    """This node lacks the space or the inodes for a copy."""


def disk_full_error() -> DiskFullError:
    """The error for ENOSPC and EDQUOT."""
    return DiskFullError("not enough space: the disk is full", hint=_HINT)


def reserve_bytes(disk: os.statvfs_result) -> int:
    """What every copy leaves free on a file system."""
    return min(int(disk.f_blocks * disk.f_frsize * RESERVE_SHARE), RESERVE_BYTES_MAX)


class SpaceGuard:
    """Checks the free space and inodes of a directory's file system."""

    def __init__(self, directory: int, headroom_bytes: int = 0) -> None:
        """``headroom_bytes`` stay free in addition to the reserve."""
        self._directory, self._headroom_bytes = directory, headroom_bytes
        self._allowance = 0

    def require(self, data_bytes: int, files: int) -> None:
        """Checks that this much fits beside the reserve.

        Raises:
            DiskFullError: it does not.
        """
        found = os.fstatvfs(self._directory)
        free = found.f_bavail * found.f_frsize
        reserve = reserve_bytes(found) + self._headroom_bytes
        if found.f_blocks and data_bytes + reserve > free:
            needed = f"{-(-data_bytes // _MIB)} MiB more are needed," if data_bytes else "only"
            raise DiskFullError(
                f"not enough space: {needed} {free // _MIB} MiB are free,"
                f" and {reserve // _MIB} MiB must stay free",
                hint=_HINT,
            )
        if found.f_files and files + RESERVE_INODES > found.f_favail:
            raise DiskFullError(
                f"not enough space: {files} more inodes are needed, {found.f_favail} are free,"
                f" and {RESERVE_INODES} must stay free",
                hint=_HINT,
            )
        self._allowance = min(CHECK_BYTES_MAX, reserve // 2)

    def has_room(self, data_bytes: int) -> bool:
        """Whether this much fits beside the reserve."""
        try:
            self.require(data_bytes, 0)
        except DiskFullError:
            return False
        return True

    def spend(self, data_bytes: int) -> None:
        """Accounts for a write or a new file before it happens.

        Raises:
            DiskFullError: it would use the reserve.
        """
        self._allowance -= data_bytes + FILE_BYTES
        if self._allowance < 0:
            self.require(data_bytes, 1)
