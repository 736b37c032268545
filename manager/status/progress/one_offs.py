"""The status of one step of a one-off command. Its client attaches and starts it between the steps."""

from collections.abc import Callable, Mapping
from typing import Final

from common.errors import InvalidInputError
from common.model import task_errors
from common.model.node import Node
from common.model.service import Service
from common.model.task import Task, TaskState
from common.operation import OperationState, Row, Status
from manager.orchestrator.slots import age, has_ended, is_running, is_wanted
from manager.status.progress import services
from manager.status.progress.kind import OperationKind, Query
from manager.store.state import State

UNPLACED_SECONDS: Final = 10.0
"""How long the task may find no suitable node."""
STALLED_SECONDS: Final = 600.0
"""How long it may make no progress, except in the step ``exit``."""
QUIET_SECONDS: Final = 2.0
"""A shorter wait gets no note."""


def _has_exited(task: Task) -> bool:
    return task.status.state is TaskState.COMPLETE or task_errors.has_exited(task.status.err)


_STEPS: Final[Mapping[str, tuple[str, Callable[[Task], bool]]]] = {
    "prepare": ("start", lambda task: task.status.state is TaskState.READY),
    "start": ("start", lambda task: is_running(task) or _has_exited(task)),
    "complete": ("finish", lambda task: task.status.state is TaskState.COMPLETE),
    "exit": ("finish", _has_exited),
}
"""By the parameter ``step``: its verb in messages, and when it is done."""


def status(state: State, query: Query, now: float) -> Status:
    """The row is named after the task's id; the parameter ``task`` keeps later steps to that task."""
    service, step = state.find_service(query.id), query.parameters.get("step", "exit")
    if step not in _STEPS:
        raise InvalidInputError(f"invalid step {step[:100]!r}", hint=f"use {', '.join(_STEPS)}")
    (verb, is_done), task_id = _STEPS[step], query.parameters.get("task", "")
    tasks = (one for one in state.tasks_of_service(service.id) if task_id in ("", one.id))
    task, failed = min(tasks, key=age, default=None), f"the command did not {verb}"
    result = Status("one-off", service.id, OperationState.RUNNING)
    text, deadline = "new", query.since + UNPLACED_SECONDS
    if task is None and task_id:
        return result._replace(
            state=OperationState.FAILED, reason=f"{failed}: its task was removed"
        )
    if task is not None:
        error = services.error_of(state, task, "")
        text = error or task.status.message or task.status.state.name.lower()
        result = result._replace(rows=(Row(task.id, services.state_text(task), error=error),))
        if is_done(task):
            return result._replace(state=OperationState.SUCCEEDED)
        if has_ended(task) or not is_wanted(task):
            why = error or "its task was stopped, for example by a node drain"
            return result._replace(state=OperationState.FAILED, reason=f"{failed}: {why}")
        if task.node_id:
            deadline = max(query.since, task.progress_at) + STALLED_SECONDS
    if step != "exit" and now >= deadline:
        reason = f"{failed} in {now - query.since:.0f} seconds: {text}"
        return result._replace(state=OperationState.FAILED, reason=reason)
    if now < query.since + QUIET_SECONDS:
        return result._replace(look_again_at=query.since + QUIET_SECONDS)
    note = f"Waiting for {service.spec.name} to {verb}: {text}"
    return result._replace(notes=(note,), look_again_at=None if step == "exit" else deadline)


KIND: Final = OperationKind(
    status=status,
    reads=(Node, Service, Task),
    allows_deploy_role=True,
    is_affected=services.affects_service,
)
