from dataclasses import replace

import pytest

from manager.allocator import node_numbers
from manager.allocator.node_numbers import NodeNumberLoop
from manager.store.changes import Delete
from manager.store.state import State
from manager.store.watch import Changed
from tests.support.builders import NOW, applied, node, numbered_ids, state_of


def look(loop: NodeNumberLoop, state: State, key: str) -> None:
    applied(state, loop.reconcile(state, key, NOW, numbered_ids()).changes)


def numbered(*numbers: int) -> State:
    return state_of([replace(node(f"n{number}"), number=number) for number in numbers])


def test_each_node_gets_the_next_number_once() -> None:
    state = state_of([node("a"), node("b")])
    loop = NodeNumberLoop()
    for key in loop.keys(state):
        look(loop, state, key)
    assert [one.number for one in state.nodes.values()] == [1, 2]
    assert list(NodeNumberLoop().keys(state)) == []


def test_two_decided_before_either_is_stored_get_different_ones() -> None:
    state, loop = state_of([node("a"), node("b")]), NodeNumberLoop()
    decisions = [loop.reconcile(state, key, NOW, numbered_ids()) for key in "ab"]
    assert loop.reconcile(state, "a", NOW, numbered_ids()) == decisions[0]
    loop.keys(state)
    assert loop.reconcile(state, "b", NOW, numbered_ids()) == decisions[1]
    for decision in decisions:
        applied(state, decision.changes)
    assert [one.number for one in state.nodes.values()] == [1, 2]


def test_a_number_that_became_free_is_not_the_next_to_be_given() -> None:
    state = numbered(1, 2, 3)
    loop = NodeNumberLoop()
    loop.keys(state)
    applied(state, [Delete(table="node", id="n2")])
    state.put(state.index + 1, [Changed(None, node("new"))])
    look(loop, state, "new")
    assert state.nodes["new"].number == 4


def test_without_a_number_a_node_waits_until_another_is_gone(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(node_numbers, "NODE_NUMBER_MAX", 2)
    state = numbered(1, 2)
    state.put(state.index + 1, [Changed(None, node("new"))])
    loop = NodeNumberLoop()
    assert list(loop.keys(state)) == ["new"]
    look(loop, state, "new")
    assert "no free node number for node new" in caplog.text
    gone = state.nodes["n1"]
    applied(state, [Delete(table="node", id="n1")])
    assert list(loop.touched(state, Changed(gone, None))) == ["new"]
    look(loop, state, "new")
    assert state.nodes["new"].number == 1
