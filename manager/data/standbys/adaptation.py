"""Changes the volumes of a standby in place, so that a deploy neither stops its syncs nor repeats its first copy."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from common.features import PROTECTION, is_enabled, supports
from common.model.standby import Standby
from manager.data.standbys import targets
from manager.store.changes import Change, Update
from manager.store.state import State
from manager.volumes.claims import CLAIMS_PER_TASK_MAX, live_users
from manager.volumes.groups import VolumeGroup, group_of
from manager.volumes.standbys import (
    REMOVED_SECONDS,
    are_others_idle,
    created_empty_at,
    is_used_by_move,
    source_copies,
    volumes_to_join,
)

NEW_SECONDS: Final = 60.0
"""An older volume may be large, and its first copy would delay the sync of all others. It needs a new standby."""


def adapted_standby(
    state: State, group: VolumeGroup, standbys: Iterable[Standby], now: float
) -> Standby | None:
    """One of the standbys, with the group's new volumes and without removed ones; None if none can be adapted."""
    ranked = sorted(standbys, key=lambda one: (not one.is_complete, -len(one.volumes)))
    return next(filter(None, (_adapted(state, group, one, now) for one in ranked)), None)


def without_leavers(state: State, standby: Standby) -> Change | None:
    """Withdraws the volumes that were to join, and have gone to another group or node before a sync."""
    if not standby.joining:
        return None
    used = (copy for copy in source_copies(state, standby) if any(live_users(state, copy)))
    first = next(used, None)
    lacking = volumes_to_join(state, group_of(state, first) if first else None, standby)
    joining = tuple(one for one in standby.joining if one in lacking)
    if joining == standby.joining:
        return None
    return Update(object=replace(standby, joining=joining, sync_id=""))


def _adapted(state: State, group: VolumeGroup, standby: Standby, now: float) -> Standby | None:
    if standby.source_id != group.node_id or not _is_adaptable(state, group, standby):
        return None
    copies = source_copies(state, standby)
    left = {copy.name for copy in copies}
    gone = [name for name in standby.names if name not in left]
    if any(state.volumes.copy(name, group.node_id) for name in gone):
        return None  # a sync would overwrite what may be the last copy of the earlier volume
    joining = tuple(volumes_to_join(state, group, standby))
    added = {one.name for one in joining if one not in standby.joining}
    created = (created_empty_at(copy) for copy in group.copies if copy.name in added)
    has_old_data = standby.is_complete and any(at < now - NEW_SECONDS for at in created)
    if (
        has_old_data
        or len(left) + len(joining) > CLAIMS_PER_TASK_MAX
        or not are_others_idle(state, group, copies)
    ):
        return None
    if gone and 0 <= now - standby.removed_at < REMOVED_SECONDS:
        return standby
    volumes = tuple(one for one in standby.volumes if one.name in left)
    if (volumes, joining) == (standby.volumes, standby.joining):
        return None
    return replace(standby, volumes=volumes, joining=joining, sync_id="", removed_at=0.0)


def _is_adaptable(state: State, group: VolumeGroup, standby: Standby) -> bool:
    source, target = state.nodes[standby.source_id], state.nodes[standby.target_id]
    return (
        is_enabled(state.cluster(), PROTECTION)
        and supports(source, PROTECTION)
        and supports(target, PROTECTION)
        and standby.activation is None
        and not is_used_by_move(state, standby)
        and not targets.is_failing(standby)
        and (standby.is_local or not targets.why_cannot_take_over(state, group, target))
    )
