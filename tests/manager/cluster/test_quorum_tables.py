"""The boundary values of the managers' quorum, and the mutants that they kill."""

import pytest

from common.model.node import ManagerStatus, Reachability, is_down
from manager.cluster import quorum
from manager.cluster.reasons import Code
from tests.support.data_builders import as_manager, down
from tests.support.mutation import Tables
from tests.support.volume_builders import new_node, tracking

TABLES = Tables()


def managers(count, dead=0):
    """m1, m2 and so on; the first ones are dead."""
    return [
        as_manager((down if number <= dead else new_node)(f"m{number}"))
        for number in range(1, count + 1)
    ]


MAJORITIES = {  # managers, and how many are dead; whether they have a quorum, and would after one more loss
    "1 of 1": (1, 0, (True, False)),
    "0 of 1": (1, 1, (False, False)),
    "2 of 2": (2, 0, (True, False)),
    "1 of 2": (2, 1, (False, False)),
    "3 of 3": (3, 0, (True, True)),
    "2 of 3": (3, 1, (True, False)),
    "1 of 3": (3, 2, (False, False)),
    "3 of 4": (4, 1, (True, False)),
    "2 of 4": (4, 2, (False, False)),
    "4 of 5": (5, 1, (True, True)),
    "3 of 5": (5, 2, (True, False)),
}


@TABLES.add(MAJORITIES)
def majority(count, dead):
    members = managers(count, dead)
    return quorum.has_quorum_without(members, is_down), quorum.has_spare_manager(members)


HOLDERS = {  # whether the node with the data can be lost, and why the data could not fail over
    "the only manager": (managers(1), "m1", (False, Code.DATA_ON_ONLY_MANAGER)),
    "a worker of one manager": (managers(1), "n1", (True, None)),
    "a worker, and no manager is known": ([], "n1", (True, None)),
    "one of two managers": (managers(2), "m1", (False, Code.TWO_MANAGERS)),
    "a worker of two managers": (managers(2), "n1", (True, Code.TWO_MANAGERS)),
    "one of three managers": (managers(3), "m1", (True, None)),
    "an outage changes no placement": (managers(3, dead=1), "m3", (True, None)),
}


@TABLES.add(HOLDERS)
def data_on(members, node_id):
    state = tracking(*members)
    reason = quorum.why_no_quorum(state, {node_id})
    return quorum.can_be_lost(state, state.nodes[node_id]), reason and reason.code


LOSSES = {  # why the quorum is lost, and which of the workers n1 to n3 to promote
    "a worker": (managers(3, dead=2), "n1", None),
    "one of three": (managers(3), "m1", None),
    "the one that is dead already": (managers(3, dead=1), "m1", None),
    "the second of three": (managers(3, dead=1), "m2", (Code.MINORITY_LEFT, ())),
    "one of two": (managers(2), "m1", (Code.ONE_MANAGER_LEFT, ("n1",))),
    "the only one, with two workers": (managers(1), "m1", down("n1"), (Code.NO_MANAGER_LEFT, ("n2", "n3"))),
    "the only one, with one worker": (managers(1), "m1", down("n1"), down("n2"), (Code.NO_MANAGER_LEFT, ())),
}  # fmt: skip


@TABLES.add(LOSSES)
def loss_of(members, node_id, *workers):
    statuses = {
        node.id: ManagerStatus(
            reachability=Reachability.UNREACHABLE if is_down(node) else Reachability.REACHABLE
        )
        for node in members
    }
    reason = quorum.why_quorum_is_lost(tracking(*members, *workers), statuses, node_id)
    return reason and (reason.code, reason.arguments)


@pytest.mark.parametrize("row", TABLES.rows, ids=str)
def test_decision(row):
    assert row.result() == row.expected


def test_the_tables_kill_every_mutant():
    assert TABLES.survivors(quorum) == []
