"""Reads and sets the metadata of files, without following symbolic links or entering mounts."""

import errno
import os
import stat
import struct
import time
from collections.abc import Mapping
from typing import Final

from xxhash import xxh3_128_digest

from common.errors import ConflictError, TooLargeError
from common.system.descriptors import closing_fd
from worker.kernel import syscalls
from worker.kernel.fs.paths import NO_LINKS, NO_MOUNTS
from worker.volumes.transfer.messages import Metadata

XATTR_BYTES_MAX: Final = 256 * 1024
"""All extended attributes of one file."""
DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOATIME
HELD: Final = os.O_PATH | os.O_NOFOLLOW
DIGEST_BYTES: Final = 16
_ACCESS_ACL: Final = b"system.posix_acl_access"
_HOST_LABEL: Final = "security.selinux"
"""Assigned by each host's own policy, so it is neither copied nor compared."""
_RESOLVE: Final = syscalls.RESOLVE_BENEATH | NO_LINKS | NO_MOUNTS


class ChangedError(ConflictError):
    """A file has changed while it should not have."""


def shown(path: bytes) -> str:
    """A path below the root for a message."""
    text = path.removeprefix(b"./").decode(errors="replace")
    return repr(text if len(text) <= 200 else f"{text[:80]}...{text[-120:]}")  # noqa: PLR2004


def open_entry(directory: int, name: bytes, flags: int) -> int:
    """Opens an entry of a directory.

    Raises:
        ConflictError: it is a mount point.
        OSError: it does not exist, or it is a symbolic link and ``flags`` is not ``HELD``.
    """
    try:
        return syscalls.openat2(directory, name.decode(errors="surrogateescape"), flags, _RESOLVE)
    except OSError as error:
        if error.errno == errno.EXDEV:
            raise ConflictError(
                f"{shown(name)} in the volume is a mount point", hint="unmount it first"
            ) from error
        raise


def reopen(held: int) -> int:
    """Opens the file behind an O_PATH descriptor for reading; by name it could have been swapped for a device."""
    return os.open(f"/proc/self/fd/{held}", os.O_RDONLY | os.O_NOATIME)


def is_whiteout(mode: int, device: int) -> bool:
    """Whether it is overlayfs's marker for a deleted file: the only device node that gives access to nothing."""
    return stat.S_ISCHR(mode) and device == 0


def check_not_device(status: os.stat_result, path: bytes) -> None:
    """Refuses a device node: its number would mean another device on another host."""
    mode = status.st_mode
    if (stat.S_ISCHR(mode) or stat.S_ISBLK(mode)) and not is_whiteout(mode, status.st_rdev):
        raise ConflictError(
            f"{shown(path)} in the volume is a device node, which cannot be copied",
            hint="remove it first",
        )


def read_metadata(file: int | str, status: os.stat_result) -> Metadata:
    """The metadata of an open file, or of ``/proc/self/fd/N`` for an O_PATH descriptor."""
    metadata = Metadata(
        status.st_mode,
        status.st_uid,
        status.st_gid,
        status.st_size if stat.S_ISREG(status.st_mode) else 0,
        status.st_mtime_ns,
        status.st_atime_ns,
        _read_xattrs(file),
    )
    if metadata.xattrs and metadata.xattr_bytes > XATTR_BYTES_MAX:
        raise TooLargeError(f"a file has more than {XATTR_BYTES_MAX} bytes of extended attributes")
    if acl := metadata.xattrs.get(_ACCESS_ACL):
        metadata.mode = metadata.mode & ~0o777 | _permissions_of(acl)
    return metadata


def _permissions_of(acl: bytes) -> int:
    """The permission bits that an ACL implies. A chmod after the stat must not leave the two contradicting."""
    bits: dict[int, int] = {tag: rights for tag, rights, _ in struct.iter_unpack("<HHI", acl[4:])}
    owner, group, mask, other = 0x01, 0x04, 0x10, 0x20
    return bits[owner] << 6 | bits.get(mask, bits[group]) << 3 | bits[other]


def _xattr_names(file: int | str) -> list[bytes]:
    try:
        return [os.fsencode(name) for name in os.listxattr(file) if name != _HOST_LABEL]
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return []


