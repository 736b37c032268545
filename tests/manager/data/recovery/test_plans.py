"""What the plan of a recovery tells the user."""

from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.model.node import NodeState
from common.model.volume import Staleness, StaleReason
from manager.data.recovery.plan import Wanted, plan
from tests.manager.volumes.test_data_inventory import EMPTY, FIRST, backup
from tests.support.volume_builders import DB, copy, mounting, new_node, tracking

LOST = new_node("n1", state=NodeState.DOWN), copy("n1", DB, history=FIRST), backup(10, FIRST)
REPLACED = Staleness(reason=StaleReason.REPLACED, since=5.0, successor="n1")


@pytest.mark.parametrize(("stale", "kind"), [(None, "unused"), (REPLACED, "stale")])
def test_it_names_the_data_that_is_set_aside(stale, kind):
    target = new_node("n2", has_restic=True)
    state = tracking(*LOST, mounting("data"), target, copy("n2", history=EMPTY, stale=stale))
    assert plan(state, Wanted(node_id="n1"), {}).warnings == (
        f"the {kind} copy of volume data on n2 will be kept under another name",
    )


def test_nodes_that_the_constraints_exclude_do_not_hide_why_a_suitable_one_is_refused():
    full = new_node("w1")
    full = replace(full, description=replace(full.description, disk_fault="almost full"))
    state = tracking(*LOST, mounting("data", constraints=("node.id==w1",)), new_node("n4"), full)
    with pytest.raises(ConflictError, match="on any node: w1: almost full; n2: the constraints"):
        plan(state, Wanted(node_id="n1"), {})
