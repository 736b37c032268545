"""Extracts a layer into a directory for overlayfs; no entry can write outside of it."""

import errno
import os
import shutil
import stat
import tarfile
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import IO

from common.system.descriptors import closing_fd
from worker.images.archive import BadArchiveError, Meter, bad_archive, entries
from worker.images.compression import plain
from worker.images.entry import PATH_BYTES_MAX, Entry, Kind, entry_of
from worker.images.limits import Limits
from worker.kernel.fs.paths import NO_LINKS, open_in_root

OPEN_DIRECTORIES_MAX = 64
LIST_BYTES_MAX = 32 * 1024 * 1024
"""Of the paths of a layer's opaque directories, and of its implicit ones."""
LINKS_MAX = 255
"""Symbolic links that are followed in one path."""
OPAQUE_XATTR = "trusted.overlay.opaque"
_ARCHIVES_FAULT = frozenset(
    {errno.ENOENT, errno.EEXIST, errno.ENOTDIR, errno.EISDIR, errno.ELOOP, errno.ENAMETOOLONG}
)
"""What the kernel says when an entry contradicts the entries before it."""
_NEW_FILE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_DIRECTORY = os.O_PATH | os.O_DIRECTORY
_PERMISSIONS = 0o777


@dataclass(frozen=True, slots=True, kw_only=True)
class Unpacked:
    """Result of an extraction."""

    diff_id: str
    """Digest of the uncompressed tar."""
    size_bytes: int
    """Of its regular files, without their holes."""
    opaque: tuple[bytes, ...] = ()
    """Directories that hide what the layers below have in them: see ``mark_opaque``."""
    implicit: tuple[bytes, ...] = ()
    """Parent directories without an entry of their own, sorted: see ``worker.images.inheritance``."""


def unpack(
    source: IO[bytes], directory: str, limits: Limits, *, marked_end: bool, is_layer: bool = True
) -> Unpacked:
    """Extracts an archive, compressed or not, into an empty directory.

    ``marked_end`` is for archives that no digest vouches for, such as an import: they must end with tar's closing
    block, and have no name above the root. ``is_layer`` as of ``entry_of``.

    Raises:
        BadArchiveError: damaged, dangerous or too large; the directory holds a part of it then.
        OSError: the disk failed.
    """
    with bad_archive():
        return _unpack(plain(source), directory, limits, marked_end=marked_end, is_layer=is_layer)


def _unpack(
    source: IO[bytes], directory: str, limits: Limits, *, marked_end: bool, is_layer: bool
) -> Unpacked:
    meter = Meter(source, bytes_max=limits.layer_bytes, hashed=True)
    with closing(_Layer(directory, directories_max=limits.layer_entries)) as layer:
        size = 0
        for member in entries(meter, entries_max=limits.layer_entries):
            entry = entry_of(member, is_layer=is_layer, stops_at_root=not marked_end)
            size += entry.content.stored_bytes
            if size > limits.layer_bytes:
                raise BadArchiveError(f"the layer contains more than {limits.layer_bytes} bytes")
            layer.make(entry, meter)
        layer.finish()
    meter.check_end(marked=marked_end and meter.tell() > 0)
    if not is_layer and 0 < len(meter.read(tarfile.BLOCKSIZE)) < tarfile.BLOCKSIZE:
        raise BadArchiveError("invalid archive: unexpected end of data")  # within its end marker
    return Unpacked(
        diff_id=meter.finish(),
        size_bytes=size,
        opaque=tuple(layer.opaque),
        implicit=tuple(layer.implicit) if is_layer else (),
    )


def mark_opaque(directory: str, paths: Iterable[bytes]) -> None:
    """Sets the attribute by which overlayfs knows opaque directories of a layer; only a privileged process can.

    Raises:
        OSError: the file system has no such attributes.
    """
    with closing_fd(os.open(directory, _DIRECTORY | os.O_CLOEXEC)) as root:
        for path in paths:
            if (held := _still_directory(root, path)) is not None:
                with closing_fd(held):
                    os.setxattr(held, OPAQUE_XATTR, b"y")


