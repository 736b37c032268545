"""Reconciles one slot: replaces ended and lost tasks, starts prepared ones, stops surplus ones."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import TypeVar

from common.model.node import Node
from common.model.policies import UpdateOrder
from common.model.service import UpdateState
from common.model.task import Task, TaskState
from common.revisions import current_revision
from common.volume_labels import keeps_anonymous_volumes
from manager.orchestrator.node_loss import is_leaving, is_lost, takes_no_tasks, why_stopped
from manager.orchestrator.restart import is_settled, start_at
from manager.orchestrator.slots import (
    ServiceView,
    Slot,
    age,
    ended_by_itself,
    has_ended,
    is_running,
)
from manager.orchestrator.tasks import is_dirty, new_task, update_order
from manager.store.changes import Change, Create, SetDesiredState
from manager.store.verdict import NEVER, NewId, Verdict, soonest

LEAVING_SECONDS_MAX = 300.0
"""How long a ``start-first`` task may stay on a drained node without a running replacement."""

_NOTHING = Verdict()
_PAUSED = (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)
Key = TypeVar("Key", int, str)
RUNNING, REMOVE = TaskState.RUNNING, TaskState.REMOVE
slot_of: Callable[[Task], int] = attrgetter("slot")
node_of: Callable[[Task], str] = attrgetter("node_id")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Sorted:
    """The wanted tasks of a slot by their state."""

    gone: tuple[Task, ...]
    clean: tuple[Task, ...]
    dirty: tuple[Task, ...]
    """Tasks to be replaced: out of date, or on a drained node."""
    leaving: tuple[Task, ...]
    """Dirty tasks that leave a drained node once their replacement runs."""


def reconcile_slot(slot: Slot, view: ServiceView, now: float, new_id: NewId) -> Verdict:
    """Reconciles a slot, apart from the steps of an update."""
    if not slot.wanted or (len(slot.wanted) == 1 and _is_fine(slot.wanted[0], view)):
        return _NOTHING
    tasks = _sort(slot, view, now)
    verdict = _reconcile(slot, tasks, view, now, new_id)
    if not tasks.leaving:
        return verdict
    # Whether they need a replacement can only be decided after these changes.
    again = now if verdict.changes and not tasks.clean else None
    latest = min(_leaves_at(task, view) for task in tasks.leaving)
    return replace(verdict, look_again_at=soonest(verdict.look_again_at, again, latest))


def _reconcile(slot: Slot, tasks: _Sorted, view: ServiceView, now: float, new_id: NewId) -> Verdict:
    if not tasks.gone:
        if _must_be_followed(slot, tasks, view):
            return start_task(replace(slot, past=()), view, now, new_id)
        return _keep_one(slot, tasks, view, now)
    if tasks.clean or (tasks.dirty and not _is_tried_again(tasks.gone, view)):
        left = replace(slot, past=(*slot.past, *tasks.gone))
        rest = _keep_one(left, tasks, view, now)
        return replace(rest, changes=(*stop(tasks.gone, view), *rest.changes))
    return _replace(slot, tasks, view, now, new_id)


def stop(tasks: Iterable[Task], view: ServiceView) -> tuple[Change, ...]:
    """Stops tasks, and keeps them in the history."""
    return tuple(
        SetDesiredState(
            task_id=task.id,
            state=TaskState.SHUTDOWN,
            why=view.eviction(task) or why_stopped(task, view.service, view.node_of(task)),
        )
        for task in tasks
    )


def remove(tasks: Iterable[Task]) -> tuple[Change, ...]:
    """Stops and deletes tasks."""
    return tuple(
        SetDesiredState(task_id=task.id, state=TaskState.REMOVE)
        for task in tasks
        if task.desired_state < TaskState.REMOVE
    )


def start_task(slot: Slot, view: ServiceView, now: float, new_id: NewId) -> Verdict:
    """Creates the task of an empty slot: with desired state READY if it must wait, else RUNNING."""
    task = new_task(view.service, task_id=new_id(), now=now, slot=slot.number, node_id=slot.node_id)
    has_data = view.volumes is not None or keeps_anonymous_volumes(view.service.spec.labels)
    if has_data and _starts_first(view):
        task = replace(task, waits_for_writers=True)
    start = _start_at(task, (*slot.past, *slot.leaving), view, now)
    if start <= now:
        return Verdict(changes=(Create(object=task),))
    task = replace(task, desired_state=TaskState.READY)
    return Verdict(changes=(Create(object=task),), look_again_at=start)


def _start_at(task: Task, past: Iterable[Task], view: ServiceView, now: float) -> float:
    """When a task may run; a service that waits for others is reconciled again once they are ready."""
    return NEVER if view.waits_for else start_at(task, past, view.nodes, now)


def prepare(slot: Slot, view: ServiceView, now: float, new_id: NewId) -> Verdict:
    """Creates a task beside the running one: its node prepares it in advance, which shortens the interruption."""
    task = new_task(view.service, task_id=new_id(), now=now, slot=slot.number, node_id=slot.node_id)
    return Verdict(changes=(Create(object=replace(task, desired_state=TaskState.READY)),))


def stop_and_fill(
    slot: Slot, tasks: tuple[Task, ...], view: ServiceView, now: float, new_id: NewId
) -> Verdict:
    """Stops tasks of a slot and creates their replacement."""
    stopped = tuple(replace(task, desired_state=TaskState.SHUTDOWN) for task in tasks)
    filled = start_task(replace(slot, past=(*slot.past, *stopped)), view, now, new_id)
    return replace(filled, changes=(*stop(tasks, view), *filled.changes))


def _is_fine(task: Task, view: ServiceView) -> bool:
    return (
        task.desired_state >= TaskState.RUNNING and not has_ended(task) and not is_lost(task, view)
    )


def _sort(slot: Slot, view: ServiceView, now: float) -> _Sorted:
    leaving = tuple(task for task in slot.wanted if _leaves_later(task, view, now))
    gone = tuple(
        task
        for task in slot.wanted
        if task not in leaving and (has_ended(task) or is_lost(task, view))
    )
    live = tuple(task for task in slot.wanted if task not in gone)
    dirty = tuple(
        task for task in live if task in leaving or is_dirty(task, view.service, view.node_of(task))
    )
    clean = tuple(task for task in live if task not in dirty)
    return _Sorted(gone=gone, clean=clean, dirty=dirty, leaving=leaving)


def _leaves_later(task: Task, view: ServiceView, now: float) -> bool:
    """Whether a task stays on a drained node until its replacement runs (``start-first``)."""
    return (
        update_order(view.service) == UpdateOrder.START_FIRST
        and is_leaving(task, view)
        and abs(_drained_at(task, view) - now)
        < LEAVING_SECONDS_MAX  # the clocks of managers may differ
    )


def _leaves_at(task: Task, view: ServiceView) -> float:
    """When a task on a drained node stops at the latest."""
    return _drained_at(task, view) + LEAVING_SECONDS_MAX


def _drained_at(task: Task, view: ServiceView) -> float:
    """When the task's node was last changed."""
    node = view.node_of(task)
    return 0.0 if node is None else node.updated_at


