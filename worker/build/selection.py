"""Finds the files that COPY and ADD name, and tells their content by a digest.

Paths are resolved with the source as root (openat2): neither ``..`` nor a link leads out of it. Below a directory that
is copied no link is followed.
"""

import errno
import hashlib
import os
import posixpath
import re
import stat
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from common.cache import BoundedCache
from common.errors import InvalidInputError, NotFoundError
from common.system.descriptors import closing_fd
from worker.build.dockerfile.wildcards import STAR, Wildcards
from worker.kernel.fs.directory_trees import GONE, walk
from worker.kernel.fs.paths import open_in_root

MATCHES_MAX: Final = 100_000
"""Files that the wildcards of one instruction may match."""
LARGE_BYTES: Final = 64 * 1024
"""Smaller files are read as fast as they are looked up."""
DIGESTS_MAX: Final = 20_000
PATTERN_CHARACTERS_MAX: Final = 4095
PIVOT: Final = "/./"
"""``--parents`` keeps the directories behind it."""
_WILD: Final = re.compile(r"[*?\[\\]")
_PATH: Final = os.O_PATH | os.O_CLOEXEC
_READ: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC
_READ_BYTES: Final = 256 * 1024

Excluded = Callable[[str], bool]
"""Whether ``--exclude`` leaves out a path, which is relative to the copied directory or to the source's root."""


def exclude_nothing(_path: str) -> bool:
    """The ``Excluded`` of an instruction without ``--exclude``."""
    return False


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """A file or directory that is copied."""

    path: bytes
    """Below the source's root; links count on the way to it, and at its end."""
    name: bytes
    """Below the target: of a file its name, of a directory b"", for its content goes there; more with ``--parents``."""
    is_directory: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Item:
    """An entry to be copied."""

    path: bytes
    """Below the target."""
    directory: int
    """A descriptor of the directory that it is in; valid until the next item."""
    name: bytes
    """In that directory."""
    status: os.stat_result


def find_sources(root: int, patterns: Sequence[str], *, parents: bool) -> list[Source]:
    """Looks up paths and patterns of an instruction, in their order.

    Raises:
        NotFoundError: a path without wildcards does not exist.
        InvalidInputError: a pattern is malformed, or matches too much.
    """
    found = []
    for pattern in patterns:
        if len(pattern) > PATTERN_CHARACTERS_MAX:
            raise InvalidInputError(f"a path has more than {PATTERN_CHARACTERS_MAX} characters")
        cut = _pivot(pattern) if parents else 0
        clean = posixpath.normpath(f"/{pattern}").lstrip("/")
        is_wild = _WILD.search(clean) is not None
        for path in _matches(root, clean) if is_wild else [clean]:
            source = _source(root, path, cut if parents else -1)
            if source is not None:
                found.append(source)
            elif not is_wild:
                raise NotFoundError(
                    f'"/{clean}": not found', hint="is it excluded by .dockerignore?"
                )
        if len(found) > MATCHES_MAX:
            raise InvalidInputError(f"the sources match more than {MATCHES_MAX} files")
    return found


def _pivot(pattern: str) -> int:
    """How many directories of a path ``--parents`` does not keep."""
    before, pivot, _ = f"/{pattern}".partition(PIVOT)
    return len([part for part in before.split("/") if part not in ("", ".")]) if pivot else 0


def _source(root: int, path: str, cut: int) -> Source | None:
    try:
        held = open_in_root(root, os.fsencode(path), _PATH)
    except OSError as error:
        if error.errno not in GONE:
            raise
        return None
    with closing_fd(held):
        is_directory = stat.S_ISDIR(os.fstat(held).st_mode)
    parts = [part for part in path.split("/") if part]
    name = "/".join(parts[cut:]) if cut >= 0 else "".join(parts[-1:]) * (not is_directory)
    return Source(path=os.fsencode(path), name=os.fsencode(name), is_directory=is_directory)


def _matches(root: int, pattern: str) -> list[str]:
    found = [""]
    for part in pattern.split("/"):
        found = sorted(dict.fromkeys(_next(root, found, part)))
        if len(found) > MATCHES_MAX:
            raise InvalidInputError(f"{pattern!r} matches more than {MATCHES_MAX} files")
    return found


def _next(root: int, directories: list[str], part: str) -> Iterator[str]:
    for directory in directories:
        if part == "**":
            yield from _all_below(root, directory)
        elif not _WILD.search(part):
            yield posixpath.join(directory, part)
        else:
            matcher = _matcher(part)
            for name in _names(root, directory):
                if matcher.matches(name):
                    yield posixpath.join(directory, name)


