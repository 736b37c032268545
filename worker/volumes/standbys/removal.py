"""Deletes standbys when the managers order it. Others that are no longer assigned become ordinary volumes."""

import logging
from collections.abc import Callable, Collection

from common.aio.isolated_task import run_whole
from common.errors import SwarmdError
from common.model.stack import STACK_LABEL
from common.protocol.volume_messages import AssignedStandby
from common.system.clock import Clock
from worker.volumes.assigned import KEPT
from worker.volumes.deletion import delete_copy, kept_labels, kept_name
from worker.volumes.local import LocalVolumes, Volume
from worker.volumes.read_check import has_files
from worker.volumes.records import on_disk
from worker.volumes.standbys.archiving import archive_trees
from worker.volumes.standbys.copy import StandbyCopy

_log = logging.getLogger(__name__)


async def remove_standby(
    standby_id: str,
    volumes: LocalVolumes,
    clock: Clock,
    is_assigned: Callable[[], bool],
    order: Callable[[], AssignedStandby | None],
    has_archive: Callable[[], bool],
) -> bool:
    """Returns False, and logs why, if it is still there. ``order`` gives the present order to delete it.

    Only the managers can tell that it is not the last copy, and their silence does not: they may have lost its record.
    """
    copy = StandbyCopy(standby_id, volumes, clock)

    async def remove() -> None:
        try:
            if has_archive():
                await copy.recover()
                await archive_trees(volumes.standbys, standby_id)
        except SwarmdError as error:  # a full disk must not prevent the removal
            _log.warning("cannot keep the restore points of standby %s: %s", standby_id, error)
        await run_whole(on_disk(volumes.standbys.remove, standby_id))

    try:
        async with volumes.standbys.lock(standby_id):
            if is_assigned():
                return True
            is_confirmed = await _is_confirmed(copy, volumes, order())
            if not await delete_copy(f"standby {standby_id}", remove, is_confirmed=is_confirmed):
                await _keep(copy, volumes, clock)
                await remove()
    except SwarmdError as error:
        _log.warning("cannot remove standby %s: %s", standby_id, error)
        return False
    return True


async def _is_confirmed(
    copy: StandbyCopy, volumes: LocalVolumes, order: AssignedStandby | None
) -> bool:
    """An empty volume is no newer state of one with files: its disk may have lost them."""
    if order is None:
        return False
    directory = volumes.standbys.directory(copy.id)
    for name in order.empty_volumes:
        await _recover(copy)
        if await copy.has_tree(name) and await on_disk(has_files, directory.tree(name)):
            _log.warning("the current copy of volume %s is empty, but its standby is not", name)
            return False
    return True


async def _recover(copy: StandbyCopy) -> None:
    """A journal that turns out to be damaged leaves trees to keep."""
    try:
        await copy.recover()
    except SwarmdError as error:
        if await copy.generation() is not None:
            raise
        _log.warning("standby %s: %s", copy.id, error)


async def keep_other_trees(
    copy: StandbyCopy, names: Collection[str], volumes: LocalVolumes, clock: Clock
) -> None:
    """Before a sync over ``names``: turns the trees of volumes that have left the standby into volumes."""
    directory = volumes.standbys.directory(copy.id)
    generation = await copy.generation()
    trees = await on_disk(directory.tree_names, generation.trees if generation else ())
    if set(trees).difference(names):
        await _keep(copy, volumes, clock, staying=names)


async def _keep(
    copy: StandbyCopy, volumes: LocalVolumes, clock: Clock, staying: Collection[str] = ()
) -> None:
    """Turns the trees into volumes; of those that are not part of a generation, only the ones with any entry."""
    await _recover(copy)
    directory, generation = volumes.standbys.directory(copy.id), await copy.generation()
    known = generation or await on_disk(directory.last_known)
    data_at = known.started_at if known else clock.now()
    kind = "standby" if generation else "damaged-standby"
    for name in await on_disk(directory.tree_names, generation.trees if generation else ()):
        if name in staying:
            continue
        # If its stack is unknown, this label keeps every stack's credential out.
        labels = known.trees[name].labels if known and name in known.trees else {STACK_LABEL: ""}
        volume = Volume(
            name=kept_name(name, kind, data_at, {one.name for one in volumes.all()}),
            created_at=data_at,
            labels=kept_labels(labels),
            is_kept=True,
            restore_id=copy.id,
            is_damaged=generation is None,
        )
        await copy.install(name, volume)
        volumes.assigned.note_set_aside(volume.name, KEPT)
        await volumes.membership.save()
        _log.warning(
            "the %s of volume %s has ended without confirmed newer data: kept it as volume %s",
            "standby" if generation else "damaged or incomplete standby",
            name,
            volume.name,
        )
