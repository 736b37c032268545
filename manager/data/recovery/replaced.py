"""What becomes of the data that the target of a recovery already has under the name of a volume."""

from common.features import PAIRS, is_enabled
from common.model.standby import ReplacedData, Standby
from manager.store.state import State
from manager.volumes.claims import is_decided_against
from manager.volumes.deletion import Replacement, judge
from manager.volumes.histories import history_of, stale_data_at
from manager.volumes.inventory import InBackup
from manager.volumes.set_aside import set_aside_name


def replaced_data(
    state: State, name: str, node_id: str, data: Standby | InBackup, now: float
) -> ReplacedData:
    """It is set aside, unless the data that the recovery installs is a later state of it."""
    copy = state.volumes.copy(name, node_id)
    if copy is not None and judge(state, Replacement(copy, data)).may_delete:
        return ReplacedData()
    stale = copy.stale if copy and is_enabled(state.cluster(), PAIRS) else None
    return ReplacedData(
        keeps_as=set_aside_name(name, now),
        history=history_of(copy),
        data_at=stale_data_at(copy) if copy else 0.0,
        is_given_up=copy is not None and is_decided_against(copy),
        stale=stale if stale and stale.failover and stale.awaits_decision else None,
    )
