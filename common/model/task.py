"""A task: one run of a container in a slot of a service. It is never restarted; it is replaced."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum, StrEnum
from typing import Final

from common.model.container_spec import ContainerSpec, Driver
from common.model.endpoint import HostPort, PortConfig
from common.model.fields import NOT_IN_JSON, CalendarTime, Timestamp, called
from common.model.meta import Stored
from common.model.node import Node, is_down_or_removed
from common.model.pair import Grantor
from common.model.placement import Placement
from common.model.policies import RestartCondition, RestartPolicy, UpdateOrder
from common.model.resources import GenericResource, ResourceRequirements
from common.model.volume import VolumeGuard


class TaskState(IntEnum):
    """SwarmKit's states and numbers; a task's state only grows. JSON: the name in lower case."""

    NEW = 0
    PENDING = 64
    ASSIGNED = 192
    ACCEPTED = 256
    PREPARING = 320
    READY = 384
    STARTING = 448
    RUNNING = 512
    COMPLETE = 576
    SHUTDOWN = 640
    FAILED = 704
    REJECTED = 768
    REMOVE = 800
    """Only ever desired: stop it, then forget it."""
    ORPHANED = 832


CONTAINER_RUNTIME = "container"
"""What an empty ``TaskSpec.runtime`` means."""
ATTACHMENT = "attachment"
"""``TaskSpec.runtime`` of a task that stands for a container's place on networks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkAttachmentConfig:
    """A network that a service's tasks join."""

    target: str = ""
    aliases: tuple[str, ...] = ()
    driver_opts: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkAttachment:
    """A task's place on a network: written by the allocator, the task's own until it is known to have gone."""

    network_id: str
    addresses: tuple[str, ...] = ()
    """With the prefix length of their subnet, at most one of IPv4 and one of IPv6: ("10.0.1.5/24", "fd00:1::5/64")."""
    aliases: tuple[str, ...] = ()
    driver_opts: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkAttachmentSpec:
    """What a task of runtime "attachment" is: the place of a container that is nobody's task."""

    container_id: str = called("ContainerID", default="")
    addresses: tuple[str, ...] = ()
    """Addresses that it asks for, without prefix lengths."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskSpec:
    """What a task is to be (Engine API ``TaskTemplate``). Shared by all tasks of one service version."""

    __interned__ = True  # common.encoding.codec: equal bytes decode to the same object

    container_spec: ContainerSpec | None = None
    resources: ResourceRequirements | None = None
    restart_policy: RestartPolicy | None = None
    placement: Placement | None = None
    force_update: int = 0
    runtime: str = ""
    networks: tuple[NetworkAttachmentConfig, ...] = ()
    log_driver: Driver | None = None
    network_attachment_spec: NetworkAttachmentSpec | None = None


def with_registry_auth(spec: TaskSpec, auth: str) -> TaskSpec:
    """The same spec with these credentials for its image's registry; "" is none."""
    container = spec.container_spec
    if container is None or container.registry_auth == auth:
        return spec
    return replace(spec, container_spec=replace(container, registry_auth=auth))


