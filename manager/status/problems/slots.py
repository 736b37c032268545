"""Decides whether one slot of a service has a problem, and which."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from common.model.node import Node, is_down, node_name
from common.model.policies import RestartCondition
from common.model.task import Task, TaskState, is_serving
from manager.orchestrator.restart import is_settled, policy_of
from manager.orchestrator.slots import has_ended, is_running, is_wanted, slot_with
from manager.status.problems.restarts import SHORT_RUN_SECONDS, RestartLoops, error_of, run_seconds

_FAILED: Final = (TaskState.FAILED, TaskState.REJECTED)
_UNITS: Final = ((86400, "day"), (3600, "hour"), (60, "minute"), (1, "second"))


class SlotProblem(NamedTuple):
    """The problem of a slot."""

    kind: str
    reason: str


def why_unreachable(task: Task, node: Node | None) -> str:
    """Why a task that should run cannot be counted on, as a sentence for users; "" unless its node is down."""
    if node is not None and is_down(node) and is_wanted(task) and not has_ended(task):
        return f"node {node_name(node)} is down"
    return ""


def check_slot(
    tasks: Sequence[Task],
    nodes: Mapping[str, Node],
    loops: RestartLoops,
    waits_for: Callable[[], str],
    now: float,
) -> SlotProblem | None:
    """The problem of a slot, if it has one.

    Args:
        tasks: The tasks of the slot, newest first.
        nodes: All nodes.
        loops: The restart loops of the service.
        waits_for: Returns the dependency that keeps the service's tasks from starting, or "".
        now: The current time.
    """
    current = next(filter(is_wanted, tasks), tasks[0])
    serving = next((task for task in tasks if is_serving(task, nodes)), None)
    if is_wanted(current) and current.status.state <= TaskState.PENDING and current.status.err:
        return SlotProblem("pending", current.status.err)
    reason = loops.reason(tasks, serving, now)
    loop = SlotProblem("crash-loop", reason) if reason else None
    if serving is not None:
        return loop
    if current.status.state is TaskState.COMPLETE:
        return loop or _exited(current, tasks)
    node = nodes.get(current.node_id)
    if node is not None and is_down(node):
        return SlotProblem("node-down", f"node {node_name(node)} is down")
    return loop or _not_running(current, tasks, waits_for, now)


def _exited(task: Task, tasks: Sequence[Task]) -> SlotProblem | None:
    if not (_is_server(task) and is_settled(slot_with(list(tasks)))):
        return None
    return SlotProblem(
        "exited", "it exited with code 0, and its restart policy does not restart it"
    )


def _is_server(task: Task) -> bool:
    """Whether the task was meant to keep running. Other services with such a restart policy run once."""
    container, condition = task.spec.container_spec, policy_of(task).condition
    check = container.healthcheck if container is not None else None
    return (
        condition == RestartCondition.ANY
        or bool(task.ports)
        or (check is not None and bool(check.test) and check.test[0] != "NONE")
        or (condition == RestartCondition.ON_FAILURE and run_seconds(task) >= SHORT_RUN_SECONDS)
    )


def _not_running(
    current: Task, tasks: Sequence[Task], waits_for: Callable[[], str], now: float
) -> SlotProblem:
    status = current.status
    if is_running(current) and status.err:
        return SlotProblem("unhealthy", status.err)
    if has_ended(current) or not is_wanted(current):
        return SlotProblem("failed", current.why_stopped or error_of(current))
    if reason := status.err or (waits_for() if current.desired_state is TaskState.READY else ""):
        return SlotProblem("starting", reason)
    previous = next(filter(has_ended, tasks), None)
    if previous is not None and previous.status.state in _FAILED:
        return SlotProblem("failed", error_of(previous))
    if status.state is TaskState.PREPARING and status.message not in ("", "preparing"):
        return SlotProblem("starting", status.message)
    seconds = now - (status.applied_at or status.timestamp or current.created_at)
    return SlotProblem("starting", f"{status.state.name.lower()} for {_duration(seconds)}")


def _duration(seconds: float) -> str:
    for length, unit in _UNITS:
        if seconds >= length:
            count = int(seconds // length)
            return f"{count} {unit}{'s' * (count > 1)}"
    return "less than a second"
