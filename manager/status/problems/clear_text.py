"""Overlay traffic that is not encrypted although it should be."""

from collections.abc import Iterator

from common.model.node import Node, NodeState
from common.model.traffic import TrafficStage
from manager.cluster.connectivity import shown_name
from manager.cluster.reasons import swarmctl
from manager.cluster.traffic import switch
from manager.cluster.traffic.exposure import REMEDY, exposure, has_clear_text
from manager.status.problems.problem import (
    ObjectType,
    Problem,
    Severity,
    listed,
    natural,
    node_problem,
)
from manager.store.filtered import unfiltered
from manager.store.state import State


def clear_text_problems(state: State, now: float) -> Iterator[Problem]:
    """A note if nodes are exposed, and a problem for each node that does not follow the swarm's encryption."""
    if (cluster := state.cluster()) is None:
        return
    traffic = cluster.traffic
    nodes = [node for node in state.nodes.values() if node.status.state is NodeState.READY]
    if traffic.stage is TrafficStage.ENCRYPTED:
        for node in nodes:
            # A node that has just started reports no stage yet.
            since = max(traffic.changed_at, node.updated_at)
            is_late = (
                node.description.overlay.stage is not traffic.stage
                and now > since + switch.STAGE_SECONDS
            )
            if (
                why := switch.why_cannot_encrypt(node)
                or "it has not confirmed that it refuses plain traffic" * is_late
            ):
                yield node_problem(
                    node, "encryption", "not encrypting", why, command=swarmctl("network verify")
                )
        return
    exposed = [f"{shown_name(node)} {text}" for node in nodes if (text := _exposure(node))]
    if exposed and len(state.nodes) > 1 and has_clear_text(unfiltered(state)):
        names = listed(sorted(exposed, key=natural), len(exposed))
        yield Problem(
            type=ObjectType.SWARM,
            id=cluster.id,
            name="networks",
            kind="clear-text",
            state="not encrypted",
            severity=Severity.WARNING,
            command=REMEDY,
            reasons=(
                f"requests and queries between nodes are not encrypted, and may cross the internet: {names}",
                *filter(None, [traffic.error]),
            ),
            is_note=True,
        )


def _exposure(node: Node) -> str:
    description = node.description
    return exposure(
        observed=node.status.addr,
        advertised=description.addresses.advertised,
        data_path=description.data_path_address,
        own=description.source_addresses,
    )
