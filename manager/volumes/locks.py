"""Volume locks: a move, a backup, a restore, a recovery, a failover, a rewind or a deletion keeps tasks off a volume.

The orchestrator stops them, the scheduler starts none, and the operation continues once ``running_users`` is empty.
A lock is derived from the stored operation, so it ends with it and changes no service.
"""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass

from common.errors import ConflictError
from common.model.backup import BackupPart
from common.model.read_check import ReadCheck
from common.model.recovery import RecoveredGroup, RecoveredVolume, Recovery, SourceKind
from common.model.restore import Restore, RestorePhase, VolumeRestore
from common.model.service import Service
from common.model.standby import FailoverOutlook, Standby
from common.model.task import Task, may_run
from common.model.volume import VolumeCopy, VolumeMove, VolumeUser
from common.services.service_volumes import (
    NamedVolume,
    follows_volumes,
    node_volumes_of_task,
    volumes_of_service,
    volumes_on_node,
    writes_to,
)
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.claims import (
    active_move,
    host_of,
    is_node_ready,
    live_users,
    name_of_node,
    tasks_mounting,
    user_of,
)
from manager.volumes.seals import sealed_volumes

LOCK_KINDS = (BackupPart, Restore, VolumeRestore, Recovery, Standby, VolumeMove, ReadCheck)


@dataclass(frozen=True, slots=True)
class VolumeLock:
    """No task may run with the volume on that node."""

    name: str
    node_id: str
    """Empty until a restore has chosen one."""
    reason: str
    users: Collection[VolumeUser] = ()
    """Slots that wait for it wherever their claim is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeLocks:
    """The locks on the volumes of one service, copied from the state."""

    stops: dict[tuple[str, str], str]
    """The reason for each lock, by the name and the node of the volume."""
    ended_at: float
    """When the last lock ended, as far as that is known."""


def may_have_locks(state: State) -> bool:
    """A quick check, which is false while there is no object of ``LOCK_KINDS``."""
    return bool(
        state.restores
        or state.backup_parts
        or state.recoveries
        or state.standbys
        or state.moves
        or state.read_checks
    )


def running_users(state: State, node_id: str, names: Collection[str]) -> list[Task]:
    """The tasks that have not reported their exit, and so may still write to the volumes."""
    return list(filter(may_run, tasks_mounting(state, node_id, names)))


def running_writers(state: State, node_id: str, names: Collection[str]) -> list[Task]:
    """Those of ``running_users`` that have not mounted all of these volumes read-only."""
    return [task for task in running_users(state, node_id, names) if writes_to(task, names)]


def locks_of(state: State, service: Service) -> VolumeLocks | None:
    """The locks of a service; None if no operation concerns it."""
    if not may_have_locks(state):
        return None
    name = service.spec.name
    parts, volumes = _stopping(state, service.id), state.restore.of_service(name)
    names = _names_of(state, service) if state.standbys or state.moves or state.read_checks else ()
    locks = [
        *_of_moves(state, names),
        *_of_deletions(state, names),
        *_of_rewinds(state, names),
        *_of_parts(parts),
        *_of_restores(state, volumes),
        *(one for one in _of_recoveries(state) if any(user.service == name for user in one.users)),
        *_of_activations(state, names),
    ]
    if not (locks or parts or volumes):
        return None
    ended = (
        *(part.phase_at for part in parts if not part.is_active),
        *(volume.updated_at for volume in volumes if volume.is_finished),
    )
    stops = {(one.name, one.node_id): one.reason for one in locks}
    return VolumeLocks(stops=stops, ended_at=max(ended, default=0.0))


def lock_of_move(state: State, copy: VolumeCopy) -> VolumeLock | None:
    """The lock on the source of a move during its final pass."""
    move = active_move(state, copy)
    if move is None or not move.stops_users:
        return None
    return VolumeLock(copy.name, copy.node_id, moving_text(state, copy, move.target_id))


def _of_moves(state: State, names: Iterable[str]) -> Iterator[VolumeLock]:
    """On both nodes: the target replaces a copy that readers may have mounted."""
    for name in names:
        for move in state.volumes.moves_of(name):
            source = state.volumes.copy(name, move.source_id) if move.stops_users else None
            if source is not None and (lock := lock_of_move(state, source)):
                yield from (lock, VolumeLock(name, move.target_id, lock.reason))


def _of_rewinds(state: State, names: Iterable[str]) -> Iterator[VolumeLock]:
    for name in names:
        for standby in state.standbys_by_volume.of(name):
            if standby.is_locked:
                yield VolumeLock(name, standby.source_id, f"volume {name} is being rewound")


def why_rewinding(state: State, names: Iterable[str]) -> str:
    """Names a volume that a rewind locks; "" if there is none."""
    return next((lock.reason for lock in _of_rewinds(state, names)), "")


def _of_deletions(state: State, names: Iterable[str]) -> Iterator[VolumeLock]:
    for name in names if state.read_checks else ():
        for copy in state.volumes.named(name):
            if is_being_deleted(state, copy):
                yield VolumeLock(
                    name, copy.node_id, f"the stale copy of volume {name} is being deleted"
                )


def is_being_deleted(state: State, copy: VolumeCopy) -> bool:
    """Whether a read check permits the deletion of a stale copy, so that its readers have to stop."""
    if copy.stale is None or not state.read_checks_by_subject.of(copy.id):
        return False
    from manager.volumes.deletion import is_due, judge  # noqa: PLC0415 - only with read checks

    return is_due(copy) and judge(state, copy).may_delete


def _of_parts(parts: Iterable[BackupPart]) -> Iterator[VolumeLock]:
    for part in parts:
        for volume in part.volumes if part.stops_users else ():
            yield VolumeLock(volume.name, part.node_id, _backup_text(volume.name))


def _of_restores(state: State, volumes: Iterable[VolumeRestore]) -> Iterator[VolumeLock]:
    for volume in volumes:
        for node_id in nodes_of_restore(state, volume) if is_locked(state, volume) else ():
            yield VolumeLock(volume.name, node_id, _restore_text(state, volume), volume.users)


def nodes_of_restore(state: State, volume: VolumeRestore) -> list[str]:
    """Its target; and, when a clone's data is replaced, the nodes that are up and have the earlier copies."""
    if volume.source is None or volume.source.clone is None:
        return [volume.node_id]
    copies = (one for one in state.volumes.named(volume.name) if one.users)
    others = (one.node_id for one in copies if is_node_ready(state, one.node_id))
    return sorted({volume.node_id, *others})


