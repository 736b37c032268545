"""Whether a sleeping service could start. It has no pending task that would show that."""

from collections.abc import Mapping
from itertools import chain

from common.model.node import Availability, Node, is_down
from common.model.service import Service
from common.services.scaling import sleeping_nodes
from manager.orchestrator.tasks import satisfies_placement


def has_node_to_wake_on(service: Service, nodes: Mapping[str, Node], *, without: str = "") -> bool:
    """Whether an active node satisfies its constraints. Those that it ran on usually do, so they come first."""
    former = filter(None, map(nodes.get, sleeping_nodes(service)))
    return any(
        node.id != without
        and node.spec.availability is Availability.ACTIVE
        and not is_down(node)
        and satisfies_placement(service, node)
        for node in chain(former, nodes.values())
    )
