"""A build's files that lie in a directory of this node."""

import errno
import os
import posixpath
import stat
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from common.errors import InvalidInputError, TooLargeError
from common.images.dockerignore import IGNORE_FILE, IgnoreRules, parse_dockerignore
from common.system.descriptors import closing_fd
from worker.images.spool import in_thread
from worker.kernel.fs.directory_trees import walk
from worker.kernel.fs.paths import open_in_root

DOCKERFILE: Final = "Dockerfile"
OUTSIDE: Final = ".dockerfile."
NAMED: Final = ".swarmctl-contexts"
TEXT_BYTES_MAX: Final = 4 * 1024 * 1024
"""Of a Dockerfile, and of a ``.dockerignore``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Prepared:
    """The files of a build, ready to be copied."""

    files: "Files"
    dockerfile: str
    """Its name among them."""
    text: str | None = None
    """Its text, where it came alone."""
    size_bytes: int = 0
    named: Mapping[str, "Files"] = field(default_factory=dict)
    """Further directories, by the names that ``COPY --from`` uses."""


class Files:
    """Implements ``worker.build.interfaces.Context``: all of the files are here."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._texts: dict[str, bytes] = {}
        """The Dockerfile and the ignore files, which can be read even if they are ignored."""

    async def directory(self, paths: Sequence[str]) -> Path:  # noqa: ARG002 - the protocol's
        """All of the files."""
        return self._root

    async def read(self, path: str) -> bytes | None:
        """A file; None if there is none.

        Raises:
            InvalidInputError: it is none that can be read.
            TooLargeError: it has more than ``TEXT_BYTES_MAX``.
        """
        name = _name(path)
        if name in self._texts:
            return self._texts[name]
        return await in_thread(_text, self._root, name)

    async def apply_ignore_file(self, dockerfile: str, *, is_filtered: bool) -> str:
        """Removes what the ignore file excludes; gives the Dockerfile's name.

        ``is_filtered``: a client has applied ``.dockerignore``, except to that file and the Dockerfile. Docker's
        classic client does not know ``<Dockerfile>.dockerignore``. A Dockerfile from outside of the client's files has
        a name that begins with ``OUTSIDE``.

        Raises:
            InvalidInputError: a wrong pattern.
        """
        if dockerfile == DOCKERFILE and await self.read(dockerfile) is None:
            dockerfile = dockerfile.lower()
        own_name = f"{dockerfile}{IGNORE_FILE}"
        own = await self.read(own_name) if dockerfile else None
        text = await self.read(IGNORE_FILE) if own is None else own
        rules = await in_thread(parse_dockerignore, text or b"")
        names = dict.fromkeys(filter(None, (dockerfile, own_name, IGNORE_FILE)))
        texts = {_name(name): await self.read(name) for name in names}
        self._texts |= {name: text for name, text in texts.items() if text is not None}
        for name in self._texts:
            if name.startswith(OUTSIDE) or await in_thread(rules.ignores, name):
                await in_thread(_remove, self._root, name, rules)
        if rules and (own is not None or not is_filtered):
            await in_thread(_remove_ignored, self._root, rules)
        return dockerfile


def take_named(root: Path, place: Path) -> Mapping[str, Files]:
    """Moves the directories that came below ``NAMED`` out of the files, to a new directory ``place``."""
    if (root / NAMED).is_symlink() or not (root / NAMED).is_dir():
        return {}
    (root / NAMED).rename(place)
    directories = (one for one in place.iterdir() if one.is_dir() and not one.is_symlink())
    return {one.name: Files(one) for one in directories}


def _name(path: str) -> str:
    """A path from the top of the files on."""
    return posixpath.normpath(path).lstrip("/")


def _text(root: Path, name: str) -> bytes | None:
    top = os.open(root, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        # a fifo must not hold us up
        held = open_in_root(top, os.fsencode(name), os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise InvalidInputError(f"cannot read {name!r}: {error.strerror}") from error
    finally:
        os.close(top)
    if not stat.S_ISREG(os.fstat(held).st_mode):
        os.close(held)
        raise InvalidInputError(f"{name!r} is not a file")
    with os.fdopen(held, "rb") as file:
        text = file.read(TEXT_BYTES_MAX + 1)
    if len(text) > TEXT_BYTES_MAX:
        raise TooLargeError(f"{name!r} is larger than {TEXT_BYTES_MAX} bytes")
    return text


def _remove(root: Path, name: str, rules: IgnoreRules) -> None:
    """Removes one file, and the ignored directories that were sent only for it."""
    _unlink(root, name)
    while (name := name.rpartition("/")[0]) and rules.ignores(name):
        _unlink(root, name, is_directory=True)


def _remove_ignored(root: Path, rules: IgnoreRules) -> None:
    """An ignored directory stays if it holds an exception."""
    directories = []
    with closing_fd(os.open(root, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)) as top:
        for above, directory, names in walk(top):
            for name in names:
                path = os.fsdecode(posixpath.join(above, name))
                if not rules.ignores(path):
                    continue
                try:
                    os.unlink(name, dir_fd=directory)
                except IsADirectoryError:
                    directories.append(path)
    for path in reversed(directories):
        _unlink(root, path, is_directory=True)


def _unlink(root: Path, name: str, *, is_directory: bool = False) -> None:
    """Removes a link and not its target, and a directory only if it is empty."""
    above, _, last = name.rpartition("/")
    top = os.open(root, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        held = open_in_root(top, os.fsencode(above), os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        with closing_fd(held):
            (os.rmdir if is_directory else os.unlink)(last, dir_fd=held)
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ENOTEMPTY):
            raise
    finally:
        os.close(top)
