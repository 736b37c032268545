"""The problem of a node with damaged files."""

import pytest

from common.model.node import Node, NodeDescription, NodeState, NodeStatus
from manager.status.problems.damage import damage_problems


@pytest.mark.parametrize(
    ("state", "damage", "expected"),
    [
        (NodeState.READY, "a layer was damaged", [("damaged-files", ("a layer was damaged",))]),
        (NodeState.READY, "", []),
        (NodeState.DOWN, "a layer was damaged", []),
    ],
)
def test_a_ready_node_reports_its_damage(state: NodeState, damage: str, expected: object) -> None:
    node = Node(id="n1", description=NodeDescription(damage=damage), status=NodeStatus(state=state))

    assert [(one.kind, one.reasons) for one in damage_problems(node)] == expected
