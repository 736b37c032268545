"""Writes an overlay upper directory as the tar archive of a layer, for ``build`` and for ``commit``.

Names come in the order of their bytes and headers hold nothing but what the layer holds, so that equal files give equal
digests. What overlayfs marks (a character device 0:0, an attribute) becomes a whiteout file. Nothing is written that an
unpacker would refuse or read differently.
"""

import errno
import os
import stat
import tarfile
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from common.errors import InvalidInputError, SystemFailureError
from common.system.descriptors import closing_fd
from worker.containerfs.hard_links import HardLinks
from worker.images.limits import DEFAULT_LIMITS, Limits
from worker.kernel.fs.directory_trees import walk

READ_BYTES: Final = 512 * 1024
PATH_BYTES_MAX: Final = 4095
_BLOCK: Final = 512
_NAME_BYTES: Final = 100
_NUMBER_MAX: Final = 0o7777777
_SIZE_MAX: Final = 0o77777777777
_OPAQUE: Final = "trusted.overlay.opaque"
_REDIRECT: Final = "trusted.overlay.redirect"
_METACOPY: Final = "trusted.overlay.metacopy"
OLD_LAYER_HINT: Final = (
    "an earlier release wrote this container or its image: "
    "recreate the container, rebuild the image with --no-cache, or use `docker export`"
)
_WHITEOUT: Final = b".wh."
_HELD: Final = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC
_READ: Final = os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC
_FILE, _LINK, _SYMLINK, _DIRECTORY, _FIFO = b"0", b"1", b"2", b"5", b"6"


@dataclass(frozen=True, slots=True, kw_only=True)
class LayerRules:
    """What the writer needs to know besides the directory."""

    exists_below: Callable[[bytes], bool]
    """Whether the lower layers have a path."""
    leave_out: Callable[[int, bytes, str], None]
    """Called with the directory and name of a file that no layer can hold, and the reason; "" for a socket."""
    skipped: Collection[bytes] = ()
    """Paths that are not part of the layer."""
    is_changing: bool = False
    """A container may change the directory meanwhile."""
    epoch: int | None = None
    """No file is younger afterwards (``SOURCE_DATE_EPOCH``), neither in the archive nor in the directory."""
    limits: Limits = DEFAULT_LIMITS
    check: Callable[[], None] = lambda: None
    """Called for each directory; what it raises ends the work."""


def pack_layer(upper: int, write: Callable[[bytes], object], rules: LayerRules) -> int:
    """Writes the archive; returns the size of its regular files.

    Raises:
        InvalidInputError: the layer exceeds the limits of an image.
        SystemFailureError: a file shrank, or the directory has an overlayfs redirect or metadata-only copy.
        OSError: the disk failed.
    """
    return _Packer(write, rules).pack(upper)


