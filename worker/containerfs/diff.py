"""Compares a container's writable layer with its image: as a list (``docker diff``), or as a layer (``docker commit``).

The writable layer is read as overlayfs keeps it: a character device 0:0 hides a name, and a directory with an attribute
hides all that is below it in other layers.
"""

import errno
import json
import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum

from common.errors import SystemFailureError
from common.system.descriptors import closing_fd
from worker.containerfs.layer import OLD_LAYER_HINT, LayerRules, pack_layer
from worker.containerfs.pack import Write
from worker.kernel.fs.directory_trees import open_beneath, walk

_OPAQUE = "trusted.overlay.opaque"
_REDIRECTED = "trusted.overlay.redirect"
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY
_MADE_BY_US = frozenset({b"proc", b"sys", b"dev"})
_WRITTEN_BY_US = frozenset({b"etc/hosts", b"etc/hostname", b"etc/resolv.conf"})
_THEIR_DIRECTORY = b"etc"


class Kind(IntEnum):
    """Kinds of changes, as the Engine API numbers them."""

    MODIFIED = 0
    ADDED = 1
    DELETED = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A path that was added, deleted or modified."""

    kind: Kind
    path: bytes
    """Below the root."""


def changes(upper: int, lower: int) -> Iterator[Change]:
    """Yields every change, directories before their content.

    What the runtime itself puts into every container (``/proc``, ``/etc/hosts``, …) is none.

    Raises:
        SystemFailureError: the layer was written in a way that cannot be told apart.
        OSError: the disk failed.
    """
    for path, directory, names in walk(upper):
        below = _open_below(lower, path)
        try:
            for name in list(names):
                whole = path + b"/" + name if path else name
                change = _change(directory, name, whole, _stat(below, name))
                if change is None or _has_only_ours(directory, below, name, whole):
                    names.remove(name)
                    continue
                yield change
            if path and below >= 0 and _has(directory, _OPAQUE):
                yield from _hidden(directory, below, path)
        finally:
            if below >= 0:
                os.close(below)


def _change(
    directory: int, name: bytes, path: bytes, before: os.stat_result | None
) -> Change | None:
    found = _stat(directory, name)
    if found is None:
        return None
    if stat.S_ISCHR(found.st_mode) and found.st_rdev == 0:
        return Change(kind=Kind.DELETED, path=path)
    if before is None and _is_ours(directory, name, path, found):
        return None
    if stat.S_ISDIR(found.st_mode):
        with closing_fd(open_beneath(directory, name, _DIRECTORY)) as held:
            if _has(held, _REDIRECTED):
                raise SystemFailureError(
                    f"{os.fsdecode(path)!r} was renamed with an overlayfs redirect, which is not supported",
                    hint=OLD_LAYER_HINT,
                )
    kind = Kind.ADDED if before is None else Kind.MODIFIED
    return Change(kind=kind, path=path)


def _hidden(directory: int, below: int, path: bytes) -> Iterator[Change]:
    with os.scandir(directory) as there, os.scandir(below) as before:
        gone = {os.fsencode(one.name) for one in before} - {os.fsencode(one.name) for one in there}
    for name in sorted(gone):
        yield Change(kind=Kind.DELETED, path=path + b"/" + name)


def _is_ours(directory: int, name: bytes, path: bytes, found: os.stat_result) -> bool:
    if path in _WRITTEN_BY_US:
        return stat.S_ISREG(found.st_mode) and found.st_size == 0
    if path not in _MADE_BY_US or not stat.S_ISDIR(found.st_mode):
        return False
    held = open_beneath(directory, name, _DIRECTORY)
    try:
        with os.scandir(held) as names:
            return next(names, None) is None
    finally:
        os.close(held)


def _has_only_ours(directory: int, below: int, name: bytes, path: bytes) -> bool:
    """Whether a directory is in the layer only because of files that swarmd has put there."""
    found, before = _stat(directory, name), _stat(below, name)
    if path != _THEIR_DIRECTORY or found is None or not stat.S_ISDIR(found.st_mode):
        return False
    if before is not None and _owner_and_mode(before) != _owner_and_mode(found):
        return False
    held = open_beneath(directory, name, _DIRECTORY)
    under = _open_below(below, name) if before is not None else -1
    try:
        with os.scandir(held) as there:
            names = [os.fsencode(one.name) for one in there]
        return (
            bool(names)
            and not _has(held, _OPAQUE)
            and all(_is_our_file(held, under, one, path + b"/" + one) for one in names)
        )
    finally:
        os.close(held)
        if under >= 0:
            os.close(under)


def _is_our_file(directory: int, below: int, name: bytes, path: bytes) -> bool:
    found = _stat(directory, name)
    return (
        path in _WRITTEN_BY_US
        and found is not None
        and _stat(below, name) is None
        and _is_ours(directory, name, path, found)
    )


def _owner_and_mode(found: os.stat_result) -> tuple[int, int, int]:
    return found.st_mode, found.st_uid, found.st_gid


def _stat(directory: int, name: bytes) -> os.stat_result | None:
    if directory < 0:
        return None
    try:
        return os.stat(name, dir_fd=directory, follow_symlinks=False)
    except FileNotFoundError:
        return None


def _open_below(lower: int, path: bytes) -> int:
    with suppress(FileNotFoundError, NotADirectoryError):
        try:
            return open_beneath(lower, path, _DIRECTORY)
        except OSError as error:
            if error.errno != errno.ELOOP:  # a link there is no directory
                raise
    return -1


def _has(descriptor: int, attribute: str) -> bool:
    try:
        return bool(os.getxattr(descriptor, attribute))
    except OSError as error:
        if error.errno in (errno.ENODATA, errno.ENOTSUP):
            return False
        raise


# --------------------------------------------------------------------------------- as they are told


def write_changes(upper: int, lower: int, write: Write) -> None:
    """Writes the changes as a JSON list of ``FilesystemChange``."""
    start = b"["
    for change in changes(upper, lower):
        path = "/" + change.path.decode("utf-8", "replace")
        write(start + json.dumps({"Path": path, "Kind": int(change.kind)}).encode())
        start = b","
    write(b"[]\n" if start == b"[" else b"]\n")


def write_layer(upper: int, lower: int, write: Write) -> None:
    """Writes the changes as a layer's archive, with whiteouts (``.wh.name``, ``.wh..wh..opq``) for deleted files."""

    def leave_out(_directory: int, _name: bytes, reason: str) -> None:
        if reason:
            raise SystemFailureError(reason, hint="remove it from the container")

    rules = LayerRules(
        exists_below=lambda path: _exists_below(lower, path),
        leave_out=leave_out,
        skipped=frozenset(_mount_points(upper, lower)),
        is_changing=True,
    )
    pack_layer(upper, write, rules)


def _exists_below(lower: int, path: bytes) -> bool:
    below = _open_below(lower, path)
    if below >= 0:
        os.close(below)
    return below >= 0


def _mount_points(upper: int, lower: int) -> Iterator[bytes]:
    """The paths that are in the writable layer only because the runtime mounts something there."""
    for path in (*_MADE_BY_US, _THEIR_DIRECTORY, *_WRITTEN_BY_US):
        above, _, name = path.rpartition(b"/")
        directory, below = _open_below(upper, above), _open_below(lower, above)
        try:
            change = _change(directory, name, path, _stat(below, name))
            if change is None or _has_only_ours(directory, below, name, path):
                yield path
        finally:
            for held in (directory, below):
                if held >= 0:
                    os.close(held)
