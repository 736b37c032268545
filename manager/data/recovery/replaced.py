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
    """It is set aside, unless the data that the recovery installs is certainly a later state of it."""
    copy = state.volumes.copy(name, node_id)
    is_superseded = copy is not None and judge(state, Replacement(copy, data)).may_delete
    # A standby may lack a block, even if tracking is off by now. The source of a move then keeps its week.
    may_be_tracked = isinstance(data, Standby) and data.tracking.why_not is not None
    if is_superseded and not may_be_tracked:
        return ReplacedData()
    stale = copy.stale if copy and is_enabled(state.cluster(), PAIRS) else None
    keeps_mark = is_superseded or (stale and stale.failover and stale.awaits_decision)
    return ReplacedData(
        keeps_as=set_aside_name(name, now),
        history=history_of(copy),
        data_at=stale_data_at(copy) if copy else 0.0,
        is_given_up=copy is not None and is_decided_against(copy),
        stale=stale if keeps_mark else None,
    )
