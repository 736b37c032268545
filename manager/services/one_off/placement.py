"""Chooses the node on which a one-off command finds the volumes of its service. Pure."""

from collections.abc import Sequence

from common.errors import ConflictError
from common.model.node import Availability, Node, NodeState, node_name
from common.model.service import Service
from common.model.task import Task, TaskState
from common.services.service_volumes import NamedVolume, mounts_volumes
from common.text.wording import and_more
from manager.services.reachability import nodes_to_avoid
from manager.store.state import State
from manager.volumes.affinity import Affinity, Bond, affinity_of_claim, affinity_without_claim
from manager.volumes.claims import is_missing, pinned_volumes, suits, user_of
from manager.volumes.location import missing_text


def node_with_volumes(state: State, service: Service, model: Task) -> str:
    """The id of the node on which the slot of ``model`` has, or will find, its volumes; "" if any node will do.

    Raises:
        ConflictError: the volumes are being moved, are missing, or are on no usable node.
    """
    if not mounts_volumes(model.spec):
        return ""
    affinities = [_affinity(state, service, model, one) for one in pinned_volumes(service, model)]
    for affinity in affinities:
        if reason := affinity.waits or _why_volume_unavailable(state, affinity):
            raise ConflictError(reason)
    excluded = frozenset[str]().union(*(one.excluded for one in affinities if not one.copies))
    usable = {
        node.id
        for node in state.nodes.values()
        if node.id not in excluded and not _why_unusable(node, model)
    }
    tied = [affinity for affinity in affinities if affinity.copies]
    candidates = usable.intersection(*({copy.node_id for copy in one.copies} for one in tied))
    if tied and not candidates:
        raise ConflictError(_out_of_reach(state, model, tied))
    own = _nodes_of_slot(state, model) & candidates
    if not own and all(affinity.bond is Bond.EXTERNAL for affinity in affinities):
        return ""
    preferred = frozenset[str]().union(*(one.preferred for one in affinities)) & candidates
    # The lowest id, so that concurrent commands create a new volume on the same node.
    able = candidates - nodes_to_avoid(state, (service,)).keys()
    return min(own or preferred or able or candidates, default="")


def _affinity(state: State, service: Service, model: Task, volume: NamedVolume) -> Affinity:
    claimed = state.volumes.claimed(volume.name, user_of(model, volume))
    affinity = claimed and affinity_of_claim(state, service, model, volume, claimed)
    return affinity or affinity_without_claim(state, service, model.spec, volume)


def _why_volume_unavailable(state: State, affinity: Affinity) -> str:
    for copy in affinity.copies:
        if copy.move_id:
            return f"volume {copy.name} is being moved: try again when the move has ended"
        if is_missing(copy):
            return missing_text(state, copy)
    return ""


def _why_unusable(node: Node, model: Task) -> str:
    if node.status.state is not NodeState.READY:
        return f"which is {node.status.state.value}"
    if node.spec.availability is not Availability.ACTIVE:
        return f"whose availability is {node.spec.availability.value}"
    return "" if suits(model.spec, node) else "which the constraints exclude"


def _out_of_reach(state: State, model: Task, affinities: Sequence[Affinity]) -> str:
    places = []
    for affinity in affinities:
        node = state.nodes[affinity.copies[0].node_id]
        where = f"volume {affinity.name} is on node {node_name(node)}"
        if why := _why_unusable(node, model):
            return f"{where}, {why}"
        places.append(where)
    return f"no node has a current copy of all volumes: {and_more(places)}"


def _nodes_of_slot(state: State, model: Task) -> set[str]:
    """Where the slot's tasks are: it may have volumes there that it does not follow."""
    tasks = [one for one in state.tasks_of_service(model.service_id) if one.slot == model.slot]
    live = [task for task in tasks if task.desired_state < TaskState.SHUTDOWN]
    return {task.node_id for task in live or tasks}