def _of_recoveries(state: State) -> Iterator[VolumeLock]:
    for recovery, volume in being_recovered(state):
        reason = f"volume {volume.name} of node {recovery.node_name} is being recovered"
        for node_id in locked_for_recovery(state, recovery, volume):
            yield VolumeLock(volume.name, node_id, reason, volume.users)
    for recovery, group, volume in sealed_volumes(state):
        reason = f"volume {volume.name} is going back to node {recovery.node_name}"
        yield VolumeLock(volume.name, group.target_id, reason, volume.users)


def _names_of(state: State, service: Service) -> set[str]:
    claimed = (copy.name for copy in state.volumes.of_service(service.spec.name))
    return {*claimed, *(volume.name for volume in volumes_of_service(service, 1))}


def _of_activations(state: State, names: Iterable[str]) -> Iterator[VolumeLock]:
    """A standby replaces the volumes of these names on its node, which a reader may have mounted there.

    The lock begins before a failover does, so that the reader stops while the lease expires.
    """
    for name in names:
        for standby in state.standbys_by_volume.of(name):
            groups = (group for group in _open_groups(state) if group.standby_id == standby.id)
            if standby.outlook is FailoverOutlook.IMMINENT or name in _from_standbys(groups):
                host = name_of_node(state, standby.source_id)
                reason = f"volume {name} is being replaced by the standby of node {host}"
                yield VolumeLock(name, standby.target_id, reason)


def _open_groups(state: State) -> Iterator[RecoveredGroup]:
    active = (recovery for recovery in state.recoveries.values() if recovery.is_active)
    return (group for recovery in active for group in recovery.groups if group.is_open)


