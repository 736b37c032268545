"""Decides which swarm a command is for, and which saved hosts still belong to it. Pure."""

from collections.abc import Collection, Mapping, Sequence

from cli.swarmctl.cluster.facts import Swarm, Target


def own_managers(
    targets: Sequence[Target], cluster_id: str, saved: Collection[str]
) -> list[Target]:
    """The managers of the swarm that the command may change; any other swarm is left alone.

    That is the saved swarm. Without one, it is the swarm of the first ``--member`` that is a manager, or a swarm of
    one node that an interrupted ``create`` has started on a saved host.
    """
    managers = [target for target in targets if target.facts.membership.cluster_id]
    for target in managers:
        membership = target.facts.membership
        was_started = target.name in saved and membership.node_count == 1
        if not cluster_id and (not target.role or was_started):
            cluster_id = membership.cluster_id
    return [target for target in managers if target.facts.membership.cluster_id == cluster_id]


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
