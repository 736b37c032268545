"""Directory trees for tests of volume copies: a description to compare, and random changes."""

import hashlib
import os
import shutil
import stat
import struct
from contextlib import suppress
from pathlib import Path

from xxhash import xxh3_128

from tests.support.privileges import IS_ROOT

_ANY = 0xFFFFFFFF
ACL = struct.pack("<I" + "HHI" * 5, 2, 1, 7, _ANY, 2, 5, 1234, 4, 5, _ANY, 16, 5, _ANY, 32, 0, _ANY)
"""user::rwx user:1234:r-x group::r-x mask::r-x other::---"""
CAPABILITY = struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0)
"""cap_net_bind_service=ep"""
NAMES = (b"a", b"b", b"c", b"a.b", b"0", b"\xff\xfe", b"new\nline", "é".encode(), b"n" * 255)
SIZES = (0, 1, 100, 16384, 16385, 70_000, 262_144, 300_000, 900_000)


def describe(root, *, with_atime=False):
    """Everything that a copy has to keep, by path. It changes no access time but those of symbolic links."""
    found, first_names = {}, {}
    waiting = [b"."]
    while waiting:
        name = waiting.pop()
        path = os.path.join(os.fsencode(root), name)
        status = os.lstat(path)
        content = None
        if stat.S_ISDIR(status.st_mode):
            directory = os.open(path, os.O_RDONLY | os.O_NOATIME)
            waiting += sorted(name + b"/" + os.fsencode(one) for one in os.listdir(directory))
            os.close(directory)
        elif stat.S_ISLNK(status.st_mode):
            content = os.readlink(path)
        elif stat.S_ISREG(status.st_mode):
            with open(os.open(path, os.O_RDONLY | os.O_NOATIME), "rb") as file:
                content = hashlib.file_digest(file, xxh3_128).hexdigest()
        found[name] = {
            "mode": oct(status.st_mode),
            "owner": (status.st_uid, status.st_gid),
            "mtime": status.st_mtime_ns,
            "atime": status.st_atime_ns if with_atime and not stat.S_ISLNK(status.st_mode) else 0,
            "content": content,
            "inode": first_names.setdefault(status.st_ino, name),
            "xattrs": {
                one: os.getxattr(path, one, follow_symlinks=False)
                for one in os.listxattr(path, follow_symlinks=False)
            },
        }
    return found


def fill_with_every_kind(root: Path):
    """One of each kind of file and metadata."""
    (root / "dir/empty").mkdir(parents=True)
    (root / "dir/before-acl").write_text("no ACL")
    os.setxattr(root / "dir", "system.posix_acl_default", ACL)
    (root / "dir/inherits").write_text("ACL")
    (root / "empty").touch()
    (root / "large").write_bytes(os.urandom(700_001))
    (root / os.fsdecode(b"\xff not utf-8")).write_text("x")
    (root / ("long" * 60)).write_text("x")
    with (root / "sparse").open("wb") as file:
        file.seek(5_000_000)
        file.write(b"middle")
        file.truncate(50_000_000)
    with (root / "all-hole").open("wb") as file:
        file.truncate(3_000_000)
    os.link(root / "large", root / "dir/second-name")
    (root / "link").symlink_to("/etc/passwd")
    os.link(root / "link", root / "link-too", follow_symlinks=False)
    os.mkfifo(root / "fifo")
    os.setxattr(root / "fifo", "system.posix_acl_access", ACL)
    os.setxattr(root / "large", "user.binary=%", b"\0\xff\n")
    os.setxattr(root / "empty", "user.empty", b"")
    os.setxattr(root, "user.root", b"1")
    (root / "program").write_text("#!/bin/sh\n")
    if IS_ROOT:
        os.chown(root, 70, 71)
        os.chown(root / "program", 4_000_000, 999)
        os.lchown(root / "link", 5, 6)
        os.setxattr(root / "program", "security.capability", CAPABILITY)
        os.setxattr(root / "link", "trusted.note", b"1", follow_symlinks=False)
        os.mknod(root / "whiteout", stat.S_IFCHR, 0)
    (root / "program").chmod(0o6755)
    (root / "dir/empty").chmod(0o1777)
    root.chmod(0o2750)
    os.utime(root / "empty", ns=(1_000_000_123, -1_500_000_001))
    os.utime(root / "link", ns=(7_000_000_001, 8_000_000_002), follow_symlinks=False)


def mutate(root, rng):
    """One random change; one that the tree does not allow has no effect."""
    with suppress(OSError):
        rng.choice(_CHANGES)(_pick(root, rng), _pick(root, rng), rng)


def _pick(root, rng):
    """An existing or a new path, without a symbolic link above it."""
    path = os.fsencode(root)
    while True:
        existing = sorted(os.listdir(path))
        path += b"/" + rng.choice(existing if existing and rng.random() < 0.7 else NAMES)
        if os.path.islink(path) or not os.path.isdir(path) or rng.random() < 0.3:
            return path


def _remove(path, _other=None, _rng=None):
    if os.path.isdir(path) and not os.path.islink(path):
        shutil.rmtree(path)
    elif os.path.lexists(path):
        os.unlink(path)


def _create(path, _other, rng):
    _remove(path)
    with open(path, "wb") as file:
        file.write(rng.randbytes(rng.choice(SIZES)))


def _edit(path, _other, rng):
    """Writes, truncates or makes a hole, and sometimes hides it by restoring the times."""
    file = os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        before = os.fstat(file)
        for _ in range(rng.randint(1, 3)):
            if rng.random() < 0.4:
                os.ftruncate(file, rng.choice(SIZES))
            else:
                size = rng.choice((1, 5000, 40_000))
                data = rng.choice((bytes(size), rng.randbytes(size)))
                os.pwrite(file, data, rng.randrange(rng.choice((before.st_size + 1, 1_500_000))))
        if rng.random() < 0.5:
            os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    finally:
        os.close(file)


def _set_metadata(path, _other, rng):
    if IS_ROOT:
        os.lchown(path, rng.randrange(3), rng.randrange(3))
    if not os.path.islink(path):
        os.chmod(path, rng.choice((0o700, 0o4755, 0o1777)))


def _toggle_xattr(path, _other, rng):
    name = rng.choice(("user.a", "system.posix_acl_access", "system.posix_acl_default"))
    if name in os.listxattr(path, follow_symlinks=False):
        os.removexattr(path, name, follow_symlinks=False)
    else:
        os.setxattr(path, name, ACL, follow_symlinks=False)


def _replacing(create):
    def change(path, other, _rng):
        _remove(path)
        create(path, other)

    return change


_CHANGES = (
    *[_create] * 3,
    *[_edit] * 5,
    *[lambda path, _other, _rng: os.mkdir(path)] * 3,
    *[lambda path, other, _rng: os.link(other, path, follow_symlinks=False)] * 4,
    _replacing(lambda path, other: os.link(other, path, follow_symlinks=False)),
    _replacing(lambda path, _other: os.mkdir(path)),
    _replacing(lambda path, _other: os.symlink("nowhere", path)),
    _replacing(lambda path, _other: os.mkfifo(path)),
    lambda path, other, _rng: os.rename(path, other),
    _remove,
    _set_metadata,
    _toggle_xattr,
)
