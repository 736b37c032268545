"""An application that changes a few files at random, in every way that Linux offers."""

import ctypes
import errno
import fcntl
import mmap
import os
import struct
from collections import Counter
from contextlib import suppress
from functools import partial

from common.system.descriptors import closing_fd
from integration.support.kinds_of_writes import Ring, write_with_aio
from worker.kernel.fs import file_ranges
from worker.volumes.standbys.helper.tracked import FILE_BYTES_MIN
from worker.volumes.transfer.content import BLOCK_BYTES, SEGMENT_BYTES

PAGE = 4096
FILE_BYTES = FILE_BYTES_MIN + SEGMENT_BYTES // 2
NAMES = ("a", "b", "c")
ALLOCATIONS = {
    "allocate": 0x00,
    "allocate-keep-size": 0x01,
    "punch": 0x03,
    "collapse": 0x08,
    "zero": 0x10,
    "zero-keep-size": 0x11,
    "insert": 0x20,
    "unshare": 0x40,
    "write-zeroes": 0x80,
}
_EXT4_IOC_MOVE_EXT = 0xC028660F
_REFUSALS = (errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL, errno.ENODATA, errno.EBUSY)
"""The file system lacks the operation, or the range does not suit it."""


def fallocate(file, mode, offset, length):
    if file_ranges._libc.fallocate(file, mode, offset, length):
        _check(-ctypes.get_errno())


def _check(result):
    if result < 0:
        raise OSError(-result, os.strerror(-result))


