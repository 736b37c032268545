"""Basic questions about standbys. ``manager.data.standbys`` makes the decisions."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from common.model.history import Origin
from common.model.standby import Standby, StandbyVolume
from common.model.volume import VolumeCopy
from common.services.standby_labels import interval_of
from manager.store.state import State
from manager.volumes.claims import (
    LiveUser,
    has_options,
    is_missing,
    is_node_lost,
    live_users,
)
from manager.volumes.groups import VolumeGroup, group_of
from manager.volumes.histories import history_id, history_of

REMOVED_SECONDS: Final = 10.0
"""How long the standby of a removed volume keeps its name: a script may be removing each copy that it has listed."""
REPORT_SECONDS_MAX: Final = 10.0
"""A volume that its node reports later than this after its creation does not count as new."""


def wanted_interval(group: VolumeGroup) -> float | None:
    """The interval of the volumes' standby; None if they need none. Without a label, the recorded one continues."""
    recorded = (copy.standby_seconds for copy in group.copies if not copy.stale)
    return labelled_interval(group.users) or min(filter(None, recorded), default=None)


def wants_standby(state: State, copy: VolumeCopy) -> bool:
    """Whether the copy itself, and not only another one of its group, is to have a standby."""
    users = tuple(live_users(state, copy))
    return bool(wanted_interval(VolumeGroup(node_id=copy.node_id, copies=(copy,), users=users)))


def labelled_interval(users: Iterable[LiveUser]) -> float | None:
    """The shortest interval that the services of these slots ask for."""
    services = (user.service for user in users if not user.is_scaled_away)
    return min(filter(None, map(interval_of, services)), default=None)


def standbys_of(state: State, copy: VolumeCopy) -> list[Standby]:
    """The standbys of the copy's history, the one with the newest available data first."""
    found = (
        standby
        for standby in state.standbys_by_volume.of(copy.name)
        if standby.volume(copy.name).history.id == history_id(copy)
        and standby.target_id in state.nodes
    )
    return sorted(
        found,
        key=lambda one: (
            is_available(state, one),
            one.is_complete,
            not one.is_local,
            one.data_at,
            one.id,
        ),
        reverse=True,
    )


def complete_standby(state: State, copy: VolumeCopy) -> Standby | None:
    """The best standby with data of the copy on another node, which may be down."""
    remote = (standby for standby in standbys_of(state, copy) if not standby.is_local)
    return next((standby for standby in remote if standby.is_complete), None)


def needs_recovery(state: State, copy: VolumeCopy) -> bool:
    """Whether only a recovery may take its slots to another node. That holds before the first sync, and for good."""
    is_local = copy.is_created and not has_options(copy)
    is_protected = is_local and (copy.has_had_standby or wants_standby(state, copy))
    return is_protected or complete_standby(state, copy) is not None


def is_available(state: State, standby: Standby) -> bool:
    """Whether its data can be read now. A recovery can use it, unless it is local."""
    return standby.is_complete and not is_node_lost(state, standby.target_id)


def source_copies(state: State, standby: Standby) -> list[VolumeCopy]:
    """The copies on its source, without those that were removed or replaced since."""
    pairs = ((one, state.volumes.copy(one.name, standby.source_id)) for one in standby.volumes)
    return [copy for one, copy in pairs if copy and history_id(copy) == one.history.id]


def current_copies(state: State, standby: Standby) -> list[VolumeCopy]:
    """The copies on its source that are not stale."""
    return [copy for copy in source_copies(state, standby) if not copy.stale]


def idle_copies(state: State, standby: Standby) -> list[VolumeCopy]:
    """The copies that no service uses, and for which this is the best standby. It stays for them."""
    return [
        copy
        for copy in source_copies(state, standby)
        if not any(live_users(state, copy))
        and wants_standby(state, copy)
        and standbys_of(state, copy)[:1] == [standby]
    ]


def copied_group(state: State, standby: Standby) -> VolumeGroup | None:
    """The group that syncs copy; None if its volumes have changed, or the standby was activated.

    Volumes that have lost their services stay in the standby. If all have, the group has no users.
    """
    copies = source_copies(state, standby)
    if standby.activation is not None or len(copies) < len(standby.volumes):
        return None
    used = next((copy for copy in copies if any(live_users(state, copy))), None)
    group = group_of(state, used) if used else None
    if set(volumes_to_join(state, group, standby)) != set(standby.joining):
        return None
    if group is None:
        idle = VolumeGroup(node_id=standby.source_id, copies=tuple(copies), users=())
        return None if any(copy.stale for copy in copies) else idle
    return group if are_others_idle(state, group, copies) else None


