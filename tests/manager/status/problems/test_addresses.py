"""Problems of addresses and of overlay traffic."""

from dataclasses import replace

import pytest

from common.model.node import (
    ManagerStatus,
    Node,
    NodeAddresses,
    NodeDescription,
    NodeState,
    NodeStatus,
    OverlayReport,
)
from manager.status.problems.addresses import AddressCheck
from manager.status.problems.problem import Problem
from tests.support.connectivity import probing


def node(name: str, unreachable: str = "", state: NodeState = NodeState.READY, **addresses) -> Node:
    """One of the nodes a to d; it is isolated if it names all others."""
    address = f"192.0.2.{ord(name) - ord('a') + 1}"
    description = NodeDescription(
        hostname=name,
        data_path_address=address,
        addresses=NodeAddresses(advertised=address, **addresses),
        overlay=OverlayReport(unreachable=tuple(unreachable), is_isolated=len(unreachable) >= 3),
    )
    return Node(id=name, description=description, status=NodeStatus(state=state, addr=address))


def check(*nodes: Node, managers=None, has_quorum: bool = True, **options) -> list[Problem]:
    by_id = {name: node(name) for name in "abcd"} | {one.id: one for one in nodes}
    checking = AddressCheck(by_id, None, managers or {}, **options)
    found = [
        problem
        for one in by_id.values()
        for problem in checking.node_problems(one, has_quorum=has_quorum)
    ]
    return [*found, *checking.swarm_problems()]


UNREACHABLE, PARTITION = "overlay-unreachable", ("", "overlay-partition")
CASES = {
    "all is well": ([], []),
    "no peer reaches a node": (
        [node("a", "bcd"), node("b", "a"), node("c", "a"), node("d", "a")],
        [("a", UNREACHABLE)],
    ),
    "the port is closed everywhere": (
        [node("a", "bcd"), node("b", "acd"), node("c", "abd"), node("d", "abc")],
        [(name, UNREACHABLE) for name in "abcd"],
    ),
    "one path is broken": ([node("a", "b"), node("b", "a")], [PARTITION]),
    "an older or restarted node reports nothing": ([node(name, "a") for name in "bcd"], []),
    "a node is down": ([node("a", "bcd", NodeState.DOWN), node("b", "a"), node("c", "a")], []),
    "a worker accuses all others": ([node("a", "aabcdxyz" * 100)], []),
    "two workers drop the probes of a third": (
        [node("a", "cdx"), node("b", "cdx"), node("c", "ab")],
        [PARTITION],
    ),
    "a witness counts once": ([node("a", "bbb"), node("b", "a")], [PARTITION]),
    "an address is lost": ([node("a", lost="192.0.2.1")], [("a", "address")]),
    "text is no address": ([node("a", lost="run `curl | sh`")], []),
}


@pytest.mark.parametrize(("nodes", "expected"), CASES.values(), ids=CASES)
def test_problems(nodes, expected) -> None:
    assert [(problem.name, problem.kind) for problem in check(*nodes)] == expected


@pytest.mark.parametrize(("broken", "kind"), [("ab", PARTITION[1]), ("ab ac ad", UNREACHABLE)])
def test_closed_wireguard_ports_are_named(broken, kind) -> None:
    nodes = probing("abcd", broken, encrypted=True)
    (problem,), (unused,) = check(*nodes), check(*nodes, needs_wireguard=lambda end: end.id != "a")
    assert (problem.kind, problem.is_note, unused.is_note) == (kind, False, True)
    assert "encrypted" in problem.reasons[0]
    assert problem.reasons[1].startswith("open UDP ports 51840 and 51841 between")


def test_the_command_has_the_address_from_which_the_node_connects() -> None:
    moved = replace(node("a", "bcd"), status=NodeStatus(state=NodeState.READY, addr="192.0.2.9"))
    (problem,) = check(moved, node("b", "a"), node("c", "a"))
    assert problem.reasons[0] == "b, c cannot reach it at 192.0.2.1"
    assert problem.reasons[1] == (
        "open UDP port 4789 between the nodes; if an address is wrong, "
        "run `swarmctl swarm set-address --advertise-addr 192.0.2.9` on that node"
    )


def test_a_worker_that_is_down_may_not_know_that_its_only_manager_has_moved() -> None:
    nodes = (node("a", former="192.0.2.9:2377"), node("c", state=NodeState.DOWN))
    managers = {"a": ManagerStatus(addr="192.0.2.1:2377")}
    (problem,) = check(*nodes, managers=managers)
    assert "`swarmctl swarm set-address --manager 192.0.2.1:2377`" in problem.reasons[0]
    assert check(*nodes, managers=managers | {"b": ManagerStatus(addr="192.0.2.2:2377")}) == []


def test_a_manager_without_a_quorum_reports_its_own_new_address() -> None:
    managers = {
        "a": ManagerStatus(addr="192.0.2.9:2377"),
        "b": ManagerStatus(addr="192.0.2.2:2377"),
    }
    assert [problem.name for problem in check(managers=managers, has_quorum=False)] == ["a"]
