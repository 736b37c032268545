"""What becomes of the data that the target of a recovery already has under the name of a volume."""

from common.model.standby import ReplacedData, Standby
from manager.store.state import State
from manager.volumes.claims import is_decided_against, is_left_by_move
from manager.volumes.histories import history_id, history_of, stale_data_at
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.inventory import Inventory
from manager.volumes.set_aside import set_aside_name


def replaced_data(
    state: State,
    inventory: Inventory,
    name: str,
    node_id: str,
    now: float,
    *,
    activated: Standby | None = None,
) -> ReplacedData:
    """It is set aside, unless it is the source of a move, and a backup or the activated standby is a later state of it.

    A later copy on a node does not count: that host may be lost meanwhile. Nor does a move from before a rollback of
    the swarm: the copy may have become current again.
    """
    copy = state.volumes.copy(name, node_id)
    key, data_at = history_id(copy), stale_data_at(copy) if copy else 0.0
    if copy is not None and is_left_by_move(copy) and data_at > rolled_back_at(state):
        standby = activated if activated and activated.volume(name).history.id == key else None
        if any(
            one and one.data_at > data_at
            for one in (inventory.of(name).newest_backup(key), standby)
        ):
            return ReplacedData()
    return ReplacedData(
        keeps_as=set_aside_name(name, now),
        history=history_of(copy),
        data_at=data_at,
        is_given_up=copy is not None and is_decided_against(copy),
    )
