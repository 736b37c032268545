"""Whether a node can take the tasks of a group of volumes."""

from collections.abc import Collection, Iterator
from dataclasses import replace

from common.model.container_spec import MountType
from common.model.node import Node, NodeState
from common.model.service import Service
from common.model.stack import STACK_LABEL
from common.model.task import TaskState, may_run
from common.model.volume import VolumeMove
from common.network.host_ports import ports_at_of
from common.services.scaling import awake_replicas
from common.text.wording import and_more
from manager.scheduler.filters import all_filters
from manager.scheduler.node_load import NodeLoad
from manager.scheduler.requirements import requirement_from, requirement_of_service
from manager.store.state import State
from manager.volumes.anonymous import shown_path
from manager.volumes.claims import shares_volumes
from manager.volumes.groups import VolumeGroup, exceeded_node_limit, joined, parts_of, suits_all
from manager.volumes.host_needs import why_host_unfit
from manager.volumes.move_checks import unsuitable_target


def why_cannot_take_tasks(
    state: State, group: VolumeGroup, target: Node, staying: Collection[str] = ()
) -> str:
    """Why the target cannot take the group's tasks; "" if it can. Those of ``staying`` services do not count."""
    if why := why_cannot_schedule(state, group, target, staying):
        return why
    leaving = tuple(user for user in group.users if user.service.spec.name not in staying)
    unfit = why_host_unfit(state, replace(group, users=leaving), target)
    return unfit.text(state) if unfit else ""


def why_cannot_schedule(
    state: State, group: VolumeGroup, target: Node, staying: Collection[str] = ()
) -> str:
    """The same without the host checks: by availability, constraints and room."""
    services = [one for one in group.services if one.spec.name not in staying]
    if why := unsuitable_target(target, services):
        return why
    for service in services:
        if not suits_all((service,), target):
            return f"the constraints of service {service.spec.name} exclude it{_pin_note(service)}"
    return _lack_of_room(state, group, target, staying)


def _pin_note(service: Service) -> str:
    """The user may have written no constraint."""
    spec = service.spec.task_template
    constraints = spec.placement.constraints if spec.placement else ()
    mounts = spec.container_spec.mounts if spec.container_spec else ()
    binds = [shown_path(mount.source) for mount in mounts if mount.type is MountType.BIND]
    is_pinned = STACK_LABEL in service.spec.labels and any(
        text.startswith("node.id==") for text in constraints
    )
    note = (
        f"; it binds {and_more(binds)}, and a deploy ties a service to the node of a relative bind"
    )
    return note if binds and is_pinned else ""


def moving_group(state: State, move: VolumeMove) -> VolumeGroup:
    """What slots connect with the volumes of a move. One that joins their stack meanwhile follows with its own move."""
    copies = tuple(filter(None, (state.volumes.copy(one, move.source_id) for one in move.volumes)))
    own = VolumeGroup(node_id=move.source_id, copies=copies, users=())
    return joined(list(parts_of(state, own)))


def why_not_ready(node: Node) -> str:
    """The state of a node that is not ready; "" for one that is."""
    state = node.status.state
    return "" if state is NodeState.READY else f"it is {state.value}"


def _lack_of_room(state: State, group: VolumeGroup, target: Node, staying: Collection[str]) -> str:
    load, counts = NodeLoad(target.id), dict[str, int]()
    load.set_node(_as_ready(target))
    own = {(user.service.id, user.slot) for user in group.users}
    for task in filter(may_run, state.tasks_of_node(target.id)):
        if (task.service_id, task.slot) in own:
            continue  # it has started there without its data, and will be replaced
        if task.clone_mode is not None:
            continue  # it is stopped if its room is needed
        ports = (*task.ports, *ports_at_of(task.spec))
        load.take(requirement_from(task.spec, ports), task.generic_resources)
        if task.desired_state <= TaskState.RUNNING:
            counts[task.service_id] = counts.get(task.service_id, 0) + 1
    for service, is_ours in _arriving(state, group, target, staying):
        requirement = requirement_of_service(service)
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
            yield from (
                (one, False) for one in _with_tasks(moving_group(state, move), move.staying)
            )
    yield from ((one, True) for one in _with_tasks(group, staying))


def _with_tasks(group: VolumeGroup, staying: Collection[str]) -> Iterator[Service]:
    left: dict[str, int] = {}
    active = {
        (user.service.id, user.slot): user.service
        for user in group.users
        if not user.is_scaled_away
    }
    for service in active.values():
        # Shared replicas beyond the limit are pending on any node, and must not prevent a failover.
        limit = shares_volumes(service) and exceeded_node_limit(service)
        count = left.get(service.id, min(awake_replicas(service), limit or len(active)))
        left[service.id] = count - 1
        if count > 0 and service.spec.name not in staying:
            yield service