class _Packer:
    def __init__(self, write: Callable[[bytes], object], rules: LayerRules) -> None:
        self._write, self._rules, self._epoch = write, rules, rules.epoch
        self._links = HardLinks[bytes]()
        self._size = self._entries = 0
        self._archive_bytes = 2 * _BLOCK

    def pack(self, root: int) -> int:
        for path, directory, names in walk(root):
            self._rules.check()
            if path:
                self._directory(path, directory)
            prefix = path + b"/" if path else b""
            names[:] = [name for name in names if self._entry(directory, name, prefix + name)]
        self._write(bytes(2 * _BLOCK))
        return self._size

    def _directory(self, path: bytes, directory: int) -> None:
        found = os.fstat(directory)
        attributes = _attributes(directory)
        if _REDIRECT in attributes:
            raise SystemFailureError(
                f"{os.fsdecode(path)!r} was renamed with an overlayfs redirect, which is not supported",
                hint=OLD_LAYER_HINT,
            )
        seconds = self._seconds(found, directory, b".")
        self._header(path + b"/", found, seconds, _DIRECTORY, attributes=attributes)
        # The kernel marks new directories as opaque, too.
        if _OPAQUE in attributes and self._rules.exists_below(path):
            self._marker(path + b"/.wh..wh..opq")

    def _entry(self, directory: int, name: bytes, path: bytes) -> bool:
        """Packs anything but a directory; returns whether it is a directory to enter."""
        if path in self._rules.skipped:
            return False
        if not self._rules.is_changing:
            found = os.stat(name, dir_fd=directory, follow_symlinks=False)
            return self._found(directory, name, path, found, None)
        try:  # held first: a device that takes the file's place must not be opened
            held = os.open(name, _HELD, dir_fd=directory)
        except FileNotFoundError:
            return False
        with closing_fd(held):
            return self._found(directory, name, path, os.fstat(held), held)

    def _found(
        self, directory: int, name: bytes, path: bytes, found: os.stat_result, held: int | None
    ) -> bool:
        kind = stat.S_IFMT(found.st_mode)
        if name.startswith(_WHITEOUT):
            reason = (
                f"/{os.fsdecode(path)} is named like a whiteout and cannot be stored in an image"
            )
            self._rules.leave_out(directory, name, reason)
        elif kind == stat.S_IFREG:
            self._file(directory, name, path, found, held)
        elif kind == stat.S_IFDIR:
            return True
        elif kind == stat.S_IFLNK:
            target = (
                os.readlink(name, dir_fd=directory)
                if held is None
                else os.readlink(b"", dir_fd=held)
            )
            self._header(path, found, self._seconds(found, directory, name), _SYMLINK, link=target)
        elif kind == stat.S_IFCHR and found.st_rdev == 0:
            self._marker(path.removesuffix(name) + _WHITEOUT + name)
        elif kind == stat.S_IFIFO:
            self._header(path, found, self._seconds(found, directory, name), _FIFO)
        else:
            reason = f"/{os.fsdecode(path)} is a device node and cannot be stored in an image"
            self._rules.leave_out(directory, name, "" if kind == stat.S_IFSOCK else reason)
        return False

    def _file(
        self, directory: int, name: bytes, path: bytes, found: os.stat_result, held: int | None
    ) -> None:
        seconds = self._seconds(found, directory, name)
        if (first := self._links.earlier_name(found, path)) is not None:
            self._header(path, found, seconds, _LINK, link=first)
            return
        if held is None:
            file = os.open(name, _READ | os.O_NOFOLLOW, dir_fd=directory)
        else:
            file = os.open(f"/proc/self/fd/{held}", _READ)
        with closing_fd(file):
            attributes = _attributes(file)
            if _METACOPY in attributes:
                raise SystemFailureError(
                    f"{os.fsdecode(path)!r} is a metadata-only overlayfs copy and cannot be stored in an image",
                    hint=OLD_LAYER_HINT,
                )
            self._header(path, found, seconds, _FILE, size=found.st_size, attributes=attributes)
            left = found.st_size
            while left:
                data = os.read(file, min(left, READ_BYTES))
                if not data:
                    raise SystemFailureError(f"{os.fsdecode(path)!r} shrank while being read")
                left -= len(data)
                self._write(data)
        self._write(bytes(-found.st_size % _BLOCK))
        self._size += found.st_size

    def _add(self, path: bytes, header: bytes, size: int = 0) -> None:
        """Writes the header of an entry, if an unpacker accepts the layer with it."""
        limits = self._rules.limits
        self._entries += 1
        self._archive_bytes += len(header) + size + -size % _BLOCK
        if self._entries > limits.layer_entries or self._archive_bytes > limits.layer_bytes:
            raise InvalidInputError(
                f"the layer has more than {limits.layer_entries} files or {limits.layer_bytes} bytes",
                hint="a sparse file counts with its full size: create users with useradd --no-log-init",
            )
        if len(path) > PATH_BYTES_MAX:
            raise InvalidInputError(
                f"the path /{os.fsdecode(path[:80])}… is longer than {PATH_BYTES_MAX} bytes"
            )
        self._write(header)

    def _seconds(self, found: os.stat_result, directory: int, name: bytes) -> int:
        seconds = found.st_mtime_ns // 1_000_000_000
        if self._epoch is None or seconds <= self._epoch:
            return seconds if 0 <= seconds <= _SIZE_MAX else max(0, min(seconds, _SIZE_MAX))
        os.utime(name, (self._epoch, self._epoch), dir_fd=directory, follow_symlinks=False)
        return self._epoch

    def _marker(self, path: bytes) -> None:
        self._add(path, _plain_header(path, 0o644, 0, 0, 0, 0, _FILE, b"") or _long(path, _FILE))

    def _header(  # noqa: PLR0913, PLR0917 - one field each
        self,
        path: bytes,
        found: os.stat_result,
        seconds: int,
        kind: bytes,
        size: int = 0,
        link: bytes = b"",
        attributes: dict[str, bytes] | None = None,
    ) -> None:
        shown = {key: value for key, value in (attributes or {}).items() if _is_shown(key)}
        mode = stat.S_IMODE(found.st_mode)
        header = None
        if not shown:
            header = _plain_header(
                path, mode, found.st_uid, found.st_gid, size, seconds, kind, link
            )
        if header is None:
            header = _long(path, kind, mode, found, size, seconds, link, shown)
        self._add(path, header, size)


