"""An application that fills a file with "n" by one system call: ``kinds_of_writes.py KIND DIRECTORY [contained]``.

It opens DIRECTORY/table, prints a line, writes when it has read a line, and exits when its input ends.
If it is contained, it has DIRECTORY as a mount in a namespace of its own.
"""

import ctypes
import functools
import mmap
import os
import platform
import struct
import sys
from contextlib import suppress

SIZE = 1024**2
_IO_SETUP, _IO_SUBMIT, _IO_GETEVENTS = (
    (0, 2, 4) if platform.machine() == "aarch64" else (206, 209, 208)
)
_IO_URING_SETUP, _IO_URING_ENTER, _IO_URING_REGISTER = 425, 426, 427
REGISTER_BUFFERS, _REGISTER_FILES = 0, 2
_FIXED_FILE, _LINK = 1, 4
_CLONE_NEWNS, _MS_BIND, _MS_PRIVATE_TREE = 0x20000, 0x1000, 0x44000
_libc = ctypes.CDLL(None, use_errno=True)


def _syscall(*arguments):
    result = _libc.syscall(
        *(ctypes.c_long(one) if isinstance(one, int) else one for one in arguments)
    )
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def address_of(memory):
    return ctypes.addressof(ctypes.c_char.from_buffer(memory))


class Ring:
    """An io_uring for one submission."""

    def __init__(self):
        self._parameters = ctypes.create_string_buffer(120)
        self.descriptor = _syscall(_IO_URING_SETUP, 2, self._parameters)

    def register(self, kind, item):
        _syscall(_IO_URING_REGISTER, self.descriptor, kind, item, 1)

    def write(self, data, *files, offset=0):
        """Takes a descriptor and request flags for each file."""
        tail, array, results = (
            struct.unpack_from("I", self._parameters, at)[0] for at in (44, 64, 100)
        )
        rings = mmap.mmap(self.descriptor, array + 8)
        requests = mmap.mmap(self.descriptor, 128, offset=0x10000000)
        for number, (file, flags) in enumerate(files):
            write = (23, flags, 0, file, offset, address_of(data), len(data))
            struct.pack_into("BBHiQQI", requests, 64 * number, *write)
            struct.pack_into("I", rings, array + 4 * number, number)
        struct.pack_into("I", rings, tail, len(files))
        _syscall(_IO_URING_ENTER, self.descriptor, len(files), len(files), 1, 0, 0)
        return min(
            struct.unpack_from("i", rings, results + 16 * n + 8)[0] for n in range(len(files))
        )


@functools.cache
def _aio_context():
    context = ctypes.c_ulong()
    _syscall(_IO_SETUP, 1, ctypes.byref(context))
    return context


def write_with_aio(file, data, offset=0, *, closes=False):
    context, event = _aio_context(), ctypes.create_string_buffer(32)
    write = (1, 0, file, address_of(data), len(data), offset)
    request = bytearray(struct.pack("16xHhIQQq16x", *write))
    _syscall(_IO_SUBMIT, context, 1, struct.pack("P", address_of(request)))
    if closes:
        os.close(file)
    while True:
        with suppress(InterruptedError):  # Python retries only its own system calls
            _syscall(_IO_GETEVENTS, context, 1, 1, event, 0)
            return struct.unpack_from("q", event, 16)[0]


def _prepare(kind):
    if kind == "buffered":  # the page faults of its source hold it up
        source = mmap.mmap(os.open("../source", os.O_RDONLY), SIZE, prot=mmap.PROT_READ)
        file = os.open("table", os.O_WRONLY)
        return lambda: os.write(file, source)
    if kind == "read-into-mapping":
        source = os.open("../source", os.O_RDONLY | os.O_DIRECT)
        table = mmap.mmap(os.open("table", os.O_RDWR), SIZE)
        table.read()
        return lambda: os.preadv(source, [table], 0)
    file, data = os.open("table", os.O_WRONLY | os.O_DIRECT), mmap.mmap(-1, SIZE)
    data.write(b"n" * SIZE)
    if kind == "direct":
        return lambda: os.write(file, data)
    if kind.startswith("aio"):
        return lambda: write_with_aio(file, data, closes=kind == "aio-closed")
    ring, files = Ring(), [(file, 0)]
    if kind == "io_uring-registered":
        ring.register(_REGISTER_FILES, struct.pack("i", file))
        os.close(file)
        files = [(0, _FIXED_FILE)]
    elif kind == "io_uring-linked":
        files = [(file, _LINK), (os.open("wal", os.O_WRONLY), 0)]
    return lambda: ring.write(data, *files)


def _contain(directory):
    flags = ctypes.c_ulong
    if (
        _libc.unshare(_CLONE_NEWNS)
        or _libc.mount(None, b"/", None, flags(_MS_PRIVATE_TREE), None)
        or _libc.mount(directory, directory, None, flags(_MS_BIND), None)
    ):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


if __name__ == "__main__":
    if sys.argv[3:]:
        _contain(os.fsencode(sys.argv[2]))
    os.chdir(sys.argv[2])
    write = _prepare(sys.argv[1])
    os.write(1, b"ready\n")
    if sys.stdin.readline():
        os.write(1, b"%d\n" % write())
        sys.stdin.read()
