"""The status of a root CA rotation. It has succeeded when every node uses and trusts only the new root."""

import hashlib
from typing import Final

from common.errors import NotFoundError
from common.model.cluster import Cluster
from common.model.node import Node, is_down, node_name
from common.operation import OperationState, Row, Status
from common.text.wording import and_more
from manager.cluster.node_ca.root_rotation import nodes_behind
from manager.status.progress.kind import OperationKind, Query
from manager.store.state import State


def rotation_status(state: State, query: Query, _now: float) -> Status:
    """The latest rotation of the swarm with the id ``query.id``."""
    cluster = state.clusters.get(query.id)
    if cluster is None:
        raise NotFoundError(f"swarm {query.id[:100]} not found")
    root, nodes = cluster.root_ca, state.nodes.values()
    behind = nodes_behind(root, nodes)
    trusted = root.certificate.decode()
    trusting_old = [node for node in nodes if root.rotation or _trust_root(node) != trusted]
    rows = (
        Row("desired root digest", f"sha256:{hashlib.sha256(root.certificate).hexdigest()}"),
        _count("rotated TLS certificates", len(nodes) - len(behind), len(nodes)),
        _count("rotated CA certificates", len(nodes) - len(trusting_old), len(nodes)),
    )
    if root.rotation is None and not behind and not trusting_old:
        return Status("ca-rotation", cluster.id, OperationState.SUCCEEDED, rows=rows)
    awaited = behind if root.rotation else [*behind, *trusting_old]
    down = sorted({node_name(node) for node in awaited if is_down(node)})
    waits_for = f"{and_more(down)} (down) to reconnect, or to be removed with `swarmctl node rm`"
    return Status(
        "ca-rotation",
        cluster.id,
        OperationState.RUNNING,
        waits_for=(waits_for,) if down else (),
        rows=rows,
    )


def _trust_root(node: Node) -> str:
    tls_info = node.description.tls_info
    return "" if tls_info is None else tls_info.trust_root


def _count(name: str, done: int, total: int) -> Row:
    state = OperationState.SUCCEEDED if done == total else OperationState.RUNNING
    return Row(name, f"{done}/{total} nodes", state, done, total)


KIND: Final = OperationKind(status=rotation_status, reads=(Cluster, Node), allows_deploy_role=False)