SHORT_ID_LENGTH: Final = 12
"""Of a container's id: its hostname, unless it is given one, and a name of it on its networks."""
IMAGE_VOLUMES_MAX: Final = 16
IMAGE_VOLUME_CHARS_MAX: Final = 256
"""These two bound ``ContainerStatus.image_volumes``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerStatus:
    """What the agent knows of the task's container."""

    container_id: str = ""
    pid: int = called("PID", default=0)
    exit_code: int = 0
    image_volumes: tuple[str, ...] = field(default=(), metadata=NOT_IN_JSON)
    """The paths at which it has an anonymous volume because its image declares a ``VOLUME``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PortStatus:
    """Ports that a task published in host mode, as the agent found them."""

    ports: tuple[PortConfig, ...] = ()
    at_addresses: tuple[HostPort, ...] = field(default=(), metadata=NOT_IN_JSON)
    """Those at one address of the host; shown with the others."""


PortMapping = tuple[int, int]
"""A published TCP port, 0 if its node chooses it, and its target port."""
AWAITED_PORTS_MAX: Final = 64
"""Of a large range, only the lowest ports are reported and awaited."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListeningPorts:
    """The published ports behind which a task listens."""

    query: int
    """The ``Task.port_query`` that this answers."""
    ports: tuple[PortMapping, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class OutputLine:
    """A log line, without its newline."""

    text: str
    at_ns: int = 0
    is_stderr: bool = False

    @property
    def stream(self) -> str:
        """The name of its stream."""
        return "stderr" if self.is_stderr else "stdout"


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskOutput:
    """What a task wrote before it ended by itself, as plain text; ``common.services.task_output`` bounds it."""

    log: tuple[OutputLine, ...] = ()
    """The last lines, oldest first."""
    health: str = ""
    """What its healthcheck printed, if the last probe failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskStatus:
    """The observed state.

    Up to ASSIGNED managers write it, from ACCEPTED on only the agent of ``node_id`` (and ORPHANED or REJECTED by a
    manager when that agent cannot).
    """

    timestamp: CalendarTime = 0.0
    state: TaskState = TaskState.NEW
    message: str = ""
    err: str = ""
    container_status: ContainerStatus | None = None
    port_status: PortStatus | None = None
    applied_at: Timestamp = 0.0
    """When a manager recorded it: decisions compare these, never clocks of different machines."""
    places: tuple[NetworkAttachment, ...] = field(default=(), metadata=NOT_IN_JSON)
    """What its node knows better: addresses that it gives itself, and what a container is called by now."""
    image_from: str = ""
    """Where its node got the image: names of nodes, "m1, w2", or the registry's host; "" where it had it."""
    start_period_seconds: float = field(default=0.0, metadata=NOT_IN_JSON)
    """The start period of its healthcheck, which may come from the image; reported with STARTING."""
    needs_predecessor_stopped: bool = field(default=False, metadata=NOT_IN_JSON)
    """It is pending, and would fit on the node of the task that it replaces if that one had stopped."""
    is_out_of_memory: bool = field(default=False, metadata=NOT_IN_JSON)
    """The kernel's OOM killer ended it. Only in reports, as ``output``."""
    output: TaskOutput | None = field(default=None, metadata=NOT_IN_JSON)
    """Only in reports: the leader moves it to the service's failure history."""
    cut_off_in: TaskState | None = field(default=None, metadata=NOT_IN_JSON)
    """The state that it had reached when its lease expired. Stored with the feature ``protection``."""
    acknowledged_lease: int = field(default=0, metadata=NOT_IN_JSON)
    """The highest ``TaskLease.number`` that the agent and the supervisor of its node have enforced."""
    listening: ListeningPorts | None = field(default=None, metadata=NOT_IN_JSON)
    """Reported only when an update asks for it. Stored with the feature ``releases``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskLease:
    """The lease of a protected task, which can change while it runs. Read it through ``common.services.disconnect``."""

    seconds: float
    """0.0: the protection has ended, and only a label can give the task a lease."""
    number: int = 1
    """Grows with each change after the assignment."""
    certain_seconds: float = 0.0
    """The longest lease that the node may enforce until it has acknowledged this one; 0.0: it may enforce none."""
    is_extended: bool = False
    """``seconds`` includes the extension for a restart of swarmd."""
    grantor: Grantor | None = None
    """With one, the node pauses the task when the lease ends, and resumes it on a new one. Needs ``pairs``."""
    former_standbys: tuple[str, ...] = ()
    """Those whose grants the node may accept until it has acknowledged this lease."""


class ReplaceReason(StrEnum):
    """Why a task that has not failed is replaced."""

    UPDATE = "update"
    DRAIN = "drain"
    REBALANCE = "rebalance"


@dataclass(frozen=True, slots=True, kw_only=True)
class Replacement:
    """Marks a task as the successor of another one in its slot."""

    task_id: str
    reason: ReplaceReason
    started_at: Timestamp = 0.0
    """When the first successor was created; those that follow a failed one keep it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockedEndpoints:
    """The published ports and routes of a stack, which the tasks of its rehearsals must not reach."""

    addresses: tuple[str, ...] = ()
    """The addresses of all nodes."""
    ports: tuple[PortConfig, ...] = ()
    """The published ports, which are blocked at each address."""
    names: tuple[str, ...] = ()
    """The host names of the routes. They may lead to a NAT gateway or a proxy whose address no node knows."""


class CloneMode(StrEnum):
    """What a task of a clone may connect to."""

    ISOLATED = "isolated"
    """Only its internal overlay networks."""
    OUTBOUND = "outbound"


@dataclass(frozen=True, slots=True, kw_only=True)
class Task(Stored):
    """One run in a slot."""

    service_id: str = ""
    service_name: str = ""
    """Copied from the service when the task is created (SwarmKit's ServiceAnnotations)."""
    slot: int = 0
    """1, 2, … for replicated services and jobs (see ``slot_name``); 0 for global ones, whose slot is the node."""
    spec: TaskSpec = field(default_factory=TaskSpec)
    spec_version: int = 0
    """``Revision.version`` that this task was created from; ``Service.spec_version`` in release 0.1.0."""
    ports: tuple[PortConfig, ...] = ()
    """Published ports of its service, as allocated. Written by the allocator when it makes the task PENDING."""
    node_id: str = called("NodeID", default="")
    """Written once: by the scheduler, or for global services by the orchestrator that makes the task."""
    desired_state: TaskState = TaskState.RUNNING
    """Written by the orchestrator; only grows, READY -> RUNNING included."""
    status: TaskStatus = field(default_factory=TaskStatus)
    generic_resources: tuple[GenericResource, ...] = ()
    """Assigned to it by the scheduler."""
    job_iteration: int | None = None
    """Its run, if the service has one of Docker's job modes."""
    service_labels: Mapping[str, str] = field(default_factory=dict)
    """Copied from the service when the task is created, for ``{{.Service.Labels.…}}`` in its spec."""
    running_at: Timestamp = 0.0
    """When a manager recorded that it runs; 0.0 until then. Written by the store with the first observation of
    RUNNING, and kept: an update tells by it how long a task ran that has ended since."""
    networks: tuple[NetworkAttachment, ...] = field(default=(), metadata=NOT_IN_JSON)
    """Written by the allocator with NEW -> PENDING, one for each network of the cluster that it joins; the ingress
    network comes first. Shown as ``NetworksAttachments``."""
    why_stopped: str = field(default="", metadata=NOT_IN_JSON)
    """What is wrong with its node, if it is to stop for that. Written with ``desired_state``; shown as ``Status.Err``
    unless its agent has an error to tell."""
    update_order: UpdateOrder | None = field(default=None, metadata=NOT_IN_JSON)
    """In which order its service replaced tasks when this one was created; None from managers of release 1."""
    waits_for_writers: bool = field(default=False, metadata=NOT_IN_JSON)
    """Even with ``start-first`` it does not start beside a task of its slot that has files of their volumes open for
    writing. The orchestrator stops that task when this one reports that it waits."""
    revision: int = field(default=0, metadata=NOT_IN_JSON)
    """``Revision.number``; 0 from managers of release 0.1.0."""
    image_digest: str = field(default="", metadata=NOT_IN_JSON)
    """The digest that its revision has pinned the image's tag to; "" if there is none."""
    replacement: Replacement | None = field(default=None, metadata=NOT_IN_JSON)
    progress_at: Timestamp = field(default=0.0, metadata=NOT_IN_JSON)
    """When it last reached a further state on its node, or its pull advanced. Written by the store."""
    move_to: str = field(default="", metadata=NOT_IN_JSON)
    """The node that a rebalance has chosen for its successor. The orchestrator clears it if the move fails."""
    run: int = field(default=0, metadata=NOT_IN_JSON)
    """``Run.number``, for a task of a job or a migration."""
    volume_guard: VolumeGuard | None = field(default=None, metadata=NOT_IN_JSON)
    """Copied from the service when the task is created."""
    stopping_writers: tuple[str, ...] = field(default=(), metadata=NOT_IN_JSON)
    """The ids of other services' tasks on its node that are to stop and may write to its data. Only in assignments."""
    lease: TaskLease | None = field(default=None, metadata=NOT_IN_JSON)
    """None unless its service has been protected. Written by the orchestrator."""
    clone_mode: CloneMode | None = field(default=None, metadata=NOT_IN_JSON)
    """Set if its stack is a clone: it yields to all other tasks. Written by the store with NEW -> PENDING."""
    log_owner: str = field(default="", metadata=NOT_IN_JSON)
    """``Clone.log_owner``. Written with ``clone_mode``, once the feature ``guards`` is enabled."""
    awaited_ports: tuple[PortMapping, ...] = field(default=(), metadata=NOT_IN_JSON)
    """The ports that its predecessor served. Without a healthcheck, it runs once it listens behind them."""
    port_query: int = field(default=0, metadata=NOT_IN_JSON)
    """The ``Revision.version`` of an update that needs ``TaskStatus.listening``. Only in assignments."""
    blocked: BlockedEndpoints | None = field(default=None, metadata=NOT_IN_JSON)
    """Set for the task of a rehearsal with outbound traffic. Only in assignments."""

    @property
    def places(self) -> tuple[NetworkAttachment, ...]:
        """Its networks with all of its addresses and names, also those that its node gave it."""
        if not self.status.places:
            return self.networks
        said = {place.network_id: place for place in self.status.places}
        return tuple(_as_said(place, said.get(place.network_id)) for place in self.networks)


def _as_said(place: NetworkAttachment, by_node: NetworkAttachment | None) -> NetworkAttachment:
    if by_node is None:
        return place
    return replace(
        place,
        addresses=place.addresses or by_node.addresses,
        aliases=by_node.aliases or place.aliases,
    )


NOT_STARTED: Final = 128
"""Exit code of a container that could not be started, where its program is not to blame."""


def was_refused(task: Task) -> bool:
    """Whether a node could not run the task: no image, a full disk, a port taken. Another node may do better."""
    state, container = task.status.state, task.status.container_status
    if state is TaskState.FAILED and not task.running_at and container is not None:
        return container.exit_code == NOT_STARTED
    return state is TaskState.REJECTED


def was_cut_off(task: Task) -> bool:
    """Whether its node has stopped the task, or never started it, because its lease expired."""
    return task.status.state is TaskState.SHUTDOWN and task.status.cut_off_in is not None


def restarts_after_success(task: Task) -> bool:
    """Whether the task is a server that is restarted even if it exits with 0."""
    policy = task.spec.restart_policy
    return task.job_iteration is None and (not policy or policy.condition is RestartCondition.ANY)


def shown_slot(task: Task) -> int:
    """The slot number that users see: Docker counts those of a job from 0."""
    return task.slot - 1 if task.slot and task.job_iteration is not None else task.slot


def slot_name(task: Task) -> str:
    """The slot in names and templates; a global service's slot is the node."""
    return str(shown_slot(task)) if task.slot else task.node_id


def task_name(task: Task) -> str:
    """``service.slot.id``, as its container, logs and lists name it; a global service's slot is the node."""
    return f"{task.service_name}.{slot_name(task)}.{task.id}"


def may_run(task: Task) -> bool:
    """Whether the task is assigned and has not ended."""
    return TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING


def is_serving(task: Task, nodes: Mapping[str, Node]) -> bool:
    """Whether the task gets connections and counts as a healthy replica.

    A running task with an error has failed its healthcheck, and its agent is stopping it.
    """
    return keeps_running(task) and not task.status.err and is_known_to_run(task, nodes)


def is_known_to_run(task: Task, nodes: Mapping[str, Node]) -> bool:
    """Whether the task runs on a node that still reports, as ``service ls`` counts it. It may be about to stop."""
    is_running = task.status.state is TaskState.RUNNING
    return is_running and not is_down_or_removed(nodes.get(task.node_id))


def keeps_running(task: Task) -> bool:
    """Whether the task last reported that it runs, and managers want it to. Its node and its health do not count."""
    return task.status.state is task.desired_state is TaskState.RUNNING
