"""What the services of a protected stack need of a host, and which nodes have it, by ``Node.check_results``. Pure.

Failovers, recoveries, moves and the scheduler all ask ``SlotNeeds``. It never refuses the node on which the slot ran
last, so a service restarts there as it would without protection.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from common.errors import InvalidInputError
from common.features import PAIRS, is_enabled, supports
from common.labels.table import RUN_DEVICE, RUN_GPUS
from common.labels.values import DISPOSABLE
from common.model.container_spec import Mount, MountType
from common.model.endpoint import PortConfig, PublishMode
from common.model.host_checks import CheckKind, CheckResult, HostCheck
from common.model.node import Availability, Node, NodeState, is_open, node_name
from common.model.protection import Protection
from common.model.service import Service
from common.model.stack import STACK_LABEL
from common.model.task import Task, TaskSpec, may_run
from common.network.host_ports import port_text, ports_at_of
from common.protocol.host_messages import CHECKS_MAX, CheckHost
from common.services.jobs import is_one_off, is_per_node
from common.services.run_options import run_options
from common.services.scaling import awake_replicas
from common.services.service_volumes import depends_on_task
from common.services.template import expand, facts_of
from common.services.volume_labels import declaration_of
from manager.cluster.reasons import Code, Reason
from manager.store.filtered import unfiltered
from manager.store.state import State
from manager.volumes.anonymous import shown_path
from manager.volumes.claims import suits
from manager.volumes.groups import VolumeGroup
from manager.volumes.location import Location

CHECKS_PER_STACK_MAX: Final = 256
SUBJECT_CHARS_MAX: Final = 1024
_FILES: Final = (CheckResult.FILES, CheckResult.USED_FILES)
_NOTHING: Final = (CheckResult.MISSING, CheckResult.EMPTY)
_NOUNS: Final = {CheckKind.DEVICE: "device", CheckKind.GPUS: "GPU", CheckKind.PORT: "port"}


class Need(NamedTuple):
    """A check, and the bind that it is for."""

    check: HostCheck
    mount: Mount | None = None

    @property
    def text(self) -> str:
        """As messages name it."""
        return f"{_NOUNS.get(self.check.kind, 'path')} {shown_path(self.check.subject)}"

    def prevents_start(self, result: CheckResult | None) -> bool:
        """Whether a node with this result would reject the task."""
        options = self.mount and self.mount.bind_options
        if result is CheckResult.MISSING:
            return not (options and options.create_mountpoint)
        return result in (CheckResult.UNREADABLE, CheckResult.IN_USE)


def stack_protection(state: State, service: Service) -> Protection | None:
    """Unlike ``Service.protection``, also for a service without a named volume."""
    own = service.spec.labels.get(STACK_LABEL, "")
    stack = state.stacks.get(service.protection.stack if service.protection else own)
    return stack.protection if stack else None


def guards_binds(state: State, service: Service) -> bool:
    """Whether the service stays with the files in its binds."""
    protection = stack_protection(state, service)
    return protection is not None and protection.guards_binds


def services_under(state: State, stack: str) -> list[Service]:
    """Those of a protected stack and those that use its volumes, by name."""
    own = state.services_labelled(f"{STACK_LABEL}={stack}")
    found = {
        service.spec.name: service for service in (*own, *state.services_by_protection.of(stack))
    }
    return [found[name] for name in sorted(found) if not is_one_off(found[name])]


def _needs(service: Service, slot: int, node: Node) -> list[Need]:
    """In the same order for every node."""
    spec = service.spec.task_template
    if (container := spec.container_spec) is None:
        return []
    task = Task(
        id="",
        spec=spec,
        slot=slot,
        service_id=service.id,
        service_name=service.spec.name,
        service_labels=service.spec.labels,
    )
    facts, found = facts_of(task, node.id, node.description), []
    try:
        options = run_options(container.labels)
        for mount in container.mounts:
            if mount.type is MountType.BIND and not depends_on_task(mount.source):
                is_disposable = declaration_of(service.spec.labels, mount.target) == DISPOSABLE
                kind = CheckKind.PATH if mount.read_only or is_disposable else CheckKind.DATA
                found.append(Need(HostCheck(kind, expand(mount.source, facts)), mount))
    except InvalidInputError:  # the node rejects such a task, and says why
        return []
    others = [HostCheck(CheckKind.DEVICE, device.source) for device in options.device]
    others += [HostCheck(CheckKind.GPUS, options.gpus)] if options.gpus else []
    return [*found, *map(Need, (*others, *_ports(spec, service.endpoint.ports)))]


def _ports(spec: TaskSpec, ports: tuple[PortConfig, ...]) -> Iterator[HostCheck]:
    for port in (*ports, *ports_at_of(spec)):
        if port.publish_mode is PublishMode.HOST and port.published_port:
            place = port_text(port.host_ip, port.published_port)
            yield HostCheck(CheckKind.PORT, f"{place}/{port.protocol.value}")


def _changes_nodes(service: Service) -> bool:
    return service.job_status is None and not is_per_node(service.spec.mode)


class SlotNeeds:
    """Judges nodes for one slot of a service."""

    def __init__(self, state: State, service: Service, slot: int) -> None:
        self._service, self._slot = service, slot
        self._applies = _changes_nodes(service) and stack_protection(state, service) is not None
        self._guards_binds = guards_binds(state, service)
        self.sources = self._find_sources(state) if self._applies else []
        """The node on which the slot ran last; without a task history, those with files that were in use."""

    def _find_sources(self, state: State) -> list[Node]:
        tasks = state.tasks_of_service(self._service.id)
        ran = (
            task for task in tasks if task.slot == self._slot and (task.running_at or may_run(task))
        )
        if last := max(ran, key=lambda task: task.created_at, default=None):
            return [state.nodes[last.node_id]] if last.node_id in state.nodes else []
        if awake_replicas(self._service) > 1 and any(map(may_run, tasks)):
            return []  # a further replica has no data yet
        return [
            node
            for node in state.nodes.values()
            if any(result is CheckResult.USED_FILES for _, result in self._found_on(node))
        ]

    def _found_on(self, node: Node) -> list[tuple[Need, CheckResult | None]]:
        needs = _needs(self._service, self._slot, node)
        return [(need, node.check_results.get(need.check.key)) for need in needs]

    def why_not(self, node: Node) -> Reason | None:
        """Why the slot could not start on the node, or would start without its files."""
        if not self._applies or any(source.id == node.id for source in self.sources):
            return None
        found = self._found_on(node)
        about = Reason(Code.HOST_LACKS, services=(self._service.spec.name,), target=node_name(node))
        for source in self.sources if self._guards_binds else ():
            for (need, after), (_, before) in zip(found, self._found_on(source), strict=False):
                if need.check.kind is CheckKind.DATA and loses_files(before, after):
                    standing = "no file or directory" if after is CheckResult.PRESENT else after
                    detail = f"{need.text} is {standing or 'not confirmed'}"
                    return replace(
                        about, code=Code.BIND_WITHOUT_FILES, node=node_name(source), detail=detail
                    )
        for need, result in found:
            if need.prevents_start(result):
                return replace(about, detail=f"{need.text} is {result}")
        return None


def loses_files(source: CheckResult | None, target: CheckResult | None) -> bool:
    """Whether a task would leave its data behind. A source that cannot tell may have some."""
    if source is None:
        return target in _NOTHING
    return source in (*_FILES, CheckResult.UNREADABLE) and target not in _FILES


def why_host_unfit(state: State, group: VolumeGroup, node: Node) -> Reason | None:
    """Why a user of the volumes must not follow them to the node."""
    slots = {(user.service.id, user.slot): user for user in group.users if not user.is_scaled_away}
    reasons = (SlotNeeds(state, user.service, user.slot).why_not(node) for user in slots.values())
    return next(filter(None, reasons), None)


def narrowed(state: State, task: Task, location: Location) -> Location:
    """The location of a pending task, without the nodes that lack what it had."""
    service = state.services.get(task.service_id)
    if service is None or not (slot := SlotNeeds(state, service, task.slot)).sources:
        return location
    if location.nodes is None:
        paused = (node for node in slot.sources if node.spec.availability is Availability.PAUSE)
        usable = (*filter(is_open, state.nodes.values()), *paused)
        nodes = [node for node in usable if suits(task.spec, node)]
    else:
        nodes = [state.nodes[node_id] for node_id in location.nodes]
    reasons = {node.id: slot.why_not(node) for node in sorted(nodes, key=node_name)}
    if (first := next(filter(None, reasons.values()), None)) is None:
        return location
    fit = frozenset(node_id for node_id, why in reasons.items() if why is None)
    return replace(location, nodes=fit, reason=first.text(state))


def unconfirmed(state: State, stack: str) -> list[Reason]:
    """For each service, a check that a ready node has not answered: not yet, or because it is beyond the limits."""
    found = {}
    for node in state.nodes.values() if is_enabled(unfiltered(state).cluster(), PAIRS) else ():
        if node.status.state is NodeState.READY and supports(node, PAIRS):
            for service, need, _ in _asked_of(state, stack, node):
                if need.check.key not in node.check_results:
                    found[service.id] = Reason(
                        Code.HOST_UNCONFIRMED,
                        services=(service.spec.name,),
                        target=node_name(node),
                        detail=need.text,
                    )
    return list(found.values())


def assigned_checks(state: State, node: Node) -> CheckHost:
    """Only what a stored spec could use on the node, so a credential learns no more than a task would tell it."""
    checks: dict[HostCheck, None] = {}
    mounted = set()
    for stack in sorted(state.protected_stacks.keys()):
        room = min(len(checks) + CHECKS_PER_STACK_MAX, CHECKS_MAX)
        for _, (check, _), is_running in _asked_of(state, stack, node):
            if len(checks) < room and len(check.subject) <= SUBJECT_CHARS_MAX:
                checks[check] = None
            if is_running and check in checks and check.kind is CheckKind.DATA:
                mounted.add(check.key)
    return CheckHost(checks=tuple(checks), mounted=tuple(sorted(mounted)))


def _asked_of(state: State, stack: str, node: Node) -> Iterator[tuple[Service, Need, bool]]:
    """With whether the slot runs there. The scheduler already knows the ports that tasks have."""
    running = list(filter(may_run, unfiltered(state).tasks_of_node(node.id)))
    taken = {port for task in running for port in _ports(task.spec, task.ports)}
    for service in services_under(state, stack):
        spec, tasks = service.spec.task_template, state.tasks_of_service(service.id)
        may_use = suits(spec, node) or any(task.node_id == node.id for task in tasks)
        here = {task.slot for task in running if task.service_id == service.id}
        slots = {task.slot for task in tasks} if has_slot_paths(spec) else set()
        for slot in sorted((slots | here) or {1}):
            for need in _needs(service, slot, node):
                has_data = node.check_results.get(need.check.key) is CheckResult.USED_FILES
                if (may_use or has_data) and need.check not in taken:
                    yield service, need, slot in here


def has_slot_paths(spec: TaskSpec) -> bool:
    """Whether each slot binds a path of its own."""
    mounts = spec.container_spec.mounts if spec.container_spec else ()
    return any(mount.type is MountType.BIND and ".Task.Slot" in mount.source for mount in mounts)


def has_needs(task: Task) -> bool:
    """Whether the task has a bind, a device or a port of its host."""
    container = task.spec.container_spec
    return container is not None and (
        any(mount.type is MountType.BIND for mount in container.mounts)
        or any(label.name in container.labels for label in (RUN_DEVICE, RUN_GPUS))
        or any(_ports(task.spec, task.ports))
    )