def _still_directory(root: int, path: bytes) -> int | None:
    """Opens a directory; None if a later entry of the layer has replaced it or a parent."""
    try:
        return open_in_root(root, path, os.O_RDONLY | os.O_DIRECTORY, refuse=NO_LINKS)
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            raise
        return None


class _Paths:
    """A set of paths of bounded size, which iterates in sorted order."""

    def __init__(self, what: str) -> None:
        self._what, self._bytes = what, 0
        self._paths: set[bytes] = set()

    def add(self, path: bytes) -> None:
        self.discard(path)
        self._bytes += len(path) + 1
        if self._bytes > LIST_BYTES_MAX:
            raise BadArchiveError(f"the layer has too many {self._what}")
        self._paths.add(path)

    def discard(self, path: bytes) -> None:
        if path in self._paths:
            self._paths.remove(path)
            self._bytes -= len(path) + 1

    def __contains__(self, path: bytes) -> bool:
        return path in self._paths

    def __iter__(self) -> Iterator[bytes]:
        return iter(sorted(self._paths))


class _Layer:
    """The directory that a layer is extracted into.

    ``directories_max`` bounds those that no entry names: a path of two thousand parts is one entry.
    """

    def __init__(self, directory: str, *, directories_max: int) -> None:
        self._directories_max, self._unnamed = directories_max, 0
        self._root = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self._open: OrderedDict[bytes, tuple[int, bytes]] = OrderedDict()
        """Descriptor and real path of directories, by their path in the archive."""
        self._modified: dict[bytes, int] = {}
        self._has_setgid = False
        """Whether a new file may get its directory's group."""
        self._devices = _Paths("device nodes")
        self.opaque = _Paths("opaque directories")
        self.implicit = _Paths("directories without entries")

    def make(self, entry: Entry, data: Meter) -> None:
        """Makes one entry; ``data`` stands at a file's content."""
        try:
            self._make(entry, data)
        except OSError as error:
            if error.errno is None:
                raise
            what = f"{entry.kind.value} {os.fsdecode(entry.path)!r}"
            if error.errno in _ARCHIVES_FAULT:
                raise BadArchiveError(f"invalid archive: {what}: {error.strerror}") from error
            raise OSError(error.errno, f"{what}: {error.strerror}") from error

    def _make(self, entry: Entry, data: Meter) -> None:
        parent_path, _, name = entry.path.rpartition(b"/")
        match entry.kind:
            case Kind.NOTHING:
                pass
            case Kind.OPAQUE:
                self.opaque.add(self._opened(entry.path)[1])
            case Kind.DEVICE:
                self._leave_out(entry.path)
            case Kind.HARDLINK if entry.target in self._devices:
                self._leave_out(entry.path)
            case Kind.DIRECTORY:
                self._make_directory(entry)
            case Kind.WHITEOUT:
                with suppress(FileExistsError):  # the same layer has the file: it counts
                    os.mknod(name, stat.S_IFCHR, 0, dir_fd=self._directory(parent_path))
            case _:
                self._devices.discard(entry.path)
                parent, real_parent = self._opened(parent_path)
                try:
                    self._make_file(entry, parent, name, data)
                except FileExistsError:
                    self._clear(parent, name)
                    self._forget()
                    self._make_file(entry, self._directory(real_parent), name, data)

    def _leave_out(self, path: bytes) -> None:
        """A device node still replaces an earlier entry, and hard links may refer to it."""
        parent_path, _, name = path.rpartition(b"/")
        parent = self._directory(parent_path)
        with suppress(FileNotFoundError):
            self._clear(parent, name)
            self._forget()
        self._devices.add(path)

    def _make_file(self, entry: Entry, parent: int, name: bytes, data: Meter) -> None:
        match entry.kind:
            case Kind.FILE:
                _write_file(parent, name, entry, data, sets_owner=self._has_setgid)
                return
            case Kind.HARDLINK:
                self._link(entry.target, parent, name)
                _update_linked(parent, name, entry)
                return
            case Kind.SYMLINK:
                os.symlink(entry.target, name, dir_fd=parent)
            case _:
                os.mkfifo(name, entry.mode, dir_fd=parent)
        os.chown(name, entry.uid, entry.gid, dir_fd=parent, follow_symlinks=False)
        times = entry.modified_ns, entry.modified_ns
        os.utime(name, ns=times, dir_fd=parent, follow_symlinks=False)

    def _make_directory(self, entry: Entry) -> None:
        parent_path, _, name = entry.path.rpartition(b"/")
        _, real_parent = self._opened(parent_path)
        if name:
            self._add_directory(real_parent, name)
        parent = self._directory(real_parent)
        made = os.open(name or b".", os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
        with closing_fd(made):
            os.fchown(made, entry.uid, entry.gid)
            os.fchmod(made, entry.mode)
            _set_xattrs(made, entry)
        path = _joined(real_parent, name)
        self._has_setgid |= bool(entry.mode & stat.S_ISGID)
        self._modified[path] = entry.modified_ns
        self.implicit.discard(path)

    def _add_directory(self, parent_path: bytes, name: bytes) -> None:
        parent = self._directory(parent_path)
        try:
            os.mkdir(name, 0o700, dir_fd=parent)
        except FileExistsError:
            found = os.stat(name, dir_fd=parent, follow_symlinks=False)
            if stat.S_ISDIR(found.st_mode):
                return
            self._clear(parent, name)
            self._forget()
            parent = self._directory(parent_path)
            os.mkdir(name, 0o700, dir_fd=parent)
            if stat.S_ISCHR(found.st_mode):  # the layer first hid what was there below
                self.opaque.add(_joined(parent_path, name))

    def _link(self, target: bytes, parent: int, name: bytes) -> None:
        target_parent, _, target_name = target.rpartition(b"/")
        try:
            source = open_in_root(self._root, target_parent, _DIRECTORY)
        except FileNotFoundError:
            raise BadArchiveError(
                f"invalid archive: hard link to {os.fsdecode(target)!r}, which is not in this layer"
            ) from None
        try:
            os.link(target_name, name, src_dir_fd=source, dst_dir_fd=parent, follow_symlinks=False)
        except PermissionError:
            raise BadArchiveError(
                f"invalid archive: hard link to the directory {os.fsdecode(target)!r}"
            ) from None
        finally:
            os.close(source)

    @staticmethod
    def _clear(parent: int, name: bytes) -> None:
        """Removes what stands in the way; open descriptors may be of it."""
        found = os.stat(name, dir_fd=parent, follow_symlinks=False)
        if stat.S_ISDIR(found.st_mode):
            shutil.rmtree(os.fsdecode(name), dir_fd=parent)
        else:
            os.unlink(name, dir_fd=parent)

    def _directory(self, path: bytes) -> int:
        return self._opened(path)[0]

    def _opened(self, path: bytes) -> tuple[int, bytes]:
        """Descriptor and real path of a directory, created if it is missing; kept open for the next entries."""
        known = self._open.get(path)
        if known is not None:
            self._open.move_to_end(path)
            return known
        if len(self._open) >= OPEN_DIRECTORIES_MAX:
            os.close(self._open.popitem(last=False)[1][0])
        try:
            opened = self._open_real(path), path
        except FileNotFoundError:  # and no link before the missing part
            opened = self._create(path), path
        except OSError as error:
            if error.errno != errno.ELOOP:
                raise
            real = b"/".join(self._resolve(path))
            opened = self._create(real), real
        self._open[path] = opened
        return opened

    def _open_real(self, path: bytes) -> int:
        return open_in_root(self._root, path, _DIRECTORY, refuse=NO_LINKS)

    def _resolve(self, path: bytes) -> list[bytes]:
        """The parts of a path after following the layer's links, also dangling ones; ``..`` stops at the root."""
        real: list[bytes] = []
        left = path.split(b"/")[::-1]
        links, length = 0, len(path)
        while left:
            part = left.pop()
            if part in (b"", b"."):
                continue
            if part == b"..":
                del real[-1:]
            elif target := self._link_target(b"/".join((*real, part))):
                links, length = links + 1, length + len(target)
                if links > LINKS_MAX or length > 2 * PATH_BYTES_MAX:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
                if target.startswith(b"/"):
                    real.clear()
                left += reversed(target.split(b"/"))
            else:
                real.append(part)
        return real

    def _link_target(self, path: bytes) -> bytes:
        """Empty if it is no link. The path's parents are known not to be links."""
        try:
            return os.readlink(path, dir_fd=self._root)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.ENOENT):
                raise
            return b""

    def _create(self, path: bytes) -> int:
        """Opens a directory by its real path, and creates what is missing of it."""
        missing: list[bytes] = []
        directory = -1
        while directory < 0:
            try:
                directory = self._open_real(path)
            except FileNotFoundError:
                path, _, name = path.rpartition(b"/")
                missing.append(name)
        for name in reversed(missing):
            path = _joined(path, name)
            with closing_fd(directory):
                self._add_implicit(path)
                os.mkdir(name, 0o755, dir_fd=directory)
            directory = self._open_real(path)
        return directory

    def _add_implicit(self, path: bytes) -> None:
        self._unnamed += 1
        if self._unnamed > self._directories_max:
            raise BadArchiveError(
                f"the layer has more than {self._directories_max} directories without entries"
            )
        self.implicit.add(path)

    def finish(self) -> None:
        """Gives directories their times, now that nothing more is made in them."""
        for path, modified_ns in self._modified.items():
            if (held := _still_directory(self._root, path)) is not None:
                with closing_fd(held):
                    os.utime(held, ns=(modified_ns, modified_ns))

    def _forget(self) -> None:
        while self._open:
            os.close(self._open.popitem()[1][0])

    def close(self) -> None:
        """Closes every descriptor."""
        self._forget()
        os.close(self._root)


