"""Questions about restores that other parts of the manager ask."""

from common.model.restore import CloneTarget, Restore, RestorePhase, RestoreStage, VolumeRestore
from manager.store.state import State
from manager.volumes.needs import needs_of_copy


def is_restoring(state: State) -> bool:
    """Whether a restore still needs snapshots in the repository."""
    return any(restore.is_active and restore.backup_id for restore in state.restores.values())


def clone_target(state: State, restore: Restore) -> CloneTarget | None:
    """The clone whose volumes it copies; None for a restore that users see."""
    volume = next(iter(state.restore.volumes_of(restore.id)), None)
    return volume.source.clone if volume and volume.source else None


def clone_restores(state: State) -> list[Restore]:
    """Those that only their clones steer."""
    return [one for one in state.restores.values() if clone_target(state, one)]


def user_restores(state: State) -> list[Restore]:
    """Those that users can list, follow and cancel."""
    return [one for one in state.restores.values() if not clone_target(state, one)]


def swarm_restore(state: State) -> Restore | None:
    """The restore that has created this swarm, also for some time after it has ended."""
    return next((restore for restore in state.restores.values() if restore.is_swarm), None)


def awaits_swarm_restore(state: State) -> bool:
    """Whether the swarm was restored, and some of its volumes are not in place yet."""
    restore = swarm_restore(state)
    return restore is not None and restore.is_active


def shown_phase(restore: Restore, volume: VolumeRestore) -> str:
    """The phase of a volume as users see it: a finished download is "staged", then "stopping"."""
    if volume.phase is RestorePhase.FETCHING and volume.progress.stage is RestoreStage.STAGED:
        return "stopping" if restore.stopped_at else "staged"
    return volume.phase.value


def may_have_changed(volume: VolumeRestore) -> bool:
    """Whether the volume may have the backup's data, also after a failure."""
    return volume.may_be_installed and not volume.progress.error


def restarted_services(state: State, volume: VolumeRestore) -> list[str]:
    """The services that run with the restored copy. Others have their claim on another node, and may wait for it."""
    copy = state.volumes.copy(volume.name, volume.node_id)
    if copy is None or volume.name_template:
        return list(volume.services)
    served = {need.service.spec.name for need in needs_of_copy(state, copy)}
    return [name for name in volume.services if name in served]
