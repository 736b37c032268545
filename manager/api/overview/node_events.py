"""The lost hosts, ended drains, failovers and recoveries of the dashboard's activity list. Pure."""

import heapq
from collections.abc import Iterator
from typing import Final

from common.model.engine_json import shown_time
from common.model.node import Node, is_down, node_name
from common.model.recovery import RecoveredGroup, Recovery
from common.text.spans import exact_span
from common.text.wording import and_more, named
from manager.api.overview.records import Json
from manager.store.filtered import FilteredState
from manager.store.state import State
from manager.volumes.claims import name_of_node

EVENTS_MAX: Final = 32


def node_events(state: State) -> list[Json]:
    """The latest ones. Of a node that was removed, only the records of its recoveries are left."""
    # A view of the state does not hide the recoveries of other stacks.
    recoveries = [] if isinstance(state, FilteredState) else list(state.recoveries.values())
    events = [event for node in state.nodes.values() for event in _of_node(state, node)]
    lost = {event["Node"] for event in events if event["Kind"] == "lost"}
    for one in recoveries:
        if one.node_id not in lost:
            lost.add(one.node_id)
            at = _lost_at(state, one.node_id, one.created_at)
            events.append(_event(one.node_id, one.node_name, "lost", min(at, one.created_at)))
        events += _switches(state, one)
    return heapq.nlargest(EVENTS_MAX, events, lambda one: one["At"])


def _of_node(state: State, node: Node) -> Iterator[Json]:
    """A drain that has not ended is in the node's own record."""
    returned = [*node.losses]
    if is_down(node):
        at = returned.pop() if returned else _lost_at(state, node.id, node.updated_at)
        yield _event(node.id, node_name(node), "lost", at)
    for at in returned:
        yield _event(node.id, node_name(node), "lost", at, "it came back afterwards")
    for at in node.ended_drains:
        yield _event(node.id, node_name(node), "drain", at, "the drain has ended")


def _lost_at(state: State, node_id: str, otherwise: float) -> float:
    """For a loss that its node has not recorded. Copies that an earlier loss has set aside have older times."""
    return max((one.lost_at for one in state.volumes.on_node(node_id)), default=0.0) or otherwise


def _switches(state: State, recovery: Recovery) -> Iterator[Json]:
    for group in (one for one in recovery.groups if one.switched_at):
        kind = "failover" if group.failover else "recovery"
        detail = _detail(state, group)
        yield _event(recovery.node_id, recovery.node_name, kind, group.switched_at, detail)
    for group in recovery.returned:
        detail = f"the failover of {named('volume', group.names)} was cancelled, losing no writes"
        yield _event(recovery.node_id, recovery.node_name, "recovery", group.returned_at, detail)


def _detail(state: State, group: RecoveredGroup) -> str:
    services = and_more(sorted({user.service for one in group.volumes for user in one.users}))
    volumes = named("volume", group.names)
    text = (
        f"{volumes} of {services} went to {name_of_node(state, group.target_id) or 'other nodes'}"
    )
    if group.failover is None:
        return text
    seconds = group.failover.loss_seconds
    return f"{text}, losing {f'at most {exact_span(seconds)} of' if seconds else 'no'} writes"


def _event(node_id: str, name: str, kind: str, at: float, detail: str = "") -> Json:
    return {"Node": node_id, "Name": name, "Kind": kind, "At": shown_time(at), "Detail": detail}
