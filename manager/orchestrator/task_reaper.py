"""Deletes old tasks beyond the history limit (SwarmKit's task reaper)."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass

from common.model.node import Node
from common.model.service import Outcome, Service
from common.model.task import Task, TaskState
from common.services.revisions import current_revision, is_unfinished
from manager.orchestrator.restart import RUN_ATTEMPTS_MAX, last_refusals, policy_of
from manager.orchestrator.slot_rollouts import tries
from manager.orchestrator.slots import (
    Slot,
    by_node,
    by_number,
    ended_by_itself,
    has_ended,
    has_failed,
    is_running,
    is_wanted,
    was_assigned,
)
from manager.store.changes import Delete
from manager.store.decision import Decision


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryView:
    """The tasks of a service, which may be deleted already."""

    service: Service | None
    tasks: Collection[Task]
    nodes: Mapping[str, Node]
    limit: int
    """The task history limit per slot, including the running task; negative: unlimited."""


def decide(view: HistoryView) -> Decision:
    """Deletes removed tasks that have stopped, and the oldest of each slot beyond the limit."""
    gone = [task for task in view.tasks if _is_finished(task, view.nodes)]
    if view.service is not None and view.service.job_status is not None:
        gone += _of_job(view, view.service)
    elif view.service is not None:
        for slot in _slots_with_a_past(view.tasks):
            gone += _forgettable(slot, view.service, view.limit)
    return Decision(changes=tuple(map(_delete, gone)))


def _of_job(view: HistoryView, service: Service) -> Iterator[Task]:
    """The limit counts runs, and within a run the attempts of a slot. The latest failed run keeps its logs."""
    runs = service.job_status.runs if service.job_status is not None else ()
    failed = [run for run in runs if run.outcome is Outcome.FAILED][-1:]
    latest = runs if view.limit < 0 else runs[-max(view.limit, 1) :]
    by_run: dict[int, list[Task]] = {run.number: [] for run in (*latest, *failed)}
    for task in view.tasks:
        if task.desired_state is TaskState.REMOVE:
            continue
        if task.run in by_run:
            by_run[task.run].append(task)
        elif not is_wanted(task) and (has_ended(task) or not was_assigned(task)):
            yield task
    for tasks in by_run.values():
        for slot in _slots_with_a_past(tasks):
            if len(slot.past) + len(slot.wanted) > 1:
                limit = view.limit if view.limit < 0 else max(view.limit, RUN_ATTEMPTS_MAX)
                yield from _forgettable(slot, service, limit)


def decide_attachment(task: Task, nodes: Mapping[str, Node]) -> Decision:
    """Deletes an attachment task once its container or its node is gone."""
    is_over = has_ended(task) or task.node_id not in nodes or _is_finished(task, nodes)
    return Decision(changes=(_delete(task),) if is_over else ())


def _delete(task: Task) -> Delete:
    return Delete(table="task", id=task.id, basis=task.version)


def _is_finished(task: Task, nodes: Mapping[str, Node]) -> bool:
    """Whether a removed task has stopped."""
    return task.desired_state == TaskState.REMOVE and (
        has_ended(task) or not was_assigned(task) or task.node_id not in nodes
    )


def _slots_with_a_past(tasks: Collection[Task]) -> list[Slot]:
    if all(map(is_wanted, tasks)):
        return []
    slots: Iterable[Slot]
    is_global = any(task.slot == 0 for task in tasks)
    slots = by_node(tasks).values() if is_global else by_number(tasks).values()
    return [slot for slot in slots if slot.past]


def _forgettable(slot: Slot, service: Service, limit: int) -> list[Task]:
    """Tasks that were stopped before their assignment, and the oldest ended ones beyond the limit."""
    if len(slot.past) + len(slot.wanted) <= limit and all(map(was_assigned, slot.past)):
        return []
    needed = _needed(slot, service)
    idle = [task for task in slot.past if not was_assigned(task) and task.id not in needed]
    if limit < 0:
        return idle
    surplus = len(slot.past) + len(slot.wanted) - len(idle) - limit
    ended = [task for task in slot.past if has_ended(task) and task.id not in needed]
    return [*idle, *ended[: max(surplus, 0)]]


def _needed(slot: Slot, service: Service) -> set[str]:
    """Tasks that decisions still read: for restart attempts and delays, the state of the slot, and updates."""
    attempts = max((policy_of(task).max_attempts or 0 for task in slot.tasks), default=0)
    ends = [task.id for task in slot.past if ended_by_itself(task)] if attempts else []
    needed = set(ends[-attempts - 1 :])
    for waiting in (task for task in slot.wanted if task.desired_state < TaskState.RUNNING):
        before = [task for task in slot.past if task.created_at <= waiting.created_at]
        needed.update(task.id for task in (*before[-1:], slot.past[-1]))
    if not slot.wanted and slot.last_tried is not None:
        needed.add(slot.last_tried.id)
    wanted = {task.id for task in slot.wanted}
    followers = [
        task for task in slot.past if task.replacement and task.replacement.task_id in wanted
    ]
    failed = [task for task in followers if ended_by_itself(task)]
    needed.update(task.id for task in failed[-1:])  # the replacement is not started again
    revision = current_revision(service)
    version = revision.version
    is_passed_over = wanted and any(task.spec_version != version for task in slot.wanted)
    if is_unfinished(service) or is_passed_over:
        needed.update(task.id for task in tries(slot, version))
        own = [
            task.id for task in slot.past if has_failed(task) and task.revision == revision.number
        ]
        needed.update(own[-1:])  # a retry monitors the slot before it takes another one
    if not any(map(is_running, slot.wanted)) or len(wanted) > 1:
        needed.update(task.id for task in last_refusals(slot.past))
    return needed
