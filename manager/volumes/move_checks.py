"""What keeps a group of volumes from leaving its node, or from arriving beside the copies of another."""

from collections.abc import Iterable

from common.features import PROTECTION, VOLUMES, is_enabled, supports
from common.model.node import Availability, Node, node_name
from common.model.service import Service
from common.model.task import Task, TaskState, may_run
from common.model.volume import VolumeCopy, VolumeMove
from manager.store.state import State
from manager.volumes.claims import (
    CLAIMS_PER_TASK_MAX,
    has_data,
    has_options,
    host_of,
    is_missing,
    pinned_volumes,
    tasks_mounting,
    why_over_limit,
)
from manager.volumes.deletion import Replacement, judge
from manager.volumes.groups import VolumeGroup
from manager.volumes.inventory import Inventory
from manager.volumes.locks import why_rewinding
from manager.volumes.needed_features import features_of_spec, features_to_run, features_to_store
from manager.volumes.readers import belongs_to_readers, only_reads, stops_readers
from manager.volumes.set_aside import name_after_move


def why_cannot_leave(state: State, group: VolumeGroup) -> str:
    """Why the volumes cannot leave their node; "" if they can."""
    node = state.nodes.get(group.node_id)
    if node is None:
        return "its node was removed"
    if not supports(node, VOLUMES):
        return f"node {node_name(node)} runs a release that cannot move volumes: upgrade it"
    if len(group.copies) > CLAIMS_PER_TASK_MAX:
        return f"more than {CLAIMS_PER_TASK_MAX} volumes would have to move together"
    if why := next(filter(None, map(why_over_limit, group.services)), ""):
        return why
    for copy in group.copies:
        if is_missing(copy) or has_options(copy):
            return f"the content of volume {copy.name} is not on node {node_name(node)}"
    return why_rewinding(state, group.names) or _other_user(state, group, node)


def unsuitable_target(target: Node, services: Iterable[Service]) -> str:
    """Why no volume of these services can move to the node; "" if one can."""
    if target.spec.availability is not Availability.ACTIVE:
        return "it is drained" if target.spec.availability is Availability.DRAIN else "it is paused"
    if not supports(target, VOLUMES):
        return "it runs a release that cannot move volumes"
    for service in services:
        spec = service.spec
        to_run = features_to_run(spec.labels) + features_of_spec(spec.task_template)
        for feature in (*to_run, *features_to_store(service)):
            if not supports(target, feature):
                return f"its release lacks the feature {feature}, which service {spec.name} uses: upgrade it"
    return target.description.disk_fault


def why_cannot_take_volumes(state: State, group: VolumeGroup, target: Node) -> str:
    """Why the target cannot take the volumes, because of a copy that it has or is getting; "" if it can."""
    for arriving in group.copies:
        name = arriving.name
        if any(_arrives(move, group, target) for move in state.volumes.moves_of(name)):
            return f"another copy of volume {name} is moving there"
        copy = state.volumes.copy(name, target.id)
        # Readers and replicas have no better claim to the node than those that are there.
        may_displace = group.has_single_writer or not (
            copy and not copy.stale and (copy.users or has_data(copy))
        )
        for task in filter(may_run, tasks_mounting(state, target.id, (name,))):
            if not (may_displace and _gives_way(state, task, (name,))):
                return f"service {task.service_name} runs there with its own copy of volume {name}"
        if copy is None or judge(state, Replacement(copy, arriving)).may_delete:
            continue
        if _is_set_aside(state, copy, target):
            continue
        if may_displace and stops_readers(state, target.id) and belongs_to_readers(state, copy):
            continue
        if copy.users or copy.stale or copy.move_id or has_data(copy) or has_options(copy):
            return occupied_text(state, copy)
    return ""


def _gives_way(state: State, task: Task, names: Iterable[str]) -> bool:
    """Whether a move stops the task for its last transfer. It interrupts no job."""
    is_reader = task.job_iteration is None and all(only_reads(task, name) for name in names)
    return is_reader and stops_readers(state, task.node_id)


def _is_set_aside(state: State, copy: VolumeCopy, target: Node) -> bool:
    """Whether the target keeps the copy under another name when the move installs its volume."""
    name = name_after_move(copy)
    can_rename = is_enabled(state.cluster(), PROTECTION) and supports(target, PROTECTION)
    # From the installation until the switch, the copy has a record under each name.
    kept = state.volumes.copy(name, target.id)
    return bool(name) and can_rename and (kept is None or kept.stale == copy.stale)


def occupied_text(state: State, copy: VolumeCopy) -> str:
    """Why a node with this copy cannot take another, and how to free the name."""
    where = f"--node {host_of(state, copy)} {copy.name}"
    if copy.stale and Inventory(state).of(copy.name).is_last_copy(copy):
        return (
            "it has a stale copy with writes that may exist nowhere else: save them with "
            f"`swarmctl volume export {where} -o {copy.name}.tar` before `swarmctl volume rm {where}`"
        )
    kind = "a stale" if copy.stale else "its own"
    return f"it has {kind} copy, which `swarmctl volume rm {where}` removes"


def _arrives(move: VolumeMove, group: VolumeGroup, target: Node) -> bool:
    return move.is_active and move.target_id == target.id and move.source_id != group.node_id


def _other_user(state: State, group: VolumeGroup, node: Node) -> str:
    """A job that must finish first, or a writer that neither follows the volume nor leaves the node by itself."""
    is_drained = node.spec.availability is Availability.DRAIN
    for task in tasks_mounting(state, node.id, group.names):
        service = state.services.get(task.service_id)
        if service is None or not may_run(task) or task.desired_state > TaskState.RUNNING:
            continue
        if service.job_status is not None and task.desired_state is TaskState.RUNNING:
            return f"job {service.spec.name} is using it"
        if is_drained or _gives_way(state, task, group.names):
            continue
        if not any(volume.name in group.names for volume in pinned_volumes(service, task)):
            return f"service {service.spec.name} uses it too, and does not follow its volumes"
    return ""