def _joined(parent: bytes, name: bytes) -> bytes:
    return parent + b"/" + name if parent else name


def _set_xattrs(file: int, entry: Entry) -> None:
    for key, value in entry.xattrs:
        try:
            os.setxattr(file, key, value)
        except OSError as error:
            if error.errno != errno.ENOTSUP or not key.startswith("user."):
                raise


def _update_linked(parent: int, name: bytes, entry: Entry) -> None:
    """The entry of a hard link sets owner and mode of the file, as in containerd and Docker."""
    found = os.stat(name, dir_fd=parent, follow_symlinks=False)
    is_same_owner = (found.st_uid, found.st_gid) == (entry.uid, entry.gid)
    if not stat.S_ISREG(found.st_mode) or (
        is_same_owner and stat.S_IMODE(found.st_mode) == entry.mode and not entry.xattrs
    ):
        return
    file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=parent)
    with closing_fd(file):
        if not is_same_owner:
            os.fchown(file, entry.uid, entry.gid)
        os.fchmod(file, entry.mode)
        _set_xattrs(file, entry)


def _write_file(parent: int, name: bytes, entry: Entry, data: Meter, *, sets_owner: bool) -> None:
    """A new file is root's and has the mode that it is opened with: most need no more calls."""
    with closing_fd(os.open(name, _NEW_FILE, entry.mode & _PERMISSIONS, dir_fd=parent)) as file:
        data.copy_to(file, entry.content)
        if entry.uid or entry.gid or sets_owner:
            os.fchown(file, entry.uid, entry.gid)
        if entry.mode & ~_PERMISSIONS:  # after the owner, whose change takes them away
            os.fchmod(file, entry.mode)
        _set_xattrs(file, entry)
        os.utime(file, ns=(entry.modified_ns, entry.modified_ns))
