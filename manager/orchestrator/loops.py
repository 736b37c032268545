"""The orchestrator's smaller controllers: which keys a change touches, and the view that each decision gets."""

from collections.abc import Iterable
from functools import partial

from common.model.cluster import DEFAULT_TASK_HISTORY, Cluster
from common.model.node import Node, Role, is_down
from common.model.recovery import Recovery
from common.model.service import Service
from common.model.standby import Standby
from common.model.task import Task, TaskState
from common.model.volume import VolumeCopy
from common.services.disconnect import is_leased
from common.services.revisions import is_under_way
from common.system.clock import Clock
from manager.orchestrator import (
    constraint_enforcer,
    lease_expiry,
    task_reaper,
    verification,
)
from manager.orchestrator.constraint_enforcer import NodeView
from manager.orchestrator.lease_expiry import Silences, SilentNode
from manager.orchestrator.slots import (
    ServiceView,
    has_ended,
    was_just_assigned,
)
from manager.orchestrator.task_reaper import HistoryView
from manager.orchestrator.views import decided
from manager.store.decision import INLINE_TASKS_MAX, Decision, Deferred, NewId
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.placed_tasks import PlacedTasks

HISTORY_SETTLE_SECONDS = 0.25
"""Deleting old tasks is not urgent: changes are collected, so that it does not delay starting and stopping."""
VERIFICATION_SETTLE_SECONDS = 0.5
"""A look reads all tasks of a service, so the changes of a large one that starts are collected."""

_NOTHING = Decision()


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

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision | Deferred:  # noqa: ARG002 - a Loop's
        """Judges the current revision of a service."""
        service = state.services.get(key)
        if service is None:
            return _NOTHING
        view = ServiceView(service=service, tasks=state.tasks_of_service(key), nodes=state.nodes)
        return decided(view, lambda one: verification.decide(one, now))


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

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision | Deferred:  # noqa: ARG002 - a Loop's
        """Removes the tasks of a deleted service."""
        if key in state.services:
            return _NOTHING
        from manager.orchestrator.steps import remove  # noqa: PLC0415 - only on a leader with services

        tasks = list(state.tasks_of_service(key))
        removal = Deferred(lambda: Decision(changes=remove(tasks)))
        return removal if len(tasks) > INLINE_TASKS_MAX else removal.decide()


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
        if changed.old is None:
            return ()
        match changed.old, changed.new:
            case Task() as old_task, Task() as task:
                is_news = has_ended(task) or old_task.desired_state != task.desired_state
                if task.job_iteration is not None and task.status.state is TaskState.COMPLETE:
                    is_news = task.desired_state is TaskState.REMOVE  # its run keeps it
                return (task.service_id,) if is_news else ()
            case Service() as old, Service() as new:
                is_over = old.update_status != new.update_status and not is_under_way(new)
                return (new.id,) if is_over or old.job_status != new.job_status else ()
            case Node(id=node_id), None:
                return {task.service_id for task in state.tasks_of_node(node_id)}
            case Cluster() as old_cluster, Cluster() as new_cluster:
                return self.keys(state) if _limit(old_cluster) != _limit(new_cluster) else ()
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision | Deferred:  # noqa: ARG002 - a Loop's
        """Deletes old tasks of a service."""
        view = HistoryView(
            service=state.services.get(key),
            tasks=state.tasks_of_service(key),
            nodes=state.nodes,
            limit=_limit(state.cluster()),
        )
        return decided(view, task_reaper.decide)


