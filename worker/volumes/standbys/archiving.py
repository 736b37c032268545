"""Turns a standby that is deleted into an archive of its restore points, without a copy."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from common.aio.isolated_task import run_whole
from common.model.rewind import archive_id
from common.system.files import make_directory
from worker.kernel.fs.directory_trees import remove_tree
from worker.volumes.points.archive_directory import ArchiveDirectory, whole_generation
from worker.volumes.records import on_disk
from worker.volumes.standby_directory import Generation
from worker.volumes.standby_store import StandbyStore


async def archive_trees(store: StandbyStore, standby_id: str) -> None:
    """Moves the trees of a standby that is about to be deleted into its archive. The caller holds its lock."""
    standby, key = store.directory(standby_id), archive_id(standby_id)

    def move(draft: ArchiveDirectory, generation: Generation) -> None:
        draft.link_points(standby, generation)
        store.remove(key)
        standby.trees.rename(draft.trees)
        draft.commit(store.directory(key).path)

    if generation := await on_disk(whole_generation, standby):
        async with store.lock(key), scratch_directory(store, key) as path:
            await run_whole(on_disk(move, ArchiveDirectory(path), generation))


@asynccontextmanager
async def scratch_directory(store: StandbyStore, key: str) -> AsyncIterator[Path]:
    """An empty directory that is removed afterwards, or at startup like all hidden directories."""
    path = store.root / f".draft-{store.directory(key).path.name}"
    try:
        await run_whole(on_disk(make_directory, path))
        yield path
    finally:
        await run_whole(on_disk(remove_tree, str(path)))