def _must_be_followed(slot: Slot, tasks: _Sorted, view: ServiceView) -> bool:
    """Whether all tasks of the slot are to leave their node, and there was no replacement yet."""
    if tasks.clean or tasks.dirty != tasks.leaving:
        return False
    newest = max(tasks.dirty, key=age)
    return not any(_has_failed_to_follow(old, newest, view) for old in slot.past)


def _has_failed_to_follow(old: Task, leaving: Task, view: ServiceView) -> bool:
    """Whether a replacement for a task on a drained node was created and has failed.

    Failures before the drain or of a former spec do not count.
    """
    return (
        ended_by_itself(old)
        and age(old) > age(leaving)
        and old.created_at >= _drained_at(leaving, view)
        and not is_dirty(old, view.service, view.node_of(old))
    )


def _is_tried_again(gone: tuple[Task, ...], view: ServiceView) -> bool:
    """Whether a failed replacement is created again: not once the update is paused."""
    status = view.service.update_status
    if status is not None and status.state in _PAUSED:
        return False
    return any(not is_dirty(task, view.service, view.node_of(task)) for task in gone)


def _keep_one(slot: Slot, tasks: _Sorted, view: ServiceView, now: float) -> Verdict:
    """Keeps the best task of the slot, and the old one that it is to replace."""
    kept = min(tasks.clean or tasks.dirty, key=_rank)
    old = _old_beside(kept, tasks, view) if tasks.clean else None
    others = tuple(
        task for task in (*tasks.clean, *tasks.dirty) if task is not kept and task is not old
    )
    if kept.desired_state >= TaskState.RUNNING or (old and not _starts_first(view)):
        return Verdict(changes=stop(others, view))
    start = _start_at(kept, (*slot.past, *slot.leaving, *others), view, now)
    if start > now:
        return Verdict(changes=stop(others, view), look_again_at=start)
    raised = SetDesiredState(task_id=kept.id, state=TaskState.RUNNING)
    return Verdict(changes=(*stop(others, view), raised))


