"""Problems of a service: slots without a healthy task, paused and waiting updates, and an autoscaler at its maximum."""

from bisect import insort
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Final

from common.model.node import Availability, is_down_or_removed, node_name
from common.model.service import Replicated, Service, UpdateState
from common.model.task import Task, TaskState, is_known_to_run, is_serving, may_run
from common.model.task_errors import OTHER_SERVICE
from common.releases.latest import pending_release
from common.services.jobs import stack_of
from common.services.scaling import autoscale_of, wanted_replicas
from common.text.wording import named
from manager.cluster.reasons import swarmctl
from manager.orchestrator.dependencies import waits_for
from manager.orchestrator.slots import age, is_wanted
from manager.orchestrator.tasks import satisfies_placement
from manager.status.problems.jobs import job_problems
from manager.status.problems.outages import RESUME_SECONDS, resumed_at
from manager.status.problems.paused import still_serving, urgent_command
from manager.status.problems.problem import NAMED_MAX, ObjectType, Problem, Severity, listed
from manager.status.problems.restarts import RestartLoops, SlotKey
from manager.status.problems.slots import SlotProblem, check_slot
from manager.store.state import State

REASONS_MAX: Final = 10
"""Different reasons per problem; further slots share one line."""
AT_MAXIMUM_MINUTES: Final = 10
"""Longer than an autoscaler takes to scale down after a spike."""
UNKNOWN_RESULT_SECONDS: Final = 60.0
"""An error-rate check without a result is a problem after this time, which outlasts the detection of a lost router."""
_OTHER_REASONS: Final = "other reasons"
_PAUSED: Final = {
    UpdateState.PAUSED: ("update-paused", "update paused"),
    UpdateState.ROLLBACK_PAUSED: ("rollback-paused", "rollback paused"),
}
STARTING_KINDS: Final = ("starting", "no-tasks")
"""The kinds of problem that a service has before anything has gone wrong."""
_AFTER_NODE_LOSS: Final = ("node-down", "pending", "starting")
"""The kinds of problem that the loss of its node explains for a slot."""
_COMMANDS: Final = {
    "crash-loop": "service ps --failed",
    "failed": "service ps --failed",
    "at-maximum": "service stats",
    "update-waiting": "service stats",
    "exited": "service logs --tail 50",
}


@dataclass(slots=True)
class _Affected:
    """The slots that have one reason."""

    count: int = 0
    first: list[tuple[int, str]] = field(default_factory=list)
    """The lowest ones, as number and hostname."""