def _from_standbys(groups: Iterable[RecoveredGroup]) -> list[str]:
    return [one.name for each in groups for one in each.volumes if one.source is SourceKind.STANDBY]


def locked_for_recovery(state: State, recovery: Recovery, volume: RecoveredVolume) -> list[str]:
    """The lost node, whose host may return, and those on which the slots have continued without other replicas."""
    claimed = filter(None, (state.volumes.claimed(volume.name, one) for one in volume.users))
    own = (
        copy.node_id
        for copy in claimed
        if all(user.claim in volume.users for user in live_users(state, copy))
    )
    return sorted({recovery.node_id, *own})


def being_recovered(state: State) -> Iterator[tuple[Recovery, RecoveredVolume]]:
    """The volumes that recoveries have yet to switch."""
    for recovery in state.recoveries.values():
        for group in recovery.groups if recovery.is_active else ():
            yield from ((recovery, volume) for volume in group.volumes if group.is_open)


def is_being_recovered(state: State, copy: VolumeCopy) -> bool:
    """Whether a recovery is about to replace this copy."""
    places = ((recovery.node_id, volume.name) for recovery, volume in being_recovered(state))
    return (copy.node_id, copy.name) in places


def refuse_during_recovery(state: State, name: str) -> None:
    """Raises ``ConflictError`` if a recovery is about to switch the volume."""
    for recovery, volume in being_recovered(state):
        if volume.name == name:
            raise ConflictError(
                f"volume {name} of node {recovery.node_name} is being recovered",
                hint="wait for that, or cancel its download with `swarmctl backup restore --cancel`",
            )


def is_locked(state: State, volume: VolumeRestore) -> bool:
    """Whether tasks must keep away from the volume. Volumes that are replaced together are released together."""
    restore = state.restores.get(volume.restore_id)
    if restore is None or not restore.is_active:
        return False
    if restore.is_swarm:
        return not volume.is_finished
    is_for_clone = volume.source is not None and volume.source.clone is not None
    return not (volume.replaces or is_for_clone) or bool(restore.stopped_at)


def why_locked_out(state: State, task: Task) -> str:
    """Why a pending task may not be assigned now; "" if it may."""
    if not may_have_locks(state):
        return ""
    others = [*_of_recoveries(state), *_of_parts(_stopping(state, task.service_id))]
    for volume in volumes_on_node(task, state.nodes.get(task.node_id)):
        restores = _of_restores(state, state.restore.named(volume.name))
        names = () if _is_unclaimed(state, task, volume) else (volume.name,)
        placed = (*_of_moves(state, names), *_of_deletions(state, names))
        placed += tuple(_of_rewinds(state, (volume.name,)))
        for lock in (*restores, *others, *placed, *_of_activations(state, (volume.name,))):
            if lock.name == volume.name and _awaits(state, task, volume, lock):
                return lock.reason
    return _why_locked_out_by_template(state, task)


def _is_unclaimed(state: State, task: Task, volume: NamedVolume) -> bool:
    """Whether the task has yet to choose a copy to follow. Its location then accounts for moves and stale copies."""
    service = state.services.get(task.service_id)
    follows = service is not None and follows_volumes(service) and volume.is_pinned
    return follows and not _destination(state, task, volume)


def _why_locked_out_by_template(state: State, task: Task) -> str:
    """The name of a volume that is named after its node is known only once it and the task have a node."""
    for volume in node_volumes_of_task(task):
        restores = state.restore.of_service(task.service_name)
        same = [one for one in restores if one.name_template == volume.name]
        here = [one for one in same if task.node_id and one.node_id == task.node_id]
        possible = here or (one for one in same if not (task.node_id and one.node_id))
        if locked := next((one for one in possible if is_locked(state, one)), None):
            return _restore_text(state, locked)
        if not task.node_id and any(one.stops_users for one in _stopping(state, task.service_id)):
            return _backup_text(volume.name)
    return ""


