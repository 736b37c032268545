"""The status of a switch of the encryption. It has succeeded when every node has confirmed the last stage."""

from itertools import islice
from typing import Final

from common.errors import NotFoundError
from common.model.cluster import Cluster
from common.model.node import Node
from common.model.traffic import TrafficStage
from common.operation import OperationState, Row, Status
from manager.cluster.traffic import switch
from manager.status.progress.kind import OperationKind, Query
from manager.store.state import State

_STEPS: Final = {
    "on": {
        TrafficStage.PLAIN: "starting",
        TrafficStage.TESTING: "testing WireGuard between all nodes",
        TrafficStage.ACCEPTING: "accepting encrypted traffic",
        TrafficStage.SENDING: "sending encrypted traffic",
        TrafficStage.ENCRYPTED: "refusing plain traffic",
    },
    "off": {
        TrafficStage.ENCRYPTED: "starting",
        TrafficStage.SENDING: "testing plain VXLAN between all nodes",
        TrafficStage.ACCEPTING: "sending plain traffic",
        TrafficStage.TESTING: "cleaning up",
        TrafficStage.PLAIN: "cleaning up",
    },
}


def encryption_status(state: State, query: Query, now: float) -> Status:
    """``query.id`` is the direction: ``on`` or ``off``."""
    if (cluster := state.cluster()) is None or query.id not in _STEPS:
        raise NotFoundError(f"operation {query.id[:100]} not found", hint="use on or off")
    traffic, status = cluster.traffic, Status("encryption", query.id, OperationState.RUNNING)
    if traffic.encrypts != (query.id == "on"):
        outcome = OperationState.FAILED if traffic.error else OperationState.SUPERSEDED
        return status._replace(
            state=outcome, reason=traffic.error or "another command has taken the change back"
        )
    awaited = "; ".join(islice(switch.awaited(state, cluster), switch.REASONS_MAX))
    deadline = switch.deadline(state, traffic, query.since)
    if traffic.is_switching or (awaited and now < deadline):
        row = Row("encryption", _STEPS[query.id][traffic.stage])
        return status._replace(rows=(row,), look_again_at=deadline if now < deadline else None)
    if awaited:
        return status._replace(
            state=OperationState.FAILED, reason=f"the encryption is {query.id}, but {awaited}"
        )
    row = Row("encryption", query.id, OperationState.SUCCEEDED)
    return status._replace(state=OperationState.SUCCEEDED, rows=(row,))


KIND: Final = OperationKind(
    status=encryption_status, reads=(Cluster, Node), allows_deploy_role=False
)
