"""Switches a group of volumes from the lost node to their recovered copies, in one entry."""

from collections.abc import Iterator
from dataclasses import replace

from common.model.recovery import RecoveredGroup, RecoveredVolume, Recovery, SourceKind
from common.model.task import Task
from common.model.volume import Staleness, StaleReason, VolumeCopy, VolumeMove, copy_id
from common.services.disconnect import is_leased
from manager.data.recovery.activation import superseded_standbys
from manager.store.changes import Change, Create, Update
from manager.store.state import State
from manager.volumes.claims import (
    is_missing,
    is_node_lost,
    is_outdated,
    live_users,
    name_of_node,
)
from manager.volumes.histories import history_id, made_current, restored, stale_data_at
from manager.volumes.location import missing_text
from manager.volumes.locks import locked_for_recovery, running_users, running_writers


def node_of_switch(group: RecoveredGroup) -> str:
    """The node that has the data at the switch: that of the copies or the standby, or else the target."""
    on_nodes = (SourceKind.COPY, SourceKind.STANDBY)
    return next((one.source_id for one in group.volumes if one.source in on_nodes), group.target_id)


def is_restoring(state: State, group: RecoveredGroup) -> bool:
    """Whether the data is still on its way."""
    restore = state.restores.get(group.restore_id)
    return restore is not None and restore.is_active


def failure(state: State, group: RecoveredGroup) -> str:
    """Why a group that is not ``is_restoring`` cannot be switched; "" if it can."""
    restore, node_id = state.restores.get(group.restore_id), node_of_switch(group)
    if group.restore_id and (restore is None or restore.error):
        return restore.error if restore else "its restore is gone"
    host = name_of_node(state, node_id)
    if node_id and is_node_lost(state, node_id):
        return f"node {host} is down"
    for volume in group.volumes if node_id else ():
        claimed = filter(None, (state.volumes.claimed(volume.name, one) for one in volume.users))
        if outdated := next(filter(is_outdated, claimed), None):
            return missing_text(state, outdated)
        if not _has_planned_data(state, group, volume):
            return f"volume {volume.name} on node {host} has changed meanwhile"
    return ""


def _has_planned_data(state: State, group: RecoveredGroup, volume: RecoveredVolume) -> bool:
    if volume.source is SourceKind.STANDBY:
        standby = state.standbys.get(group.standby_id)
        return standby is not None and standby.is_complete
    copy = state.volumes.copy(volume.name, node_of_switch(group))
    if copy is None:
        return volume.source is SourceKind.EMPTY
    if is_missing(copy) or copy.move_id:
        return False
    if volume.source is SourceKind.COPY:
        return copy.stale is not None and stale_data_at(copy) == volume.data_at
    histories = {restored(state, one).id for one in state.restore.volumes_of(group.restore_id)}
    return not copy.stale and (volume.source is SourceKind.EMPTY or history_id(copy) in histories)


def writers(state: State, recovery: Recovery, group: RecoveredGroup) -> Iterator[Task]:
    """The tasks that must stop first. On a node that is down only writers with a lease are waited for."""
    for volume in group.volumes:
        services = {user.service for user in volume.users}
        for node_id in locked_for_recovery(state, recovery, volume):
            if is_node_lost(state, node_id):
                tasks = list(filter(is_leased, running_writers(state, node_id, (volume.name,))))
            else:
                tasks = running_users(state, node_id, (volume.name,))
            yield from (task for task in tasks if task.service_name in services)
        if volume.source is SourceKind.STANDBY:  # its node replaces no volume that is in use
            yield from running_users(state, volume.source_id, (volume.name,))


def switched(
    state: State, recovery: Recovery, group: RecoveredGroup, now: float
) -> Iterator[Change]:
    """Gives the slots their new copies, and makes those stale that they leave."""
    node_id = node_of_switch(group)
    host = name_of_node(state, node_id)
    stale = Staleness(reason=StaleReason.RECOVERED, since=now, successor=host or "another node")
    # On a node that is up, the writers have usually stopped long before the planned time.
    failover = group.failover
    failover = failover and replace(failover, fenced_at=min(failover.fenced_at, now))
    for volume in group.volumes:
        lost = state.volumes.copy(volume.name, recovery.node_id)
        known = state.volumes.copy(volume.name, node_id)
        if lost is not None:
            since = lost.stale.since if lost.stale else now
            digest = known.facts.activated_digest if failover and known and known.facts else ""
            mark = replace(
                stale,
                since=since,
                failover=failover,
                activated_digest="" if group.is_rewound else digest,
            )
            yield Update(object=replace(lost, users=(), former_users=(), stale=mark, blocked=""))
        if not node_id:
            continue
        yield from _displaced(state, volume, (recovery.node_id, node_id), stale)
        copy = known or VolumeCopy(
            id=copy_id(volume.name, node_id), name=volume.name, node_id=node_id, node_name=host
        )
        users = tuple(dict.fromkeys((*volume.users, *copy.users)))
        copy = replace(made_current(state, copy, lost, now), users=users, move_id=group.move_id)
        yield Update(object=copy) if known else Create(object=copy)
    yield from superseded_standbys(state, recovery.node_id, group)
    if group.move_id:
        yield Create(
            object=VolumeMove(
                id=group.move_id, volumes=group.names, source_id=node_id, target_id=group.target_id
            )
        )


def _displaced(
    state: State, volume: RecoveredVolume, other_nodes: tuple[str, ...], stale: Staleness
) -> Iterator[Change]:
    """The copies with which the slots have continued since the loss. Other replicas may keep using them."""
    for copy in state.volumes.named(volume.name):
        left = replace(copy, users=tuple(one for one in copy.users if one not in volume.users))
        if copy.node_id not in other_nodes and left.users != copy.users:
            is_used = any(live_users(state, left))
            yield Update(
                object=left if is_used else replace(left, users=(), stale=stale, blocked="")
            )