class RandomWriter:
    """For one thread at a time. It keeps two files in ``outside``, which must be on the volumes' file system."""

    def __init__(self, volumes, outside, rng):
        self._volumes, self._rng, self._noise = volumes, rng, rng.randbytes(4 * FILE_BYTES)
        self._templates = [outside / "template-1", outside / "template-2"]
        self._mapping = None
        self.is_disk_full = False
        self.excluded = ""
        """A kind of change."""
        self.done = Counter()
        for path in (*self._templates, *(volume / NAMES[0] for volume in volumes)):
            path.write_bytes(self._data(FILE_BYTES))
        self._kinds = {
            "buffered": (12, self._buffered),
            "append": (2, lambda file: os.pwrite(file, self._data(5000), _size(file))),
            "zeros": (1, lambda file: os.pwrite(file, bytes(SEGMENT_BYTES), self._range(file)[0])),
            "mapped": (4, self._map),
            "mapped-again": (4, self._write_to_mapping),
            "direct": (4, partial(self._aligned, os.pwrite, os.O_DIRECT)),
            "aio": (4, partial(self._aligned, write_with_aio, os.O_DIRECT)),
            "io_uring": (2, partial(self._aligned, _write_with_ring, 0)),
            "io_uring-direct": (2, partial(self._aligned, _write_with_ring, os.O_DIRECT)),
            **{name: (1, partial(self._allocate, mode)) for name, mode in ALLOCATIONS.items()},
            "truncate": (1, self._truncate),
            "truncate-and-extend": (2, self._truncate_and_extend),
            "copy_file_range": (2, self._copy),
            "reflink": (4, self._reflink),
            "snapshot": (0.5, self._snapshot),
            "exchange-extents": (1, self._exchange_extents),
            "rename": (1, partial(self._name, os.rename)),
            "link": (0.5, partial(self._name, os.link)),
            "replace": (0.5, self._replace),
            "fsync": (2, os.fsync),
            "read": (2, lambda file: os.pread(file, *self._range(file)[::-1])),
            "drop-cache": (6, lambda file: os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)),
        }

    def close(self):
        if self._mapping is not None:
            self._mapping.close()
        self._mapping = None

    def change(self, inode=None):
        """Makes one change, if possible to the file with this inode."""
        paths = self._paths()
        path = self._rng.choice([path for path in paths if path.stat().st_ino == inode] or paths)
        (kind,) = self._rng.choices([*self._kinds], [weight for weight, _ in self._kinds.values()])
        if kind == self.excluded:
            return
        try:
            with closing_fd(os.open(path, os.O_RDWR)) as file:
                if _size(file) < FILE_BYTES_MIN and self._rng.random() < 0.3:
                    os.pwrite(file, self._data(FILE_BYTES - _size(file)), _size(file))
                self._kinds[kind][1](file)
        except OSError as error:
            if error.errno == errno.ENOSPC and self.is_disk_full:
                self.done["no-space"] += 1
            elif error.errno not in _REFUSALS:
                raise
        else:
            self.done[kind] += 1

    def _paths(self):
        return sorted(path for volume in self._volumes for path in volume.iterdir())

    def _data(self, length):
        start = self._rng.randrange(len(self._noise) - length)
        return self._noise[start : start + length]

    def _range(self, file, unit=1):
        """An offset and a length. Most are near two places, so that changes meet."""
        size = _size(file)
        near = self._rng.choice((SEGMENT_BYTES, size, self._rng.randint(0, size)))
        offset = max(0, near + self._rng.randint(-2 * BLOCK_BYTES, PAGE))
        length = self._rng.randint(1, self._rng.choice((100, PAGE, 2 * BLOCK_BYTES)))
        return offset - offset % unit, length + -length % unit

    def _buffered(self, file):
        offset, length = self._range(file)
        os.pwrite(file, self._data(length), offset)

    def _map(self, file):
        self.close()
        if _size(file):
            self._mapping = mmap.mmap(file, 0)
            self._write_to_mapping(file)

    def _write_to_mapping(self, file):
        if self._mapping is None or self.is_disk_full:  # a fault without space is a SIGBUS
            return
        offset, length = self._range(file)
        if (end := min(offset + length, len(self._mapping), self._mapping.size())) > offset:
            self._mapping[offset:end] = self._data(end - offset)

    def _aligned(self, write, flags, file):
        offset, length = self._range(file, self._rng.choice((512, PAGE)))
        fcntl.fcntl(file, fcntl.F_SETFL, flags)
        with mmap.mmap(-1, length) as data:
            data.write(self._data(length))
            _check(write(file, data, offset))

    def _allocate(self, mode, file):
        offset, length = self._range(file, self._rng.choice((1, PAGE, PAGE, PAGE, SEGMENT_BYTES)))
        fallocate(file, mode, offset, length)

    def _truncate(self, file):
        size = self._rng.choice((1, BLOCK_BYTES, FILE_BYTES_MIN, *[FILE_BYTES] * 5))
        os.ftruncate(file, size + self._rng.choice((-1, 0, 1, 5000)))

    def _truncate_and_extend(self, file):
        size = _size(file)
        os.ftruncate(file, max(0, size - self._range(file)[1]))
        os.ftruncate(file, size)

    def _copy(self, file):
        unit = self._rng.choice((1, PAGE))
        with self._rng.choice(self._paths()).open("rb") as source:
            start, length = self._range(source.fileno(), unit)
            os.copy_file_range(source.fileno(), file, length, start, self._range(file, unit)[0])

    def _reflink(self, file):
        """Always the same range, which so returns to its earlier sectors."""
        with self._rng.choice(self._templates).open("rb") as source:
            file_ranges.reflink(source.fileno(), file, SEGMENT_BYTES - BLOCK_BYTES, BLOCK_BYTES)

    def _snapshot(self, file):
        with self._templates[0].open("r+b") as template:
            file_ranges.reflink(file, template.fileno(), 0, FILE_BYTES_MIN)

    def _exchange_extents(self, file):
        """As e4defrag does."""
        first, count = (number // PAGE for number in self._range(file, PAGE))
        with self._templates[0].open("r+b") as donor:
            request = struct.pack("IIQQQQ", 0, donor.fileno(), first, first, count, 0)
            fcntl.ioctl(file, _EXT4_IOC_MOVE_EXT, request)

    def _name(self, create, _file):
        path = self._rng.choice(self._paths())
        with suppress(FileExistsError):
            create(path, path.with_name(self._rng.choice(NAMES)))

    def _replace(self, _file):
        """The new file often gets the inode and the sectors of the old one."""
        path = self._rng.choice(self._volumes) / self._rng.choice(NAMES)
        if not self.is_disk_full:
            path.unlink(missing_ok=True)
        path.write_bytes(self._data(FILE_BYTES))


def _size(file):
    return os.fstat(file).st_size


def _write_with_ring(file, data, offset):
    ring = Ring()
    with closing_fd(ring.descriptor):
        return ring.write(data, (file, 0), offset=offset)
