"""Copies files into the tree of a stage, by BuildKit's rules for targets, owners, rights and times.

The tree belongs to an image: a path in it is resolved with the tree as root, so that none of its links leads out of it.
"""

import errno
import os
import re
import stat
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from common.errors import InvalidInputError
from common.system.descriptors import closing_fd
from worker.build.selection import (
    Excluded,
    Item,
    Source,
    attributes_of,
    exclude_nothing,
    items_of,
    open_item,
)
from worker.containerfs.hard_links import HardLinks
from worker.containerfs.resolve import read_text
from worker.kernel.fs.directory_trees import remove_tree_beneath
from worker.kernel.fs.paths import NO_LINKS, open_in_root
from worker.runtime.init.users import resolve_user
from worker.shim.errors import Refusal

_DIRECTORY: Final = os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC
_NEW: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_COPY_BYTES: Final = 128 * 1024
_SYMLINKS_MAX: Final = 40
"""On the way to one file, as the kernel has it."""
_MODE_CHARACTERS_MAX: Final = 256
_PERMISSIONS: Final = 0o777
_MODE_MAX: Final = 0o7777
_MODE_CLAUSE: Final = re.compile(r"([ugoa]*)((?:[-+=][rwxXst]*)+)")
_MODE_CHANGE: Final = re.compile(r"([-+=])([rwxXst]*)")
_SHIFTS: Final = {"u": 6, "g": 3, "o": 0}
_BITS: Final = {"r": 4, "w": 2, "x": 1}

ChangeMode = Callable[[int, bool], int]
"""The rights of a file, from those that it has and whether it is a directory."""


def mode_change(text: str) -> ChangeMode:
    """What ``--chmod`` asks for, in octal or symbols ("u+rwX,go-w").

    Raises:
        InvalidInputError: it is neither.
    """
    if re.fullmatch(r"[0-7]{1,5}", text) and int(text, 8) <= _MODE_MAX:
        wanted = int(text, 8)
        return lambda _mode, _is_directory: wanted
    clauses = [_MODE_CLAUSE.fullmatch(part) for part in text[:_MODE_CHARACTERS_MAX].split(",")]
    if not 0 < len(text) <= _MODE_CHARACTERS_MAX or None in clauses:
        raise InvalidInputError(
            f"invalid chmod parameter: {text[:_MODE_CHARACTERS_MAX]!r}",
            hint="as 755 or u=rwX,go=rX",
        )
    changes = [
        (clause[1] or "a", change[1], change[2])
        for clause in clauses
        if clause
        for change in _MODE_CHANGE.finditer(clause[2])
    ]

    def change_mode(mode: int, is_directory: bool) -> int:  # noqa: FBT001 - one of two plain values
        for who, sign, letters in changes:
            mode = _changed(mode, who.replace("a", "ugo"), sign, letters, is_directory=is_directory)
        return mode

    return change_mode


def _changed(mode: int, who: str, sign: str, letters: str, *, is_directory: bool) -> int:
    if "X" in letters and (is_directory or mode & 0o111):
        letters += "x"
    bits = sum(_BITS.get(letter, 0) for letter in set(letters))
    mask = sum(bits << _SHIFTS[one] for one in set(who))
    if "s" in letters:
        mask |= (0o4000 if "u" in who else 0) | (0o2000 if "g" in who else 0)
    if "t" in letters:
        mask |= 0o1000
    if sign == "-":
        return mode & ~mask
    if sign == "=":
        mode &= ~sum(7 << _SHIFTS[one] for one in set(who))
    return mode | mask


def find_owner(root: int, text: str) -> tuple[int, int]:
    """The ids that ``--chown`` or USER names, by the tree's own passwd and group files; a number alone is both.

    Raises:
        InvalidInputError: a name is in neither.
    """
    passwd, group = (read_text(root, f"/etc/{name}") for name in ("passwd", "group"))
    try:
        user = resolve_user(text, [], passwd, group)
    except Refusal as refusal:
        raise InvalidInputError(refusal.message) from refusal
    return user.uid, user.uid if text.isdigit() else user.gid


def resolve(root: int, path: bytes) -> bytes:
    """The path without symbolic links, with the tree as root; it need not exist, and neither need a link's target.

    Raises:
        InvalidInputError: the links form a loop.
    """
    done: list[bytes] = []
    waiting, links = path.split(b"/")[::-1], 0
    while waiting:
        name = waiting.pop()
        if name in (b"", b".", b".."):
            done = done[:-1] if name == b".." else done
            continue
        target = _link_target(root, b"/".join(done), name)
        if target is None:
            done.append(name)
            continue
        links += 1
        if links > _SYMLINKS_MAX:
            raise InvalidInputError(f"too many levels of symbolic links: /{os.fsdecode(path)}")
        done = [] if target.startswith(b"/") else done
        waiting += target.split(b"/")[::-1]
    return b"/".join(done)


