"""Restores the snapshot of a volume into a staging directory. The repository is not trusted."""

import asyncio
import os
import stat
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from common.aio.gather import run_alongside
from common.aio.isolated_task import run_whole
from common.errors import InvalidInputError
from common.model.restore import AssignedRestore, RestoreSource
from common.restic.client import Restic
from common.restic.layout import DATA_DIRECTORY, volume_repository
from worker.kernel.fs.directory_trees import remove_tree
from worker.volumes.records import on_disk
from worker.volumes.transfer.space import SpaceGuard

SPACE_CHECK_SECONDS: Final = 0.25
_CONFINE: Final = Path(__file__).with_name("confine_main.py")


async def fetch(
    assigned: AssignedRestore, staged: str, on_bytes: Callable[[int], None], headroom_bytes: int = 0
) -> None:
    """Replaces the empty directory ``staged`` with the verified content of the snapshot.

    Raises:
        SystemFailureError: restic failed, or the disk is nearly full.
        InvalidInputError: the snapshot is not that of a volume.
    """
    source, scratch = assigned.source, Path(staged)
    repository = volume_repository(
        assigned.repository, source.series, source.key, assigned.environment
    )
    launcher = (sys.executable, "-I", "-S", str(_CONFINE), staged)
    restic = Restic(repository, scratch / "cache", launcher=launcher)
    descriptor = await on_disk(os.open, staged, os.O_RDONLY | os.O_DIRECTORY)
    try:
        space = SpaceGuard(descriptor, headroom_bytes)
        await _check_room(space, source, restic)
        async with run_alongside(_keep_reserve(space)):
            await restic.restore(
                source.snapshot_id,
                scratch / "tree",
                on_progress=lambda progress: on_bytes(progress.bytes_done),
            )
    finally:
        os.close(descriptor)
    await run_whole(on_disk(_unwrap, scratch))


async def _check_room(space: SpaceGuard, source: RestoreSource, restic: Restic) -> None:
    """Refuses a snapshot that cannot fit. The size in the manifest is not proof: it counts holes and hard links."""
    if not space.has_room(source.size_bytes) and not (
        space.has_room(0) and space.has_room(await restic.stored_bytes(source.snapshot_id))
    ):
        space.require(source.size_bytes, 0)


async def _keep_reserve(space: SpaceGuard) -> None:
    while True:
        space.require(0, 0)
        await asyncio.sleep(SPACE_CHECK_SECONDS)


def _unwrap(scratch: Path) -> None:
    """Puts the snapshot's data directory, with its owner and mode, in the place of the scratch directory."""
    tree = scratch / "tree"
    data, moved = tree / DATA_DIRECTORY, scratch.with_name("restored")
    if not (_is_directory(tree) and _is_directory(data)):
        raise InvalidInputError(f"the snapshot has no directory {DATA_DIRECTORY}")
    data.rename(moved)
    remove_tree(str(scratch))
    moved.rename(scratch)


def _is_directory(path: Path) -> bool:
    return os.path.lexists(path) and stat.S_ISDIR(path.lstat().st_mode)
