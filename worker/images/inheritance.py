"""Gives implicit parent directories the owner, mode and attributes that they have in the lower layers.

A layer may contain ``tmp/a`` without an entry for ``tmp``. overlayfs shows a directory as its topmost layer has it,
and an unpacked layer is shared by images with different lower layers, so the layer itself cannot hold the answer.
Such an image gets one more layer, of empty directories with the right metadata. No link in a layer is followed.
"""

import errno
import os
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from common.system.descriptors import closing_fd
from worker.images.archive import BadArchiveError
from worker.images.entry import is_kept_xattr
from worker.kernel.fs.paths import NO_LINKS, open_in_root

DIRECTORIES_MAX: Final = 100_000
"""Directories of one image whose inherited metadata differs from the default."""
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC


@dataclass(frozen=True, slots=True)
class _Metadata:
    """What a directory inherits."""

    mode: int
    uid: int
    gid: int
    xattrs: frozenset[tuple[str, bytes]]


@dataclass(frozen=True, slots=True)
class _Directory:
    """One path in a stack of layers; layers are numbered from the lowest, and listed topmost first."""

    name: bytes
    layers: tuple[int, ...]
    """Those that have it, down to one that deletes or replaces it."""
    merged: tuple[int, ...]
    """Those whose content is visible in it: down to one in which it is opaque."""


class _Stack:
    """Looks directories up as overlayfs does. In sorted order, each costs one lookup per layer that has its parent."""

    def __init__(self, roots: Sequence[int]) -> None:
        self._roots = roots
        every = tuple(reversed(range(len(roots))))
        self._trail = [_Directory(b"", every, every)]

    def layers_with(self, path: bytes) -> tuple[int, ...]:
        """The layers that have a directory, topmost first."""
        names, trail = path.split(b"/"), self._trail
        for depth, name in enumerate(names, 1):
            if depth == len(trail) or trail[depth].name != name:
                del trail[depth:]
                if not trail[-1].merged:
                    return ()
                trail.append(self._look_up(b"/".join(names[:depth]), trail[-1].merged))
        return trail[len(names)].layers

    def _look_up(self, path: bytes, candidates: Iterable[int]) -> _Directory:
        layers: list[int] = []
        visible = None
        from worker.images.unpack import OPAQUE_XATTR  # noqa: PLC0415 - only for a new layer

        for layer in candidates:
            try:
                with _opened(self._roots[layer], path) as directory:
                    layers.append(layer)
                    if visible is None and OPAQUE_XATTR in _xattr_names(directory):
                        visible = len(layers)
            except FileNotFoundError:
                continue
            except OSError as error:
                if error.errno not in (errno.ENOTDIR, errno.ELOOP):
                    raise
                break
        return _Directory(path.rpartition(b"/")[2], tuple(layers), tuple(layers[:visible]))


def write_inherited(
    layers: Sequence[str], implicit: Callable[[int], Iterable[bytes]], target: Path
) -> None:
    """Fills the directory ``target`` with the layer to put on top of ``layers``; it stays empty if none is needed.

    ``layers`` are directories, lowest first. ``implicit`` gives the sorted implicit directories of one, by its index.

    Raises:
        BadArchiveError: too many directories inherit.
        OSError: the disk failed.
    """
    with ExitStack() as opened:
        roots = []
        for place in (*layers, str(target)):
            roots.append(os.open(place, _DIRECTORY))
            opened.callback(os.close, roots[-1])
        top = roots.pop()
        sources = _sources(roots, implicit)
        stack = _Stack(roots)
        origins: dict[bytes, int] = {}
        for path in _with_parents(path for path, _ in sources):
            if found := stack.layers_with(path):
                origins[path] = sources.get((path, found[0]), found[0])
                above, _, name = path.rpartition(b"/")
                with _opened(top, above) as parent:  # the lists are an unpacker's: not trusted
                    os.mkdir(name, 0o700, dir_fd=parent)
        for path, layer in origins.items():
            with _opened(roots[layer], path) as source, _opened(top, path) as copy:
                _copy_metadata(source, copy)


def _sources(
    roots: Sequence[int], implicit: Callable[[int], Iterable[bytes]]
) -> dict[tuple[bytes, int], int]:
    """For a directory of a layer that differs from what it inherits: the layer that it inherits from."""
    sources: dict[tuple[bytes, int], int] = {}
    for layer in range(1, len(roots)):
        stack = _Stack(roots[: layer + 1])
        for path in implicit(layer):
            found = stack.layers_with(path)
            if len(found) <= 1 or found[0] != layer:
                continue
            source = sources.pop((path, found[1]), found[1])
            with _opened(roots[layer], path) as own, _opened(roots[source], path) as lower:
                if _metadata(own) != _metadata(lower):
                    sources[path, layer] = source
            if len(sources) > DIRECTORIES_MAX:
                raise BadArchiveError(
                    f"more than {DIRECTORIES_MAX} directories of the image inherit from lower layers"
                )
    return sources


def _with_parents(paths: Iterable[bytes]) -> list[bytes]:
    """These paths and all their parents, each parent before its children."""
    found: set[bytes] = set()
    for path in paths:
        rest = path
        while rest and rest not in found:
            found.add(rest)
            rest = rest.rpartition(b"/")[0]
    return sorted(found)


@contextmanager
def _opened(root: int, path: bytes) -> Iterator[int]:
    with closing_fd(open_in_root(root, path, _DIRECTORY, refuse=NO_LINKS)) as directory:
        yield directory


def _xattr_names(directory: int) -> list[str]:
    try:
        return os.listxattr(directory)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return []


def _metadata(directory: int) -> _Metadata:
    found = os.fstat(directory)
    names = filter(is_kept_xattr, _xattr_names(directory))
    xattrs = frozenset((name, os.getxattr(directory, name)) for name in names)
    return _Metadata(stat.S_IMODE(found.st_mode), found.st_uid, found.st_gid, xattrs)


def _copy_metadata(source: int, copy: int) -> None:
    metadata, times = _metadata(source), os.fstat(source)
    os.fchown(copy, metadata.uid, metadata.gid)
    os.fchmod(copy, metadata.mode)
    for name, value in metadata.xattrs:
        os.setxattr(copy, name, value)
    os.utime(copy, ns=(times.st_mtime_ns, times.st_mtime_ns))
