"""Problems call a node what every other message calls it."""

from dataclasses import replace

from common.model.node import NodeSpec, NodeState
from manager.status.problems.nodes import node_problems
from tests.support.builders import node


def test_the_name_in_the_spec_takes_precedence_over_the_hostname() -> None:
    renamed = replace(node("w1", state=NodeState.DOWN), spec=NodeSpec(name="storage"))
    assert [problem.name for problem in node_problems(renamed, (), {})] == ["storage"]