class ServiceCheck:
    """Checks one service in small steps, since it may have 100,000 tasks."""

    def __init__(self, service: Service, state: State, now: float) -> None:
        self._service, self._state, self._now = service, state, now
        self._waits_for = cache(lambda: waits_for(service, state, now=now))
        self._resumed_at = cache(lambda: resumed_at(state, service))
        self._affected: dict[str, dict[str, _Affected]] = {}
        """By kind and reason."""
        self._lost_nodes: dict[str, str] = {}
        """By kind, one of the lost nodes of its slots; "" if a slot has the problem for another reason."""
        self.restarts: dict[str, set[str]] = {}
        """By lost node, the names of the nodes on which its slots run now."""
        self._slots = 0
        self._stable = 0
        """Slots that serve, and are not in a restart loop."""
        self.running = 0
        """Tasks that run on nodes that are up, as in ``service ls``."""

    def steps(self) -> Iterator[None]:
        """Runs the check; yields after each task and each slot that needs a closer look."""
        nodes = self._state.nodes
        serving: dict[SlotKey, Task] = {}
        others: dict[SlotKey, list[Task]] = {}
        for task in list(self._state.tasks_of_service(self._service.id)):
            key = task.slot or task.node_id
            self.running += is_known_to_run(task, nodes)
            if key not in serving and is_serving(task, nodes):
                serving[key] = task
            elif task.desired_state < TaskState.REMOVE:
                others.setdefault(key, []).append(task)
            yield
        self._slots = self._stable = len(serving)
        if self._service.job_status is not None:
            return
        history = self._state.failure_histories.get(self._service.id)
        failures, total = (history.failures, history.total) if history else ((), 0)
        loops = RestartLoops(
            failures, total, len(serving.keys() | others.keys()), self._excused_until
        )
        for key in loops.recorded.keys() & serving.keys():
            others.setdefault(key, [])  # the task history may have no ended task
        while others:
            key, tasks = others.popitem()
            if key in serving:
                self._stable -= self._check([*tasks, serving[key]], loops) == "crash-loop"
            elif self._should_run(tasks):
                self._slots += 1
                self._check(tasks, loops)
            yield

    @property
    def desired(self) -> int:
        """The number of tasks that should run, after all steps."""
        mode = self._service.spec.mode
        return wanted_replicas(self._service) if isinstance(mode, Replicated) else self._slots

    def problems(self) -> Iterator[Problem]:
        """The result, after all steps."""
        update, desired = self._service.update_status, self.desired
        if self._service.job_status is not None:
            yield from job_problems(self._service, self._service.job_status, self._state)
            return
        if update is not None and update.state in _PAUSED:
            paused = self._problem(
                *_PAUSED[update.state], (update.message, *still_serving(self._state, self._service))
            )
            yield replace(
                paused, command=urgent_command(self._state, self._service) or paused.command
            )
        elif update is not None and update.state is UpdateState.UPDATING:
            since = self._service.rollout.unknown_since
            if since and self._now - since >= UNKNOWN_RESULT_SECONDS:
                yield self._problem("update-waiting", "update waits", (update.message,))
        state = f"{self.running}/{desired} running"
        for kind, reasons in sorted(self._affected.items()):
            ordered = sorted(reasons.items(), key=lambda item: item[1].first)
            lines = tuple(
                f"{self._names(slots)}: {self._with_name(reason)}" for reason, slots in ordered
            )
            yield self._problem(kind, state, lines)
        if self._stays_at_maximum():
            reason = (
                f"the autoscaler has been at its maximum for over {AT_MAXIMUM_MINUTES} minutes: "
                f"raise it with `swarmctl service update --autoscale MIN:MAX {self._service.spec.name}`"
            )
            yield self._problem("at-maximum", state, (reason,))
        if self._slots < desired:
            yield self._problem("no-tasks", state, (self._why_no_tasks(),))

    def _why_no_tasks(self) -> str:
        release = pending_release(self._state, stack_of(self._service))
        if release and release.locks_stack:
            return "it is stopped for the rewind of its stack"
        missing = f"{self.desired - self._slots} of its tasks do not exist yet"
        return missing if self._slots else "it has no tasks yet"

    def _excused_until(self, is_serving_now: bool) -> float:  # noqa: FBT001 - a callback
        """Failures on a lost node, or for lack of its data, say nothing about the service after a failover."""
        at = self._resumed_at()
        return at + RESUME_SECONDS if at and is_serving_now else at

    def _stays_at_maximum(self) -> bool:
        service, policy = self._service, autoscale_of(self._service.spec)
        if policy is None or not policy.replicas_min < policy.replicas_max == self.desired:
            return False
        decisions = service.scaling.decisions if service.scaling else ()
        since = decisions[-1].at if decisions else service.updated_at
        return self._now - since >= 60 * AT_MAXIMUM_MINUTES

    def _should_run(self, tasks: list[Task]) -> bool:
        """A global service also has old tasks on nodes that it no longer covers."""
        if tasks[0].slot or any(map(is_wanted, tasks)):
            return True
        node = self._state.nodes.get(tasks[0].node_id)
        return (
            node is not None
            and node.spec.availability is Availability.ACTIVE
            and satisfies_placement(self._service, node)
        )

    def _check(self, tasks: list[Task], loops: RestartLoops) -> str:
        """Returns the kind of the slot's problem, or ""."""
        tasks.sort(key=age, reverse=True)
        slot_problem = check_slot(tasks, self._state.nodes, loops, self._waits_for, self._now)
        lost = self._lost_node(tasks)
        if slot_problem is None:
            node = self._state.nodes.get(tasks[0].node_id)
            if lost and node is not None and node.id != lost:
                self.restarts.setdefault(lost, set()).add(node_name(node))
            return ""
        kind = slot_problem.kind
        cause = lost if kind in _AFTER_NODE_LOSS else ""
        self._lost_nodes[kind] = min(cause, self._lost_nodes.get(kind, cause))
        self._note(slot_problem, tasks[0])
        return kind

    def _lost_node(self, tasks: list[Task]) -> str:
        """The lost node of the slot's newest task, or the one from which that task has taken over; or ""."""
        nodes = self._state.nodes
        for index, task in enumerate(one for one in tasks[:2] if one.node_id):
            was_interrupted = may_run(task) or task.status.state is TaskState.ORPHANED
            if is_down_or_removed(nodes.get(task.node_id)) and (was_interrupted or not index):
                return task.node_id
        return ""

    def _note(self, slot_problem: SlotProblem, task: Task) -> None:
        reasons = self._affected.setdefault(slot_problem.kind, {})
        has_room = slot_problem.reason in reasons or len(reasons) < REASONS_MAX
        slots = reasons.setdefault(slot_problem.reason if has_room else _OTHER_REASONS, _Affected())
        node = self._state.nodes.get(task.node_id)
        slots.count += 1
        insort(slots.first, (task.slot, node_name(node) if node else task.node_id))
        del slots.first[NAMED_MAX:]

    def _names(self, slots: _Affected) -> str:
        names = [f"{self._service.spec.name}.{number or node}" for number, node in slots.first]
        return listed(names, slots.count)

    def _with_name(self, reason: str) -> str:
        """Names the other stack's service in a task's error, for a client that may see it."""
        start, _, service_id = reason.partition(OTHER_SERVICE)
        other = self._state.services.get(service_id)
        return start + named("service", [other.spec.name]) if other else reason

    def _problem(self, kind: str, state: str, reasons: tuple[str, ...]) -> Problem:
        is_out = self.desired > 0 and not self._stable and kind not in STARTING_KINDS
        words = _COMMANDS.get(kind, "service ps --no-trunc")
        return Problem(
            type=ObjectType.SERVICE,
            id=self._service.id,
            name=self._service.spec.name,
            kind=kind,
            state=state,
            severity=Severity.CRITICAL if is_out else Severity.WARNING,
            command=swarmctl(words, self._service.spec.name),
            reasons=reasons,
            lost_node_id=self._lost_nodes.get(kind, ""),
        )
