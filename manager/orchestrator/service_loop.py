"""The controller of services of all modes: which slots a change touches, and which decision they get."""

import math
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial

from common.features import JOBS, is_enabled
from common.labels.table import DEPENDS_ON
from common.model.cluster import Cluster
from common.model.node import Availability, Node, NodeState
from common.model.policies import RestartCondition, UpdateOrder
from common.model.recovery import Recovery
from common.model.service import Outcome, Replicated, RunCause, Service
from common.model.stack import Release
from common.model.task import Task, TaskState
from common.model.volume import VolumeCopy, VolumeMove, VolumeUser
from common.releases.latest import pending_release
from common.services.disconnect import must_end_first
from common.services.jobs import (
    is_job_mode,
    is_labelled_migration,
    is_per_node,
    last_run,
    pending_run,
    stack_of,
)
from common.services.revisions import current_revision, is_under_way
from common.services.service_volumes import mounts_volumes
from manager.autoscaling.view import Load
from manager.orchestrator import runs, transitions
from manager.orchestrator.changed_slots import ChangedSlots, Key
from manager.orchestrator.dependencies import awaits_completion
from manager.orchestrator.job_progress import JobProgress
from manager.orchestrator.node_loss import takes_no_tasks
from manager.orchestrator.slots import (
    ServiceView,
    has_ended,
    is_unschedulable,
    is_wanted,
    was_just_assigned,
)
from manager.orchestrator.tasks import update_order
from manager.orchestrator.views import (
    RECOVERIES_KEY,
    IsPulling,
    ServiceViews,
    decided,
    needs_budget,
    stack_key,
)
from manager.store.changes import Create, Update
from manager.store.decision import Decision, Deferred, NewId, soonest
from manager.store.indexes import dependencies_of
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.locks import LOCK_KINDS, locked_services, why_locked_out
from manager.volumes.migrations import interrupting_volumes
from manager.volumes.placed_tasks import affected_users

_EMPTY = Replicated(replicas=0)


