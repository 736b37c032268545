"""Deletes standbys when the managers order it. Others that are no longer assigned become ordinary volumes."""

import logging
from collections.abc import Callable
from datetime import UTC, datetime
from itertools import count

from common.aio.isolated_task import run_whole
from common.errors import SwarmdError
from common.system.clock import Clock
from worker.volumes.local import LocalVolumes, Volume
from worker.volumes.records import on_disk
from worker.volumes.staging import without_owner
from worker.volumes.standby_directory import Generation
from worker.volumes.standbys.copy import StandbyCopy
from worker.volumes.volume import NAME_LENGTH_MAX

_log = logging.getLogger(__name__)


async def remove_standby(
    standby_id: str,
    volumes: LocalVolumes,
    clock: Clock,
    is_assigned: Callable[[], bool],
    *,
    is_deleting: bool,
) -> bool:
    """Returns False, and logs why, if it is still there.

    Only the managers can tell that it is not the last copy, and their silence does not: they may have lost its record.
    """
    copy = StandbyCopy(standby_id, volumes, clock)
    try:
        async with volumes.standbys.lock(standby_id):
            generation = await copy.generation()
            if is_assigned():
                return True
            if generation is not None and not is_deleting:
                await copy.recover()
                await _keep(copy, generation, volumes)
            await run_whole(on_disk(volumes.standbys.remove, standby_id))
    except SwarmdError as error:
        _log.warning("cannot remove standby %s: %s", standby_id, error)
        return False
    return True


def kept_suffix(data_at: float) -> str:
    """What is appended to the name of a volume that is kept. The managers recognize it."""
    return f"-standby-{datetime.fromtimestamp(data_at, UTC):%Y%m%d-%H%M%S}"


async def _keep(copy: StandbyCopy, generation: Generation, volumes: LocalVolumes) -> None:
    suffix = kept_suffix(generation.started_at)
    for name, tree in generation.trees.items():
        if await copy.has_tree(name):
            volume = Volume(
                name=_unused_name(name, suffix, volumes),
                created_at=generation.started_at,
                labels=without_owner(tree.labels),
                is_kept=True,
                restore_id=copy.id,
            )
            await copy.install(name, volume)
            _log.warning(
                "the standby of volume %s is no longer assigned: kept it as volume %s",
                name,
                volume.name,
            )


def _unused_name(name: str, suffix: str, volumes: LocalVolumes) -> str:
    suffixes = (f"{suffix}-{number}" if number > 1 else suffix for number in count(1))
    names = (name[: NAME_LENGTH_MAX - len(one)] + one for one in suffixes)
    return next(one for one in names if volumes.find(one) is None)
