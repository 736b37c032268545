"""Recognizes file systems by their magic numbers."""

import ctypes
import os

_libc = ctypes.CDLL(None, use_errno=True)
_STATFS_BYTES = 512
_KERNELS_OWN = frozenset(
    {
        0x9FA0,  # proc
        0x62656572,  # sysfs
        0x27E0EB,  # cgroup
        0x63677270,  # cgroup2
        0x1CD1,  # devpts
        0x19800202,  # mqueue
        0x64626720,  # debugfs
        0x74726163,  # tracefs
        0x73636673,  # securityfs
        0xCAFE4A11,  # bpf
        0x6E736673,  # nsfs
        0xF97CFF8C,  # selinuxfs
        0x62656570,  # configfs
        0x6165676C,  # pstore
        0xDE5E81E4,  # efivarfs
        0x42494E4D,  # binfmt_misc
    }
)
"""Magic numbers (statfs(2)) of pseudo file systems, whose files the kernel generates when they are read."""
EXT4, XFS, BTRFS, F2FS = 0xEF53, 0x58465342, 0x9123683E, 0xF2F52010
_TRACKING_MAPPED_WRITES = frozenset({EXT4, XFS, BTRFS, F2FS})


def is_kernels_own(descriptor: int) -> bool:
    """Whether a file is on a pseudo file system, wherever that is mounted.

    Raises:
        OSError: as fstatfs(2) says.
    """
    return magic_of(descriptor) in _KERNELS_OWN


def tracks_mapped_writes(descriptor: int) -> bool:
    """Whether the file system is known to set a file's change time when a clean page of a shared mapping is written.

    Raises:
        OSError: as fstatfs(2) says.
    """
    return magic_of(descriptor) in _TRACKING_MAPPED_WRITES


def magic_of(descriptor: int) -> int:
    """The magic number of a file's file system.

    Raises:
        OSError: as fstatfs(2) says.
    """
    found = ctypes.create_string_buffer(_STATFS_BYTES)
    if _libc.fstatfs(ctypes.c_int(descriptor), found) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    kind = int.from_bytes(found.raw[: ctypes.sizeof(ctypes.c_long)], "little")
    return kind & 0xFFFFFFFF
