"""The copies on which no writer may start, because of a failback (``manager.data.recovery.failback``)."""

from collections.abc import Iterator

from common.model.recovery import RecoveredGroup, RecoveredVolume, Recovery
from common.model.volume import VolumeCopy
from manager.store.state import State


def sealed_volumes(state: State) -> Iterator[tuple[Recovery, RecoveredGroup, RecoveredVolume]]:
    """Those of all groups with a seal, also of recoveries that have ended."""
    for recovery in state.recoveries.values():
        for group in recovery.groups:
            if group.sealed_at:
                yield from ((recovery, group, volume) for volume in group.volumes)


def seal_of(state: State, copy: VolumeCopy) -> tuple[float, str]:
    """When a failback has sealed the copy, and the id of the node that it goes back to; 0.0 and "" without one."""
    for recovery, group, volume in sealed_volumes(state):
        if (volume.name, group.target_id) == (copy.name, copy.node_id):
            return group.sealed_at, recovery.node_id
    return 0.0, ""
