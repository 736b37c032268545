"""Questions about restores that other parts of the manager ask."""

from common.model.restore import Restore
from manager.store.state import State


def is_restoring(state: State) -> bool:
    """Whether a restore still needs snapshots in the repository."""
    return any(restore.is_active for restore in state.restores.values())


def swarm_restore(state: State) -> Restore | None:
    """The restore that has created this swarm, also for some time after it has ended."""
    return next((restore for restore in state.restores.values() if restore.is_swarm), None)


def awaits_swarm_restore(state: State) -> bool:
    """Whether the swarm was restored, and some of its volumes are not in place yet."""
    restore = swarm_restore(state)
    return restore is not None and restore.is_active