def _link_target(root: int, above: bytes, name: bytes) -> bytes | None:
    try:
        with closing_fd(open_in_root(root, above, _DIRECTORY, refuse=NO_LINKS)) as parent:
            return os.readlink(name, dir_fd=parent)
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.EINVAL):
            raise
        return None


def remove_entry(directory: int, name: bytes) -> None:
    """Removes a file, a link or a directory tree."""
    try:
        os.unlink(name, dir_fd=directory)
    except IsADirectoryError:
        remove_tree_beneath(directory, name)


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyRules:
    """How files are copied."""

    target: str
    """Absolute; with a slash at its end it is a directory."""
    is_directory: bool
    """Several files are copied, or one with its name."""
    owner: tuple[int, int] | None = None
    """None leaves those of the source."""
    change_mode: ChangeMode | None = None
    excluded: Excluded = exclude_nothing
    replaces: bool = False
    """Below the target a directory may take the place of a file, and the reverse, as when tar extracts."""


class Copier:
    """Copies into one tree."""

    def __init__(self, root: int, rules: CopyRules, check: Callable[[], None]) -> None:
        self._root, self._rules, self._check = root, rules, check
        self._links = HardLinks[bytes]()
        self._directories: dict[bytes, int] = {}
        """Those that were made, with their times, which are set at the end."""
        self._target = resolve(root, os.fsencode(rules.target))

    def copy(self, source_root: int, sources: Sequence[Source]) -> None:
        """Copies files and directories.

        Raises:
            InvalidInputError: a file would take the place of a directory, or a directory that of a file.
            OSError: the disk failed.
        """
        for source in sources:
            if b"/" in source.name:
                self._copy_parents(source_root, source)
            items = items_of(source_root, source, self._rules.excluded)
            self._copy(items, is_into=source.is_directory or self._is_into())
        for path, modified in self._directories.items():
            directory = open_in_root(self._root, path, os.O_RDONLY | os.O_DIRECTORY)
            with closing_fd(directory):
                os.utime(directory, ns=(modified, modified))

    def _is_into(self) -> bool:
        """Whether the target is a directory that files go into by their names."""
        rules = self._rules
        return rules.is_directory or rules.target.endswith("/") or self._is_directory(self._target)

    def _copy(self, items: Iterable[Item], *, is_into: bool) -> None:
        at, directory = b"", -1
        try:
            for count, item in enumerate(items):
                if count % 256 == 0:
                    self._check()
                path = _join(self._target, item.path) if is_into else self._target
                above, _, name = path.rpartition(b"/")
                if stat.S_ISDIR(item.status.st_mode):
                    self._make_directory(path, item)
                    continue
                if directory < 0 or above != at:
                    if directory >= 0:
                        os.close(directory)
                        directory = -1
                    at, directory = above, self.directory(above)
                self._make(directory, name, item, path)
        finally:
            if directory >= 0:
                os.close(directory)

    def _copy_parents(self, source_root: int, source: Source) -> None:
        """The directories that ``--parents`` keeps, with the rights that they have."""
        parts, names = source.path.split(b"/"), source.name.split(b"/")
        for count in range(1, len(names)):
            path = b"/".join(parts[: len(parts) - len(names) + count])
            with closing_fd(open_in_root(source_root, path, _DIRECTORY)) as held:
                item = Item(path=b"", directory=held, name=b"", status=os.fstat(held))
                self._make_directory(_join(self._target, b"/".join(names[:count])), item)

    def _is_directory(self, path: bytes) -> bool:
        try:
            os.close(open_in_root(self._root, path, _DIRECTORY))
        except (FileNotFoundError, NotADirectoryError):
            return False
        return True

    def directory(self, path: bytes) -> int:
        """Opens a directory of the tree; it and those above are made where they are missing, with the wanted owner.

        Raises:
            InvalidInputError: a file is in its place.
        """
        with suppress(FileNotFoundError, NotADirectoryError):
            return open_in_root(self._root, path, _DIRECTORY)
        current = os.dup(self._root)
        try:
            for name in filter(None, resolve(self._root, path).split(b"/")):
                with suppress(FileExistsError):
                    os.mkdir(name, 0o755, dir_fd=current)
                    if self._rules.owner:
                        os.chown(name, *self._rules.owner, dir_fd=current)
                above, current = current, os.open(name, _DIRECTORY | os.O_NOFOLLOW, dir_fd=current)
                os.close(above)
            return os.dup(current)
        except NotADirectoryError:
            raise InvalidInputError(f"cannot copy to non-directory: /{os.fsdecode(path)}") from None
        finally:
            os.close(current)

    def _make_directory(self, path: bytes, item: Item) -> None:
        """A new directory is like its source; one that is there stays as it is."""
        if self._is_directory(path):
            return
        if self._rules.replaces and path != self._target:
            above, _, name = path.rpartition(b"/")
            parent = self.directory(above)
            try:
                with suppress(FileNotFoundError):
                    os.unlink(name, dir_fd=parent)
            finally:
                os.close(parent)
        with closing_fd(self.directory(path)) as made:
            held, found = Path(f"/proc/self/fd/{made}"), item.status
            os.chown(held, *(self._rules.owner or (found.st_uid, found.st_gid)))
            held.chmod(self._mode(found.st_mode, is_directory=True))
            _copy_attributes(f"/proc/self/fd/{item.directory}", str(held))
        self._directories[path] = item.status.st_mtime_ns

    def _mode(self, mode: int, *, is_directory: bool) -> int:
        mode = stat.S_IMODE(mode)
        change = self._rules.change_mode
        return change(mode, is_directory) if change else mode

    def _make(self, directory: int, name: bytes, item: Item, path: bytes) -> None:
        try:
            self._make_new(directory, name, item, path)
        except FileExistsError:
            try:
                os.unlink(name, dir_fd=directory)
            except IsADirectoryError:
                if not self._rules.replaces:
                    raise InvalidInputError(
                        f"cannot overwrite directory with file: /{os.fsdecode(path)}"
                    ) from None
                remove_tree_beneath(directory, name)
            self._make_new(directory, name, item, path)

    def _make_new(self, directory: int, name: bytes, item: Item, path: bytes) -> None:
        found = item.status
        if found.st_nlink > 1 and self._link(directory, name, found, path):
            return
        if stat.S_ISREG(found.st_mode):
            self._copy_file(directory, name, item)
            return
        if stat.S_ISLNK(found.st_mode):
            os.symlink(os.readlink(item.name, dir_fd=item.directory), name, dir_fd=directory)
        elif stat.S_ISFIFO(found.st_mode):
            os.mkfifo(name, self._mode(found.st_mode, is_directory=False), dir_fd=directory)
        else:  # no image holds devices and sockets
            return
        uid, gid = self._rules.owner or (found.st_uid, found.st_gid)
        if uid or gid:
            os.chown(name, uid, gid, dir_fd=directory, follow_symlinks=False)
        times = (found.st_mtime_ns, found.st_mtime_ns)
        os.utime(name, ns=times, dir_fd=directory, follow_symlinks=False)

    def _link(self, directory: int, name: bytes, found: os.stat_result, path: bytes) -> bool:
        """Makes a second name of a file that was copied already."""
        first = self._links.earlier_name(found, path)
        if first is None:
            return False
        above, _, first_name = first.rpartition(b"/")
        with closing_fd(open_in_root(self._root, above, _DIRECTORY)) as parent:
            os.link(
                first_name, name, src_dir_fd=parent, dst_dir_fd=directory, follow_symlinks=False
            )
        return True

    def _copy_file(self, directory: int, name: bytes, item: Item) -> None:
        found = item.status
        mode = self._mode(found.st_mode, is_directory=False)
        with (
            closing_fd(open_item(item)) as source,
            closing_fd(os.open(name, _NEW, mode & _PERMISSIONS, dir_fd=directory)) as new,
        ):
            _copy_content(source, new, found.st_size)
            uid, gid = self._rules.owner or (found.st_uid, found.st_gid)
            if uid or gid:
                os.fchown(new, uid, gid)
            if mode & ~_PERMISSIONS:  # after the owner, whose change takes them away
                os.fchmod(new, mode)
            _copy_attributes(source, new)
            os.utime(new, ns=(found.st_mtime_ns, found.st_mtime_ns))

    def write(self, name: str, data: bytes) -> None:
        """A file whose text stands in the Dockerfile."""
        target = self._target
        if self._is_into():
            target = _join(target, os.fsencode(name))
        above, _, last = target.rpartition(b"/")
        with closing_fd(self.directory(above)) as directory:
            with suppress(FileNotFoundError):
                os.unlink(last, dir_fd=directory)
            mode = self._mode(0o644, is_directory=False)
            with closing_fd(os.open(last, _NEW, mode & _PERMISSIONS, dir_fd=directory)) as new:
                left = memoryview(data)
                while left:
                    left = left[os.write(new, left) :]
                os.fchown(new, *(self._rules.owner or (0, 0)))
                os.fchmod(new, mode)


def _copy_content(source: int, new: int, size: int) -> None:
    if size <= _COPY_BYTES:
        data = os.read(source, _COPY_BYTES)
        if data:
            os.write(new, data)
        return
    if hasattr(os, "copy_file_range"):  # missing if Python was built with an old C library
        try:
            while os.copy_file_range(source, new, 1 << 30):
                pass
        except OSError as error:
            if error.errno not in (errno.EXDEV, errno.EINVAL, errno.EOPNOTSUPP):
                raise
        else:
            return
    while data := os.read(source, _COPY_BYTES * 8):
        left = memoryview(data)
        while left:
            left = left[os.write(new, left) :]


def _copy_attributes(source: int | str, new: int | str) -> None:
    for name, value in attributes_of(source):
        os.setxattr(new, name, value)


def _join(above: bytes, name: bytes) -> bytes:
    return above + b"/" + name if above and name else above or name
