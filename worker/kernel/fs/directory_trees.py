"""Walks, measures and removes directory trees, of any depth and while other processes change them.

``walk`` opens each directory by openat2 from the root, without following symbolic links or entering mounts. So a
directory that is replaced by a symbolic link meanwhile is left out.
"""

import errno
import heapq
import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from itertools import count, islice
from pathlib import Path

from common.system.descriptors import closing_fd
from worker.kernel.fs.paths import NO_LINKS, NO_MOUNTS, open_in_root

DEPTH_MAX = 1024
"""Directories below one another; deeper ones are an error."""
NAMES_MAX = 1_000_000
"""Names in one directory; more are an error."""
SORTED_AT_ONCE = 20_000
"""A sort holds the interpreter lock, so it blocks the event loop from a thread, too."""
HOP_BYTES_MAX = 3072
"""The kernel takes paths of 4,095 bytes: longer ones are walked in hops."""
GONE = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EXDEV})
"""The errors for a directory that is gone or was replaced."""


class TooLargeTreeError(OSError):
    """The tree is deeper than ``DEPTH_MAX``, or a directory has more than ``NAMES_MAX`` entries."""


def open_beneath(root: int, path: bytes, flags: int, *, cross_mounts: bool = False) -> int:
    """Opens a path below a directory without following symbolic links; the path may be longer than PATH_MAX.

    Raises:
        OSError: it does not exist, or leads over a symbolic link, or over a mount without ``cross_mounts``.
    """
    refuse = NO_LINKS | (0 if cross_mounts else NO_MOUNTS)
    hops = list(_hops(path))
    current = root
    try:
        for hop in hops[:-1]:
            below = open_in_root(current, hop, os.O_PATH | os.O_DIRECTORY, refuse=refuse)
            if current != root:
                os.close(current)
            current = below
        return open_in_root(current, hops[-1], flags, refuse=refuse)
    finally:
        if current != root:
            os.close(current)


def _hops(path: bytes) -> Iterator[bytes]:
    while len(path) > HOP_BYTES_MAX:
        cut = path.rfind(b"/", 0, HOP_BYTES_MAX)
        yield path[:cut]
        path = path[cut + 1 :]
    yield path


def walk(root: int, *, cross_mounts: bool = False) -> Iterator[tuple[bytes, int, list[bytes]]]:
    """Yields every directory, the root first: its path below the root, its descriptor, and its sorted entries.

    The descriptor is closed before the next one is opened. An entry that the caller removes from the list is not
    entered. Directories that disappear meanwhile are left out.

    Raises:
        TooLargeTreeError: the tree is too deep or too wide.
        OSError: the disk failed.
    """
    waiting = [b""]
    while waiting:
        path = waiting.pop()
        if path.count(b"/") >= DEPTH_MAX:
            raise TooLargeTreeError(
                errno.ENAMETOOLONG, "directories are nested too deeply", os.fsdecode(path[:80])
            )
        try:
            directory = open_beneath(
                root, path, os.O_RDONLY | os.O_DIRECTORY, cross_mounts=cross_mounts
            )
        except OSError as error:
            if error.errno not in GONE:
                raise
            continue
        with closing_fd(directory):
            names, directories = _entries(directory)
            if len(names) > NAMES_MAX:
                message = f"more than {NAMES_MAX} entries in a directory"
                raise TooLargeTreeError(errno.EFBIG, message, os.fsdecode(path))
            yield path, directory, names
            kept = [name for name in names if name in directories]
            waiting += [path + b"/" + name if path else name for name in reversed(kept)]


def _entries(directory: int) -> tuple[list[bytes], set[bytes]]:
    """The sorted names of a directory, up to one more than ``NAMES_MAX``, and those of its subdirectories."""
    names: list[bytes] = []
    directories: set[bytes] = set()
    with os.scandir(directory) as found:
        for one in islice(found, NAMES_MAX + 1):
            names.append(os.fsencode(one.name))
            if one.is_dir(follow_symlinks=False):
                directories.add(names[-1])
    if len(names) <= SORTED_AT_ONCE:
        return sorted(names), directories
    starts = range(0, len(names), SORTED_AT_ONCE)
    parts = [sorted(names[start : start + SORTED_AT_ONCE]) for start in starts]
    return list(heapq.merge(*parts)), directories


