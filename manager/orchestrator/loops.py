"""The orchestrator's controllers: which keys a change touches, and the view that each decision gets."""

from collections.abc import Iterable
from dataclasses import replace

from common.clock import Clock
from common.disconnect import is_leased, must_end_first
from common.model.cluster import DEFAULT_TASK_HISTORY, Cluster
from common.model.node import Availability, Node, NodeState
from common.model.policies import UpdateOrder
from common.model.service import Global, Replicated, Service, ServiceSpec
from common.model.task import Task, TaskState
from common.model.volume import VolumeCopy, VolumeMove, VolumeUser
from common.revisions import is_under_way
from manager.orchestrator import (
    constraint_enforcer,
    global_services,
    lease_expiry,
    replicated,
    task_reaper,
    verification,
)
from manager.orchestrator.changed_slots import ChangedSlots
from manager.orchestrator.constraint_enforcer import NodeView
from manager.orchestrator.dependencies import WaitingServices
from manager.orchestrator.lease_expiry import Silences, SilentNode, is_down
from manager.orchestrator.node_loss import takes_no_tasks
from manager.orchestrator.slots import ServiceView, has_ended, is_unschedulable, is_wanted
from manager.orchestrator.steps import remove
from manager.orchestrator.task_reaper import HistoryView
from manager.orchestrator.tasks import update_order
from manager.orchestrator.views import ServiceViews, needs_budget
from manager.store.state import State
from manager.store.verdict import NewId, Verdict
from manager.store.watch import Changed
from manager.volumes.placed_tasks import PlacedTasks, affected_users

HISTORY_SETTLE_SECONDS = 0.25
"""Deleting old tasks is not urgent: changes are collected, so that it does not delay starting and stopping."""
VERIFICATION_SETTLE_SECONDS = 0.5
"""A look reads all tasks of a service, so the changes of a large one that starts are collected."""

_NOTHING = Verdict()


class ReplicatedLoop:
    """Reconciles replicated services; its key is a service id.

    Only changed slots are reconciled while no update or other replacement is in progress.
    """

    name = "replicated orchestrator"
    kinds = (Node, Service, Task, VolumeCopy, VolumeMove)
    settle_seconds = 0.0

    def __init__(self) -> None:
        self._changed: ChangedSlots[int] = ChangedSlots()
        self._views = ServiceViews()

    def keys(self, state: State) -> Iterable[str]:
        """All replicated services, each as a whole."""
        self._changed.clear()
        self._views.clear()
        return [service.id for service in state.services.values() if _is_replicated(service)]

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """Those that a change concerns, and those that wait for the changed service."""
        return _and_waiting(
            self._concerned(state, changed), changed, self._views.waiting, self._changed
        )

    def _concerned(self, state: State, changed: Changed) -> Iterable[str]:
        """A service; the service of a task that was created, started or ended; those with tasks on a changed node."""
        match changed.new or changed.old:
            case Service(id=service_id) if changed.new is None:
                self._changed.forget(service_id)
                return ()
            case Service(spec=ServiceSpec(mode=Replicated(replicas=0))) if changed.old is None:
                return ()
            case Service(id=service_id):
                self._changed.note_service(service_id)
                return (service_id,)
            case Task(slot=slot) as task if slot and _affects_service(state, changed):
                return self._note_task(task, changed)
            case Node(id=node_id) if _availability_changed(changed) or _labels_changed(changed):
                return self._note_tasks(state.tasks_of_node(node_id))
            case _:
                return self._note_users(state, affected_users(state, changed))

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Verdict:
        """Reconciles a service or some of its slots."""
        service = state.services.get(key)
        if service is None or not _is_replicated(service):
            self._changed.forget(key)
            self._views.waiting.note(key)
            return _NOTHING
        view, slots = self._views.of(state, service, now), self._changed.take(key, now)
        if slots is not None and not is_under_way(service):
            some = replace(view, tasks=[task for task in view.tasks if task.slot in slots])
            if not needs_budget(some):
                return self._changed.merge_due(key, replicated.decide_some(some, now, new_id))
        verdict = replicated.decide(view, now, new_id)
        self._changed.set_due(key, verdict.look_again_at)
        return verdict

    def _note_task(self, task: Task, changed: Changed) -> Iterable[str]:
        if changed.new is None:
            self._changed.note_service(task.service_id)
            return (task.service_id,)
        return self._note_tasks((task,))

    def _note_users(self, state: State, users: Iterable[VolumeUser]) -> Iterable[str]:
        touched: dict[str, None] = {}
        for user in users:
            if (service := state.service_named(user.service)) is not None:
                self._changed.note(service.id, (user.slot,))
                touched[service.id] = None
        return touched

    def _note_tasks(self, tasks: Iterable[Task]) -> Iterable[str]:
        touched: dict[str, None] = {}
        for task in tasks:
            if task.slot:
                self._changed.note(task.service_id, (task.slot,))
                touched[task.service_id] = None
        return touched


