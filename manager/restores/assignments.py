"""What each agent is sent about the volumes that it restores."""

from collections.abc import Iterable

from common.model.restore import AssignedRestore, RestorePhase, VolumeRestore
from manager.store.state import State
from manager.store.watch import Changed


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
        )
        for volume in state.restore.assigned_to(node_id)
        if volume.source is not None and (restore := state.restores.get(volume.restore_id))
    )


def affected_nodes(_state: State, changed: Changed) -> Iterable[str]:
    """The nodes whose assigned restores a change may affect."""
    versions = [one for one in (changed.old, changed.new) if isinstance(one, VolumeRestore)]
    assigned = {
        (one.node_id, one.phase, one.attempt, one.replaces) for one in versions if one.is_assigned
    }
    is_progress = len(assigned) == 1 and [one.is_assigned for one in versions] == [True, True]
    return () if is_progress else {node_id for node_id, *_ in assigned}
