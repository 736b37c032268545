"""Decides whether one slot of a service has a problem, and which."""

from collections.abc import Callable, Mapping, Sequence
from itertools import takewhile
from typing import Final, NamedTuple

from common.model.node import Node, NodeState, node_name
from common.model.task import Task, TaskState
from manager.orchestrator.slots import has_ended, is_running, is_wanted

CRASH_LOOP_FAILURES: Final = 3
"""Consecutive failures that make a crash loop."""
CRASH_LOOP_RUN_SECONDS: Final = 600.0
"""A failure after a longer run is not part of a loop."""
STABLE_SECONDS_MIN: Final = 5.0
"""A crash loop ends when a task has run this long, and twice as long as the failed ones."""
_FAILED: Final = (TaskState.FAILED, TaskState.REJECTED)
_UNITS: Final = ((86400, "day"), (3600, "hour"), (60, "minute"), (1, "second"))


class Finding(NamedTuple):
    """The problem of a slot."""

    kind: str
    reason: str


def is_down(node: Node | None) -> bool:
    """Whether the node is down; its tasks then have an unknown state, whatever they last reported."""
    return node is not None and node.status.state is NodeState.DOWN


def why_unreachable(task: Task, node: Node | None) -> str:
    """Why a task that should run cannot be counted on, as a sentence for users; "" unless its node is down."""
    if node is not None and is_down(node) and is_wanted(task) and not has_ended(task):
        return f"node {node_name(node)} is down"
    return ""


def is_serving(task: Task, nodes: Mapping[str, Node]) -> bool:
    """Whether the task should run, runs without an error, and is on a node that is up."""
    return (
        task.status.state is TaskState.RUNNING
        and task.desired_state is TaskState.RUNNING
        and not task.status.err
        and not is_down(nodes.get(task.node_id))
    )


def check_slot(
    tasks: Sequence[Task], nodes: Mapping[str, Node], waits_for: Callable[[], str], now: float
) -> Finding | None:
    """The problem of a slot, if it has one.

    Args:
        tasks: The tasks of the slot, newest first.
        nodes: All nodes.
        waits_for: Returns the dependency that keeps the service's tasks from starting, or "".
        now: The current time.
    """
    current = next(filter(is_wanted, tasks), tasks[0])
    serving = next((task for task in tasks if is_serving(task, nodes)), None)
    if is_wanted(current) and current.status.state <= TaskState.PENDING and current.status.err:
        return Finding("pending", current.status.err)
    if serving is not None:
        return _crash_loop(tasks, serving, now)
    if current.status.state is TaskState.COMPLETE:
        return None
    node = nodes.get(current.node_id)
    if node is not None and is_down(node):
        return Finding("node-down", f"node {node_name(node)} is down")
    return _crash_loop(tasks, None, now) or _not_running(current, tasks, waits_for, now)


def _crash_loop(tasks: Sequence[Task], serving: Task | None, now: float) -> Finding | None:
    version = tasks[0].spec_version
    failures = list(
        takewhile(
            lambda task: (
                task.status.state in _FAILED
                and task.spec_version == version
                and _run_seconds(task) < CRASH_LOOP_RUN_SECONDS
            ),
            filter(has_ended, tasks),
        )
    )
    if len(failures) < CRASH_LOOP_FAILURES:
        return None
    if serving is None:
        is_retried = any(map(is_wanted, tasks))
        return Finding("crash-loop", _error(failures[0])) if is_retried else None
    stable_seconds = max(STABLE_SECONDS_MIN, 2 * max(map(_run_seconds, failures)))
    if now - serving.running_at >= stable_seconds:
        return None
    return Finding("crash-loop", f"restarted after repeated failures: {_error(failures[0])}")


def _not_running(
    current: Task, tasks: Sequence[Task], waits_for: Callable[[], str], now: float
) -> Finding:
    status = current.status
    if is_running(current) and status.err:
        return Finding("unhealthy", status.err)
    if has_ended(current) or not is_wanted(current):
        return Finding("failed", current.why_stopped or _error(current))
    if reason := status.err or (waits_for() if current.desired_state is TaskState.READY else ""):
        return Finding("starting", reason)
    previous = next(filter(has_ended, tasks), None)
    if previous is not None and previous.status.state in _FAILED:
        return Finding("failed", _error(previous))
    if status.state is TaskState.PREPARING and status.message not in ("", "preparing"):
        return Finding("starting", status.message)
    seconds = now - (status.applied_at or status.timestamp or current.created_at)
    return Finding("starting", f"{status.state.name.lower()} for {_duration(seconds)}")


def _error(task: Task) -> str:
    return task.status.err or task.status.message or task.status.state.name.lower()


def _run_seconds(ended: Task) -> float:
    return ended.status.applied_at - ended.running_at if ended.running_at else 0.0


def _duration(seconds: float) -> str:
    for length, unit in _UNITS:
        if seconds >= length:
            count = int(seconds // length)
            return f"{count} {unit}{'s' * (count > 1)}"
    return "less than a second"