class GlobalLoop:
    """Reconciles global services; its key is a service id.

    Only changed nodes are reconciled while no update or other replacement is in progress.
    """

    name = "global orchestrator"
    kinds = (Node, Service, Task)
    settle_seconds = 0.0

    def __init__(self) -> None:
        self._services: dict[str, None] = {}
        self._changed: ChangedSlots[str] = ChangedSlots()
        self._views = ServiceViews()

    def keys(self, state: State) -> Iterable[str]:
        """All global services, each as a whole."""
        self._changed.clear()
        self._views.clear()
        self._services = {
            service.id: None for service in state.services.values() if _is_global(service)
        }
        return list(self._services)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """Those that a change concerns, and those that wait for the changed service."""
        return _and_waiting(
            self._concerned(state, changed), changed, self._views.waiting, self._changed
        )

    def _concerned(self, state: State, changed: Changed) -> Iterable[str]:
        """A service; the service of a task that was created, started or ended; all services when a node changed."""
        match changed.new or changed.old:
            case Service() as service:
                return self._note_service(service, changed)
            case Task(service_id=service_id, node_id=node_id) if service_id in self._services:
                if not _affects_service(state, changed):
                    return ()
                self._changed.note(service_id, (node_id,))
                return (service_id,)
            case Node(id=node_id):
                return self._note_node(node_id, changed)
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Verdict:
        """Reconciles a service on some or all nodes."""
        service = state.services.get(key)
        if service is None or not _is_global(service):
            self._changed.forget(key)
            self._views.waiting.note(key)
            return _NOTHING
        view, node_ids = self._views.of(state, service, now), self._changed.take(key, now)
        if node_ids is not None and not is_under_way(service):
            on_nodes = (task for node_id in node_ids for task in state.tasks_of_node(node_id))
            some = replace(view, tasks=[task for task in on_nodes if task.service_id == key])
            if not needs_budget(some):
                verdict = global_services.decide(some, now, new_id, node_ids)
                return self._changed.merge_due(key, verdict)
        verdict = global_services.decide(view, now, new_id)
        self._changed.set_due(key, verdict.look_again_at)
        return verdict

    def _note_node(self, node_id: str, changed: Changed) -> Iterable[str]:
        for service_id in self._services:
            self._changed.note(service_id, (node_id,))
            if _availability_changed(changed):  # an update skipped it while it was paused or down
                self._changed.note_service(service_id)
        return list(self._services)

    def _note_service(self, service: Service, changed: Changed) -> Iterable[str]:
        if changed.new is None or not _is_global(service):
            self._services.pop(service.id, None)
            self._changed.forget(service.id)
            return ()
        self._services[service.id] = None
        self._changed.note_service(service.id)
        return (service.id,)


def _and_waiting(
    concerned: Iterable[str],
    changed: Changed,
    waiting: WaitingServices,
    slots: ChangedSlots[int] | ChangedSlots[str],
) -> Iterable[str]:
    """Adds the services that wait for the changed one, or for that of a changed task."""
    match changed.new or changed.old:
        case Task(service_name=name) | Service(spec=ServiceSpec(name=name)):
            woken = waiting.on(name)
        case _:
            return concerned
    for service_id in woken:
        slots.note_service(service_id)
    return (*concerned, *woken) if woken else concerned


class VerificationLoop:
    """Records the outcome of revisions that need no rollout; its key is a service id."""

    name = "verification of revisions"
    kinds = (Service, Task)
    settle_seconds = VERIFICATION_SETTLE_SECONDS

    def keys(self, state: State) -> Iterable[str]:
        """All services with such a revision."""
        return [one.id for one in state.services.values() if verification.is_unverified(one)]

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """A changed service, and that of a task which runs, has ended or has no node."""
        match changed.new:
            case Service() as service if changed.old is not None:
                return (service.id,)
            case Task(service_id=key, status=status) if (
                status.state >= TaskState.RUNNING or status.err
            ):
                found = state.services.get(key)
                return (key,) if found is not None and verification.is_unverified(found) else ()
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Verdict:  # noqa: ARG002 - a Loop's
        """Judges the current revision of a service."""
        service = state.services.get(key)
        if service is None:
            return _NOTHING
        view = ServiceView(service=service, tasks=state.tasks_of_service(key), nodes=state.nodes)
        return verification.decide(view, now)