_DIRECTORY = os.O_PATH | os.O_DIRECTORY


def remove_tree_beneath(parent: int, name: bytes) -> None:
    """Removes a directory tree without following symbolic links or entering mounts, while others may change it.

    Raises:
        OSError: something was created or mounted there meanwhile, or the disk failed; a part may be gone.
    """
    with closing_fd(os.open(name, _DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=parent)) as top:
        found = []
        for path, directory, names in walk(top):
            found.append(path)
            for one in names:
                with suppress(IsADirectoryError, FileNotFoundError):
                    os.unlink(one, dir_fd=directory)
        for path in reversed(found[1:]):
            above, _, last = path.rpartition(b"/")
            with closing_fd(open_beneath(top, above, _DIRECTORY)) as holder:
                os.rmdir(last, dir_fd=holder)
    os.rmdir(name, dir_fd=parent)


UNKNOWN = -1
"""As in Docker's API: the size is not known."""


def tree_size(path: str) -> int:
    """Bytes of the files below a directory. Hard links count once; other mounts do not count.

    A tree that is too deep or too wide has the size ``UNKNOWN``; one that has just been removed is empty.

    Raises:
        OSError: the disk failed.
    """
    try:
        root = os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    except FileNotFoundError:
        return 0
    with closing_fd(root):
        return _size_below(root)


def _size_below(root: int) -> int:
    """Keeps names of directories only, so that little is in memory however many files there are."""
    seen: set[tuple[int, int]] = set()
    total, waiting = 0, [b""]
    while waiting:
        path = waiting.pop()
        if path.count(b"/") >= DEPTH_MAX or max(len(waiting), len(seen)) > NAMES_MAX:
            return UNKNOWN
        try:
            directory = open_beneath(root, path, os.O_RDONLY | os.O_DIRECTORY)
        except OSError as error:
            if error.errno not in GONE:
                raise
            continue
        try:
            with os.scandir(directory) as found:
                for one in found:
                    if one.is_dir(follow_symlinks=False):
                        name = os.fsencode(one.name)
                        waiting.append(path + b"/" + name if path else name)
                        continue
                    with suppress(FileNotFoundError):
                        total += _bytes_of(one.stat(follow_symlinks=False), seen)
        finally:
            os.close(directory)
    return total


def _bytes_of(found: os.stat_result, seen: set[tuple[int, int]]) -> int:
    if not stat.S_ISREG(found.st_mode):
        return 0
    if found.st_nlink > 1:
        key = (found.st_dev, found.st_ino)
        if key in seen:
            return 0
        seen.add(key)
    return found.st_size


_TAKEN = frozenset({errno.EEXIST, errno.ENOTEMPTY, errno.ENOTDIR})


LATE_WRITES_MAX = 100
"""Directories that may get another file while they are removed: a process that was just killed ends its last call."""


def remove_tree(path: str) -> None:
    """Removes a file or a directory tree that no other process changes. An unknown path has no effect.

    Subdirectories are moved up as they are found, so that any depth can be removed.

    Raises:
        OSError: something could not be removed; the rest of the tree may be gone.
    """
    root = Path(path)
    try:
        is_directory = stat.S_ISDIR(root.lstat().st_mode)
    except FileNotFoundError:
        return
    if not is_directory:
        root.unlink()
        return
    numbers, tries = count(1), LATE_WRITES_MAX
    while directories := _remove_files(root):
        for directory in directories:
            for inner in _remove_files(directory):
                _move_up(inner, root, numbers)
            try:
                directory.rmdir()
            except OSError as error:
                tries -= 1
                if error.errno != errno.ENOTEMPTY or not tries:
                    raise
    root.rmdir()


def _move_up(directory: Path, root: Path, numbers: Iterator[int]) -> None:
    while True:
        try:
            directory.rename(root / f".removing-{next(numbers)}")
        except OSError as error:
            if error.errno not in _TAKEN:
                raise
        else:
            return


def _remove_files(directory: Path) -> list[Path]:
    """Removes all files of a directory; returns its subdirectories."""
    left = []
    with os.scandir(directory) as found:
        for entry in list(found):
            if entry.is_dir(follow_symlinks=False):
                left.append(Path(entry.path))
            else:
                Path(entry.path).unlink()
    return left