def volumes_to_join(
    state: State, group: VolumeGroup | None, standby: Standby
) -> list[StandbyVolume]:
    """Those of the group that the standby lacks. One that has lost its service while it joins still gets its sync."""
    names = set(standby.names)
    found = {
        volume for volume in (standby_volumes(group) if group else ()) if volume.name not in names
    }
    for volume in standby.joining:
        copy = state.volumes.copy(volume.name, standby.source_id)
        if copy and history_id(copy) == volume.history.id and is_idle(state, copy):
            found.add(volume)
    return sorted(found, key=lambda volume: volume.name)


def standby_volumes(group: VolumeGroup) -> Iterator[StandbyVolume]:
    """Those of the group's volumes that its node has reported."""
    for copy in group.copies:
        if copy.facts is not None and (history := history_of(copy)) is not None:
            yield StandbyVolume(name=copy.name, history=history, created_at=copy.facts.created_at)


def are_others_idle(state: State, group: VolumeGroup, copies: Iterable[VolumeCopy]) -> bool:
    """Whether each copy outside the group has no service, and is still to have its standby."""
    names = set(group.names)
    return all(is_idle(state, copy) for copy in copies if copy.name not in names)


def is_idle(state: State, copy: VolumeCopy) -> bool:
    """Whether the copy has no service, and is still to have its standby."""
    is_unused = not (copy.stale or is_missing(copy) or any(live_users(state, copy)))
    return is_unused and wants_standby(state, copy)


def interim_group(state: State, standby: Standby) -> VolumeGroup | None:
    """The volumes of a standby whose group has changed, for as long as one of them has no other to fail over to."""
    copies = source_copies(state, standby)
    is_intact = len(copies) == len(standby.volumes) and not any(copy.stale for copy in copies)
    if standby.activation is not None or standby.joining or not (standby.is_complete and is_intact):
        return None
    users = {copy.name: tuple(live_users(state, copy)) for copy in copies}
    others = {one.id: one for copy in copies for one in standbys_of(state, copy)}.values()
    current = (one for one in others if one.is_complete and copied_group(state, one))
    replaced = {name for one in current for name in one.names}
    waiting = tuple(user for name, own in users.items() if name not in replaced for user in own)
    group = VolumeGroup(node_id=standby.source_id, copies=tuple(copies), users=waiting)
    return group if waiting else None


def with_joined(standby: Standby) -> Standby:
    """After a sync that has succeeded. A change of ``joining`` cancels the sync in progress, so it has them all."""
    volumes = sorted((*standby.volumes, *standby.joining), key=lambda one: one.name)
    return replace(standby, volumes=tuple(volumes), joining=()) if standby.joining else standby


def created_empty_at(copy: VolumeCopy) -> float:
    """When the volume was created without data on its node; 0.0 if it has, or may have, data from before."""
    history = copy.history
    if (
        history is None
        or history.origin is not Origin.EMPTY
        or copy.facts is None
        or copy.chosen_at
    ):
        return 0.0
    # A host may have brought it along. Its clock can only make the volume count as old.
    created_at = copy.facts.created_at - copy.node_offset_seconds
    is_found = created_at < history.began_at - REPORT_SECONDS_MAX
    return 0.0 if is_found else history.began_at


def base_for_move(state: State, group: VolumeGroup, target_id: str) -> Standby | None:
    """The standby from which a move to that node can start."""
    for standby in standbys_of(state, group.copies[0]):
        is_between = (standby.source_id, standby.target_id) == (group.node_id, target_id)
        is_whole = standby.is_complete and standby.names == group.names and not standby.joining
        if is_between and is_whole and not standby.rewind and copied_group(state, standby):
            return standby
    return None


def is_used_by_move(state: State, standby: Standby) -> bool:
    """Whether a move is turning it into the volumes."""
    moves = state.volumes.moves_of(standby.names[0])
    return any(move.is_active and move.standby_id == standby.id for move in moves)


def is_used_by_recovery(state: State, standby: Standby) -> bool:
    """Whether a recovery is turning it into the volumes."""
    groups = (each for one in state.recoveries.values() if one.is_active for each in one.groups)
    return any(group.is_open and group.standby_id == standby.id for group in groups)


def has_lost_source(state: State, standby: Standby) -> bool:
    """Whether it has data that its source cannot provide now, and so may be the last copy."""
    is_gone = any(map(is_missing, source_copies(state, standby)))
    return standby.is_complete and (is_gone or is_node_lost(state, standby.source_id))
