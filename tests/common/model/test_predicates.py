"""Whether a node is down, and whether a task serves."""

from dataclasses import replace

import pytest

from common.model.node import NodeState, is_down, is_down_or_disconnected, is_down_or_removed
from common.model.task import TaskState, is_known_to_run, is_serving, keeps_running
from tests.support.builders import node, task

NODES = {  # is_down, is_down_or_removed, is_down_or_disconnected
    NodeState.READY: (False, False, False),
    NodeState.UNKNOWN: (False, False, False),
    NodeState.DISCONNECTED: (False, False, True),
    NodeState.DOWN: (True, True, True),
}


@pytest.mark.parametrize("state", NodeState)
def test_a_node_is_down_by_its_state(state):
    one = node(state=state)
    assert (is_down(one), is_down_or_removed(one), is_down_or_disconnected(one)) == NODES[state]


def test_a_removed_node_is_not_down():
    assert (is_down(None), is_down_or_removed(None)) == (False, True)


UNHEALTHY = replace(task(), status=replace(task().status, err="unhealthy container"))
TASKS = {  # is_serving, is_known_to_run, keeps_running
    "runs": (task(), NodeState.READY, (True, True, True)),
    "runs after a leader change": (task(), NodeState.UNKNOWN, (True, True, True)),
    "runs while its node reconnects": (task(), NodeState.DISCONNECTED, (True, True, True)),
    "is on a node that is down": (task(), NodeState.DOWN, (False, False, True)),
    "is on a node that was removed": (task(), None, (False, False, True)),
    "is unhealthy": (UNHEALTHY, NodeState.READY, (False, True, True)),
    "is to stop": (task(desired=TaskState.SHUTDOWN), NodeState.READY, (False, True, False)),
    "is to be removed": (task(desired=TaskState.REMOVE), NodeState.READY, (False, True, False)),
    "is not to run yet": (task(desired=TaskState.READY), NodeState.READY, (False, True, False)),
}
TASKS |= {
    f"is {state.name}": (task(state=state), NodeState.READY, (False, False, False))
    for state in TaskState
    if state is not TaskState.RUNNING
}


@pytest.mark.parametrize("case", TASKS)
def test_a_task_that(case):
    one, state, expected = TASKS[case]
    nodes = {} if state is None else {one.node_id: node(state=state)}
    assert (is_serving(one, nodes), is_known_to_run(one, nodes), keeps_running(one)) == expected