def _names(root: int, directory: str) -> list[str]:
    try:
        held = open_in_root(root, os.fsencode(directory), os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        if error.errno not in GONE:
            raise
        return []
    try:
        with os.scandir(held) as entries:
            return [entry.name for entry in entries]
    finally:
        os.close(held)


def _all_below(root: int, directory: str) -> Iterator[str]:
    """The directory and all in it, at any depth."""
    yield directory
    try:
        held = open_in_root(root, os.fsencode(directory), _PATH | os.O_DIRECTORY)
    except OSError as error:
        if error.errno not in GONE:
            raise
        return
    with closing_fd(held):
        for count, (path, _, _) in enumerate(walk(held)):
            if count > MATCHES_MAX:
                raise InvalidInputError(f"'**' matches more than {MATCHES_MAX} directories")
            if path:
                yield posixpath.join(directory, os.fsdecode(path))


@lru_cache(maxsize=256)
def _matcher(pattern: str) -> Wildcards:
    """A pattern of Go's ``filepath.Match``, of one part of a path.

    Raises:
        InvalidInputError: it is malformed.
    """
    parts, at = [], 0
    while at < len(pattern):
        char = pattern[at]
        at += 1
        if char == "*":
            parts.append(STAR)
        elif char == "?":
            parts.append(".")
        elif char == "\\" and at < len(pattern):
            parts.append(re.escape(pattern[at]))
            at += 1
        elif char == "[":
            end = pattern.find("]", at + 1)
            inner = pattern[at:end].replace("[", r"\[").replace("&&", r"&\&")
            if end < 0 or inner in ("", "^"):
                raise InvalidInputError(f"syntax error in pattern {pattern!r}")
            parts.append(f"[{inner}]")
            at = end + 1
        else:
            parts.append(re.escape(char))
    try:
        return Wildcards(parts)
    except re.error as error:
        raise InvalidInputError(f"syntax error in pattern {pattern!r}: {error}") from None


# ------------------------------------------------------------------------------------ what is in it


def items_of(root: int, source: Source, excluded: Excluded) -> Iterator[Item]:
    """A file, or all that a directory holds; directories before their content."""
    if not source.is_directory:
        link = open_in_root(root, source.path, _PATH)  # its end may be a link: that counts
        with closing_fd(link):
            if not excluded(os.fsdecode(source.path)):
                yield Item(path=source.name, directory=link, name=b"", status=os.fstat(link))
        return

    def is_excluded(path: bytes) -> bool:
        whole = _join(source.path, path)
        return excluded(os.fsdecode(whole)) or (whole != path and excluded(os.fsdecode(path)))

    has_rules = excluded is not exclude_nothing
    with closing_fd(open_in_root(root, source.path, _PATH | os.O_DIRECTORY)) as top:
        for path, directory, names in walk(top):
            if path and is_excluded(path):
                names.clear()
                continue
            at = _join(source.name, path)
            yield Item(path=at, directory=directory, name=b"", status=os.fstat(directory))
            for name in names:
                status = os.stat(name, dir_fd=directory, follow_symlinks=False)
                if stat.S_ISDIR(status.st_mode) or (has_rules and is_excluded(_join(path, name))):
                    continue
                yield Item(path=_join(at, name), directory=directory, name=name, status=status)


def open_item(item: Item) -> int:
    """Opens a regular file for reading."""
    if item.name:
        return os.open(item.name, _READ, dir_fd=item.directory)
    return os.open(f"/proc/self/fd/{item.directory}", _READ & ~os.O_NOFOLLOW)


def attributes_of(file: int | str) -> list[tuple[str, bytes]]:
    """The extended attributes that are copied with a file."""
    try:
        names = os.listxattr(file)
    except OSError as error:
        if error.errno == errno.ENOTSUP:
            return []
        raise
    if not names:
        return []
    kept = (name for name in names if name == "security.capability" or name.startswith("user."))
    return [(name, os.getxattr(file, name)) for name in sorted(kept)]


def _join(above: bytes, name: bytes) -> bytes:
    return above + b"/" + name if above and name else above or name


# ---------------------------------------------------------------------------------------- digests


class FileDigests:
    """Digests of large files, remembered as long as a file's inode, size and times are the same."""

    def __init__(self) -> None:
        self._known = BoundedCache[tuple[int, ...], bytes](DIGESTS_MAX)

    def of(self, item: Item) -> bytes:
        """The digest of a regular file's content, with its extended attributes."""
        found = item.status
        if found.st_size < LARGE_BYTES:
            return _digest(item)
        key = (found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns)
        digest = self._known.get(key) or _digest(item)
        self._known[key] = digest
        return digest


def _digest(item: Item) -> bytes:
    with closing_fd(open_item(item)) as file:
        data = os.read(file, _READ_BYTES)
        result = hashlib.sha256(data)
        while len(data) == _READ_BYTES:
            data = os.read(file, _READ_BYTES)
            result.update(data)
        attributes = attributes_of(file)
        return result.digest() + (repr(attributes).encode() if attributes else b"")


def digest_of_sources(
    root: int,
    sources: Sequence[Source],
    excluded: Excluded,
    digests: FileDigests,
    *,
    with_owners: bool,
    check: Callable[[], None] = lambda: None,
) -> str:
    """The digest of what is copied: names, kinds, rights, content; no times, as with BuildKit."""
    result = hashlib.sha256()
    for source in sources:
        result.update(b"\0%b\0%d" % (source.name, source.is_directory))
        for count, item in enumerate(items_of(root, source, excluded)):
            if count % 256 == 0:
                check()
            found = item.status
            owner = b"%d:%d" % (found.st_uid, found.st_gid) if with_owners else b""
            content = b""
            if stat.S_ISREG(found.st_mode):
                content = digests.of(item)
            elif stat.S_ISLNK(found.st_mode):
                content = os.readlink(item.name, dir_fd=item.directory)
            result.update(
                b"\0%b\0%o\0%b\0%d\0%b" % (item.path, found.st_mode, owner, len(content), content)
            )
    return result.hexdigest()