def changes_locks(old: object, new: object) -> bool:
    """Whether a change of an object of ``LOCK_KINDS`` is more than a report of progress."""
    match old, new:
        case BackupPart() as before, BackupPart() as part:
            return before.stops_users != part.stops_users
        case VolumeRestore() as earlier, VolumeRestore() as volume:
            return earlier.progress == volume.progress or earlier.phase is not volume.phase
        case VolumeMove() as moving, VolumeMove() as move:
            return moving.stops_users != move.stops_users
        case Standby() as former, Standby() as standby:
            return (former.outlook, former.is_locked) != (standby.outlook, standby.is_locked)
        case _:
            return True


def locked_services(state: State, changed: Changed) -> Iterable[str]:  # noqa: PLR0911 - one per kind
    """The ids of the services whose tasks a change of an object of ``LOCK_KINDS`` may stop or release."""
    if not changes_locks(changed.old, changed.new):
        return ()
    match changed.new or changed.old:
        case BackupPart(stops=stops):
            return stops
        case Restore(id=restore_id):
            return set(_service_ids(state, state.restore.volumes_of(restore_id)))
        case VolumeRestore() as volume:
            return list(_service_ids(state, (volume,)))
        case Recovery() as recovery:
            groups = (*recovery.groups, *recovery.returned)
            names = {user.service for one in groups for each in one.volumes for user in each.users}
            users = (
                service.id for service in filter(None, map(state.service_named, sorted(names)))
            )
            return [*users, *_mounting(state, _from_standbys(groups))]
        case ReadCheck(subject_id=subject_id):
            copy = state.copies.get(subject_id)
            return _mounting(state, (copy.name,) if copy else ())
        case VolumeMove(volumes=volumes):
            both_moves = (one for one in (changed.old, changed.new) if isinstance(one, VolumeMove))
            return _mounting(state, volumes) if any(one.stops_users for one in both_moves) else ()
        case Standby() as standby:
            both = (one for one in (changed.old, standby) if isinstance(one, Standby))
            locking = (
                one for one in both if one.outlook is FailoverOutlook.IMMINENT or one.is_locked
            )
            return _mounting(state, (name for one in locking for name in one.names))
        case _:
            return ()


def _mounting(state: State, names: Iterable[str]) -> list[str]:
    return [service.id for name in names for service in state.volumes.services_mounting(name)]


def _stopping(state: State, service_id: str) -> list[BackupPart]:
    return [part for part in state.backup_parts.values() if service_id in part.stops]


def _service_ids(state: State, volumes: Iterable[VolumeRestore]) -> Iterator[str]:
    services = (state.service_named(name) for volume in volumes for name in volume.services)
    return (service.id for service in services if service is not None)


def _destination(state: State, task: Task, volume: NamedVolume) -> str:
    """The node on which the task would use the volume; "" if that may be any."""
    if task.node_id:
        return task.node_id
    claimed = state.volumes.claimed(volume.name, user_of(task, volume))
    return claimed.node_id if claimed is not None and claimed.node_id in state.nodes else ""


def _awaits(state: State, task: Task, volume: NamedVolume, lock: VolumeLock) -> bool:
    """Whether the locked copy is the task's, or may yet arrive on the node that the task would take."""
    if user_of(task, volume) in lock.users:
        return True
    node_id = _destination(state, task, volume)
    if not node_id:
        return True
    if lock.node_id:
        return node_id == lock.node_id
    others = state.restore.named(volume.name)
    is_served = any(one.node_id == node_id and one.is_finished for one in others)
    return bool(task.node_id) and not is_served


def moving_text(state: State, copy: VolumeCopy, target_id: str) -> str:
    """What a task waits for during a move."""
    source, target = host_of(state, copy), name_of_node(state, target_id)
    return f"volume {copy.name} is being moved from {source} to {target}"


def _backup_text(name: str) -> str:
    return f"volume {name} is being backed up"


def _restore_text(state: State, volume: VolumeRestore) -> str:
    if volume.phase is RestorePhase.WAITING and volume.waits_for:
        return f"volume {volume.name} has not been restored yet: {volume.waits_for}"
    where = f" on node {name_of_node(state, volume.node_id)}" if volume.node_id else ""
    return f"volume {volume.name} is being restored{where}"
