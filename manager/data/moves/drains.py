"""What a change of a node's availability does to its volumes."""

from dataclasses import replace
from itertools import islice

from common.features import PROTECTION, is_enabled
from common.labels.table import DRAIN_DEADLINE
from common.model.node import EVENTS_KEPT, Availability, Node, NodeSpec, is_down, node_name
from common.model.volume import MoveCause
from common.services.volume_labels import DRAIN_VOLUMES, leaves_volumes
from common.text.wording import and_more
from manager.data.moves.planner import can_use_other_copies, plan
from manager.orchestrator.waking import has_node_to_wake_on
from manager.store.state import State
from manager.volumes.anonymous import departure_warnings
from manager.volumes.claims import is_evacuated
from manager.volumes.groups import groups_on
from manager.volumes.warnings import WARNINGS_MAX, abandonment_warnings

_OF_ONE_DRAIN = (DRAIN_VOLUMES, DRAIN_DEADLINE.name)
"""Labels that are removed when the drain ends."""


def with_spec(node: Node, spec: NodeSpec, now: float, *, abandons: bool = False) -> Node:
    """The node after a user's update.

    Only a drain that starts while the node is down, or one that ``abandons``, gives up its volumes: a node that fails
    during a drain keeps them.
    """
    was_drained = node.spec.availability is Availability.DRAIN
    if spec.availability is not Availability.DRAIN:
        labels = {key: text for key, text in spec.labels.items() if key not in _OF_ONE_DRAIN}
        spec = replace(spec, labels=labels) if was_drained else spec
        return replace(node, spec=spec, has_abandoned_volumes=False, drained_at=0.0)
    gives_up = is_down(node) and (abandons or not was_drained)
    has_abandoned = (node.has_abandoned_volumes or gives_up) and not leaves_volumes(spec.labels)
    since = (node.drained_at or node.updated_at) if was_drained else now
    return replace(node, spec=spec, has_abandoned_volumes=has_abandoned, drained_at=since)


def with_ended_drain(state: State, old: Node, new: Node) -> Node:
    """Remembers the drain that an update ends, for the dashboard."""
    if new.drained_at or not old.drained_at or not is_enabled(state.cluster(), PROTECTION):
        return new
    return replace(new, ended_drains=(*old.ended_drains, old.drained_at)[-EVENTS_KEPT:])


def drain_warnings(state: State, old: Node, new: Node, now: float) -> list[str]:
    """The data that tasks will not take with them, and the services that cannot wake."""
    was_drained = old.spec.availability is Availability.DRAIN
    begins = new.spec.availability is Availability.DRAIN and not was_drained
    anonymous = departure_warnings(state, state.tasks_of_node(new.id)) if begins else []
    sleeping_services = _about_sleeping_services(state, new) if begins else []
    return [*_about_named_volumes(state, old, new, now), *anonymous, *sleeping_services]


def _about_sleeping_services(state: State, node: Node) -> list[str]:
    names = sorted(
        service.spec.name
        for service in state.services_by_sleeping_node.of(node.id)
        if not has_node_to_wake_on(service, state.nodes, without=node.id)
    )
    text = (
        "no other node can run the sleeping service {}: its requests fail until {} is active again"
    )
    return [text.format(and_more(names), node_name(node))] if names else []


def _about_named_volumes(state: State, old: Node, new: Node, now: float) -> list[str]:
    if new.has_abandoned_volumes:
        return [] if old.has_abandoned_volumes else abandonment_warnings(state, new, now)
    if not is_evacuated(new) or is_evacuated(old):
        return []
    spread = (group for group in groups_on(state, new.id) if can_use_other_copies(group))
    found = [
        f"volume {and_more(group.names)} stays on {node_name(new)}: "
        f"{and_more([one.spec.name for one in group.services])} will use the copies of other nodes"
        for group in islice(spread, WARNINGS_MAX)
        if plan(state, group, MoveCause.DRAIN, now).leaves_data
    ]
    if unchecked := [name for group in spread for name in group.names]:
        found.append(f"volume {and_more(unchecked)} may stay on {node_name(new)} too")
    return found