def _read_xattrs(file: int | str) -> Mapping[bytes, bytes]:
    found = {}
    for name in _xattr_names(file):
        try:
            found[name] = os.getxattr(file, name)
        except OSError as error:
            if error.errno != errno.ENODATA:  # it was removed meanwhile
                raise
    return found


def clear_xattrs(file: int) -> None:
    """Removes all extended attributes."""
    for name in _xattr_names(file):
        try:
            os.removexattr(file, name)
        except OSError as error:
            if error.errno != errno.ENODATA:  # XFS lists an ACL under two names
                raise


def set_metadata(file: int | str, metadata: Metadata) -> None:
    """Sets the metadata of a file without extended attributes; ``file`` is as for ``read_metadata``.

    The owner comes first, because chown clears set-user-ID bits and capabilities.
    """
    os.chown(file, metadata.uid, metadata.gid)
    for name, value in metadata.xattrs.items():
        os.setxattr(file, name, value)
    if not stat.S_ISLNK(metadata.mode):
        os.chmod(file, stat.S_IMODE(metadata.mode))
    os.utime(file, ns=(metadata.atime_ns, metadata.mtime_ns))


def create_special(directory: int, name: bytes, metadata: Metadata, target: bytes) -> None:
    """Creates a symbolic link, a FIFO, a socket or a whiteout."""
    if stat.S_ISLNK(metadata.mode):
        os.symlink(target, name, dir_fd=directory)
    else:
        os.mknod(name, stat.S_IFMT(metadata.mode), 0, dir_fd=directory)
    with closing_fd(open_entry(directory, name, HELD)) as held:
        set_metadata(f"/proc/self/fd/{held}", metadata)


def summarize(metadata: Metadata, content: bytes) -> bytes:
    """The digest of the metadata, followed by ``content``: the digest of a file's data or a link's target.

    The access time is left out, so that a program that reads the copy does not fail its verification.
    """
    text = b"%d %d %d %d %d %r" % (
        metadata.mode,
        metadata.uid,
        metadata.gid,
        metadata.size,
        metadata.mtime_ns,
        sorted(metadata.xattrs.items()),
    )
    return xxh3_128_digest(text) + content


def content_of(summary: bytes) -> bytes:
    """The digest of the content in a summary."""
    return summary[DIGEST_BYTES:]


def summarize_link(path: bytes) -> bytes:
    """The summary of a further name of the file at ``path``."""
    return bytes(DIGEST_BYTES) + xxh3_128_digest(path)


def stamp_of(status: os.stat_result) -> bytes:
    """A value that changes whenever the file does: inode, change time, size, modification and access time.

    The access time of a symbolic link is left out, because reading the link changes it.
    """
    return b"%d %d %d %d %d" % (
        status.st_ino,
        status.st_ctime_ns,
        status.st_size,
        status.st_mtime_ns,
        0 if stat.S_ISLNK(status.st_mode) else status.st_atime_ns,
    )


def inode_of(stamp: bytes) -> int:
    """The inode number in a stamp."""
    return int(stamp.split()[0])


def size_of(stamp: bytes) -> int:
    """The size in a stamp."""
    return int(stamp.split()[2])


def is_same_atime(one: bytes, other: bytes) -> bool:
    """Whether two stamps have the same access time."""
    return one.rpartition(b" ")[2] == other.rpartition(b" ")[2]


def is_unmodified(one: bytes, other: bytes) -> bool:
    """Whether two stamps differ at most in the access time."""
    return one.rpartition(b" ")[0] == other.rpartition(b" ")[0]


def data_bytes_of(status: os.stat_result) -> int:
    """The size of a regular file without its holes, shared between its names."""
    if not stat.S_ISREG(status.st_mode):
        return 0
    return min(status.st_size, status.st_blocks * 512) // (status.st_nlink or 1)


def check_not_set_back(frozen_ns: int) -> None:
    """Ends a freeze that began at this ``next_tick``.

    Raises:
        ConflictError: a write during the freeze could have an earlier change time.
    """
    if time.time_ns() < frozen_ns:
        raise ConflictError("the clock was set back during the freeze")
