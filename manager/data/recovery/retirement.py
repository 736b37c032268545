"""The end of a standby: its node deletes the data only if other data has all its writes, and otherwise keeps it."""

import math
from dataclasses import replace

from common.model.node import NodeState
from common.model.standby import Standby
from manager.store.changes import Change, Delete, Update
from manager.store.decision import Decision
from manager.store.state import State
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.inventory import Inventory


def retire(state: State, standby: Standby) -> Change:
    """Ends a standby that is no longer needed."""
    return start_deletion(standby) if is_superseded(state, standby) else detach(standby)


def start_deletion(standby: Standby) -> Change:
    """Has its node delete the data. The record stays until the node confirms that."""
    order = replace(standby, deleting=standby.volumes, volumes=(), source_id="")
    return Update(object=replace(order, sync_id="", activation=None))


def await_deletion(state: State, standby: Standby) -> Decision:
    """Deletes the record of a standby in deletion once its node has deleted the data, or is not to."""
    is_done = standby.target.ended_id == standby.id or standby.target_id not in state.nodes
    if is_done or (
        state.nodes[standby.target_id].status.state is NodeState.READY
        and not is_superseded(state, standby)
    ):
        return Decision(changes=(detach(standby),))
    return Decision()


def detach(standby: Standby) -> Change:
    """Deletes only the record, as a rollback of the swarm may. Its node keeps the data as ordinary volumes."""
    return Delete(table="standby", id=standby.id, basis=standby.version)


def is_superseded(state: State, standby: Standby) -> bool:
    """Whether a node that is up, or a backup, has the writes of each of its volumes."""
    inventory, until = Inventory(state), written_until(state, standby)
    volumes = standby.volumes or standby.deleting
    return all(inventory.of(one.name).has_writes(one.history.id, until) for one in volumes)


def written_until(state: State, standby: Standby) -> float:
    """The time of its data; infinite if no sync is recorded, or a rollback of the swarm may have lost later ones."""
    return standby.data_at if standby.data_at > rolled_back_at(state) else math.inf