class AttachmentTaskLoop:
    """Deletes the attachment tasks of standalone containers that are gone; its key is a task id."""

    name = "network attachments"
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

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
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
        """A node whose spec or description changed, also if a task was assigned to it before the change was known.

        And one on which a new task may need the room of a clone.
        """
        match changed.old, changed.new:
            case Node() as old, Node() as new:
                is_other = old.spec != new.spec or old.description != new.description
                return (new.id,) if is_other else ()
            case Task() as before, Task() as task if was_just_assigned(before, task):
                node = state.nodes.get(task.node_id)
                is_due = node is not None and node.version > before.version
                return (task.node_id,) if is_due or _may_displace_clone(state, task) else ()
            case VolumeCopy() as earlier, VolumeCopy() as copy if len(copy.users) < len(
                earlier.users
            ):
                return (copy.node_id,)
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Checks the tasks of one node."""
        node = state.nodes.get(key)
        if node is None:
            return _NOTHING
        view = NodeView(
            node=node,
            tasks=state.tasks_of_node(key),
            services=state.services,
            must_stay=lambda service, task: PlacedTasks(state, service).must_stay(task),
        )
        return constraint_enforcer.decide(view)


class TaskLeaseLoop:
    """Changes the leases of protected tasks in place; its key is a service id."""

    name = "leases of protected tasks"
    kinds = (Node, Service, Task, Standby)
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """The services that are protected, or have tasks from when they were."""
        return {*_protected(state), *(one.service_id for one in state.tasks.values() if one.lease)}

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """A service whose protection has changed, or that has a new task; those that a changed node affects."""
        match changed.old, changed.new:
            case old, Service() as service:
                before = old.protection if isinstance(old, Service) else None
                return (service.id,) if before != service.protection else ()
            case old, Task(service_id=key) as task if not isinstance(old, Task) or (
                was_just_assigned(old, task)
            ):
                found = state.services.get(key)
                return (key,) if task.lease or (found and found.protection) else ()
            case Node() as old, Node() as node if _lease_facts(old) != _lease_facts(node):
                own = {one.service_id for one in state.tasks_of_node(node.id) if one.lease}
                is_manager = Role.MANAGER in (old.spec.role, node.spec.role)
                affects_all = is_manager or state.standbys_by_target.of(node.id)
                return own.union(_protected(state, "" if affects_all else node.id))
            case Standby() as old, Standby() as new:
                sources = sorted({old.source_id, new.source_id} - {""})
                return [key for source in sources for key in _protected(state, source)]
            case (None, Node() | Standby()) | (Node() | Standby(), None):
                return _protected(state)
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Changes the leases of one service's tasks."""
        from manager.orchestrator import task_leases  # noqa: PLC0415 - only with protection

        service = state.services.get(key)
        return _NOTHING if service is None else task_leases.decide(state, service, now)


def _protected(state: State, node_id: str = "") -> list[str]:
    """The ids of the protected services; with a node, of those that have a task there."""
    if not node_id:
        index = state.services_by_protection
        return [service.id for stack in sorted(index.keys()) for service in index.of(stack)]
    keys = {task.service_id for task in state.tasks_of_node(node_id)}
    return [key for key in keys if (found := state.services.get(key)) and found.protection]


def _lease_facts(node: Node) -> object:
    described = node.description
    exits = described.is_exiting, described.is_shutting_down
    return node.status.state, node.spec.role, node.spec.availability, exits


class LeaseLoop:
    """Orphans tasks whose lease has expired on a node that is down; its key is a node id.

    It uses this manager's monotonic clock, and starts over with each leader epoch.
    """

    name = "leases"
    kinds = (Node, Task, Standby, Recovery)
    settle_seconds = 0.0

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._silences = Silences()

    def keys(self, state: State) -> Iterable[str]:
        """All nodes that are down."""
        self._silences.begin(state.nodes.values(), self._clock.monotonic())
        return [node.id for node in state.nodes.values() if is_down(node)]

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """A node that is down, also if grants end, and the node of a task with a lease that was just assigned."""
        match changed.new or changed.old:
            case Node(id=node_id) as node:
                present = None if changed.new is None else node
                self._silences.note(present, node_id, self._clock.monotonic())
                return (node_id,) if is_down(node) else ()
            case Task(node_id=node_id, status=status) as task if status.state == TaskState.ASSIGNED:
                return (node_id,) if is_leased(task) else ()
            case Standby(pair=pair) if pair and pair.terms.is_revoked:
                return [node.id for node in state.nodes.values() if is_down(node)]
            case Recovery(node_id=node_id):
                return (node_id,)
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Checks the leases on one node."""
        node = state.nodes.get(key)
        if node is None or not is_down(node):
            return _NOTHING
        from manager.volumes import grants  # noqa: PLC0415 - only once a node is down

        seconds = self._silences.seconds(node, self._clock.monotonic())
        view = SilentNode(
            node=node,
            tasks=state.tasks_of_node(key),
            silent_seconds=seconds,
            may_be_renewed=partial(grants.may_be_renewed, state),
            is_handed_over=partial(grants.is_handed_over, state),
        )
        return lease_expiry.decide(view, now)


def _may_displace_clone(state: State, task: Task) -> bool:
    return bool(state.clones) and any(one.clone_mode for one in state.tasks_of_node(task.node_id))


def _limit(cluster: Cluster | None) -> int:
    if cluster is None:
        return DEFAULT_TASK_HISTORY
    return cluster.spec.orchestration.task_history_retention_limit
