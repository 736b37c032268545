"""The status of the moves of a rebalance. The store does not record a rebalance, so the client names its moves."""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from common.errors import InvalidInputError
from common.labels.table import UPDATE_DEADLINE
from common.model.node import Node
from common.model.service import Service
from common.model.task import ReplaceReason, Task, TaskState, is_serving
from common.operation import OperationState, Row, Status
from common.text.wording import and_more
from manager.orchestrator.slot_rollouts import deadline_after, deadline_of
from manager.orchestrator.slots import ServiceView, Slot, age, by_number, has_failed
from manager.orchestrator.tasks import configured_monitor_seconds, update_config
from manager.status.progress.kind import OperationKind, Query
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.claims import name_of_node

_MOVE: Final = re.compile(r"([0-9]{1,18}):(.+)")


def rebalance_status(state: State, query: Query, now: float) -> Status:
    """The parameter ``moves`` lists ``SLOT:TASK``, with commas; ``deadline=0`` turns the progress deadline off."""
    service = state.find_service(query.id)
    view = ServiceView(service=service, tasks=state.tasks_of_service(service.id), nodes=state.nodes)
    slots = by_number(view.tasks)
    rows = tuple(
        _row(state, f"{service.spec.name}.{number}", slots.get(number, Slot()), task_id)
        for number, task_id in _moves(query)
    )
    ended = tuple(row for row in rows if row.state is not OperationState.RUNNING)
    status = Status("rebalance", service.id, OperationState.RUNNING, rows=ended)
    failed = [
        f"{row.name} did not move: {row.error}"
        for row in rows
        if row.state is OperationState.FAILED
    ]
    if left := [row for row in rows if row.state is OperationState.RUNNING]:
        names = and_more([f"{row.name} ({row.error})" if row.error else row.name for row in left])
        status = status._replace(waits_for=(f"{names} to move",))
        if query.number("deadline") == 0:
            return status
        if now < (deadline := _deadline(view, slots, query.since)):
            return status._replace(look_again_at=deadline)
        limit = service.spec.labels.get(UPDATE_DEADLINE.name, UPDATE_DEADLINE.default)
        failed.append(f"no progress for {limit} (--{UPDATE_DEADLINE.flag}): not moved: {names}")
    if failed:
        return status._replace(state=OperationState.FAILED, reason="; ".join(failed))
    return status._replace(state=OperationState.SUCCEEDED)


def _moves(query: Query) -> Iterator[tuple[int, str]]:
    for text in query.parameters.get("moves", "").split(","):
        if (found := _MOVE.fullmatch(text)) is None:
            raise InvalidInputError(
                f"invalid value {text[:100]!r} in parameter moves", hint="use SLOT:TASK,SLOT:TASK"
            )
        yield int(found[1]), found[2]


def _row(state: State, name: str, slot: Slot, task_id: str) -> Row:
    old = next((task for task in slot.tasks if task.id == task_id), None)
    others = [task for task in slot.tasks if task is not old]
    wanted = [task for task in slot.wanted if task is not old]
    moving = Row(name, "moving", error=wanted[-1].status.err if wanted else "")
    if old is not None and old.desired_state is TaskState.RUNNING:
        if old.move_to:
            return moving
        later = [task for task in others if task.created_at > old.created_at]
        error = _last_failure(later) or "the move was cancelled"
    elif running := next((task for task in wanted if is_serving(task, state.nodes)), None):
        if old is None or running.node_id != old.node_id:
            return Row(name, "moved", OperationState.SUCCEEDED)
        error = f"its replacement runs on {name_of_node(state, old.node_id)} again"
    elif wanted:
        return moving
    else:
        error = _last_failure(others) or "the replica was removed"
    return Row(name, "not moved", OperationState.FAILED, error=error)


def _last_failure(tasks: list[Task]) -> str:
    task = max(filter(has_failed, tasks), key=age, default=None)
    return "" if task is None else task.status.err or task.status.state.name.lower()


def _deadline(view: ServiceView, slots: Mapping[int, Slot], since: float) -> float:
    """Any move of the service is progress, since they take turns. The retries of a failed successor are not."""
    deadline = deadline_after(since, view)
    for slot in slots.values():
        for task in slot.wanted:
            if task.replacement is None or task.replacement.reason is not ReplaceReason.REBALANCE:
                continue
            started_at = task.replacement.started_at
            is_retry = any(has_failed(old) and old.created_at >= started_at for old in slot.past)
            own = deadline_after(started_at, view) if is_retry else deadline_of(task, slot, view)
            deadline = max(deadline, own)
    config = update_config(view.service)
    return deadline + config.delay_seconds + configured_monitor_seconds(config)


def _is_affected(state: State, query: Query, changed: Changed) -> bool:
    item = changed.new or changed.old
    is_other_task = isinstance(item, Task) and item.service_id != query.id
    return not (is_other_task and query.id in state.services)


KIND: Final = OperationKind(
    status=rebalance_status,
    reads=(Node, Service, Task),
    allows_deploy_role=True,
    is_affected=_is_affected,
)
