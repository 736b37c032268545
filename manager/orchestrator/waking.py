"""Whether a sleeping service could start. It has no pending task that would show that."""

from itertools import chain

from common.model.node import Availability, NodeState
from common.model.service import Service
from common.services.scaling import sleeping_nodes
from manager.orchestrator.tasks import satisfies_placement
from manager.store.state import State


def has_node_to_wake_on(state: State, service: Service, *, without: str = "") -> bool:
    """Whether an active node satisfies its constraints. Those that it ran on usually do, so they come first."""
    nodes = chain(filter(None, map(state.nodes.get, sleeping_nodes(service))), state.nodes.values())
    return any(
        node.id != without
        and node.spec.availability is Availability.ACTIVE
        and node.status.state is not NodeState.DOWN
        and satisfies_placement(service, node)
        for node in nodes
    )
