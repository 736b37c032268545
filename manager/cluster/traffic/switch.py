"""Takes all nodes through the stages of ``TrafficStage``, one at a time. Pure.

A switch is taken back only while no node sends in the new way. So encrypted traffic never becomes plain by a failure.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from common.errors import ConflictError
from common.features import MESH, supports
from common.model.cluster import Cluster
from common.model.node import Node, is_down, node_name
from common.model.traffic import Traffic, TrafficStage
from common.network.data_path import Transport
from common.text.wording import and_more
from manager.cluster.connectivity import ports_text, shown_name
from manager.store.changes import Update
from manager.store.decision import Decision
from manager.store.state import State

STAGE_SECONDS: Final = 40.0
"""How long a stage waits for the nodes, plus ``NODE_SECONDS`` for each: every node tests every other."""
NODE_SECONDS: Final = 0.1
REASONS_MAX: Final = 3


def why_cannot_encrypt(node: Node) -> str:
    """What the node lacks, and the remedy; "" if nothing."""
    if not supports(node, MESH):
        return f"the swarmd of node {shown_name(node)} is too old: upgrade it"
    if not node.description.wireguard_key:
        return f"node {shown_name(node)} has no WireGuard: install wireguard-go there, and restart swarmd"
    return ""


def requested(state: State, traffic: Traffic, now: float, *, encrypts: bool) -> Traffic:
    """Begins a switch, or turns one round.

    Raises:
        ConflictError: it would cut a node off.
    """
    if encrypts == traffic.encrypts:
        return replace(traffic, error="")
    after = replace(traffic, encrypts=encrypts, changed_at=now, error="")
    refusals = (_refusal(node, encrypts=encrypts) for node in _by_name(state))
    if _can_be_taken_back(after) and (reasons := [*filter(None, refusals)]):
        raise ConflictError(_failure(after, reasons))
    return after


def _refusal(node: Node, *, encrypts: bool) -> str:
    name = shown_name(node)
    if not encrypts:
        return (
            f"node {name} is behind NAT, and needs it: remove that node first"
            * node.is_outgoing_only
        )
    if is_down(node):
        return f"node {name} is down, and cannot be tested: start it, or remove it with `swarmctl node rm`"
    return why_cannot_encrypt(node)


def _by_name(state: State) -> list[Node]:
    return sorted(state.nodes.values(), key=node_name)


def _can_be_taken_back(traffic: Traffic) -> bool:
    return traffic.encrypts == (traffic.stage < TrafficStage.SENDING)


def _failure(traffic: Traffic, reasons: list[str]) -> str:
    more = [f"and {len(reasons) - REASONS_MAX} more"] * (len(reasons) > REASONS_MAX)
    what = "encrypt all traffic" if traffic.encrypts else "turn off the encryption of traffic"
    return f"cannot {what}: {'; '.join(reasons[:REASONS_MAX] + more)}"


def awaited(state: State, cluster: Cluster) -> Iterator[str]:
    """Yields what the present stage waits for."""
    traffic = cluster.traffic
    for node in _participants(state, traffic).values():
        if why := why_cannot_encrypt(node):
            yield from [why] * traffic.encrypts
        elif node.description.overlay.stage is not traffic.stage:
            advice = "it is down" if is_down(node) else "see `swarmctl network verify`"
            yield f"node {shown_name(node)} has not confirmed the change: {advice}"
    if _can_be_taken_back(traffic):
        yield from _untested(state, cluster)


def _participants(state: State, traffic: Traffic) -> dict[str, Node]:
    """A node that is down may still send, so encryption waits for it."""
    return {node.id: node for node in _by_name(state) if traffic.encrypts or not is_down(node)}


def _untested(state: State, cluster: Cluster) -> Iterator[str]:
    nodes, encrypts = _participants(state, cluster.traffic), cluster.traffic.encrypts
    transport = Transport.WIREGUARD if encrypts else Transport.VXLAN
    found: list[tuple[Node, set[str]]] = []
    for node in nodes.values():
        paths = (path.partition("/") for path in node.description.overlay.untested)
        if peers := {key for kind, _, key in paths if kind == transport and key in nodes}:
            found.append((node, peers))
    ports = ports_text(cluster, encrypted=encrypts)
    # The node that reaches the fewest is the likeliest cause. Each path is named once.
    named: set[str] = set()
    for node, peers in sorted(found, key=lambda item: -len(item[1])):
        if names := sorted(shown_name(nodes[key]) for key in peers - named):
            named.add(node.id)
            yield f"node {shown_name(node)} does not reach {and_more(names)}: open {ports} between the nodes"


def deadline(state: State, traffic: Traffic, since: float) -> float:
    """When a leader or a client that has watched ``since`` then stops waiting for the present stage."""
    return max(traffic.changed_at, since) + STAGE_SECONDS + NODE_SECONDS * len(state.nodes)


def advance(state: State, cluster: Cluster, since: float, now: float) -> Decision:
    """The next step of a switch. Once it cannot be taken back, no node can keep it from ending."""
    traffic, reasons = cluster.traffic, list(awaited(state, cluster))
    if reasons and now < (until := deadline(state, traffic, since)):
        return Decision(look_again_at=until)
    if (
        not traffic.encrypts
    ):  # A node whose WireGuard fails confirms nothing, and needs the way back most.
        reasons = list(_untested(state, cluster))
    if reasons and _can_be_taken_back(traffic):
        after = replace(traffic, encrypts=not traffic.encrypts, error=_failure(traffic, reasons))
    else:
        after = replace(
            traffic, stage=TrafficStage(traffic.stage + (1 if traffic.encrypts else -1))
        )
    return Decision(
        changes=(Update(object=replace(cluster, traffic=replace(after, changed_at=now))),)
    )
