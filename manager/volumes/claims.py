"""Basic questions about volume copies and the slots that have claimed them."""

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace

from common.features import VOLUMES, is_enabled
from common.labels.table import VOLUME_STANDBY
from common.model.clone import Clone
from common.model.node import (
    Availability,
    Node,
    NodeState,
    is_down,
    is_down_or_removed,
    node_name,
)
from common.model.service import ReplicatedJob, Service
from common.model.stack import STACK_LABEL
from common.model.task import Task, TaskSpec, TaskState, may_run
from common.model.volume import StaleReason, VolumeCopy, VolumeMove, VolumeUser
from common.services.constraints import node_satisfies, parse_constraints, runs_on
from common.services.disconnect import REPLACE_LABEL, STOP_AFTER_LABEL
from common.services.revisions import is_paused, last_good_revision, spec_of
from common.services.scaling import most_replicas
from common.services.service_volumes import (
    NamedVolume,
    follows_volumes,
    slot_of_volume,
    volumes_of_service,
    volumes_of_task,
    volumes_on_node,
)
from common.services.volume_labels import leaves_volumes
from common.text.wording import and_more
from manager.store.state import State

DOWN, DRAINED = "down", "drained"
JOB_SLOT = 1
"""Holds the claim for all slots of a replicated job."""
CLAIMS_PER_TASK_MAX = 64
"""A task follows at most this many volumes, so that its claims and a move fit into one entry."""
FEWER_VOLUMES = "mount subpaths of fewer volumes"


@dataclass(frozen=True, slots=True)
class LiveUser:
    """A slot of an existing service that still mounts the volume that it has claimed."""

    service: Service
    slot: int
    volume: NamedVolume
    is_scaled_away: bool
    """The service was scaled down to one replica, and a lower slot has the copy that it uses."""

    @property
    def claim(self) -> VolumeUser:
        """The slot as copies record it."""
        return VolumeUser(service=self.service.spec.name, slot=self.slot)

    @property
    def wants_one_copy(self) -> bool:
        """Whether this is the one copy that the service wants."""
        return wants_one_copy(self.service, self.volume) and not self.is_scaled_away


def tracks_volumes(state: State) -> bool:
    """Whether the swarm records volumes. Before that, tasks are placed without regard to them."""
    return is_enabled(state.cluster(), VOLUMES)


def wants_one_copy(service: Service, volume: NamedVolume) -> bool:
    """Whether the service wants one copy of the volume, and not one on each node of its replicas."""
    return shares_volumes(service) or _has_one_user(service, volume)


def shares_volumes(service: Service) -> bool:
    """Whether the protection of a stack keeps its replicas on one node."""
    return service.protection is not None and service.protection.shares_volumes


def _has_one_user(service: Service, volume: NamedVolume) -> bool:
    mode = service.spec.mode
    count = most_replicas(service.spec)
    return count is not None and (
        count <= 1 or volume.is_per_slot or isinstance(mode, ReplicatedJob)
    )


def is_replaced_while_down(service: Service) -> bool:
    """Whether the service has asked to run elsewhere while its node is down.

    A lease beside the label of a standby does not ask for that, even if it is "off": it was set for a failover.
    No label of a protected service does.
    """
    labels = service.spec.labels if service.protection is None else {}
    has_only_lease = STOP_AFTER_LABEL in labels and VOLUME_STANDBY.name not in labels
    return has_only_lease or labels.get(REPLACE_LABEL) == "true"


def user_of(task: Task, volume: NamedVolume) -> VolumeUser:
    """The slot that claims a volume for a task."""
    slot = JOB_SLOT if shares_claim(task, volume) else task.slot
    return VolumeUser(service=task.service_name, slot=slot)


def shares_claim(task: Task, volume: NamedVolume) -> bool:
    """Whether the task belongs to a replicated job, all of whose slots use one copy of the volume."""
    return bool(task.slot) and task.job_iteration is not None and not volume.is_per_slot


def pinned_volumes(service: Service, task: Task) -> list[NamedVolume]:
    """The volumes that a task follows. The service's present labels count: changing them replaces no task."""
    if not follows_volumes(service):
        return []
    return [volume for volume in volumes_of_task(task) if volume.is_pinned][:CLAIMS_PER_TASK_MAX]


def volumes_over_limit(service: Service, slot: int) -> tuple[str, ...]:
    """The names that ``pinned_volumes`` leaves out, unless their content is mounted from elsewhere."""
    container = service.spec.task_template.container_spec
    if not (container and len(container.mounts) > CLAIMS_PER_TASK_MAX and follows_volumes(service)):
        return ()
    pinned = [volume for volume in volumes_of_service(service, slot) if volume.is_pinned]
    beyond = pinned[CLAIMS_PER_TASK_MAX:]
    return tuple(volume.name for volume in beyond if not volume.options_digest)


