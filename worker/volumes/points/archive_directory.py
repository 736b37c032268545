"""The files of an archive. Everything here blocks."""

import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from common.encoding.codec import decode, encode
from common.model.pair import LatestSync
from common.system.files import replace_durably, sync_directory
from worker.volumes.points.catalog import Catalog, Entry, advanced, ended
from worker.volumes.points.store import PointStore
from worker.volumes.standby_directory import Generation, StandbyDirectory


class ArchiveDirectory(StandbyDirectory):
    """It is beside the standbys. Its trees have another name, so that no removal turns them into volumes."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self.trees = path / "base"

    def link_points(self, standby: StandbyDirectory, generation: Generation) -> None:
        """Takes the standby's points up to this generation. Steps are immutable, so it shares their files."""
        source, store = PointStore(standby), PointStore(self)
        entries = _closed(source.load().entries, generation)
        for step, link in zip(source.steps(entries), store.steps(entries), strict=True):
            link.parent.mkdir(parents=True, exist_ok=True)
            with suppress(FileNotFoundError, FileExistsError):  # it has given way, or recurs
                os.link(step, link)
        store.save(Catalog(entries=entries))
        replace_durably(self.record, encode(generation))

    def commit(self, path: Path) -> None:
        """Makes the draft of an archive durable under its name. Its trees are synced already."""
        for directory in (*self.points.glob("**/"), *self.trees.iterdir(), self.trees, self.path):
            sync_directory(directory)
        self.path.rename(path)
        sync_directory(path.parent)


def whole_generation(standby: StandbyDirectory) -> Generation | None:
    """The generation of a standby that has restore points and all its trees."""
    found = standby.generation() if standby.points.exists() else None
    return found if found and all(standby.tree(name).is_dir() for name in found.trees) else None


def _closed(entries: tuple[Entry, ...], generation: Generation) -> tuple[Entry, ...]:
    """The entries with the generation as their last point. After a crash, the catalog may lack that."""
    if not entries:
        return ()
    last, seen_at = entries[-1], 0.0
    if not last.digests.items() <= generation.digests.items():
        point = replace(
            last.point, id=f"after-{last.point.id}", unchanged_until=last.point.began_at
        )
        return advanced(entries, Entry(point=point, digests=generation.digests), 0.0, ())
    if generation.pair_record:
        seen_at = (generation.unchanged_at or decode(LatestSync, generation.pair_record).began).at
    return tuple(ended(entry, seen_at) for entry in (*entries[:-1], replace(last, is_listed=True)))
