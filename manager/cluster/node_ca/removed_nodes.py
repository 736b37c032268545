"""The list of removed nodes, which are refused until their certificates have expired. Pure."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from common.model.cluster import Cluster
from common.services.task_output import bounded_line
from manager.store.changes import Change, Delete, Update

REMOVED_NODES_MAX: Final = 2048
"""The most removed nodes in the list. Beyond that, those whose certificates expire first are dropped."""
NAMES_MAX: Final = 64
NAME_BYTES_MAX: Final = 64
MARGIN_SECONDS: Final = 3600.0
"""The time after the expiry of its certificate for which a removed node stays listed: clocks differ."""


def with_removed_node(cluster: Cluster, node_id: str, now: float, name: str = "") -> Cluster:
    """Adds a removed node to the cluster, and drops those whose certificates have expired.

    The change must be in the entry that removes the node.
    """
    until = now + longest_life(cluster) + MARGIN_SECONDS
    removed = _bounded({**cluster.removed_nodes, node_id: until}, now)
    names = {**cluster.removed_node_names, node_id: bounded_line(name, NAME_BYTES_MAX)}
    named = [one for one in removed if names.get(one)][-NAMES_MAX:]
    return replace(
        cluster, removed_nodes=removed, removed_node_names={one: names[one] for one in named}
    )


def removal(
    cluster: Cluster | None, node_id: str, now: float, *, basis: int = 0, name: str = ""
) -> list[Change]:
    """The changes that remove a node at version ``basis`` (0: any) and refuse its certificate from then on."""
    gone: list[Change] = [Delete(table="node", id=node_id, basis=basis)]
    if cluster is not None:
        gone.append(Update(object=with_removed_node(cluster, node_id, now, name)))
    return gone


def is_removed(cluster: Cluster | None, node_id: str) -> bool:
    """Whether that node was removed and may still have a valid certificate."""
    return cluster is not None and node_id in cluster.removed_nodes


def removed_name(cluster: Cluster | None, node_id: str) -> str:
    """What users called a removed node; its id if that is no longer known."""
    return cluster.removed_node_names.get(node_id, node_id) if cluster is not None else node_id


def longest_life(cluster: Cluster) -> float:
    """The longest validity of any certificate issued so far, in seconds."""
    return max(cluster.longest_cert_seconds, cluster.spec.ca_config.node_cert_expiry_seconds)


def _bounded(removed: Mapping[str, float], now: float) -> dict[str, float]:
    latest = sorted(
        ((until, node_id) for node_id, until in removed.items() if until > now), reverse=True
    )
    return {node_id: until for until, node_id in sorted(latest[:REMOVED_NODES_MAX])}