def why_over_limit(service: Service) -> str:
    """What ``volumes_over_limit`` means for the service; "" if there are none."""
    if not (names := volumes_over_limit(service, 1)):
        return ""
    return (
        f"a task follows at most {CLAIMS_PER_TASK_MAX} volumes, so service {service.spec.name} cannot move or fail "
        f"over, and a standby or recovery leaves out {and_more(names)}: {FEWER_VOLUMES}"
    )


def pinned_volume(service: Service, slot: int, name: str) -> NamedVolume | None:
    """The volume of that name, if a slot follows it by the present spec."""
    if not follows_volumes(service):
        return None
    volumes = volumes_of_service(service, slot)
    return next((one for one in volumes if one.name == name and one.is_pinned), None)


def live_users(state: State, copy: VolumeCopy) -> Iterator[LiveUser]:
    """The slots that follow this copy today, whether they have a task or not."""
    first_slots: dict[str, int] = {}
    for user in copy.users:
        service = state.service_named(user.service)
        volume = None if service is None else _followed(service, user.slot, copy.name)
        if service is not None and volume is not None:
            may_be_scaled_away = (
                user.slot > 1 and not volume.is_per_slot and _has_one_user(service, volume)
            )
            if may_be_scaled_away and service.id not in first_slots:
                first_slots[service.id] = min(claimed_slots(state, service, copy.name))
            is_scaled_away = may_be_scaled_away and user.slot > first_slots[service.id]
            yield LiveUser(service, user.slot, volume, is_scaled_away)


def _followed(service: Service, slot: int, name: str) -> NamedVolume | None:
    """While an update is paused, old tasks still follow a volume that it has removed from the spec."""
    volume = pinned_volume(service, slot, name)
    good = last_good_revision(service) if volume is None and is_paused(service) else None
    if good is None or not follows_volumes(service):
        return volume
    return pinned_volume(replace(service, spec=spec_of(service, good)), slot, name)


def claimed_slots(state: State, service: Service, name: str) -> Iterator[int]:
    """The slots of a service that have claimed a copy of a volume."""
    for copy in state.volumes.of_service(service.spec.name):
        if copy.name == name:
            yield from (user.slot for user in copy.users if user.service == service.spec.name)


def single_writers(state: State, name: str) -> Iterator[Service]:
    """The services that write to a volume and want one copy of it."""
    for service in state.volumes.services_mounting(name):
        volume = mounted_volume(service, name)
        if volume is not None and volume.writes and wants_one_copy(service, volume):
            yield service


def one_copy_slots(state: State, name: str) -> Iterator[tuple[Service, VolumeUser]]:
    """The slots that want one copy of the volume, with or without a claim."""
    for service in state.volumes.services_mounting(name):
        own_slot, volume = slot_of_volume(service, name), mounted_volume(service, name)
        if volume and wants_one_copy(service, volume):
            tasks = () if own_slot else state.tasks_of_service(service.id)
            for number in sorted({user_of(task, volume).slot for task in tasks} or {own_slot or 1}):
                yield service, VolumeUser(service=service.spec.name, slot=number)


def mounted_volume(service: Service, name: str) -> NamedVolume | None:
    """The volume of that name, if any slot of the service follows it."""
    return pinned_volume(service, slot_of_volume(service, name) or 1, name)


def tasks_of_users(state: State, copy: VolumeCopy) -> Iterator[Task]:
    """The tasks of the copy's slots on its node that mount it, in any state."""
    users = set(copy.users)
    for task in state.tasks_of_node(copy.node_id):
        volumes = volumes_of_task(task)
        if any(one.name == copy.name and user_of(task, one) in users for one in volumes):
            yield task


def tasks_mounting(state: State, node_id: str, names: Collection[str]) -> Iterator[Task]:
    """The tasks of a node that mount one of the volumes, in any state."""
    node = state.nodes.get(node_id)
    for task in state.tasks_of_node(node_id):
        if any(volume.name in names for volume in volumes_on_node(task, node)):
            yield task


def has_had_container(task: Task) -> bool:
    """Whether the task's container was created, and with it its volumes."""
    status = task.status
    is_prepared = TaskState.READY <= status.state <= TaskState.COMPLETE
    return is_prepared or bool(task.running_at) or status.container_status is not None


def was_never_created(state: State, copy: VolumeCopy) -> bool:
    """Whether the volume was claimed but never created, and no task is about to create it."""
    if copy.is_created:
        return False
    return not any(
        has_had_container(task) or (may_run(task) and task.desired_state <= TaskState.RUNNING)
        for task in tasks_of_users(state, copy)
    )


def has_data(copy: VolumeCopy) -> bool:
    """Whether the copy has files, or may have some: its agent has not reported it."""
    return copy.is_created if copy.facts is None else copy.facts.has_data


def has_options(copy: VolumeCopy) -> bool:
    """Whether its content is mounted from elsewhere, such as NFS, a tmpfs or a host directory."""
    return copy.facts is not None and bool(copy.facts.options_digest)


