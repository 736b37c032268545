"""Reconciles a job or a migration: one completed task for each slot of its latest run."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import islice

from common.labels.table import JOB_TIMEOUT, UPDATE_DEADLINE
from common.model.node import Node, is_down, node_name
from common.model.policies import RestartCondition, RestartPolicy
from common.model.service import Outcome, ReplicatedJob, Run, Service
from common.model.task import Task, TaskState, slot_name, was_cut_off, was_refused
from common.services.disconnect import must_end_first
from common.services.jobs import (
    Kind,
    is_job_mode,
    is_of_run,
    is_per_node,
    kind_of,
    last_run,
    pending_run,
    slot_count,
    timeout_seconds,
)
from common.services.revisions import current_revision, revision_numbered, spec_of
from common.services.rollout_labels import drain_deadline
from manager.orchestrator import runs
from manager.orchestrator.global_services import takes_task
from manager.orchestrator.job_progress import JobProgress
from manager.orchestrator.node_loss import is_lost, takes_no_tasks, will_report_stop
from manager.orchestrator.replicated import CREATED_PER_LOOK_MAX
from manager.orchestrator.restart import (
    RUN_ATTEMPTS_MAX,
    is_passed_on,
    last_refusals,
    policy_of,
    should_restart,
    start_at,
    was_cut_off_before_start,
)
from manager.orchestrator.schedules import due_revision, on_due_revision, serving_revision
from manager.orchestrator.slot_rollouts import deadline_after
from manager.orchestrator.slots import (
    ServiceView,
    Slot,
    age,
    by_node,
    by_number,
    ended_by_itself,
    has_ended,
    has_failed,
    is_wanted,
    was_assigned,
)
from manager.orchestrator.steps import remove, stop
from manager.orchestrator.tasks import has_image, new_task, satisfies_placement
from manager.store.changes import Create, SetDesiredState, Update
from manager.store.decision import NEVER, Decision, NewId, merged, soonest
from manager.volumes.claims import suits


@dataclass(frozen=True, slots=True)
class _Failure:
    reason: str
    task: Task | None = None


def decide(view: ServiceView, progress: JobProgress, now: float, new_id: NewId) -> Decision:
    """Decides about the job's schedule and its latest run. The view holds the open tasks of ``progress``."""
    service, run = view.service, last_run(view.service)
    is_active = run is not None and _is_active(service, run)
    gone = [task for task in view.tasks if not task.slot and task.node_id not in view.nodes]
    left = [task for task in view.tasks if not (is_active and is_of_run(task, run))]
    decision = Decision(changes=(*stop(filter(is_wanted, left), view), *remove(gone)))
    if run is not None and is_active:
        decision = merged([decision, _Look(view, run, progress, now, new_id).decide(left)])
    if any(isinstance(change, Update) for change in decision.changes):
        return decision  # a run that has just ended does not make the schedule skip the next one
    if (after := runs.fired(service, now)) is not service:
        is_new = pending_run(after) not in (None, run)
        return Decision(changes=(Update(object=on_due_revision(after) if is_new else after),))
    instant = service.job_status.next_run_at if service.job_status is not None else 0.0
    return replace(decision, look_again_at=soonest(decision.look_again_at, instant or None))


def _is_active(service: Service, run: Run) -> bool:
    """A global job that has succeeded still runs on nodes that join later, unless it has a schedule."""
    if run.outcome is Outcome.SUCCEEDED:
        return is_per_node(service.spec.mode) and kind_of(service) is not Kind.SCHEDULED
    return run.outcome is Outcome.PENDING


def restart_policy(task: Task, service: Service) -> RestartPolicy:
    """The policy that applies. Only a plain job is retried without a limit: other runs must end."""
    policy = policy_of(task)
    if kind_of(service) is Kind.JOB:
        return policy
    if policy.max_attempts:
        return replace(policy, window_seconds=None)
    if policy.condition is RestartCondition.ON_FAILURE:
        return replace(policy, max_attempts=RUN_ATTEMPTS_MAX - 1, window_seconds=None)
    return replace(policy, condition=RestartCondition.NONE)


