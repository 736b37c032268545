"""The controller of restores: which keys a change touches."""

from collections.abc import Iterable

from common.model.backup import BackupPart
from common.model.clone import Clone
from common.model.node import Node
from common.model.recovery import Recovery
from common.model.restore import Restore, VolumeRestore
from common.model.service import Service
from common.model.standby import Standby
from common.model.task import Task, TaskState
from common.model.volume import VolumeCopy
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.watch import Changed

_OF_SOURCES = (VolumeCopy, Standby, Recovery)
"""The restore of a clone gives way when its source needs the data."""


class RestoreLoop:
    """Advances restores; its key is the id of a restore."""

    name = "restores"
    kinds = (
        Node,
        Service,
        Task,
        VolumeCopy,
        BackupPart,
        Restore,
        VolumeRestore,
        Clone,
        Standby,
        Recovery,
    )
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """All restores."""
        return list(state.restores)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The restore of a volume, and the restores that wait for a node, a constraint or the end of a task."""
        if not state.restores or _only_counts_bytes(changed):
            return ()
        if state.clones and isinstance(changed.new or changed.old, _OF_SOURCES):
            return list(state.restores)
        if isinstance(changed.new or changed.old, Standby | Recovery):
            return ()
        volumes: Iterable[VolumeRestore]
        match changed.new or changed.old:
            case VolumeRestore() as volume:
                volumes = (volume,)
            case VolumeCopy(name=name):
                volumes = (one for one in state.restore.named(name) if one.is_assigned)
            case Task(node_id=node_id, status=status):
                has_ended = changed.new is None or status.state > TaskState.RUNNING
                volumes = state.restore.assigned_to(node_id) if has_ended else ()
            case Service(spec=spec):
                volumes = (
                    one for one in state.restore.of_service(spec.name) if not one.is_finished
                )
            case BackupPart(node_id=node_id):
                volumes = state.restore.assigned_to(node_id)
            case _:
                return list(state.restores)
        return [volume.restore_id for volume in volumes]

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Decides about one restore."""
        from manager.data.restores import queries, transitions  # noqa: PLC0415 - most swarms never restore

        restore = state.restores.get(key)
        if restore is None:
            return Decision()
        if queries.clone_target(state, restore):
            from manager.data.restores import for_clones  # noqa: PLC0415 - only with clones

            if (decision := for_clones.decide(state, restore, now)) is not None:
                return decision
        return transitions.advance(state, restore, now)


def _only_counts_bytes(changed: Changed) -> bool:
    match changed.old, changed.new:
        case VolumeRestore(progress=old) as before, VolumeRestore(progress=new) as after:
            is_same = (before.phase, old.stage, old.error) == (after.phase, new.stage, new.error)
            return is_same and old.bytes_done != new.bytes_done
        case _:
            return False