def is_discarded(copy: VolumeCopy) -> bool:
    """Whether its clone no longer needs it."""
    return copy.stale is not None and copy.stale.reason is StaleReason.DISCARDED


def is_missing(copy: VolumeCopy) -> bool:
    """Whether its node lacks the current data: the directory has disappeared, or the copy is outdated."""
    return has_disappeared(copy) or is_outdated(copy)


def has_disappeared(copy: VolumeCopy) -> bool:
    """Whether its directory has disappeared."""
    return copy.facts is not None and copy.facts.is_missing


def is_outdated(copy: VolumeCopy) -> bool:
    """Whether another copy has replaced it in a change that the swarm's state has lost since."""
    return copy.stale is None and copy.facts is not None and copy.facts.is_outdated


def is_decided_against(copy: VolumeCopy) -> bool:
    """Whether it is stale because the user has chosen other data, or has given it up."""
    decided = (StaleReason.REPLACED, StaleReason.INHERITED, StaleReason.DISCARDED)
    return copy.stale is not None and copy.stale.reason in decided


def is_of_rehearsal(state: State, copy: VolumeCopy) -> bool:
    """Whether it is temporary: it is neither moved off a drained node nor recovered."""
    clone = state.clones.get(copy.clone_id) if copy.clone_id else None
    return clone is not None and clone.rehearsal is not None


def is_left_behind(state: State, copy: VolumeCopy) -> bool:
    """Whether it is a rehearsal's copy on a drained node. Its tasks stop, so that the drain does not wait."""
    node = state.nodes.get(copy.node_id)
    return node is not None and is_of_rehearsal(state, copy) and is_evacuated(node)


def clone_of(state: State, service: Service) -> Clone | None:
    """The clone whose stack has the service."""
    return state.clone_named(service.spec.labels.get(STACK_LABEL, "")) if state.clones else None


def is_lossless(copy: VolumeCopy) -> bool:
    """Whether a failover that lost no writes has replaced it, and the user has not decided about it."""
    stale = copy.stale
    failover = stale.failover if stale and stale.reason is StaleReason.RECOVERED else None
    return failover is not None and not failover.loss_seconds


def is_left_by_move(copy: VolumeCopy) -> bool:
    """Whether it is the source of a move, and so is known to be an earlier state of another."""
    return copy.stale is not None and copy.stale.reason is StaleReason.MOVED


def is_abandoned(state: State, copy: VolumeCopy) -> bool:
    """Whether the user has given up its node: removed it, or drained it while it was down."""
    node = state.nodes.get(copy.node_id)
    return node is None or node.has_abandoned_volumes


def is_node_lost(state: State, node_id: str) -> bool:
    """Whether the node is down, or was removed."""
    return is_down_or_removed(state.nodes.get(node_id))


def is_node_ready(state: State, node_id: str) -> bool:
    """Whether the node has a session. That is no evidence of its data: a dead host is Ready for some seconds."""
    node = state.nodes.get(node_id)
    return node is not None and node.status.state is NodeState.READY


def same_directory(state: State, copy: VolumeCopy) -> VolumeCopy | None:
    """The same volume, reported by a host that has left the swarm and joined it as a new node."""
    for other in state.volumes.on_same_host(copy):
        if other.facts is None or (other.stale and not copy.stale) or is_abandoned(state, other):
            continue
        if copy.facts is None or copy.facts.created_at == other.facts.created_at:
            return other
    return None


def is_evacuated(node: Node) -> bool:
    """Whether the node is drained, and its volumes are to move."""
    return node.spec.availability is Availability.DRAIN and not leaves_volumes(node.spec.labels)


def why_unusable(node: Node) -> str:
    """Why not even a task whose volume is there can run on a node: "down" or "drained"; "" if it can."""
    if node.spec.availability is Availability.DRAIN and leaves_volumes(node.spec.labels):
        return DRAINED
    return DOWN if is_down(node) else ""


def suits(spec: TaskSpec, node: Node) -> bool:
    """Whether the node satisfies the constraints and platforms of a spec."""
    placement = spec.placement
    if placement is None:
        return True
    platforms, has = placement.platforms, node.description.platform
    if platforms and not any(runs_on(platform, has) for platform in platforms):
        return False
    return node_satisfies(parse_constraints(placement.constraints), node)


def active_move(state: State, copy: VolumeCopy) -> VolumeMove | None:
    """The move in progress of which the copy is the source."""
    return state.moves.get(copy.move_id)


def host_of(state: State, copy: VolumeCopy) -> str:
    """The name of the copy's node."""
    node = state.nodes.get(copy.node_id)
    return node_name(node) if node is not None else copy.node_name or copy.node_id


def name_of_node(state: State, node_id: str) -> str:
    """The name of a node; the id of one that was removed."""
    node = state.nodes.get(node_id)
    return node_id if node is None else node_name(node)
