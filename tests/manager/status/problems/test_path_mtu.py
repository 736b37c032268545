"""The note about narrow paths."""

import pytest

from common.model.node import Node, NodeDescription, NodeState, NodeStatus, OverlayReport
from manager.status.problems.path_mtu import narrow_path_notes


def node(name: str, peer: str = "", mtu: int = 0, state: NodeState = NodeState.READY) -> Node:
    report = OverlayReport(narrow_peer=peer, narrow_mtu=mtu)
    description = NodeDescription(hostname=name, overlay=report)
    return Node(id=name, description=description, status=NodeStatus(state=state))


CASES = {
    "a pair is named once, the narrowest first": (
        [node("a", "b", 1400), node("b", "a", 1400), node("c", "b", 1280)],
        [
            "large UDP datagrams can be lost between b and c (MTU 1280), a and b (MTU 1400); TCP adapts"
        ],
    ),
    "healthy": ([node("a"), node("b")], []),
    "the peer is down": ([node("a", "b", 1400), node("b", state=NodeState.DOWN)], []),
    "no such peer": ([node("a", "\x1b", 1400), node("b", "b", 1400)], []),
    "impossible values": ([node("a", "b", -1), node("b", "a", 10**18)], []),
}


@pytest.mark.parametrize(("nodes", "expected"), CASES.values(), ids=CASES)
def test_narrow_paths_are_only_a_note(nodes: list[Node], expected: list[str]) -> None:
    notes = narrow_path_notes({item.id: item for item in nodes}, None)
    assert [(note.reasons[0], note.is_note) for note in notes] == [
        (text, True) for text in expected
    ]
