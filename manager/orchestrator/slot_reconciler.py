"""Reconciles one slot: replaces ended and lost tasks, starts prepared ones, stops surplus ones.

Tasks that still run are replaced by ``budget``.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from operator import attrgetter
from typing import TypeVar

from common.model.node import Node
from common.model.policies import UpdateOrder
from common.model.service import Outcome
from common.model.task import Task, TaskState
from common.services.revisions import (
    awaits_promotion,
    current_revision,
    is_paused,
)
from common.services.rollout_labels import drain_deadline
from manager.orchestrator.node_loss import is_leaving, is_lost, takes_no_tasks
from manager.orchestrator.restart import should_restart, start_at
from manager.orchestrator.slot_rollouts import has_completed
from manager.orchestrator.slots import (
    ServiceView,
    Slot,
    age,
    has_ended,
    incumbent_and_successor,
    was_assigned,
)
from manager.orchestrator.steps import (
    clear_move,
    create_successor,
    has_exclusive_data,
    has_served,
    is_wanted_beside,
    may_restart_on_own_revision,
    may_run_at,
    reason_beside,
    restart_beside_canary,
    revision_for_new_replica,
    stand_in,
    starts_first,
    stop,
    stop_and_fill,
)
from manager.orchestrator.tasks import has_image, is_dirty
from manager.store.changes import SetDesiredState
from manager.store.decision import Decision, NewId, merged

_NOTHING = Decision()
Key = TypeVar("Key", int, str)
RUNNING, REMOVE = TaskState.RUNNING, TaskState.REMOVE
slot_of: Callable[[Task], int] = attrgetter("slot")
node_of: Callable[[Task], str] = attrgetter("node_id")


def reconcile_slot(slot: Slot, view: ServiceView, now: float, new_id: NewId) -> Decision:
    """Reconciles a slot, apart from the steps that need the service's budget."""
    has_canaries = slot.wanted and awaits_promotion(view.service)
    if has_canaries and (restarted := restart_beside_canary(slot, view, now, new_id)):
        return restarted
    return _reconcile_wanted(slot, view, now, new_id)


def _reconcile_wanted(slot: Slot, view: ServiceView, now: float, new_id: NewId) -> Decision:
    if not slot.wanted or (len(slot.wanted) == 1 and _is_fine(slot.wanted[0], view)):
        return _NOTHING
    if _is_stranded(slot, view):
        return stop_and_fill(slot, slot.wanted, view, now, new_id)
    if blocked := _blocked_by_dependency(slot, view):
        return stop_and_fill(slot, (blocked,), view, now, new_id)
    gone = tuple(task for task in slot.wanted if _is_gone(task, view, now))
    live = tuple(task for task in slot.wanted if task not in gone)
    if not live:
        return _replace(slot, gone, view, now, new_id)
    leaving = (view.node_of(task) for task in live if is_leaving(task, view, now))
    deadlines = [Decision(look_again_at=drain_deadline(node)) for node in leaving if node]
    if len(gone) == 1 and len(live) == 1:
        return merged([_one_of_two(slot, gone[0], live[0], view, now, new_id), *deadlines])
    return merged([_keep(slot, live, gone, view, now), *deadlines])


def _is_fine(task: Task, view: ServiceView) -> bool:
    if task.desired_state < RUNNING or has_ended(task) or is_lost(task, view):
        return False
    return task.replacement is None or has_image(task)


def _is_gone(task: Task, view: ServiceView, now: float) -> bool:
    """Whether a task has ended or must stop now. On a drained node it stays until the budget replaces it."""
    return has_ended(task) or (is_lost(task, view) and not is_leaving(task, view, now))


def _is_stranded(slot: Slot, view: ServiceView) -> bool:
    """Whether a failed update has left the slot with a task that never got a node or an image.

    The new revision has not touched any data there, so the last good one can run.
    """
    revision, task = current_revision(view.service), slot.wanted[0]
    if not is_paused(view.service) or revision.outcome is not Outcome.FAILED or revision.restores:
        return False
    if len(slot.wanted) > 1 or task.spec_version != revision.version:
        return False
    has_started = any(has_image(one) and one.revision == revision.number for one in slot.tasks)
    return not has_started and revision_for_new_replica(slot, view) is not None


def _blocked_by_dependency(slot: Slot, view: ServiceView) -> Task | None:
    """The slot's task, if it waits for a dependency while an earlier revision could serve meanwhile."""
    if not view.waits_for or any(task.desired_state >= RUNNING for task in slot.wanted):
        return None
    task, _ = incumbent_and_successor(slot.wanted)
    is_blocked = not has_served(task, slot.past, view) and stand_in(slot, task, view) is not None
    return task if is_blocked else None


def _keep(
    slot: Slot, live: tuple[Task, ...], gone: tuple[Task, ...], view: ServiceView, now: float
) -> Decision:
    """Keeps the slot's task and its successor, and starts them when their time has come."""
    old, new = incumbent_and_successor(live)
    others = (*gone, *(task for task in live if task is not old and task is not new))
    past = (*slot.past, *slot.leaving, *others)
    may_start = (
        new is not None and starts_first(new, view) and is_wanted_beside(new, old, view, now)
    )
    decisions = [Decision(changes=stop(others, view))]
    for task in (old, new) if new is not None and may_start else (old,):
        if task.desired_state < RUNNING:
            start = may_run_at(task, past, view, now)
            raised = Decision(changes=(SetDesiredState(task_id=task.id, state=RUNNING),))
            decisions.append(Decision(look_again_at=start) if start > now else raised)
    return merged(decisions)


