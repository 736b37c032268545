"""Decides whether a service has converged. Waiting commands and stack releases both use this result.

A rollout and a run record their own outcome (``rollout``, ``runs``), which counts first. Otherwise the slots decide:
the service is new, scaled or unchanged, or its update has completed.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Final

from common.model.node import is_down, is_open, node_name
from common.model.service import Outcome, Replicated, Service
from common.model.task import Task, TaskState, is_serving, was_refused
from common.services.jobs import Kind, is_of_run, kind_of, last_run
from common.services.revisions import (
    awaits_promotion,
    current_revision,
    is_under_way,
    is_unfinished,
    revision_numbered,
)
from common.services.rollout_labels import update_deadline_seconds
from common.services.scaling import wanted_replicas
from common.text.wording import and_more
from manager.orchestrator.dependencies import waits_for, waits_for_update
from manager.orchestrator.restart import policy_of
from manager.orchestrator.slot_rollouts import has_completed
from manager.orchestrator.slots import (
    age,
    ended_by_itself,
    has_ended,
    has_failed,
    is_running,
    is_wanted,
)
from manager.orchestrator.tasks import (
    is_dirty,
    monitor_seconds,
    satisfies_placement,
    starting_detail,
    update_config,
)
from manager.store.decision import soonest
from manager.store.state import State
from manager.volumes.migrations import is_being_repeated, is_undone_since, undone_text
from manager.volumes.placed_tasks import placed_tasks

FAILURES_MAX: Final = 3
"""Failed tasks in one slot after which a service without a rollout counts as failed."""
REPLACEMENT_SECONDS: Final = 2.0
"""How long a failed task may be without a successor that can start before its slot counts as failed."""
REFUSED_SECONDS: Final = 12.0
"""The same while there are nodes that were not tried."""
RETRY_SECONDS: Final = 5.0
"""The next node is tried within this time."""
_RANKS: Final = (Outcome.FAILED, Outcome.SUPERSEDED, Outcome.PENDING, Outcome.SUCCEEDED)


@dataclass(frozen=True, slots=True)
class Convergence:
    """The outcome of a release, a service or a slot so far."""

    outcome: Outcome
    reason: str = ""
    service: str = ""
    look_again_at: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Goal:
    """What a client has asked of a service."""

    since: float
    """Earlier failures do not count, and the progress deadline starts."""
    revision: int | None = None
    """None: only the number of replicas counts, on any revision."""
    stable_seconds: float | None = None
    """How long every task must have run. None: the monitor period for new tasks, and the revision must be good."""
    has_deadline: bool = True


PENDING: Final = Convergence(Outcome.PENDING)
SUCCEEDED: Final = Convergence(Outcome.SUCCEEDED)


def worst(results: Sequence[Convergence]) -> Convergence:
    """The result that decides, with the earliest time at which any of them may change."""
    found = min(results, key=lambda one: _RANKS.index(one.outcome), default=SUCCEEDED)
    return replace(found, look_again_at=soonest(*(one.look_again_at for one in results)))


def judge(state: State, service: Service, goal: Goal, now: float) -> Convergence:
    """The outcome so far."""
    if goal.revision is not None:
        own, current = revision_numbered(service, goal.revision), current_revision(service)
        if own is not None and own.outcome is Outcome.FAILED:
            return Convergence(Outcome.FAILED, own.reason or f"revision {own.number} failed")
        if current.number != goal.revision:
            if current.restores:
                return Convergence(Outcome.FAILED, "rolled back by another client")
            reason = f"updated to revision {current.number} by another client"
            return Convergence(Outcome.SUPERSEDED, reason)
        if service.job_status is not None:
            return _judge_job(state, service, goal, now)
        if is_unfinished(service):  # the orchestrator applies the deadline
            return PENDING
    return Replicas(state, service, goal).judge(now)


def _overdue(service: Service, why: str) -> Convergence:
    seconds = update_deadline_seconds(service.spec.labels)
    return Convergence(Outcome.FAILED, f"no progress for {seconds:g} seconds: {why}")


def _why_waiting(newest: Sequence[Task]) -> str:
    waiting = [task for task in newest if not is_running(task) or task.status.err]
    if not waiting:
        return "a task is on a node that is down or paused" if newest else "it has no task"
    status = waiting[0].status
    detail = starting_detail(status)
    return status.err or f"a task is still {status.state.name.lower()}{detail and f': {detail}'}"


def moved_at(state: State, service: Service, now: float) -> float:
    """When a volume of the service last moved, which is progress; ``now`` during a move."""
    volumes = placed_tasks(state, service)
    return 0.0 if volumes is None else volumes.moved_at(now)


# -------------------------------------------------------------------------------------------- jobs


def tasks_of_last_run(state: State, service: Service) -> list[Task]:
    """In no particular order."""
    run = last_run(service)
    return [task for task in state.tasks_of_service(service.id) if is_of_run(task, run)]


def _judge_job(state: State, service: Service, goal: Goal, now: float) -> Convergence:
    """A run has its own limits, but a plain job may be retried or wait for a node forever."""
    if current_revision(service).outcome is Outcome.SUCCEEDED:
        return _judge_completed(state, service, goal, now)
    if kind_of(service) is not Kind.JOB:
        return PENDING
    tasks = tasks_of_last_run(state, service)
    waiting = (task for task in tasks if is_wanted(task) and not has_ended(task))
    open_slots = {task.slot or task.node_id for task in waiting if not policy_of(task).max_attempts}
    failures = sorted(filter(has_failed, tasks), key=age)
    counts = Counter(task.slot or task.node_id for task in failures if not was_refused(task))
    for task in reversed(failures):
        key = task.slot or task.node_id
        if key in open_slots and counts[key] >= FAILURES_MAX:
            return Convergence(Outcome.FAILED, f"{task.status.err} ({counts[key]} attempts)")
    return judge_run_progress(state, service, tasks, goal.since, now)


def _judge_completed(state: State, service: Service, goal: Goal, now: float) -> Convergence:
    """The data may have lost a migration since. The end of a recovery changes no service, so it is polled."""
    if is_being_repeated(state, service):
        return replace(PENDING, look_again_at=now + RETRY_SECONDS)
    if is_undone_since(state, service, goal.since):
        return Convergence(Outcome.FAILED, f"{undone_text(service)}: deploy again")
    return SUCCEEDED


def judge_run_progress(
    state: State, service: Service, tasks: Sequence[Task], since: float, now: float
) -> Convergence:
    """Applies the progress deadline to a run. A task may run for any time; endless retries are no progress."""
    waiting = [task for task in tasks if is_wanted(task) and not has_ended(task)]
    # A task is "starting" until its healthcheck passes, which that of a job's image may never do.
    if any(task.status.state >= TaskState.STARTING for task in waiting):
        return PENDING
    failures = list(filter(has_failed, tasks))
    is_endless = kind_of(service) is Kind.JOB and not any(
        policy_of(task).max_attempts for task in failures
    )
    looping = {task.slot or task.node_id for task in failures if is_endless}
    moments = (
        task.progress_at
        for task in tasks
        if task.status.state is TaskState.COMPLETE or (task.slot or task.node_id) not in looping
    )
    progress = max(since, moved_at(state, service, now), max(moments, default=0.0))
    deadline = progress + update_deadline_seconds(service.spec.labels)
    if now < deadline or waits_for_update(service, state):
        return replace(PENDING, look_again_at=deadline if now < deadline else None)
    newest = [max(failures, key=age)] if failures else waiting
    return _overdue(service, waits_for(service, state) or _why_waiting(newest))


# ---------------------------------------------------------------------------------------- replicas


class Replicas:
    """The slots of a service that does not run to completion, measured against a goal."""

    def __init__(self, state: State, service: Service, goal: Goal) -> None:
        self._state, self._service, self._goal = state, service, goal
        self._revision = current_revision(service)
        self._is_replacing = is_under_way(service) and not awaits_promotion(service)
        """The number of replicas is then reached only between two steps, and failures are the rollout's."""
        found: dict[int | str, list[Task]] = {}
        for task in sorted(state.tasks_of_service(service.id), key=age):
            if task.desired_state < TaskState.REMOVE:
                found.setdefault(task.slot or task.node_id, []).append(task)
        self.slots: Final = [tasks for tasks in found.values() if self._counts(tasks)]
        """The tasks of each slot, oldest first."""
        if isinstance(service.spec.mode, Replicated):
            self.wanted = wanted_replicas(service)
        else:
            self.wanted = max(1, len(self.slots) + len(self._open_nodes - found.keys()))

    def is_of_goal(self, task: Task) -> bool:
        """Whether the task has the spec that the client waits for."""
        node = self._state.nodes.get(task.node_id)
        return self._goal.revision is None or not is_dirty(task, self._service, node)

    def filler(self, tasks: Sequence[Task]) -> Task | None:
        """The task that fills a slot: it serves, or has run to its end and is not replaced."""
        last, is_good = tasks[-1], self._revision.outcome is Outcome.SUCCEEDED
        if has_completed(last) and (is_good or self._is_current(last)):
            return last
        nodes = self._state.nodes
        return next((one for one in tasks if is_serving(one, nodes) and self.is_of_goal(one)), None)

    def judge(self, now: float) -> Convergence:
        """The outcome by the slots alone."""
        found = [self._judge_slot(tasks, now) for tasks in self.slots]
        if sum(one.outcome is Outcome.SUCCEEDED for one in found) >= self.wanted:
            if self._is_settled(now):
                return SUCCEEDED
            stopped_at = self._goal.since + (self._goal.stable_seconds or 0.0)
            found.append(replace(PENDING, look_again_at=stopped_at if now < stopped_at else None))
        convergence = worst([*found, PENDING, self._judge_skipped(now)])
        if convergence.outcome is Outcome.FAILED or not self._goal.has_deadline:
            return convergence
        progress = max(
            self._goal.since,
            moved_at(self._state, self._service, now),
            *map(self._progress_at, self.slots),
        )
        deadline = progress + update_deadline_seconds(self._service.spec.labels) + self._monitor()
        if now < deadline:
            return replace(convergence, look_again_at=soonest(convergence.look_again_at, deadline))
        why = waits_for(self._service, self._state) or _why_waiting([one[-1] for one in self.slots])
        return _overdue(self._service, why)

    def _counts(self, tasks: Sequence[Task]) -> bool:
        """A global service also has old tasks on nodes that it has left."""
        last = tasks[-1]
        if last.slot:
            return True
        node = self._state.nodes.get(last.node_id)
        is_covered = any(map(is_wanted, tasks)) or (
            ended_by_itself(last) and last.spec_version == self._revision.version
        )
        return is_covered and node is not None and not is_down(node)

    @cached_property
    def _refusals(self) -> dict[str, float]:
        """By node: when it first could not run a task of any slot."""
        tasks = (one for tasks in self.slots for one in tasks if self._is_current(one))
        latest_first = sorted(filter(was_refused, tasks), key=age, reverse=True)
        return {task.node_id: task.status.applied_at for task in latest_first}

    @cached_property
    def _open_nodes(self) -> set[str]:
        nodes = filter(is_open, self._state.nodes.values())
        return {node.id for node in nodes if satisfies_placement(self._service, node)}

    def _is_current(self, task: Task) -> bool:
        return self._goal.revision is None or task.spec_version == self._revision.version

    def _monitor(self) -> float:
        return monitor_seconds(update_config(self._service))

    def _is_settled(self, now: float) -> bool:
        """What remains once enough slots are filled: surplus tasks stop, and the revision is recorded as good."""
        if sum(any(map(is_wanted, tasks)) for tasks in self.slots) > self.wanted:
            return False
        if self._goal.stable_seconds is None:
            has_run_once = all(has_completed(tasks[-1]) for tasks in self.slots)
            return self._revision.outcome is Outcome.SUCCEEDED or has_run_once or not self.wanted
        tasks = self._state.tasks_of_service(self._service.id)
        return now >= self._goal.since + self._goal.stable_seconds or not any(
            task.desired_state is TaskState.REMOVE and is_running(task) for task in tasks
        )

    def _judge_slot(self, tasks: Sequence[Task], now: float) -> Convergence:
        if (task := self.filler(tasks)) is None:
            return PENDING if self._is_replacing else self._judge_failures(tasks, now)
        stable_at = self._stable_at(task, tasks)
        return SUCCEEDED if now >= stable_at else replace(PENDING, look_again_at=stable_at)

    def _stable_at(self, task: Task, tasks: Sequence[Task]) -> float:
        update = self._service.update_status
        was_monitored = update is not None and (
            update.started_at <= task.running_at <= update.completed_at
        )
        if has_ended(task) or was_monitored or self._is_replacing:
            return 0.0
        if self._goal.stable_seconds is not None:
            return task.running_at + self._goal.stable_seconds
        is_new = task.running_at >= self._goal.since or any(map(has_failed, tasks[-2:]))
        return task.running_at + self._monitor() * is_new

    def _judge_failures(self, tasks: Sequence[Task], now: float) -> Convergence:
        """A slot has failed after repeated failures, or if no task in it can start."""
        wanted = [task for task in tasks if is_wanted(task) and not has_ended(task)]
        failures = [task for task in tasks if has_failed(task) and self._is_current(task)]
        if not failures or any(task.status.state >= TaskState.STARTING for task in wanted):
            return PENDING
        attempts = [task for task in failures if task.status.applied_at >= self._goal.since]
        count, last = len(attempts) or 1, failures[-1]
        error = last.status.err or last.status.message or "its task failed"
        failed = Convergence(Outcome.FAILED, f"{error} ({count} attempt{'s' * (count > 1)})")
        if sum(not was_refused(task) for task in attempts) >= FAILURES_MAX:
            return failed
        if count < FAILURES_MAX and not all(map(_lacks_image, wanted)):
            return PENDING
        refused = self._refusals
        # A successor that is rejected during its restart delay stays wanted until it is replaced.
        is_retried = was_refused(last) and any(map(is_wanted, tasks))
        has_other_node = is_retried and last.slot and self._open_nodes - refused.keys()
        since = max(refused.values()) if is_retried else last.status.applied_at
        grace = REFUSED_SECONDS if has_other_node else REPLACEMENT_SECONDS
        failed_at = max(since, self._goal.since) + grace
        if count >= FAILURES_MAX:  # old tasks are reaped, so the first refusal keeps moving
            others = len(self._open_nodes) - 1 if has_other_node else 0
            failed_at = min(failed_at, self._goal.since + grace + RETRY_SECONDS * others)
        return failed if now >= failed_at else replace(PENDING, look_again_at=failed_at)

    def _judge_skipped(self, now: float) -> Convergence:
        """An update completes without the tasks of a global service on paused nodes."""
        tasks = (task for tasks in self.slots for task in tasks)
        nodes = self._state.nodes
        left = [one for one in tasks if is_serving(one, nodes) and not self.is_of_goal(one)]
        if not left or self._revision.outcome is not Outcome.SUCCEEDED:
            return PENDING
        update = self._service.update_status
        failed_at = max(self._goal.since, update.completed_at if update else 0.0)
        if now < failed_at + REPLACEMENT_SECONDS:
            return replace(PENDING, look_again_at=failed_at + REPLACEMENT_SECONDS)
        names = sorted({node_name(nodes[one.node_id]) for one in left if one.node_id in nodes})
        return Convergence(
            Outcome.FAILED,
            f"the update skipped {len(left)} task{'s' * (len(left) > 1)} of an earlier revision on node "
            f"{and_more(names)}: tasks are not replaced on a paused node (see `swarmctl node ls`)",
        )

    def _progress_at(self, tasks: Sequence[Task]) -> float:
        """When the slot's first task since the goal last advanced. Restarts are no progress."""
        first = next((task for task in tasks if task.created_at >= self._goal.since), tasks[-1])
        progress_at = first.progress_at
        if ended_by_itself(first):  # in a restart loop, even the oldest task that is kept is recent
            progress_at = min(progress_at, self._goal.since + progress_at - first.created_at)
        return progress_at + first.status.start_period_seconds


def _lacks_image(task: Task) -> bool:
    return task.status.state is TaskState.PREPARING and bool(task.status.err)
