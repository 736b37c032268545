"""The files of a standby's restore points, and their disk budget. Everything here blocks.

A step is named after the two digests that it connects, and a point exists only while all steps to it do. So any
process may delete a step, even on a full disk, and a sync that has saved none leaves no invalid point behind.
"""

import logging
import os
from collections.abc import Collection, Iterable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import IO, Final

from typing_extensions import override

from common.encoding.codec import CodecError, decode, encode
from common.errors import ConflictError
from common.system.files import NEW_SUFFIX, replace_durably
from worker.volumes.disk import REWINDS
from worker.volumes.points.catalog import Catalog, Entry
from worker.volumes.standby_directory import StandbyDirectory
from worker.volumes.transfer.space import DiskFullError, SpaceGuard, reserve_bytes

BUDGET_SHARE: Final = 0.25
"""The share of the file system that the points of one standby may take."""
_OPEN_ATTEMPTS: Final = 3
_log = logging.getLogger(__name__)


class PointStore:
    """Only the daemon writes the catalog."""

    def __init__(self, directory: StandbyDirectory) -> None:
        self.path = directory.points
        self._catalog, self._steps = self.path / "catalog", self.path / "steps"

    def load(self) -> Catalog:
        """The stored catalog, which may name steps that have been deleted."""
        try:
            with os.fdopen(os.open(self._catalog, os.O_NOATIME), "rb") as file:
                return decode(Catalog, file.read())
        except FileNotFoundError:
            return Catalog()
        except CodecError as error:
            _log.warning("the restore points in %s are lost: %s", self.path, error)
            return Catalog()

    def save(self, catalog: Catalog) -> None:
        """Replaces the catalog durably."""
        replace_durably(self._catalog, encode(catalog))

    def step(self, volume: str, older: bytes, newer: bytes) -> Path:
        """The step that takes a tree from the newer digest to the older one."""
        return self._steps / f"{volume}/{older.hex()}-{newer.hex()}"

    def steps(self, entries: Sequence[Entry], volume: str = "") -> list[Path]:
        """The steps between these entries, oldest first, of one volume or of all."""
        return [
            self.step(name, digest, newer.digests[name])
            for older, newer in pairwise(entries)
            for name, digest in older.digests.items()
            if volume in ("", name) and digest != newer.digests[name]
        ]

    def merges(self, run: Sequence[Entry]) -> dict[str, list[str]]:
        """The new steps between the first and the last of these entries, each with those that it replaces."""
        return {
            str(merged): list(map(str, parts))
            for name in run[0].digests
            for merged in self.steps((run[0], run[-1]), name)
            if merged not in (parts := self.steps(run, name))
        }

    def restorable(self, catalog: Catalog) -> Catalog:
        """The part of a catalog that has all its steps, and is within the budget."""
        disk, entries = os.statvfs(self.path.parent), catalog.entries
        room = disk.f_blocks * disk.f_frsize * BUDGET_SHARE
        for at in reversed(range(1, len(entries))):
            sizes = list(map(size_of, self.steps(entries[at - 1 : at + 1])))
            room -= sum(sizes)
            if room < 0 or not all(sizes):
                return replace(catalog, entries=entries[at:])
        return catalog

    def is_tight(self, size_bytes: int) -> bool:
        """Whether steps of this size approach their budget, or will soon lack the room for a merge."""
        disk = os.statvfs(self.path.parent)
        free = disk.f_bavail * disk.f_frsize - 2 * reserve_bytes(disk)
        return size_bytes > min(disk.f_blocks * disk.f_frsize * BUDGET_SHARE / 2, free / 2)

    def delete_others(self, kept: Collection[Path]) -> None:
        """Deletes all other steps, such as those of syncs that have failed."""
        for path in list(self._steps.glob("*/*")):
            if path not in kept and Path(str(path).removesuffix(NEW_SUFFIX)) not in kept:
                path.unlink(missing_ok=True)

    def open_steps(
        self, point_id: str, cleanup: ExitStack
    ) -> tuple[Sequence[Entry], dict[str, list[IO[bytes]]]]:
        """The entries since a point, and the steps of each of its volumes, which stay readable if they are deleted."""
        for _ in range(_OPEN_ATTEMPTS):
            if not (entries := self.load().since(point_id)):
                break
            paths = {name: self.steps(entries, name) for name in entries[0].digests}
            try:
                return entries, {
                    name: [cleanup.enter_context(path.open("rb")) for path in steps]
                    for name, steps in paths.items()
                }
            except FileNotFoundError:
                continue  # a merge may have replaced it just now
        raise ConflictError("the restore point no longer exists")


def size_of(step: Path) -> int:
    """The size of a step; 0 if it does not exist."""
    try:
        return step.stat().st_size
    except FileNotFoundError:
        return 0


def node_stores(directory: StandbyDirectory) -> list[PointStore]:
    """The stores of this standby and of all others on its node."""
    found = map(StandbyDirectory, directory.path.parent.iterdir())
    return [PointStore(standby) for standby in found if standby.points.exists()]


def oldest_steps(stores: Iterable[PointStore]) -> list[Path]:
    """The steps of these stores, in the order in which they give way."""
    times = {
        path: pair[1].point.read_at
        for store in stores
        for pair in pairwise(store.load().entries)
        for path in store.steps(pair)
    }
    return sorted(times, key=times.__getitem__)


def evict(steps: Iterable[Path], wanted_bytes: int) -> None:
    """Deletes the first of these steps until that much is freed. Some file systems show free space only later."""
    for path in steps:
        if wanted_bytes <= 0:
            return
        wanted_bytes -= size_of(path)
        path.unlink(missing_ok=True)


def lacking_bytes(path: Path) -> int:
    """How much the points of the standby at this path must free.

    They leave twice the reserve of a transfer to syncs and applications. A journal may use half of that while it lasts.
    """
    disk = os.statvfs(path)
    lacking = 2 * reserve_bytes(disk) - disk.f_bavail * disk.f_frsize
    if lacking > 0 and _has_journal(path.parent):
        lacking -= reserve_bytes(disk)
    return max(0, lacking)


def excess_bytes(directory: StandbyDirectory) -> int:
    """How much of the node's steps to delete. A tenth of the free space stays: deleting that would help nobody."""
    if not (lacking := lacking_bytes(directory.path)):
        return 0
    disk, size = os.statvfs(directory.path), sum(map(size_of, oldest_steps(node_stores(directory))))
    return max(0, min(lacking, size - disk.f_bavail * disk.f_frsize // 10))


def _has_journal(standbys: Path) -> bool:
    found = map(StandbyDirectory, (*standbys.iterdir(), *(standbys.parent / REWINDS).glob("*")))
    return any(
        path.exists() for item in found for path in (item.incoming, item.staged, item.journal)
    )


class EvictingGuard(SpaceGuard):
    """Deletes the oldest points before it refuses, unless even all of them would not make room."""

    def __init__(
        self,
        directory: int,
        stores: Sequence[PointStore],
        headroom_bytes: int = 0,
        spared: Collection[Path] = (),
    ) -> None:
        super().__init__(directory, headroom_bytes)
        self._stores, self._spared = stores, spared

    @override
    def require(self, data_bytes: int, files: int) -> None:
        try:
            super().require(data_bytes, files)
        except DiskFullError:
            disk = os.fstatvfs(self._directory)
            needed = data_bytes + reserve_bytes(disk) + self._headroom_bytes
            lacking = needed - disk.f_bavail * disk.f_frsize
            steps = [path for path in oldest_steps(self._stores) if path not in self._spared]
            if not 0 < lacking <= sum(map(size_of, steps)):
                raise
            evict(steps, lacking)
