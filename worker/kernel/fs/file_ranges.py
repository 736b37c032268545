"""System calls on ranges of a file that Python's standard library lacks: fallocate, writeback, FIEMAP and reflinks."""

import ctypes
import errno
import fcntl
import os
import struct

from common.system.descriptors import closing_fd

_libc = ctypes.CDLL(None, use_errno=True)
_libc.fallocate.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
_libc.sync_file_range.argtypes = (ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint)
_PUNCH_HOLE_KEEP_SIZE = 0x03
_SYNC_FILE_RANGE_WRITE = 0x02
_SYNC_FILE_RANGE_WRITE_AND_WAIT = 0x07
_FICLONERANGE = 0x4020940D
FS_IOC_FIEMAP = 0xC020660B
_FIEMAP_FLAG_SYNC = 1
FIEMAP = struct.Struct("QQIIII")
"""Start, length, flags, extents found, room for extents, reserved."""
_EXTENT_BYTES = 56


def punch_hole(file: int, offset: int, length: int) -> None:
    """Deallocates a range; on a file system without holes, overwrites it with zeros.

    Raises:
        OSError: as fallocate(2) says.
    """
    if _libc.fallocate(file, _PUNCH_HOLE_KEEP_SIZE, offset, length) == 0:
        return
    number = ctypes.get_errno()
    if number != errno.EOPNOTSUPP:
        raise OSError(number, os.strerror(number))
    end = min(offset + length, os.fstat(file).st_size)
    while offset < end:
        offset += os.pwrite(file, bytes(end - offset), offset)


def reflink(source: int, target: int, offset: int = 0, length: int = 0) -> None:
    """Makes a range of ``target`` share the blocks of ``source``; the length 0 extends to the end of ``source``.

    It writes the dirty pages of the range first. Writes to ``source`` wait meanwhile.

    Raises:
        OSError: as ioctl_ficlonerange(2) says.
    """
    fcntl.ioctl(target, _FICLONERANGE, struct.pack("qQQQ", source, offset, length, offset))


def open_unlinked(directory: int) -> int:
    """Creates a file without a name.

    Raises:
        OSError: as open(2) says of O_TMPFILE.
    """
    return os.open(".", os.O_TMPFILE | os.O_RDWR, 0o600, dir_fd=directory)


def has_reflinks(directory: int) -> bool:
    """Whether new files in a directory can share blocks."""
    try:
        with (
            closing_fd(open_unlinked(directory)) as one,
            closing_fd(open_unlinked(directory)) as other,
        ):
            reflink(one, other)
    except OSError:
        return False
    return True


def count_extents(file: int, limit: int) -> int:
    """The number of a file's extents on the disk; stops counting at a positive ``limit``.

    Raises:
        OSError: the file system lacks FIEMAP, or the disk failed.
    """
    request = bytearray(FIEMAP.size + limit * _EXTENT_BYTES)
    FIEMAP.pack_into(request, 0, 0, 2**64 - 1, 0, 0, limit, 0)
    fcntl.ioctl(file, FS_IOC_FIEMAP, request)
    return int(FIEMAP.unpack_from(request)[3])


def flush(file: int) -> None:
    """Like ``write_back``, for the file of another process: it leaves an error to that one's next fsync.

    Raises:
        OSError: the file system lacks FIEMAP, or the disk failed.
    """
    fcntl.ioctl(file, FS_IOC_FIEMAP, FIEMAP.pack(0, 1, _FIEMAP_FLAG_SYNC, 0, 0, 0))


def start_writeback(file: int) -> None:
    """Starts writing the dirty pages of a file to disk, and does not wait for them.

    Raises:
        OSError: as sync_file_range(2) says.
    """
    _sync_file_range(file, _SYNC_FILE_RANGE_WRITE)


def write_back(file: int) -> None:
    """Writes all dirty pages of a file and waits for them. Unlike fsync, it commits no journal and flushes no cache.

    Only for swarmd's own files: like fsync, it consumes a write error, which a later opener of the file then misses.

    Raises:
        OSError: as sync_file_range(2) says.
    """
    _sync_file_range(file, _SYNC_FILE_RANGE_WRITE_AND_WAIT)


def _sync_file_range(file: int, flags: int) -> None:
    if _libc.sync_file_range(file, 0, 0, flags) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