class RemovedServicesLoop:
    """Removes the tasks of deleted services; its key is a service id."""

    name = "removal of services"
    kinds = (Service, Task)
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """Deleted services that still have tasks."""
        named = {task.service_id for task in state.tasks.values() if task.service_id}
        return named - state.services.keys()

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """A deleted service, and the service of a task that was created after the deletion."""
        match changed.new or changed.old:
            case Service(id=service_id) if changed.new is None:
                return (service_id,)
            case Task(service_id=service_id) if changed.old is None and service_id:
                return () if service_id in state.services else (service_id,)
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Verdict:  # noqa: ARG002 - a Loop's
        """Removes the tasks of a deleted service."""
        if key in state.services:
            return _NOTHING
        return Verdict(changes=remove(state.tasks_of_service(key)))


class TaskReaperLoop:
    """Deletes old tasks; its key is a service id."""

    name = "task history"
    kinds = (Cluster, Node, Service, Task)
    settle_seconds = HISTORY_SETTLE_SECONDS

    def keys(self, state: State) -> Iterable[str]:
        """All services that have tasks."""
        return {task.service_id for task in state.tasks.values()}

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """Services with tasks that may be deleted now: a task, an update or a node ended, or the limit changed."""
        match changed.old, changed.new:
            case Task() as old_task, Task() as task:
                is_news = has_ended(task) or old_task.desired_state != task.desired_state
                return (task.service_id,) if is_news else ()
            case Service() as old, Service() as new:
                is_over = old.update_status != new.update_status and not is_under_way(new)
                return (new.id,) if is_over else ()
            case Node(id=node_id), None:
                return {task.service_id for task in state.tasks_of_node(node_id)}
            case Cluster() as old_cluster, Cluster() as new_cluster:
                return self.keys(state) if _limit(old_cluster) != _limit(new_cluster) else ()
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Verdict:  # noqa: ARG002 - a Loop's
        """Deletes old tasks of a service."""
        view = HistoryView(
            service=state.services.get(key),
            tasks=state.tasks_of_service(key),
            nodes=state.nodes,
            limit=_limit(state.cluster()),
        )
        return task_reaper.decide(view)


class AttachmentTaskLoop:
    """Deletes the attachment tasks of standalone containers that are gone; its key is a task id."""

    name = "places on networks"
    kinds = (Node, Task)
    settle_seconds = HISTORY_SETTLE_SECONDS

    def keys(self, state: State) -> Iterable[str]:
        """All attachment tasks."""
        return [task.id for task in state.tasks.values() if not task.service_id]

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """A changed attachment task, and those of a removed node."""
        match changed.old, changed.new:
            case Task(), Task(id=task_id, service_id=""):
                return (task_id,)
            case Node(id=node_id), None:
                return [task.id for task in state.tasks_of_node(node_id) if not task.service_id]
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Verdict:  # noqa: ARG002 - a Loop's
        """Deletes an attachment task if it is no longer needed."""
        task = state.tasks.get(key)
        return _NOTHING if task is None else task_reaper.decide_attachment(task, state.nodes)


class ConstraintLoop:
    """Stops tasks on nodes that no longer suit them; its key is a node id."""

    name = "constraint enforcer"
    kinds = (Node, Task, VolumeCopy)
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """All nodes."""
        return list(state.nodes)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """A node whose spec or description changed, also if a task was assigned to it before the change was known."""
        match changed.old, changed.new:
            case Node() as old, Node() as new:
                is_other = old.spec != new.spec or old.description != new.description
                return (new.id,) if is_other else ()
            case Task() as before, Task() as task if _was_just_assigned(before, task):
                node = state.nodes.get(task.node_id)
                return (node.id,) if node is not None and node.version > before.version else ()
            case VolumeCopy() as held, VolumeCopy() as copy if len(copy.users) < len(held.users):
                return (copy.node_id,)
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Verdict:  # noqa: ARG002 - a Loop's
        """Checks the tasks of one node."""
        node = state.nodes.get(key)
        if node is None:
            return _NOTHING
        view = NodeView(
            node=node,
            tasks=state.tasks_of_node(key),
            services=state.services,
            holds=lambda service, task: PlacedTasks(state, service).holds(task),
        )
        return constraint_enforcer.decide(view)


