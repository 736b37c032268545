"""Groups nodes into sites by the distances that they report. Pure.

A node joins a site if it and the site's anchor report each other as near, and leaves it if either reports the other as
far. So the report of a node that is no anchor affects only that node. Without reports, nothing changes.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from common.features import MESH, supports
from common.model.cluster import traffic_of
from common.model.node import DISTANCES_MAX, Node, Role, is_down
from manager.store.state import State


def regrouped(state: State) -> Iterator[Node]:
    """Yields the nodes that get another site, or begin or cease to be an anchor."""
    is_on = traffic_of(state.cluster()).prefers_nearby
    sites, anchors = _group(state.nodes) if is_on else ({}, set())
    for node in sorted(state.nodes.values(), key=lambda node: node.id not in anchors):
        site, is_anchor = sites.get(node.id, 0), node.id in anchors
        if (site, is_anchor) != (node.site, node.is_anchor):
            yield replace(node, site=site, is_anchor=is_anchor)


def _group(nodes: Mapping[str, Node]) -> tuple[dict[str, int], set[str]]:
    sites = {node.id: node.site for node in nodes.values()}
    live = [node for node in nodes.values() if supports(node, MESH) and not is_down(node)]
    live.sort(key=lambda node: (node.spec.role is Role.WORKER, not node.is_anchor, node.number))
    anchors = {node.site: node for node in reversed(live) if node.site}
    if not (anchors or any(map(_far_from, live))):
        return sites, set()
    for node in live:
        if (anchor := anchors.get(node.site)) and anchor is not node and _are_far(node, anchor):
            sites[node.id] = 0
        # Nodes move only to older sites, so two sites that have become near merge in one direction.
        near = [site for site, other in anchors.items() if _are_near(node, other)]
        site = min(filter(None, (sites[node.id], *near)), default=0)
        if anchor is node and site != node.site:
            del anchors[node.site]
        if not site and all(other.id in _far_from(node) for other in anchors.values()):
            site = max(sites.values()) + 1
            anchors[site] = node
        sites[node.id] = site
    return sites, {node.id for node in anchors.values()}


def _far_from(node: Node) -> tuple[str, ...]:
    return node.description.overlay.distances.far[: DISTANCES_MAX - 1]


def _are_far(node: Node, other: Node) -> bool:
    return other.id in _far_from(node) or node.id in _far_from(other)


def _are_near(node: Node, other: Node) -> bool:
    own, theirs = (end.description.overlay.distances.near[:DISTANCES_MAX] for end in (node, other))
    return other.id in own and node.id in theirs and not _are_far(node, other)
