"""The problem of a node that has moved damaged files to its quarantine (``common.system.quarantine``)."""

from collections.abc import Iterator

from common.model.node import Node, NodeState
from manager.cluster.reasons import swarmctl
from manager.status.problems.problem import Problem, node_problem


def damage_problems(node: Node) -> Iterator[Problem]:
    """A warning only: a service that has lost tasks or data by it has a problem of its own."""
    if node.status.state is NodeState.READY and node.description.damage:
        command = swarmctl("node ps", node.id)
        yield node_problem(
            node, "damaged-files", "damaged files", node.description.damage, command=command
        )