def _plain_header(  # noqa: PLR0913, PLR0917 - one field each
    path: bytes, mode: int, uid: int, gid: int, size: int, seconds: int, kind: bytes, link: bytes
) -> bytes | None:
    """A header of 512 bytes; None for what does not fit into it."""
    if (
        len(path) > _NAME_BYTES
        or len(link) > _NAME_BYTES
        or max(uid, gid) > _NUMBER_MAX
        or size > _SIZE_MAX
        or not 0 <= seconds <= _SIZE_MAX
    ):
        return None
    start = b"%b%07o\0%07o\0%07o\0%011o\0%011o\0" % (
        path.ljust(_NAME_BYTES, b"\0"),
        mode,
        uid,
        gid,
        size,
        seconds,
    )
    end = b"%b%bustar\x0000" % (kind, link.ljust(_NAME_BYTES, b"\0"))
    checksum = sum(start) + sum(end) + 8 * 0x20
    return (b"%b%06o\0 %b" % (start, checksum, end)).ljust(_BLOCK, b"\0")


def _long(  # noqa: PLR0913, PLR0917 - one field each
    path: bytes,
    kind: bytes,
    mode: int = 0o644,
    found: os.stat_result | None = None,
    size: int = 0,
    seconds: int = 0,
    link: bytes = b"",
    attributes: dict[str, bytes] | None = None,
) -> bytes:
    """With a pax header for what is long, large or not in tar's own fields."""
    entry = tarfile.TarInfo(os.fsdecode(path))
    entry.type, entry.mode, entry.size, entry.mtime = kind, mode, size, seconds
    entry.linkname = os.fsdecode(link)
    if found is not None:
        entry.uid, entry.gid = found.st_uid, found.st_gid
    entry.pax_headers = {
        f"SCHILY.xattr.{key}": value.decode("utf-8", "surrogateescape")
        for key, value in sorted((attributes or {}).items())
    }
    return entry.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")


def _is_shown(attribute: str) -> bool:
    """A pax record cannot have ``=`` in its name."""
    return attribute == "security.capability" or (
        attribute.startswith("user.") and "=" not in attribute
    )


def _attributes(file: int) -> dict[str, bytes]:
    try:
        names = os.listxattr(file)
    except OSError as error:
        if error.errno == errno.ENOTSUP:
            return {}
        raise
    found = {}
    for name in names:
        if name in (_OPAQUE, _REDIRECT, _METACOPY) or _is_shown(name):
            with suppress(OSError):  # one that this kernel lists and does not give
                found[name] = os.getxattr(file, name)
    return found
