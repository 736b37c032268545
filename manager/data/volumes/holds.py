"""Holds: a backup or a restore keeps tasks away from a volume. The orchestrator stops them, the scheduler starts none.

A hold is derived from the stored operation, so it ends with it and changes no service.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from common.model.backup import BackupPart
from common.model.restore import Restore, RestorePhase, VolumeRestore
from common.model.service import Service
from common.model.task import Task
from common.services.service_volumes import NamedVolume, node_volumes_of_task, volumes_on_node
from manager.data.volumes.claims import name_of_node, user_of
from manager.store.state import State
from manager.store.watch import Changed

HOLD_KINDS = (BackupPart, Restore, VolumeRestore)


@dataclass(frozen=True, slots=True, kw_only=True)
class Holds:
    """The holds on the volumes of one service, copied from the state."""

    stops: dict[tuple[str, str], str]
    """The reason for each hold, by the name and the node of the volume; the node is "" until one is chosen."""
    ended_at: float
    """When the last hold ended, as far as that is known."""


def may_have_holds(state: State) -> bool:
    """A quick check, which is false in a swarm that neither backs up nor restores."""
    return bool(state.restores or state.backup_parts)


def holds_of(state: State, service: Service) -> Holds | None:
    """The holds of a service; None if no backup or restore concerns it."""
    if not may_have_holds(state):
        return None
    parts = _stopping(state, service.id)
    volumes = state.restore.of_service(service.spec.name)
    if not parts and not volumes:
        return None
    stops = {
        (volume.name, part.node_id): _backup_text(volume.name)
        for part in parts
        if part.stops_users
        for volume in part.volumes
    }
    held = [volume for volume in volumes if is_held(state, volume)]
    stops |= {(one.name, one.node_id): _restore_text(state, one) for one in held}
    ended = (
        *(part.phase_at for part in parts if not part.is_active),
        *(volume.updated_at for volume in volumes if volume.is_finished),
    )
    return Holds(stops=stops, ended_at=max(ended, default=0.0))


def is_held(state: State, volume: VolumeRestore) -> bool:
    """Whether tasks must keep away from the volume. Volumes that are replaced together are released together."""
    restore = state.restores.get(volume.restore_id)
    if restore is None or not restore.is_active:
        return False
    if restore.is_swarm:
        return not volume.is_finished
    return not volume.replaces or bool(restore.stopped_at)


def why_held(state: State, task: Task) -> str:
    """Why a pending task may not be assigned now; "" if it may."""
    if not may_have_holds(state):
        return ""
    for volume in volumes_on_node(task, state.nodes.get(task.node_id)):
        for one in state.restore.named(volume.name):
            if is_held(state, one) and _awaits(state, task, volume, one):
                return _restore_text(state, one)
        for part in _stopping(state, task.service_id):
            is_saved = part.stops_users and any(one.name == volume.name for one in part.volumes)
            if is_saved and _destination(state, task, volume) in ("", part.node_id):
                return _backup_text(volume.name)
    return _why_held_by_template(state, task)


def _why_held_by_template(state: State, task: Task) -> str:
    """The name of a volume that is named after its node is known only once it and the task have a node."""
    for volume in node_volumes_of_task(task):
        restores = state.restore.of_service(task.service_name)
        same = [one for one in restores if one.name_template == volume.name]
        here = [one for one in same if task.node_id and one.node_id == task.node_id]
        possible = here or (one for one in same if not (task.node_id and one.node_id))
        if held := next((one for one in possible if is_held(state, one)), None):
            return _restore_text(state, held)
        if not task.node_id and any(one.stops_users for one in _stopping(state, task.service_id)):
            return _backup_text(volume.name)
    return ""


def changes_holds(old: object, new: object) -> bool:
    """Whether a change of an object of ``HOLD_KINDS`` is more than a report of progress."""
    match old, new:
        case BackupPart() as before, BackupPart() as part:
            return before.stops_users != part.stops_users
        case VolumeRestore() as earlier, VolumeRestore() as volume:
            return earlier.progress == volume.progress or earlier.phase is not volume.phase
        case _:
            return True


def held_services(state: State, changed: Changed) -> Iterable[str]:
    """The ids of the services whose tasks a change of an object of ``HOLD_KINDS`` may stop or release."""
    if not changes_holds(changed.old, changed.new):
        return ()
    match changed.new or changed.old:
        case BackupPart(stops=stops):
            return stops
        case Restore(id=restore_id):
            return set(_service_ids(state, state.restore.volumes_of(restore_id)))
        case VolumeRestore() as volume:
            return list(_service_ids(state, (volume,)))
        case _:
            return ()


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


def _awaits(state: State, task: Task, volume: NamedVolume, restored: VolumeRestore) -> bool:
    """Whether the restored copy is the task's, or may yet arrive on the node that the task would take."""
    if user_of(task, volume) in restored.users:
        return True
    node_id = _destination(state, task, volume)
    if not node_id:
        return True
    if restored.node_id:
        return node_id == restored.node_id
    others = state.restore.named(volume.name)
    is_served = any(one.node_id == node_id and one.is_finished for one in others)
    return bool(task.node_id) and not is_served


def _backup_text(name: str) -> str:
    return f"volume {name} is being backed up"


def _restore_text(state: State, volume: VolumeRestore) -> str:
    if volume.phase is RestorePhase.WAITING and volume.waits_for:
        return f"volume {volume.name} has not been restored yet: {volume.waits_for}"
    where = f" on node {name_of_node(state, volume.node_id)}" if volume.node_id else ""
    return f"volume {volume.name} is being restored{where}"