def _rank(task: Task) -> tuple[bool, tuple[float, float, str]]:
    return not is_running(task), age(task)


def _old_beside(kept: Task | None, tasks: _Sorted, view: ServiceView) -> Task | None:
    """The old task, which keeps running until the new one runs (``start-first``) or is prepared (``stop-first``)."""
    starts_first = _starts_first(view)
    is_done = kept is not None and (
        is_running(kept) or _waits_for_any(kept, tasks.dirty)
        if starts_first
        else not _is_being_prepared(kept) and not view.waits_for
    )
    if not tasks.dirty or is_done or not (starts_first or kept):
        return None
    return min(tasks.dirty, key=_rank)


def _waits_for_any(task: Task, others: Iterable[Task]) -> bool:
    """Whether the task's agent does not start it beside one of these, which writes to their volume."""
    is_waiting = task.waits_for_writers and task.status.state is TaskState.READY
    return is_waiting and any(other.id in task.status.err for other in others)


def _starts_first(view: ServiceView) -> bool:
    return update_order(view.service) == UpdateOrder.START_FIRST


def _is_being_prepared(task: Task) -> bool:
    """Whether the task is still being scheduled or prepared.

    An unschedulable task does not count: it may need the resources of the old one.
    """
    waits_in_vain = task.status.state <= TaskState.PENDING and bool(task.status.err)
    return task.status.state < TaskState.READY and not waits_in_vain


def _replace(slot: Slot, tasks: _Sorted, view: ServiceView, now: float, new_id: NewId) -> Verdict:
    """Replaces the newest ended or lost task, if the restart policy says so."""
    newest = max(tasks.gone, key=age)
    old = _old_beside(None, tasks, view)
    gone = (*tasks.gone, *(task for task in tasks.dirty if task is not old))
    others = tuple(task for task in gone if task is not newest)
    turn = _turn(newest, replace(slot, past=(*slot.past, *others)), view, now)
    if turn > now:
        return Verdict(changes=stop(others, view), look_again_at=turn)
    is_evicted = bool(view.eviction(newest))  # no end of its own: the restart policy does not apply
    if not is_evicted and is_settled(replace(slot, wanted=(), past=(*slot.past, *gone))):
        return Verdict(changes=stop(gone, view))
    return stop_and_fill(slot, gone, view, now, new_id)


def _turn(task: Task, slot: Slot, view: ServiceView, now: float) -> float:
    """When a task that ended before its start time is replaced: not earlier, which prevents a tight loop."""
    waits = task.desired_state < TaskState.RUNNING and has_ended(task)
    if not waits or is_dirty(task, view.service, view.node_of(task)):
        return 0.0
    return start_at(task, slot.past, view.nodes, now)


def split_steady(
    tasks: Iterable[Task], view: ServiceView, key_of: Callable[[Task], Key]
) -> tuple[dict[Key, Task], dict[Key, list[Task]]]:
    """Splits tasks by slot: slots with one task that needs no change, and all others.

    Tasks that are being removed belong to no slot.
    """
    single: dict[Key, Task] = {}
    several: dict[Key, list[Task]] = {}
    for task in tasks:
        if task.desired_state >= REMOVE:
            continue
        key = key_of(task)
        if key in several:
            several[key].append(task)
        elif key in single:
            several[key] = [single.pop(key), task]
        else:
            single[key] = task
    unsteady = [key for key, task in single.items() if not _is_steady(task, view)]
    for key in unsteady:
        several[key] = [single.pop(key)]
    return single, several


def _is_steady(task: Task, view: ServiceView) -> bool:
    """Whether a task needs no change: running or starting, up to date, on a node that is up."""
    if task.desired_state is not RUNNING or task.status.state > RUNNING:
        return False
    node: Node | None = None
    if task.node_id:
        node = view.nodes.get(task.node_id)
        if takes_no_tasks(node) or view.eviction(task):
            return False
    return task.spec_version == current_revision(view.service).version or not is_dirty(
        task, view.service, node
    )
