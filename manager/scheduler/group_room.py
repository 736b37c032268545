"""Chooses the nodes for the first volume of a protected stack's group. The others will follow it."""

from collections.abc import Iterable, Sequence

from common.model.service import Service
from common.services.scaling import awake_replicas
from manager.cluster.connectivity import unable_nodes
from manager.cluster.quorum import can_be_lost
from manager.scheduler.filters import all_filters
from manager.scheduler.node_load import NodeLoad
from manager.scheduler.requirements import PLAIN, Requirement, requirement_of_service
from manager.store.indexes import networks_of
from manager.store.state import State
from manager.volumes.groups import suits_all


def nodes_for_group(
    state: State, services: Sequence[Service], loads: Iterable[NodeLoad]
) -> frozenset[str]:
    """Those with room for all, or else those that suit all; and among them those that can fail over, if any can."""
    needs = [requirement_of_service(one) for one in services if awake_replicas(one)]
    unable = unable_nodes(state, (key for service in services for key in networks_of(service)))
    ranks = {
        load.id: (load.id not in unable, _has_room(load, needs), can_be_lost(state, node))
        for load in loads
        if load.is_ready and (node := load.node) is not None and suits_all(services, node)
    }
    best = max(ranks.values(), default=None)
    return frozenset(key for key, rank in ranks.items() if rank == best)


def _has_room(load: NodeLoad, needs: Iterable[Requirement]) -> bool:
    left = load.without(PLAIN, ())
    for need in needs:
        if not all(check.room(left) for check in all_filters(need, {})):
            return False
        left.take(need, left.claim(need, ()))
    return True
