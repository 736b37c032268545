"""Spare copies in a swarm restore: those that must leave their name to a more important copy.

A global service that mounts a database's volume leaves a copy of that name on every node. With fewer nodes than before
not all copies fit, and the database's comes first.
"""

from collections import defaultdict
from collections.abc import Iterable

from common.model.restore import RestorePhase, VolumeRestore
from manager.store.state import State


def spare_copies(state: State, volumes: Iterable[VolumeRestore]) -> dict[str, list[VolumeRestore]]:
    """By the id of each spare copy, the claimed copies that come first.

    An unclaimed copy gives way to a claimed one, and an empty copy to a claimed one with data.
    """
    by_name: dict[str, list[VolumeRestore]] = defaultdict(list)
    for volume in volumes:
        if volume.phase is not RestorePhase.SKIPPED:
            by_name[volume.name].append(volume)
    found = {}
    for copies in by_name.values():
        claimed = [one for one in copies if _is_claimed(state, one)]
        if first := [one for one in claimed if not is_empty(one)] or claimed:
            ids = {one.id for one in first}
            found.update({one.id: first for one in copies if one.id not in ids})
    return found


def is_empty(volume: VolumeRestore) -> bool:
    """Whether its snapshot has no file with content."""
    return volume.source is not None and not volume.source.size_bytes


def _is_claimed(state: State, volume: VolumeRestore) -> bool:
    return any(state.service_named(user.service) for user in volume.users)
