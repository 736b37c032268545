"""The controller of recoveries: which keys a change touches."""

from collections.abc import Iterable

from common.model.cluster import Cluster
from common.model.node import Node
from common.model.read_check import ReadCheck
from common.model.recovery import Recovery
from common.model.restore import Restore
from common.model.service import Service
from common.model.standby import Standby
from common.model.task import Task
from common.model.volume import VolumeCopy, VolumeMove
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.watch import Changed


class RecoveryLoop:
    """Advances recoveries; its key is the id of a recovery."""

    name = "recoveries"
    kinds = (
        Cluster,
        Node,
        Service,
        Task,
        VolumeCopy,
        VolumeMove,
        Restore,
        Recovery,
        Standby,
        ReadCheck,
    )
    settle_seconds = 0.05

    def keys(self, state: State) -> Iterable[str]:
        """All recoveries."""
        return list(state.recoveries)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The one that has changed, those in progress, which are rare and short, and those that may fail back."""
        if not state.recoveries:
            return ()
        return [key for key, recovery in state.recoveries.items() if _concerns(recovery, changed)]

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:
        """Decides about one recovery."""
        from manager.data.recovery.transitions import advance  # noqa: PLC0415 - rarely needed

        recovery = state.recoveries.get(key)
        return Decision() if recovery is None else advance(state, recovery, now, new_id)


def _concerns(recovery: Recovery, changed: Changed) -> bool:
    match changed.new or changed.old:
        case Node(id=key) | VolumeCopy(node_id=key) | ReadCheck(node_id=key) if (
            not recovery.is_active
        ):
            failovers = (group for group in recovery.groups if group.failover)
            return any(key in (recovery.node_id, group.target_id) for group in failovers)
        case _:
            return recovery.is_active or recovery is changed.new