class _Look:
    """One look at the run."""

    def __init__(
        self, view: ServiceView, run: Run, progress: JobProgress, now: float, new_id: NewId
    ) -> None:
        self._view, self._run, self._progress = view, run, progress
        self._now, self._new_id = now, new_id
        self._service, self._kind = view.service, kind_of(view.service)
        self._tasks = [task for task in view.tasks if is_of_run(task, run)]
        self._total = slot_count(view.service.spec.mode)
        status = view.service.job_status
        self._one_off = None if status is None else status.one_off

    def decide(self, earlier: list[Task]) -> Decision:
        """The next steps; ``earlier`` are tasks of other runs."""
        if self._waits_on_other_revision():
            return Decision(changes=(Update(object=on_due_revision(self._service)),))
        slots: dict[int | str, Slot] = {}
        slots.update(
            (by_node(self._tasks) if self._total is None else by_number(self._tasks)).items()
        )
        decisions, unfinished = [], 0
        is_pending = self._run.outcome is Outcome.PENDING
        for key, slot in slots.items():
            is_open = self._is_open(key, slot)
            step = self._tend(slot) if is_open else self._close(key, slot)
            if isinstance(step, _Failure):
                if is_pending:
                    return self._fail(step)
                step = Decision(
                    changes=stop(slot.wanted, self._view)
                )  # on a node that joined later
            decisions.append(step)
            unfinished += is_open
        free = list(islice(self._free(slots), self._room(unfinished)))
        if is_pending and not unfinished and not free and self._has_enough():
            return merged([Decision(changes=(Update(object=self._completed()),)), *decisions])
        due, failure = self._limit(earlier) if is_pending else (None, None)
        if failure is not None:
            return self._fail(failure)
        if not any(map(self._is_in_the_way, earlier)):
            decisions += map(self._create, free)
            due = self._now if len(free) == CREATED_PER_LOOK_MAX else due
        waits = (at for at in map(self._given_up_at, earlier) if at > self._now)
        return merged([*decisions, Decision(look_again_at=soonest(due, *waits))])

    def _waits_on_other_revision(self) -> bool:
        """Whether a scheduled job was updated, released or rolled back before its run could start."""
        return (
            self._kind is Kind.SCHEDULED
            and self._run.revision != due_revision(self._service, self._run).number
            and self._progress.last_completed is None
            and all(_awaits_start(task) for task in self._tasks if is_wanted(task))
            and not any(task.running_at or ended_by_itself(task) for task in self._tasks)
        )

    def _has_enough(self) -> bool:
        if self._total is None:
            return bool(self._progress.done)
        return self._progress.first_open > self._total

    def _completed(self) -> Service:
        last, volumes = self._progress.last_completed, self._view.interrupting_volumes
        if volumes:
            return runs.repeated(self._service, self._now, last, volumes)
        return runs.ended(self._service, self._now, last)

    def _fail(self, failure: _Failure) -> Decision:
        after = runs.ended(self._service, self._now, failure.task, failure.reason)
        stopped = stop(filter(is_wanted, self._tasks), self._view)
        return Decision(changes=(Update(object=after), *stopped))

    # -------------------------------------------------------------------------------------- slots

    def _is_open(self, key: int | str, slot: Slot) -> bool:
        """Whether the slot has yet to complete. A global job gives up a node that is drained or no longer suits it."""
        if key in self._progress.done:
            return False
        if self._total is not None:
            return slot.number <= self._total
        node = self._view.nodes.get(slot.node_id)
        if node is None or not satisfies_placement(self._service, node):
            return False
        return bool(slot.wanted) or takes_task(node, self._view)

    def _close(self, key: int | str, slot: Slot) -> Decision | _Failure:
        """A node that drops out of a global job after its task has started leaves the work undone."""
        if not slot.number and key not in self._progress.done:
            tried = [task for task in slot.tasks if task.running_at or has_failed(task)]
            if tried:
                return self._failure(slot, tried[-1])
        return Decision(changes=stop(slot.wanted, self._view))

    def _room(self, unfinished: int) -> int:
        mode = self._service.spec.mode
        if not isinstance(mode, ReplicatedJob):
            return CREATED_PER_LOOK_MAX
        limit = mode.max_concurrent or 1  # it is 0 after the docker CLI's --replicas 0
        return min(max(limit - unfinished, 0), CREATED_PER_LOOK_MAX)

    def _free(self, used: dict[int | str, Slot]) -> Iterator[Slot]:
        """The slots without a task in this run, the lowest number first."""
        done = self._progress.done
        if self._total is None:
            for key, node in self._view.nodes.items():
                if key not in done and key not in used and takes_task(node, self._view):
                    yield Slot(node_id=key)
            return
        for number in range(self._progress.first_open, self._total + 1):
            if number not in done and number not in used:
                yield Slot(number=number)

    def _is_in_the_way(self, earlier: Task) -> bool:
        """Docker starts a job's next iteration at once. Migrations and scheduled runs never overlap."""
        must_end = self._kind is not Kind.JOB or must_end_first(earlier)
        if must_end and will_report_stop(earlier, self._view.nodes):
            return True
        return self._given_up_at(earlier) > self._now

    def _given_up_at(self, earlier: Task) -> float:
        """Until when a migration that may still run on a node that is down holds up the next one."""
        node = self._view.node_of(earlier)
        may_run = TaskState.STARTING <= earlier.status.state <= TaskState.RUNNING
        if self._kind is not Kind.MIGRATION or not may_run or node is None:
            return 0.0
        return node.updated_at + self._view.deadline_seconds if is_down(node) else 0.0

    def _tend(self, slot: Slot) -> Decision | _Failure:
        """Starts the slot's task when its time has come, and replaces one that has failed or is lost."""
        view, now = self._view, self._now
        if not slot.wanted:
            last = slot.past[-1]
            return Decision() if will_report_stop(last, view.nodes) else self._retry(slot, last)
        task, *doubles = slot.wanted
        if doubles:
            return Decision(changes=stop(doubles, view))
        if has_ended(task):
            turn = start_at(task, slot.past, view.nodes, now) if _awaits_start(task) else now
            return Decision(look_again_at=turn) if turn > now else self._retry(slot, task)
        is_started = was_assigned(task) and not _awaits_start(task)
        return self._tend_started(slot, task) if is_started else self._tend_waiting(slot, task)

    def _tend_waiting(self, slot: Slot, task: Task) -> Decision | _Failure:
        node = self._view.node_of(task)
        is_suited = node is None or suits(task.spec, node) or self._view.must_stay(task)
        is_misplaced = is_lost(task, self._view) or not is_suited
        if is_misplaced and self._one_off is not None:
            return _Failure(f"task {self._name(task)} did not start: its node is unavailable", task)
        if (is_misplaced and task.slot) or is_lost(task, self._view) or self._is_outdated(task):
            return self._replace(slot, task)
        if not _awaits_start(task):
            return Decision()
        start = self._start_at(task, slot)
        raised = SetDesiredState(task_id=task.id, state=TaskState.RUNNING)
        return Decision(look_again_at=start) if start > self._now else Decision(changes=(raised,))

    def _is_outdated(self, task: Task) -> bool:
        """Whether the run has got another placement, restart policy or credentials since the task was created."""
        is_other = task.revision not in (0, self._run.revision)
        if self._run.revision != current_revision(self._service).number:
            return is_other and self._kind is Kind.SCHEDULED and self._can_run_own_revision()
        return is_other or (not has_image(task) and self._view.is_dirty(task))

    def _can_run_own_revision(self) -> bool:
        revision = revision_numbered(self._service, self._run.revision)
        return revision is not None and self._view.can_run(
            spec_of(self._service, revision).task_template
        )

    def _tend_started(self, slot: Slot, task: Task) -> Decision | _Failure:
        """On a drained node the task may finish until the drain's deadline; its volumes move afterwards."""
        view, node = self._view, self._view.node_of(task)
        if node is None:
            return self._retry(slot, task)
        if is_down(node):
            return self._tend_unreachable(slot, task, node)
        is_late = view.must_stay(task) and task.created_at >= drain_deadline(
            node
        )  # they cannot move
        is_drained = takes_no_tasks(node) and not is_late
        if view.eviction(task) or (is_drained and drain_deadline(node) <= self._now):
            return Decision(changes=stop((task,), view))
        return Decision(look_again_at=drain_deadline(node) if is_drained else None)

    def _tend_unreachable(self, slot: Slot, task: Task, node: Node) -> Decision | _Failure:
        """The task may still run. If it must not be repeated, its node is waited for until the deadline."""
        view = self._view
        may_run_twice = self._kind is not Kind.MIGRATION and bool(task.slot)
        if may_run_twice and is_lost(task, view) and self._may_retry(slot, task):
            return self._replace(slot, task)
        if self._run.outcome is not Outcome.PENDING:
            return Decision()
        if (due := deadline_after(node.updated_at, view)) > self._now:
            return Decision(look_again_at=due)
        lost = f"task {self._name(task)} has an unknown result: node {node_name(node)} is down"
        return _Failure(lost, task)

    def _retry(self, slot: Slot, last: Task) -> Decision | _Failure:
        return (
            self._replace(slot, last) if self._may_retry(slot, last) else self._failure(slot, last)
        )

    def _failure(self, slot: Slot, last: Task) -> _Failure:
        attempts = sum(map(ended_by_itself, slot.tasks))
        if not ended_by_itself(last):
            said = last.status.err or last.status.message if has_ended(last) else ""
            if last.status.state is TaskState.ORPHANED:  # it may not even have reached its node
                said = "its node was lost"
            why = last.why_stopped or said or "its node can no longer run it"
            return _Failure(f"task {self._name(last)} was interrupted: {why}", last)
        why = last.status.err or last.status.message or last.status.state.name.lower()
        how_often = f" after {attempts} attempts" if attempts > 1 else ""
        return _Failure(f"task {self._name(last)} failed{how_often}: {why}", last)

    def _may_retry(self, slot: Slot, last: Task) -> bool:
        """A task that never started has done nothing, so another node may try whatever the policy says."""
        if self._one_off is not None:
            return False  # another task would run without its client
        if not was_assigned(last) or was_cut_off_before_start(last):
            return True
        if was_cut_off(last):  # it has certainly stopped, but a job may forbid a second start
            is_once = policy_of(last).condition is RestartCondition.NONE
            return self._kind is Kind.MIGRATION or not is_once
        may_have_run = self._kind is Kind.MIGRATION and last.status.state is TaskState.FAILED
        if (
            was_refused(last)
            and not may_have_run
            and is_passed_on(last_refusals(slot.tasks), self._view.nodes)
        ):
            return True
        if self._kind is Kind.MIGRATION and not ended_by_itself(last):
            return False
        return should_restart(last, slot, restart_policy(last, self._service))

    def _replace(self, slot: Slot, last: Task) -> Decision:
        stopped = Decision(changes=stop(slot.wanted, self._view))
        node = self._view.nodes.get(slot.node_id)
        if node is not None and not takes_task(node, self._view):
            return stopped
        past = {task.id: task for task in (*slot.past, last)}
        return merged([stopped, self._create(replace(slot, wanted=(), past=tuple(past.values())))])

    def _create(self, slot: Slot) -> Decision:
        """A scheduled run keeps its revision through updates, as long as that can run."""
        service, run = self._service, self._run
        is_kept = run.outcome is Outcome.PENDING and self._can_run_own_revision()
        revision = revision_numbered(service, run.revision) if is_kept else None
        task = new_task(
            service,
            task_id=self._new_id(),
            now=self._now,
            slot=slot.number,
            node_id=slot.node_id,
            revision=revision,
        )
        iteration = run.number if is_job_mode(service.spec.mode) else None
        task = replace(task, run=run.number, job_iteration=iteration, update_order=None)
        if (start := self._start_at(task, slot)) > self._now:
            task = replace(task, desired_state=TaskState.READY)
            return Decision(changes=(Create(object=task),), look_again_at=start)
        return Decision(changes=(Create(object=task),))

    def _start_at(self, task: Task, slot: Slot) -> float:
        """A revision that has run before waits for its dependencies like a restart."""
        status, view = self._service.job_status, self._view
        if self._one_off is not None and not self._one_off.is_attached:
            return NEVER
        if view.volumes is not None and view.volumes.is_moving():
            return NEVER  # a task that starts now would cancel the move of its volume
        has_run = status is not None and any(
            one.revision == task.revision and one.outcome is Outcome.SUCCEEDED
            for one in status.runs
        )
        awaits_dependencies = current_revision(self._service).awaits_dependencies
        serving = serving_revision(self._service) if awaits_dependencies else None
        serves = serving is not None and task.revision == serving.number
        if view.blocks_restarts if has_run or serves else view.waits_for:
            return NEVER
        return start_at(task, slot.past, view.nodes, self._now)

    def _name(self, task: Task) -> str:
        node = self._view.node_of(task)
        slot = slot_name(task) if task.slot or node is None else node_name(node)
        return f"{task.service_name}.{slot}"

    # ------------------------------------------------------------------------------------- limits

    def _limit(self, earlier: list[Task]) -> tuple[float | None, _Failure | None]:
        """When the run reaches its timeout or its progress deadline, and the failure if it has."""
        view, now, labels = self._view, self._now, self._service.spec.labels
        live = sorted((task for task in self._tasks if not has_ended(task)), key=age)
        started = next((task for task in live if task.status.state >= TaskState.STARTING), None)
        timeout = timeout_seconds(labels)
        timeout_at = None if timeout is None else self._run.started_at + timeout
        if timeout_at is not None and now >= timeout_at:
            detail = "" if started else f": {self._why_waiting(live, earlier)}"
            return None, _Failure(f"timed out after {labels[JOB_TIMEOUT.name]}{detail}", started)
        if started or (self._kind is Kind.JOB and UPDATE_DEADLINE.name not in labels):
            return timeout_at, None
        tasks = (*self._tasks, *filter(None, (self._progress.last_completed,)))
        moments = (max(task.created_at, task.progress_at) for task in tasks)
        progress = now if view.waits_for_update else max(view.moved_at(now), *moments, 0.0)
        if (due := deadline_after(max(progress, self._run.started_at), view)) > now:
            return soonest(timeout_at, due), None
        why = self._why_waiting(live, earlier)
        return None, _Failure(f"no progress for {view.deadline_seconds:g} seconds: {why}")

    def _why_waiting(self, live: list[Task], earlier: list[Task]) -> str:
        if live:
            status = live[0].status
            return status.err or self._view.waits_for or f"a task is {status.state.name.lower()}"
        if any(map(self._is_in_the_way, earlier)):
            return "a task of the previous run has not stopped"
        return "no node can run it"


def _awaits_start(task: Task) -> bool:
    """Whether the task has not been allowed to start yet."""
    return task.desired_state < TaskState.RUNNING
