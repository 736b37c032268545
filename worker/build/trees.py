"""The file system of a stage while it is built: its layers, and what is done to them in private mounts."""

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from common.images.oci import Descriptor
from common.system.descriptors import closing_fd
from worker.build.cache import key_of
from worker.kernel.fs.overlay import mount_overlay
from worker.kernel.fs.private_mounts import in_private_mounts

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Layer:
    """A layer of the image store."""

    diff_id: str
    blob: Descriptor | None = None
    """None where only its unpacked files are here."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tree:
    """The files of a stage after a step."""

    key: str
    """Of all that has made them, and of what it has given."""
    step: str = ""
    """Key of the last step's record."""
    layers: tuple[Layer, ...] = ()
    """Lowest first."""


EMPTY = Tree(key=key_of("scratch"))


def with_tree(lower: Sequence[str], work: Callable[[int], T], *, place: Path) -> T:
    """Does blocking work with the merged layers, read-only; ``lower`` is topmost first.

    Raises:
        OSError: the kernel refused.
    """
    if len(lower) == 1:
        return _opened(lower[0], work)
    return in_private_mounts(lambda: _mounted(lower, work, place=place))


def with_writable_tree(lower: Sequence[str], work: Callable[[int], T], *, place: Path) -> T:
    """The same with the writable layer ``upper`` of a step's directory; what is made in it has no umask."""

    def run() -> T:
        os.umask(0)  # of this thread alone: its file system attributes are its own
        return _mounted(lower, work, place=place, is_writable=True)

    return in_private_mounts(run)


def _mounted(
    lower: Sequence[str], work: Callable[[int], T], *, place: Path, is_writable: bool = False
) -> T:
    merged = place / "merged"
    merged.mkdir(exist_ok=True)
    upper, work_directory = (str(place / name) if is_writable else "" for name in ("upper", "work"))
    mount_overlay(lower, str(merged), upper=upper, work=work_directory)
    return _opened(str(merged), work)


def _opened(path: str, work: Callable[[int], T]) -> T:
    with closing_fd(os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)) as root:
        return work(root)
