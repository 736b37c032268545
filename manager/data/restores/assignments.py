"""What each agent is sent about the volumes that it restores."""

from common.model.restore import AssignedRestore, RestorePhase
from manager.store.state import State


def restore_assignments(state: State, node_id: str) -> tuple[AssignedRestore, ...]:
    """The volumes on which a node works now, each with the key of its series only."""
    return tuple(
        AssignedRestore(
            id=volume.attempt_id,
            volume_restore_id=volume.id,
            name=volume.name,
            source=volume.source,
            repository=restore.repository,
            environment=restore.environment,
            replaces=volume.replaces,
            may_install=volume.phase is RestorePhase.INSTALLING,
            keeps_as=volume.keeps_as,
        )
        for volume in state.restore.assigned_to(node_id)
        if volume.source is not None and (restore := state.restores.get(volume.restore_id))
    )
