"""The ingress network: created with a cluster, or later for a cluster that is older than overlay networks.

An old cluster gets it once all of its nodes support overlay networks: an old manager cannot read a log with networks,
and an old node gets no task on one. Until then each node publishes only the ports of its own tasks.
"""

from dataclasses import replace

from common.model.network import Network, NetworkSpec
from common.model.node import OVERLAYS, Node, Role, is_down
from manager.store.changes import Change, Create, Update
from manager.store.decision import NewId
from manager.store.state import State

INGRESS_NAME = "ingress"


def ingress_network(network_id: str) -> Network:
    """The ingress network as in Docker: an overlay named ``ingress``, with a subnet from the default pools."""
    return Network(id=network_id, spec=NetworkSpec(name=INGRESS_NAME, ingress=True))


def awaits_ingress(state: State) -> bool:
    """Whether the cluster has not had an ingress network yet. One that the user removed is not created again."""
    cluster = state.cluster()
    return cluster is not None and not cluster.has_had_ingress


def missing_ingress(state: State, new_id: NewId) -> tuple[Change, ...]:
    """The changes that create the first ingress network, once all nodes support it."""
    cluster = state.cluster()
    if cluster is None or cluster.has_had_ingress:
        return ()
    if not all(map(_may_hear_of_networks, state.nodes.values())):
        return ()
    made: Change = Update(object=replace(cluster, has_had_ingress=True))
    is_there = state.ingress_network() or state.network_holding_name(INGRESS_NAME)
    return (made,) if is_there else (Create(object=ingress_network(new_id())), made)


def _may_hear_of_networks(node: Node) -> bool:
    """Whether the node supports networks, or is a worker that is down, which reads nothing and may never return."""
    is_gone = node.spec.role is Role.WORKER and is_down(node)
    return is_gone or OVERLAYS in node.description.engine.plugins
