"""Whether a group of volumes can leave its node, and whether another node can take it with its tasks."""

from collections.abc import Collection, Iterator
from dataclasses import replace

from common.features import VOLUMES, supports
from common.host_ports import ports_at_of
from common.model.node import Availability, Node, NodeState, node_name
from common.model.service import Replicated, Service
from common.model.task import TaskState
from common.model.volume import StaleReason, VolumeMove
from manager.scheduler.filters import all_filters
from manager.scheduler.node_load import NodeLoad
from manager.scheduler.requirements import Requirement, requirement_from
from manager.store.state import State
from manager.volumes.claims import (
    CLAIMS_PER_TASK_MAX,
    has_data,
    has_options,
    is_missing,
    may_run,
    pinned_volumes,
    tasks_mounting,
)
from manager.volumes.groups import VolumeGroup, group_of, suits_all


def source_obstacle(state: State, group: VolumeGroup) -> str:
    """Why the volumes cannot leave their node; "" if they can."""
    node = state.nodes.get(group.node_id)
    if node is None:
        return "its node was removed"
    if not supports(node, VOLUMES):
        return f"node {node_name(node)} runs a release that cannot move volumes: upgrade it"
    if len(group.copies) > CLAIMS_PER_TASK_MAX:
        return f"more than {CLAIMS_PER_TASK_MAX} volumes would have to move together"
    for copy in group.copies:
        if is_missing(copy) or has_options(copy):
            return f"the content of volume {copy.name} is not on node {node_name(node)}"
    return _other_user(state, group, node)


def copy_obstacle(state: State, group: VolumeGroup, target: Node) -> str:
    """Why the target cannot take the volumes, because of a copy that it has or is getting; "" if it can."""
    for name in group.names:
        if any(_arrives(move, group, target) for move in state.volumes.moves_of(name)):
            return f"another copy of volume {name} is moving there"
        copy = state.volumes.copy(name, target.id)
        if copy is None or (copy.stale is not None and copy.stale.reason is StaleReason.MOVED):
            continue
        if copy.users or copy.stale or copy.move_id or has_data(copy) or has_options(copy):
            return f"it has {'a stale' if copy.stale else 'its own'} copy of volume {name}"
    return ""


def target_obstacle(
    state: State, group: VolumeGroup, target: Node, staying: Collection[str] = ()
) -> str:
    """Why the target cannot take the group's tasks; "" if it can. Those of ``staying`` services do not count."""
    if target.spec.availability is not Availability.ACTIVE:
        return "it is drained" if target.spec.availability is Availability.DRAIN else "it is paused"
    if not supports(target, VOLUMES):
        return "it runs a release that cannot move volumes"
    if target.description.disk_fault:
        return target.description.disk_fault
    for service in group.services:
        if service.spec.name not in staying and not suits_all((service,), target):
            return f"the constraints of service {service.spec.name} exclude it"
    return _lack_of_room(state, group, target, staying)


def why_not_ready(node: Node) -> str:
    """The state of a node that is not ready; "" for one that is."""
    state = node.status.state
    return "" if state is NodeState.READY else f"it is {state.value}"


def _arrives(move: VolumeMove, group: VolumeGroup, target: Node) -> bool:
    return move.is_active and move.target_id == target.id and move.source_id != group.node_id


def _other_user(state: State, group: VolumeGroup, node: Node) -> str:
    """A task that uses one of the volumes, and neither follows it nor leaves the node by itself."""
    if node.spec.availability is Availability.DRAIN:
        return ""
    for task in tasks_mounting(state, node.id, group.names):
        service = state.services.get(task.service_id)
        if service is None or not may_run(task) or task.desired_state > TaskState.RUNNING:
            continue
        if not any(volume.name in group.names for volume in pinned_volumes(service, task)):
            return f"service {service.spec.name} uses it too, and does not follow its volumes"
    return ""


def _lack_of_room(state: State, group: VolumeGroup, target: Node, staying: Collection[str]) -> str:
    load, counts = NodeLoad(target.id), dict[str, int]()
    load.set_node(_as_ready(target))
    for task in filter(may_run, state.tasks_of_node(target.id)):
        ports = (*task.ports, *ports_at_of(task.spec))
        load.take(requirement_from(task.spec, ports), task.generic_resources)
        if task.desired_state <= TaskState.RUNNING:
            counts[task.service_id] = counts.get(task.service_id, 0) + 1
    for service, is_ours in _arriving(state, group, target, staying):
        requirement = _requirement(service)
        for check in all_filters(requirement, {load: counts.get(service.id, 0)}) if is_ours else ():
            if not check.room(load):
                return f"service {service.spec.name} does not fit ({check.details([load])})"
        load.take(requirement, load.claim(requirement, ()) if is_ours else ())
        counts[service.id] = counts.get(service.id, 0) + 1
    return ""


def _as_ready(node: Node) -> Node:
    """The state of the node is checked separately: a change of leader does not cancel a move."""
    return replace(node, status=replace(node.status, state=NodeState.READY))


def _arriving(
    state: State, group: VolumeGroup, target: Node, staying: Collection[str]
) -> Iterator[tuple[Service, bool]]:
    """The service of each task that will need room: of moves that have stopped their users, then of this group."""
    for move in state.volumes.moves_of_node(target.id):
        first = state.volumes.copy(move.volumes[0], move.source_id)
        is_arriving = move.stops_users and move.target_id == target.id
        if is_arriving and first is not None and first not in group.copies:
            yield from ((one, False) for one in _with_tasks(group_of(state, first), move.staying))
    yield from ((one, True) for one in _with_tasks(group, staying))


def _with_tasks(group: VolumeGroup, staying: Collection[str]) -> Iterator[Service]:
    left: dict[str, int] = {}
    for service, _ in group.slots:
        mode = service.spec.mode
        count = left.get(service.id, mode.replicas if isinstance(mode, Replicated) else 0)
        left[service.id] = count - 1
        if count > 0 and service.spec.name not in staying:
            yield service


def _requirement(service: Service) -> Requirement:
    spec = service.spec.task_template
    ports = (*service.endpoint.ports, *ports_at_of(spec))
    return requirement_from(spec, ports, joins=bool(service.endpoint.virtual_ips))
