"""Decides which swarm a command is for, and which saved hosts still belong to it. Pure."""

from collections.abc import Collection, Mapping, Sequence

from cli.swarmctl.cluster.checks import Problem
from cli.swarmctl.cluster.facts import WORKER, Swarm, Target


def trusted_managers(
    targets: Sequence[Target], cluster_id: str, saved: Collection[str], named: Collection[str]
) -> list[Target]:
    """The hosts to ask for the swarm that the command may change; any other swarm is left alone.

    That is the saved swarm. Without one, it is the swarm of the first ``--member`` that is a manager, or a swarm of
    one node that an interrupted ``create`` has started on a saved host.

    A compromised worker could pose as a manager. So only the ``saved`` managers are asked, or if none of them is a
    manager now, those that are ``named`` on the command line.
    """
    claimants = [
        target for target in targets if target.facts.membership.cluster_id and target.role != WORKER
    ]
    for target in claimants:
        membership = target.facts.membership
        is_member = target.name in named and not target.role
        was_started = target.name in saved and membership.node_count == 1
        if not cluster_id and (is_member or was_started):
            cluster_id = membership.cluster_id
    own = [target for target in claimants if target.facts.membership.cluster_id == cluster_id]
    return [target for target in own if target.name in saved] or [
        target for target in own if target.name in named
    ]


def no_manager_problem(targets: Sequence[Target], cluster_id: str, saved: Sequence[str]) -> Problem:
    """What to do if no host is trusted as a manager."""
    text = f"no saved manager ({', '.join(saved)}) responds as one" if saved else "found no manager"
    claimants = [
        target.name
        for target in targets
        if cluster_id and target.facts.membership.cluster_id == cluster_id
    ]
    if not claimants:
        return Problem("swarm", f"{text}: name a manager with --member of cluster add or upgrade")
    return Problem(
        "swarm",
        f"{text}. These hosts report that they are managers: {', '.join(claimants)}\n"
        f"If that is expected, run cluster add or upgrade with --member {claimants[0]}",
    )


def unconfirmed_managers(
    saved: Mapping[str, str], targets: Sequence[Target], swarm: Swarm, named: Collection[str]
) -> list[Problem]:
    """The saved hosts that report the node ID of a manager, but were saved with another one."""
    return [
        Problem(
            target.name,
            f"reports that it is the manager {node.hostname}, but was saved as another node: "
            f"if that is expected, confirm it with --member {target.name}",
        )
        for target in targets
        if (node := swarm.nodes.get(target.node_id))
        and node.manager_address
        and target.name not in named
        and saved.get(target.name) != node.id
    ]


def manager_hosts(hosts: Mapping[str, str], swarm: Swarm) -> list[str]:
    """The ssh destinations whose nodes are managers."""
    nodes = ((name, swarm.nodes.get(node_id)) for name, node_id in hosts.items())
    return [name for name, node in nodes if node is not None and node.manager_address]


def current_hosts(
    saved: Mapping[str, str], targets: Sequence[Target], swarm: Swarm
) -> dict[str, str]:
    """Node IDs by ssh destination, one destination for each node. What a host reports overrides what was saved."""
    inspected = {target.name: target.node_id for target in targets}
    unreached = {name: node_id for name, node_id in saved.items() if name not in inspected}
    names: dict[str, str] = {}
    for name, node_id in (inspected | unreached).items():
        if node_id in swarm.nodes:
            names.setdefault(node_id, name)
    return {name: node_id for node_id, name in names.items()}
