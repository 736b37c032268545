"""The order of an upgrade, and when a node may be restarted. Pure."""

from collections.abc import Collection, Iterator

from cli.swarmctl.cluster.checks import Problem
from cli.swarmctl.cluster.facts import MANAGER, Node, Swarm


def upgrade_order(swarm: Swarm, outdated: Collection[str]) -> list[Node]:
    """The nodes with these IDs: first the other managers, then the workers, and the leader last."""
    nodes = (node for node in swarm.nodes.values() if node.id in outdated)
    return sorted(
        nodes, key=lambda node: (node.is_leader, node.role != MANAGER, node.hostname, node.id)
    )


def node_problem(node: Node) -> str:
    """Why a node is not fully in service; empty if it is."""
    if not node.is_ready:
        return "the node is not Ready"
    if (node.role == MANAGER) != bool(node.manager_address):
        return "its promotion or demotion has not finished"
    if node.manager_address and not node.is_reachable:
        return "the manager is unreachable"
    return ""


def is_needed_for_quorum(swarm: Swarm, node: Node) -> bool:
    """Whether it is the only manager, or one of two."""
    count = sum(bool(other.manager_address) for other in swarm.nodes.values())
    return bool(node.manager_address) and count - 1 <= count // 2


def restart_problems(swarm: Swarm, outdated: Collection[str]) -> Iterator[Problem]:
    """Why none of these nodes may be restarted now.

    Every node must be in service, and the quorum must survive a manager that does not come back. A single manager is
    the exception, because there is no other way to upgrade it.
    """
    for node in swarm.nodes.values():
        if problem := node_problem(node):
            # By ID: a host that has rejoined is listed twice under its name.
            steps = ("demote", "rm") if node.role == MANAGER else ("rm",)
            removal = " and ".join(f"swarmctl node {step} {node.id}" for step in steps)
            yield Problem(node.hostname, f"{problem}: bring it back, or remove it with {removal}")
    managers = [node for node in swarm.nodes.values() if node.manager_address]
    if not any(node.is_leader for node in managers):
        yield Problem("swarm", "it has no leader")
    if managers[1:] and any(
        node.id in outdated and is_needed_for_quorum(swarm, node) for node in managers
    ):
        yield Problem(
            "swarm",
            "restarting one of two managers loses the quorum: add or promote a third one, or demote one",
        )