class ServiceLoop:
    """Reconciles services; its key is a service id.

    Only changed slots are reconciled while no update or other replacement is in progress, and of a job only the slots
    that have not completed.
    """

    name = "service orchestrator"
    kinds = (Cluster, Node, Release, Service, Task, VolumeCopy, *LOCK_KINDS)
    settle_seconds = 0.0

    def __init__(
        self,
        seconds_since_behind: Callable[[], float] = lambda: math.inf,
        load_of: Callable[[State, Service], Load] = lambda _state, _service: Load(),
        is_pulling: IsPulling = lambda _successor, _old: False,
    ) -> None:
        self._changed = ChangedSlots()
        self._views = ServiceViews(seconds_since_behind, load_of, is_pulling)
        self._per_node: dict[str, None] = {}
        """The services that every change of a node concerns."""
        self._progress: dict[str, JobProgress] = {}

    def keys(self, state: State) -> Iterable[str]:
        """All services, each as a whole."""
        self._changed.clear()
        self._views.clear()
        self._progress.clear()
        services = state.services.values()
        self._per_node = {one.id: None for one in services if is_per_node(one.spec.mode)}
        return list(state.services)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:  # noqa: PLR0911 - one per kind
        """Those that a change concerns, and those that wait for the changed service."""
        match changed.new or changed.old:
            case Task() as task:
                return self._and_waiting(self._note_task(state, task, changed), task.service_name)
            case Service() as service:
                concerned = self._note_service(state, service, changed)
                return self._and_waiting(concerned, service.spec.name)
            case Release(stack=stack, rewind=rewind):
                locked = [item.id for item in state.services_by_stack.of(stack)] if rewind else []
                for service_id in locked:
                    self._changed.note_service(service_id)
                return self._and_waiting(locked, stack_key(stack))
            case Node(id=node_id):
                return self._note_node(state, node_id, changed)
            case Cluster() as cluster:
                old = changed.old
                is_news = isinstance(old, Cluster) and old.features != cluster.features
                return self.keys(state) if is_news else ()
            case VolumeCopy():
                return self._note_users(state, affected_users(state, changed))
            case other:
                locked = list(locked_services(state, changed))
                for service_id in locked:
                    self._changed.note_service(service_id)
                if isinstance(other, VolumeMove):
                    locked += self._note_users(state, affected_users(state, changed))
                # A task that a lock was about to stop satisfies their dependency again.
                names = [state.services[one].spec.name for one in locked if one in state.services]
                names += [RECOVERIES_KEY] * isinstance(other, Recovery)
                return self._and_waiting(locked, *names)

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision | Deferred:
        """Reconciles a service or some of its slots."""
        service = state.services.get(key)
        if service is None:
            self._forget(key)
            return Decision()
        if (release := pending_release(state, stack_of(service))) and release.locks_stack:
            from manager.orchestrator import locked_stacks  # noqa: PLC0415 - only in a rewind

            return locked_stacks.decide(state, service, now)
        slots = self._changed.take(key, now)
        if _becomes_migration(state, service):
            view = ServiceView(service=service, tasks=state.tasks_of_service(key), nodes={})
            return decided(view, partial(_adopt_as_migration, now=now))
        after = runs.on_calendar(_with_dependents(state, service), state.time.offset_seconds)
        if after is not service:
            return Decision(changes=(Update(object=after),))
        if service.job_status is not None:
            return self._reconcile_job(state, service, now, new_id)
        return self._reconcile_slots(state, service, slots, now, new_id)

    def _reconcile_slots(
        self, state: State, service: Service, slots: set[Key] | None, now: float, new_id: NewId
    ) -> Decision | Deferred:
        from manager.orchestrator import global_services, replicated  # noqa: PLC0415 - only on a leader with services

        key, view = service.id, self._views.of(state, service, now)
        is_global = is_per_node(service.spec.mode)
        if slots is not None and not is_under_way(service) and view.waits_until is None:
            node_ids = [slot for slot in slots if isinstance(slot, str)]
            if is_global:
                on_nodes = (task for node_id in node_ids for task in state.tasks_of_node(node_id))
                some = replace(view, tasks=[task for task in on_nodes if task.service_id == key])
            else:
                some = replace(view, tasks=[task for task in view.tasks if task.slot in slots])
            if not needs_budget(some):
                merge = partial(self._changed.merge_due, key)
                if is_global:
                    return merge(global_services.decide(some, now, new_id, node_ids))
                return decided(some, lambda one: replicated.decide_some(one, now, new_id), merge)
        decide = global_services.decide if is_global else replicated.decide
        set_due = partial(self._set_due, key)
        return decided(view, lambda one: _with_wait(decide(one, now, new_id), one), set_due)

    def _set_due(self, key: str, decision: Decision) -> Decision:
        self._changed.set_due(key, decision.look_again_at)
        return decision

    def _reconcile_job(
        self, state: State, service: Service, now: float, new_id: NewId
    ) -> Decision | Deferred:
        from manager.orchestrator import jobs  # noqa: PLC0415 - only with jobs

        run, progress = last_run(service), self._progress.pop(service.id, None)
        if progress is None or not progress.is_of(run):
            progress = JobProgress(run, state.tasks_of_service(service.id))
        if pending_run(service) or service.id in self._per_node:
            self._progress[service.id] = progress

        def decide(view: ServiceView) -> Decision:
            progress.summarize(view.tasks)
            if current_revision(service).awaits_dependencies and not view.waits_for:
                return Decision(changes=(Update(object=transitions.released_to_schedule(service)),))
            return _with_wait(jobs.decide(view, progress, now, new_id), view)

        def note_created(decision: Decision) -> Decision:
            # The next look may come before the watch has reported these tasks.
            for change in decision.changes:
                if isinstance(change, Create):
                    progress.note(change.object.id)
            if not (decision.changes and mounts_volumes(service.spec.task_template)):
                return decision
            from manager.orchestrator import task_leases  # noqa: PLC0415 - only for jobs with volumes

            return task_leases.with_job_leases(state, service, decision)

        view = replace(
            self._views.of(state, service, now),
            tasks=progress.open_tasks(state.tasks),
            interrupting_volumes=interrupting_volumes(state, service, now),
        )
        return decided(view, decide, note_created)

    # ------------------------------------------------------------------------------------ changes

    def _forget(self, service_id: str) -> None:
        self._changed.forget(service_id)
        self._views.waiting.note(service_id)
        self._per_node.pop(service_id, None)
        self._progress.pop(service_id, None)

    def _and_waiting(self, concerned: Iterable[str], *names: str) -> Iterable[str]:
        woken = [one for name in names for one in self._views.waiting.on(name)]
        for service_id in woken:
            self._changed.note_service(service_id)
        return (*concerned, *woken) if woken else concerned

    def _note_service(self, state: State, service: Service, changed: Changed) -> Iterable[str]:
        """The service, and those that it depends on: they may have become migrations."""
        old, touched = changed.old, []
        before = old.spec.labels.get(DEPENDS_ON.name) if isinstance(old, Service) else None
        if before != (service.spec.labels.get(DEPENDS_ON.name) if changed.new else None):
            both = (one for one in (old, service) if isinstance(one, Service))
            names = (name for one in both for name in dependencies_of(one))
            touched = [one.id for name in names if (one := state.service_named(name))]
        if changed.new is None:
            self._forget(service.id)
        elif old is not None or service.spec.mode != _EMPTY or service.job_status is not None:
            touched.append(service.id)
            self._progress.pop(service.id, None)
            if is_per_node(service.spec.mode):
                self._per_node[service.id] = None
        for service_id in touched:
            self._changed.note_service(service_id)
        return touched

    def _note_task(self, state: State, task: Task, changed: Changed) -> Iterable[str]:
        """The service of a task that was created, started or ended."""
        service = state.services.get(task.service_id)
        if service is None:
            return ()
        if service.job_status is not None:
            if (progress := self._progress.get(service.id)) is not None:
                progress.note(task.id)
            is_step = has_ended(task) or not is_wanted(task) or _affects_service(state, changed)
            if not is_step or (changed.new is None and not is_wanted(task)):
                return ()
        elif not _affects_service(state, changed):
            return ()
        if changed.new is None and task.slot:
            self._changed.note_service(service.id)
        else:
            self._changed.note(service.id, (task.slot or task.node_id,))
        return (service.id,)

    def _note_node(self, state: State, node_id: str, changed: Changed) -> Iterable[str]:
        """All global services, and others with tasks on the node if these may have to move."""
        touched = dict(self._per_node)
        is_other = _availability_changed(changed)
        for service_id in self._per_node:
            self._changed.note(service_id, (node_id,))
            if is_other:  # an update skipped it while it was paused or down
                self._changed.note_service(service_id)
            if changed.new is None:  # a job removes its completed task on that node
                self._progress.pop(service_id, None)
        for task in state.tasks_of_node(node_id) if is_other or _labels_changed(changed) else ():
            if task.slot:
                self._changed.note(task.service_id, (task.slot,))
                touched[task.service_id] = None
        # Its tasks count as healthy dependencies again once it is back.
        names = {task.service_name for task in state.tasks_of_node(node_id)} if is_other else ()
        return self._and_waiting(touched, *sorted(names))

    def _note_users(self, state: State, users: Iterable[VolumeUser]) -> Iterable[str]:
        touched: dict[str, None] = {}
        for user in users:
            if (service := state.service_named(user.service)) is not None:
                self._changed.note(service.id, (user.slot,))
                touched[service.id] = None
        return touched