class LeaseLoop:
    """Orphans tasks whose lease has expired on a node that is down; its key is a node id.

    It uses this manager's monotonic clock, and starts over with each leader epoch.
    """

    name = "leases"
    kinds = (Node, Task)
    settle_seconds = 0.0

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._silences = Silences()

    def keys(self, state: State) -> Iterable[str]:
        """All nodes that are down."""
        self._silences.begin(state.nodes.values(), self._clock.monotonic())
        return [node.id for node in state.nodes.values() if is_down(node)]

    def touched(self, state: State, changed: Changed) -> Iterable[str]:  # noqa: ARG002 - a Loop's
        """A node that is down, and the node of a task with a lease that was just assigned."""
        match changed.new or changed.old:
            case Node(id=node_id) as node:
                present = None if changed.new is None else node
                self._silences.note(present, node_id, self._clock.monotonic())
                return (node_id,) if is_down(node) else ()
            case Task(node_id=node_id, status=status) as task if status.state == TaskState.ASSIGNED:
                return (node_id,) if is_leased(task) else ()
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Verdict:  # noqa: ARG002 - a Loop's
        """Checks the leases on one node."""
        node = state.nodes.get(key)
        if node is None or not is_down(node):
            return _NOTHING
        seconds = self._silences.seconds(node, self._clock.monotonic())
        view = SilentNode(node=node, tasks=state.tasks_of_node(key), silent_seconds=seconds)
        return lease_expiry.decide(view, now)


def _is_replicated(service: Service) -> bool:
    return isinstance(service.spec.mode, Replicated)


def _is_global(service: Service) -> bool:
    return isinstance(service.spec.mode, Global)


def _was_just_assigned(before: Task, task: Task) -> bool:
    """Whether the task was just assigned: the scheduler may not have seen the latest state of the node."""
    return before.status.state < TaskState.ASSIGNED == task.status.state


def _affects_service(state: State, changed: Changed) -> bool:
    """Whether the change of a task can affect the decision about its service."""
    match changed.old, changed.new:
        case Task() as old, Task() as new:
            service = state.services.get(new.service_id)
            if service is None or (
                new.desired_state == TaskState.REMOVE and not must_end_first(new)
            ):
                return False
            waits_for_writer = new.waits_for_writers and bool(new.status.err)
            if waits_for_writer or (
                _was_just_assigned(old, new) and takes_no_tasks(state.nodes.get(new.node_id))
            ):
                return True
            return _is_step(old, new, service)
        case Task() as gone, None:
            return is_wanted(gone)
        case _:
            return True


def _is_step(old: Task, new: Task, service: Service) -> bool:
    """Whether the task has ended, or has reached something that a replacement waits for."""
    is_replacing = new.replacement is not None or is_under_way(service)
    if old.status.state == new.status.state:
        is_other = old.desired_state != new.desired_state or _became_unschedulable(old, new)
        return (is_other and is_replacing) or old.move_to != new.move_to
    if new.status.state in (TaskState.READY, TaskState.RUNNING):
        return is_replacing or update_order(service) is UpdateOrder.START_FIRST
    return has_ended(new)


def _became_unschedulable(old: Task, new: Task) -> bool:
    """Whether the task was just found to be unschedulable, or to need the place of its predecessor."""
    before, after = old.status, new.status
    is_news = not before.err or after.needs_predecessor_stopped != before.needs_predecessor_stopped
    return is_unschedulable(new) and is_news


def _availability_changed(changed: Changed) -> bool:
    """Whether the tasks of the node may have to move."""
    match changed.old, changed.new:
        case Node() as old, Node() as new:
            return _availability(old) != _availability(new)
        case _:
            return changed.new is None


def _availability(node: Node) -> tuple[NodeState, Availability]:
    return node.status.state, node.spec.availability


def _labels_changed(changed: Changed) -> bool:
    """Labels configure a drain, and decide whether a task of an earlier revision suits the current placement."""
    old, new = changed.old, changed.new
    return isinstance(old, Node) and isinstance(new, Node) and old.spec.labels != new.spec.labels


def _limit(cluster: Cluster | None) -> int:
    if cluster is None:
        return DEFAULT_TASK_HISTORY
    return cluster.spec.orchestration.task_history_retention_limit
