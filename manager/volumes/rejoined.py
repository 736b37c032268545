"""Recognizes a replaced copy on a host that joins again after the managers have deleted its record."""

from common.model.history import History
from common.model.node import Node
from common.model.volume import VolumeFacts
from manager.store.state import State
from manager.volumes.claims import wants_one_copy
from manager.volumes.histories import history_of
from manager.volumes.history_notes import remembered_history, rolled_back_at
from manager.volumes.inventory import Inventory
from manager.volumes.needs import NeedKind, needs_of


def ended_history(state: State, node: Node, facts: VolumeFacts) -> History | None:
    """The history that the node remembers for a volume without a record, if services have continued without it.

    Believing the node only makes its own copy stale. It is not believed about where that history branched.
    """
    remembered = remembered_history(facts, node.created_at)
    if remembered is None or node.created_at < rolled_back_at(state):
        return None  # a rollback has lost the record, and the copy may be the newer one
    copies = [one for one in state.volumes.named(facts.name) if not one.stale]
    current = [(one, history) for one in copies if (history := history_of(one))]
    if any(history.id == remembered.id for _, history in current):
        return None
    claimed = (history for one, history in current if one.users)
    if not any(_replaces(state, facts.name, history, remembered) for history in claimed):
        return None
    known = Inventory(state).of(facts.name).histories.get(remembered.id)
    if known is not None:
        return known.history
    return History(
        id=remembered.id,
        origin=remembered.origin,
        began_at=remembered.began_at,
        node_name=remembered.node_name,
    )


def _replaces(state: State, name: str, current: History, old: History) -> bool:
    """Where each node has its own copy, only a history that has gone back in the old one replaces it."""
    if current.parent_id == old.id and current.branched_at < current.began_at:
        return True
    needs = (need for need in needs_of(state, name) if need.kind is NeedKind.SERVICE)
    return old.began_at < current.began_at and all(
        need.follows and wants_one_copy(need.service, need.mount) for need in needs
    )