def _with_wait(decision: Decision, view: ServiceView) -> Decision:
    if view.waits_until is None:
        return decision
    return replace(decision, look_again_at=soonest(decision.look_again_at, view.waits_until))


def _becomes_migration(state: State, service: Service) -> bool:
    """A service without the label is a migration while others wait for its completion.

    Not if it always restarts or has never ended: a wrong condition in another service must not stop a server.
    """
    return (
        service.job_status is None
        and _is_awaited(state, service)
        and _may_end(service)
        and is_enabled(state.cluster(), JOBS)
        and runs.runs_to_completion(service, state.tasks_of_service(service.id))
    )


def _adopt_as_migration(view: ServiceView, now: float) -> Decision:
    return Decision(changes=(Update(object=runs.adopted(view.service, view.tasks, now)),))


def _with_dependents(state: State, service: Service) -> Service:
    """A job records whether others wait for it; an adopted migration may become a service again."""
    spec, status = service.spec, service.job_status
    if status is None:
        return service
    is_awaited = _is_awaited(state, service)
    if is_job_mode(spec.mode):
        is_known = status.is_awaited == is_awaited
        return service if is_known else runs.awaited(service, is_awaited=is_awaited)
    run, is_done = pending_run(service), current_revision(service).outcome is Outcome.SUCCEEDED
    is_at_rest = is_done or (run is not None and run.cause is RunCause.TRIGGER)
    stays = (_may_end(service) and (is_awaited or is_at_rest)) or is_labelled_migration(spec.labels)
    return service if stays else replace(service, job_status=None)


def _is_awaited(state: State, service: Service) -> bool:
    name = service.spec.name
    return any(awaits_completion(one, name) for one in state.services_depending_on(name))


def _may_end(service: Service) -> bool:
    policy = service.spec.task_template.restart_policy
    return policy is not None and policy.condition is not RestartCondition.ANY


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
            if waits_for_writer or (was_just_assigned(old, new) and _is_too_late(state, new)):
                return True
            return _is_step(old, new, service)
        case Task() as gone, None:
            return is_wanted(gone)
        case _:
            return True


def _is_too_late(state: State, task: Task) -> bool:
    """Whether the scheduler has assigned the task before it knew of a drain, a lost node or a volume lock."""
    return takes_no_tasks(state.nodes.get(task.node_id)) or bool(why_locked_out(state, task))


def _is_step(old: Task, new: Task, service: Service) -> bool:
    """Whether the task has ended, or has reached something that a replacement waits for."""
    is_replacing = new.replacement is not None or is_under_way(service)
    if old.status.state == new.status.state:
        is_other = old.desired_state != new.desired_state or _became_unschedulable(old, new)
        has_reported = old.status.listening != new.status.listening
        return (is_other and is_replacing) or has_reported or old.move_to != new.move_to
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
