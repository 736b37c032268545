"""The files that a BuildKit client sends for one build, in as many transfers as the build asks for.

```
 what the client lists ─▶ apply: directories and links made ─▶ names of the files that are not here yet
 their contents        ─▶ write, a piece at a time
                       ─▶ finish: hard links, modes and times
```

Nothing is kept for the next build. The client lists sizes and times but no digests, and names its directory by the
last part of the path alone, so an earlier copy of a file could be another project's, or outdated. Within a build a
file stays as it first came: a step may have its digest already.

The client may list and send anything. Nothing it names leads out of the directory, nor through a link.
"""

import os
import posixpath
import stat
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from common.errors import InvalidInputError
from common.system.descriptors import closing_fd
from worker.kernel.fs.paths import NO_LINKS, open_in_root

FILES_MAX: Final = 1_000_000
PATH_BYTES_MAX: Final = 4095
_NEW_FILE: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC


@dataclass(frozen=True, slots=True, kw_only=True)
class FileEntry:
    """A file as the client lists it."""

    mode: int
    """Type and permissions, as stat(2) has them."""
    size: int = 0
    modified_ns: int = 0
    target: str = ""
    """Of a symbolic link as written; of a hard link a path that was listed before."""


class SyncedFiles:
    """The directory. Its methods block: call them in a thread, and never two at a time."""

    def __init__(self, root: Path) -> None:
        """``root`` is an empty directory."""
        self.root = root
        self._here: dict[str, int] = {}
        """Modes by path. Only numbers are kept, which the garbage collector does not traverse."""
        self._directory_times: dict[str, int] = {}
        self._wanted: dict[str, FileEntry] = {}
        """What the current transfer adds, and the directories that it adds to."""

    def apply(self, listed: Sequence[tuple[str, FileEntry]]) -> Sequence[str]:
        """Adds what is listed, but for the contents of files; returns the paths of those.

        Raises:
            InvalidInputError: paths that cannot be, or too many.
        """
        self._wanted = {}
        missing: list[str] = []
        for path, entry in check_entries(listed).items():
            here = self._here.get(path)
            if here is not None:
                if stat.S_IFMT(here) != stat.S_IFMT(entry.mode):
                    raise InvalidInputError(
                        f"{path[:200]!r} in the build context changed during the build"
                    )
                if stat.S_ISDIR(here):
                    modified_ns = self._directory_times[path]
                    self._wanted[path] = FileEntry(mode=here, modified_ns=modified_ns)
                continue
            if len(self._here) + len(missing) >= FILES_MAX:
                raise InvalidInputError(f"the build context has more than {FILES_MAX} files")
            self._wanted[path] = entry
            if not stat.S_ISREG(entry.mode):
                self._make(path, entry)
            elif not _is_hard_link(entry):
                missing.append(path)
        return missing

    def write(self, pieces: Iterable[tuple[str, Sequence[bytes]]]) -> None:
        """Adds to the contents of files."""
        for path, contents in pieces:
            parent, name = self._parent(path)
            with closing_fd(parent):
                is_new = path not in self._here
                flags = (
                    _NEW_FILE
                    if is_new
                    else os.O_WRONLY | os.O_APPEND | os.O_NOFOLLOW | os.O_CLOEXEC
                )
                with open(os.open(name, flags, 0o600, dir_fd=parent), "wb") as file:  # noqa: PTH123 - below a descriptor
                    file.writelines(contents)
            self._here[path] = self._wanted[path].mode

    def finish(self) -> None:
        """Makes hard links, and sets modes and times."""
        for path, entry in self._wanted.items():
            if _is_hard_link(entry):
                self._link(path, entry.target)
                self._here[path] = entry.mode
        for path, entry in self._wanted.items():
            parent, name = self._parent(path)
            with closing_fd(parent):
                if not stat.S_ISLNK(entry.mode):
                    os.chmod(name, stat.S_IMODE(entry.mode), dir_fd=parent)
                times = (entry.modified_ns, entry.modified_ns)
                os.utime(name, ns=times, dir_fd=parent, follow_symlinks=False)
        self._wanted = {}

    def _parent(self, path: str) -> tuple[int, str]:
        """The directory above a path, open, and the path's last name."""
        above, _, name = path.rpartition("/")
        with closing_fd(os.open(self.root, _DIRECTORY)) as top:
            return open_in_root(top, os.fsencode(above), _DIRECTORY, refuse=NO_LINKS), name

    def _make(self, path: str, entry: FileEntry) -> None:
        parent, name = self._parent(path)
        with closing_fd(parent):
            if stat.S_ISDIR(entry.mode):
                os.mkdir(name, 0o700, dir_fd=parent)
                self._directory_times[path] = entry.modified_ns
            else:
                os.symlink(entry.target, name, dir_fd=parent)
        self._here[path] = entry.mode

    def _link(self, path: str, target: str) -> None:
        parent, name = self._parent(path)
        source, source_name = self._parent(target)
        try:
            os.link(source_name, name, src_dir_fd=source, dst_dir_fd=parent, follow_symlinks=False)
        finally:
            os.close(parent)
            os.close(source)


def _is_hard_link(entry: FileEntry) -> bool:
    return stat.S_ISREG(entry.mode) and bool(entry.target)


def check_entries(listed: Sequence[tuple[str, FileEntry]]) -> dict[str, FileEntry]:
    """The files that a build can use, by path: each in a directory that was listed before it. Pure.

    Raises:
        InvalidInputError: paths that cannot be.
    """
    found: dict[str, FileEntry] = {}
    if len(listed) > FILES_MAX:
        raise InvalidInputError(f"the build context has more than {FILES_MAX} files")
    for path, entry in listed:
        above = path.rpartition("/")[0]
        is_clean = path == posixpath.normpath(path) and not path.startswith(("/", "../"))
        if not is_clean or path in ("", ".", "..") or "\0" in path + entry.target:
            raise InvalidInputError(f"invalid path in the build context: {path[:200]!r}")
        if len(os.fsencode(path)) > PATH_BYTES_MAX or path in found:
            raise InvalidInputError(f"invalid path in the build context: {path[:200]!r}")
        if above and (above not in found or not stat.S_ISDIR(found[above].mode)):
            raise InvalidInputError(f"{path[:200]!r} in the build context has no parent directory")
        if _is_hard_link(entry) and (
            entry.target not in found or not stat.S_ISREG(found[entry.target].mode)
        ):
            raise InvalidInputError(f"invalid link {path[:200]!r} in the build context")
        if stat.S_ISLNK(entry.mode) and not entry.target:
            raise InvalidInputError(f"invalid link {path[:200]!r} in the build context")
        if stat.S_IFMT(entry.mode) in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK):
            found[path] = entry  # devices, fifos and sockets are no use to a build
    return found
