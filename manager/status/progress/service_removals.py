"""The status of the removal of a service. It has succeeded when the standbys have the service's last writes."""

from typing import Final

from common.model.node import Node
from common.model.standby import Standby
from common.operation import OperationState, Status
from manager.status.progress.kind import OperationKind, Query
from manager.status.progress.last_syncs import after_last_syncs, removed_writers
from manager.store.state import State


def status(state: State, query: Query, now: float) -> Status:
    """``query.id`` is the name that the service had."""
    found = Status("service-removal", query.id, OperationState.SUCCEEDED)
    is_about = query.id.__eq__
    standbys = (standby for _, standby in removed_writers(state, is_about))
    return after_last_syncs(state, found, standbys, query.since, now, is_about)


KIND: Final = OperationKind(status=status, reads=(Node, Standby), allows_deploy_role=True)