def _one_of_two(
    slot: Slot, gone: Task, live: Task, view: ServiceView, now: float, new_id: NewId
) -> Decision:
    """One task of a replacement has ended or is lost."""
    if incumbent_and_successor((gone, live))[1] is gone:
        return _successor_is_gone(slot, live, gone, view, now, new_id)
    if _must_bridge(slot, gone, live, view):
        if (turn := _turn(gone, slot, view, now)) > now:
            return Decision(look_again_at=turn)
        # Two tasks that start at once could both write to a volume: the successor is created again later.
        is_exclusive = has_exclusive_data(gone, view) and starts_first(live, view)
        stopped = (gone, live) if is_exclusive else (gone,)
        return stop_and_fill(slot, stopped, view, now, new_id, restarts=gone)
    return _keep(slot, (live,), (gone,), view, now)


def _must_bridge(slot: Slot, old: Task, successor: Task, view: ServiceView) -> bool:
    """Whether the old task is restarted on its revision, since its successor cannot take over yet."""
    service = view.service
    is_update = view.is_dirty(old) and not view.is_dirty(successor)
    if not is_update or current_revision(service).outcome is Outcome.SUCCEEDED:
        return False
    if not may_restart_on_own_revision(old, view):
        return False
    is_waiting = awaits_promotion(service) or bool(view.waits_for) or not has_image(successor)
    return is_waiting and should_restart(old, slot)


def _successor_is_gone(
    slot: Slot, old: Task, gone: Task, view: ServiceView, now: float, new_id: NewId
) -> Decision:
    """Tries again as the restart policy says, while the old task keeps running."""
    reason = reason_beside(gone, old, view)
    is_needed = is_wanted_beside(gone, old, view, now)
    if is_needed and has_completed(gone) and not awaits_promotion(view.service):
        return Decision(changes=stop((old, gone), view))
    if not is_needed or not should_restart(gone, slot):
        kept = _keep(slot, (old,), (gone,), view, now)
        return replace(kept, changes=(*clear_move(old, gone), *kept.changes))
    if (turn := _turn(gone, slot, view, now)) > now:
        return merged([_keep(slot, (old,), (), view, now), Decision(look_again_at=turn)])
    order = UpdateOrder.START_FIRST if starts_first(gone, view) else UpdateOrder.STOP_FIRST
    retries = replace(slot, past=(*slot.past, replace(gone, desired_state=TaskState.SHUTDOWN)))
    created = create_successor(old, reason, order, view, now, new_id, retries=retries)
    return merged([_keep(slot, (old,), (gone,), view, now), created])


def _replace(
    slot: Slot, gone: tuple[Task, ...], view: ServiceView, now: float, new_id: NewId
) -> Decision:
    """Replaces the slot's task, which has ended or is lost, if the restart policy says so."""
    last, _ = incumbent_and_successor(gone)
    others = tuple(task for task in gone if task is not last)
    turn = _turn(last, replace(slot, past=(*slot.past, *others)), view, now)
    if turn > now:
        return Decision(changes=stop(others, view), look_again_at=turn)
    ended = replace(slot, wanted=(), past=tuple(sorted((*slot.past, *gone), key=age)))
    decisive = last if was_assigned(last) else ended.last_tried
    is_evicted = bool(view.eviction(last))  # no end of its own: the restart policy does not apply
    if not is_evicted and decisive is not None and not should_restart(decisive, ended):
        return Decision(changes=stop(gone, view))
    return stop_and_fill(slot, gone, view, now, new_id, restarts=last)


def _turn(task: Task, slot: Slot, view: ServiceView, now: float) -> float:
    """When a task that ended before its start time is replaced: not earlier, which prevents a tight loop."""
    waits = task.desired_state < RUNNING and has_ended(task)
    return start_at(task, slot.past, view.nodes, now) if waits else 0.0


def split_steady(
    tasks: Iterable[Task], view: ServiceView, key_of: Callable[[Task], Key]
) -> tuple[dict[Key, Task], dict[Key, list[Task]]]:
    """Splits tasks by slot: slots with one task that needs no change, and all others.

    Tasks that are being removed belong to no slot.
    """
    alone: dict[Key, Task] = {}
    several: dict[Key, list[Task]] = {}
    for task in tasks:
        if task.desired_state >= REMOVE:
            continue
        key = key_of(task)
        if key in several:
            several[key].append(task)
        elif key in alone:
            several[key] = [alone.pop(key), task]
        else:
            alone[key] = task
    version = current_revision(view.service).version
    unsteady = [key for key, task in alone.items() if not _is_steady(task, view, version)]
    for key in unsteady:
        several[key] = [alone.pop(key)]
    return alone, several


def _is_steady(task: Task, view: ServiceView, version: int) -> bool:
    """Whether a task needs no change: running or starting, up to date, on a node that is up."""
    if task.desired_state is not RUNNING or task.status.state > RUNNING or task.move_to:
        return False
    if task.replacement is not None and task.status.state < RUNNING:
        return False
    node: Node | None = None
    if task.node_id:
        node = view.nodes.get(task.node_id)
        if takes_no_tasks(node) or view.eviction(task):
            return False
    return task.spec_version == version or not is_dirty(task, view.service, node)
