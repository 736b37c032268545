"""The stale copies that the loss of a node has left behind. ``status`` reports them, and ``node forget`` gives them up.

They follow from the marks that a recovery writes, so they outlast its record, the node's return and its removal.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from common.model.history import Origin
from common.model.volume import StaleReason, VolumeCopy
from manager.store.state import State
from manager.volumes.claims import host_of, is_missing, is_node_lost
from manager.volumes.histories import history_id, history_of
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.set_aside import original_name, set_aside_at

_NOT_OF_A_LOSS: Final = (
    StaleReason.MOVED,
    StaleReason.LEFTOVER,
    StaleReason.ABANDONED,
    StaleReason.DISCARDED,
)
"""Left by moves and clones. No older data has replaced an abandoned copy, so a recovery may still need it."""


def old_copies(state: State, node_id: str) -> list[VolumeCopy]:
    """The node's copies that a recovery or a failover has replaced, and that the user has not given up."""
    return [
        copy
        for copy in state.volumes.on_node(node_id)
        if _is_replaced(copy) and not _displaced_by(state, copy)
    ]


def stale_by_name(state: State) -> dict[str, list[VolumeCopy]]:
    """All stale copies, by the name that they had before any was set aside. No index has that name."""
    found: dict[str, list[VolumeCopy]] = {}
    for copy in state.copies.values():
        if copy.stale is not None:
            found.setdefault(original_name(copy.name), []).append(copy)
    return found


def left_behind(
    state: State, node_id: str, stale: Mapping[str, Sequence[VolumeCopy]]
) -> list[VolumeCopy]:
    """The ``old_copies``, what earlier losses have left on the node, and what its recovery has set aside elsewhere."""
    found = {copy.id: copy for copy in state.volumes.on_node(node_id)}
    for lost in old_copies(state, node_id):
        others = stale.get(lost.name, ())
        found.update((one.id, one) for one in others if _is_left_with(state, one, lost))
    return [
        copy
        for _, copy in sorted(found.items())
        if copy.stale and copy.stale.reason not in _NOT_OF_A_LOSS and not is_given_up(state, copy)
    ]


def is_given_up(state: State, copy: VolumeCopy) -> bool:
    """Whether the user wants it deleted. A rollback ends that: the copy may have become current again since."""
    return copy.stale is not None and copy.stale.given_up_at > rolled_back_at(state)


def current_copies(state: State, copy: VolumeCopy) -> list[VolumeCopy]:
    """The copies with which services have continued instead. One that a node merely reports does not count."""
    since = copy.stale.since if copy.stale else 0.0
    named = state.volumes.named(original_name(copy.name))
    current = [one for one in named if not one.stale and (one.users or one.chosen_at)]
    return [one for one in current if one.chosen_at >= since] or current


def is_unavailable(state: State, copy: VolumeCopy) -> bool:
    """Whether no task could read the copy now."""
    return is_node_lost(state, copy.node_id) or is_missing(copy)


def _is_replaced(copy: VolumeCopy) -> bool:
    is_recovered = copy.stale is not None and copy.stale.reason is StaleReason.RECOVERED
    return is_recovered and not set_aside_at(copy.name)


def _displaced_by(state: State, copy: VolumeCopy) -> VolumeCopy | None:
    """The lost copy in whose place a service had started with this one, empty, until the recovery."""
    history = history_of(copy)
    was_lost = copy.lost_at or (copy.stale and copy.stale.failover)
    if was_lost or history is None or history.origin is not Origin.EMPTY:
        return None
    lost = filter(_is_replaced, state.volumes.named(copy.name))
    return next((one for one in lost if history.parent_id == history_id(one) != ""), None)


def _is_left_with(state: State, copy: VolumeCopy, lost: VolumeCopy) -> bool:
    """Whether the recovery of ``lost`` has displaced the copy or set it aside, or it was a standby of ``lost``."""
    if copy.stale is None or lost.stale is None:
        return False
    if copy.name == lost.name:
        return _is_replaced(copy) and _displaced_by(state, copy) == lost
    if copy.stale.reason is StaleReason.STANDBY:
        history = history_of(lost)
        return history is not None and copy.stale.since >= int(history.began_at)
    host = host_of(state, copy)
    is_earlier = set_aside_at(copy.name) < int(lost.chosen_at)
    is_later = copy.stale.since > lost.stale.since
    is_of_other_loss = copy.stale.successor != host and (is_earlier or is_later)
    return lost.stale.successor == host and not is_of_other_loss
