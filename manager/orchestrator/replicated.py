"""Reconciles a replicated service: one slot per replica, one running task per slot."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import chain, count, islice

from common.encoding.codec import encode
from common.model.service import Replicated
from common.model.task import Task, TaskState, keeps_running
from common.services.constraints import spread_branch, spread_keys
from common.services.disconnect import must_end_first
from common.services.revisions import is_under_way
from common.services.scaling import sleeping_slots, wanted_replicas
from manager.orchestrator.node_loss import takes_no_tasks
from manager.orchestrator.restart import is_settled
from manager.orchestrator.slot_reconciler import (
    reconcile_slot,
    slot_of,
    split_steady,
)
from manager.orchestrator.slots import (
    ServiceView,
    Slot,
    has_ended,
    has_failed,
    is_running,
    slot_with,
    standing,
    surplus,
)
from manager.orchestrator.steps import remove, start_task
from manager.orchestrator.tasks import is_of_failed_revision
from manager.store.changes import Change
from manager.store.decision import Decision, NewId, merged

CREATED_PER_LOOK_MAX = 500
"""The most tasks created per reconciliation, to keep it short; the next one follows at once."""
CREATED_BYTES_PER_LOOK_MAX = 1024 * 1024
"""Every task holds a copy of its spec, and all must fit into one Raft entry."""
_ALWAYS_FIT = 3
"""Tasks of the largest spec."""
REMOVED_PER_LOOK_MAX = 1000
"""The most slots removed per reconciliation."""


@dataclass(frozen=True, slots=True)
class _Slots:
    """The slots of a service by their state."""

    steady: dict[int, Task]
    """Slots with one task that needs no change."""
    occupied: dict[int, Slot]
    """Other slots that count as replicas, also those that are completed or given up."""
    dead: dict[int, Slot]
    """Slots with nothing but old tasks."""

    def __len__(self) -> int:
        return len(self.steady) + len(self.occupied)

    def get(self, number: int) -> Slot:
        """The slot with that number, which counts as a replica."""
        if number in self.occupied:
            return self.occupied[number]
        return Slot(number=number, wanted=(self.steady[number],))

    def __contains__(self, number: int) -> bool:
        return number in self.steady or number in self.occupied


def decide(view: ServiceView, now: float, new_id: NewId) -> Decision:
    """Decides which tasks the service should have."""
    if not isinstance(view.service.spec.mode, Replicated):
        return Decision()
    slots = _slots(view)
    leaving = _leaving(view)
    replicas = wanted_replicas(view.service)
    missing = replicas - len(slots)
    excess = _excess(slots, replicas, view) if missing < 0 else []
    victims = [slots.get(number) for number in excess[-REMOVED_PER_LOOK_MAX:]]
    filled = list(islice(_free(slots, leaving, view), _to_create(view, missing)))
    is_cut = missing > len(filled) or len(excess) > len(victims)
    given_up = set(excess)
    kept = [slot for number, slot in sorted(slots.occupied.items()) if number not in given_up]
    fills = [start_task(slot, view, now, new_id) for slot in filled]
    tended = {slot.key: reconcile_slot(slot, view, now, new_id) for slot in kept}
    busy = {key for key, decision in tended.items() if decision.changes}
    forgotten = [] if is_cut else [slot for slot in slots.dead.values() if slot not in filled]
    is_rolling = is_under_way(view.service)
    steady = (slots.get(number) for number in slots.steady if is_rolling and number not in given_up)
    removal = Decision(
        changes=_removal((*victims, *forgotten)),
        look_again_at=now if is_cut or ((busy or filled) and is_rolling) else None,
    )
    busy.update(slot.key for slot in filled)
    from manager.orchestrator.rollout import advance  # noqa: PLC0415 - only on a leader

    return merged(
        [removal, *fills, *tended.values(), advance(view, (*kept, *steady), busy, now, new_id)]
    )


def _to_create(view: ServiceView, missing: int) -> int:
    """How many of the missing tasks this reconciliation creates."""
    if missing <= _ALWAYS_FIT:
        return max(missing, 0)
    fitting = CREATED_BYTES_PER_LOOK_MAX // len(encode(view.service.spec))
    return min(missing, CREATED_PER_LOOK_MAX, max(fitting, 1))


def decide_some(view: ServiceView, now: float, new_id: NewId) -> Decision:
    """Reconciles single slots, without their number and without the budget."""
    slots = _slots(view)
    decisions = [
        reconcile_slot(slot, view, now, new_id) for _, slot in sorted(slots.occupied.items())
    ]
    return merged([*decisions, Decision(look_again_at=now if slots.dead else None)])


def _slots(view: ServiceView) -> _Slots:
    steady, others = split_steady(view.tasks, view, slot_of)
    leaving = _leaving(view)
    occupied: dict[int, Slot] = {}
    dead: dict[int, Slot] = {}
    for number, tasks in others.items():
        slot = slot_with(tasks, number=number)
        if number in leaving:
            slot = replace(slot, leaving=leaving[number])
        (occupied if slot.wanted or is_settled(slot) else dead)[number] = slot
    return _Slots(steady, occupied, dead)


def _excess(slots: _Slots, replicas: int, view: ServiceView) -> list[int]:
    template = view.service.spec.task_template
    hostname = template.container_spec.hostname if template.container_spec else ""
    if view.volumes is not None or ".Task.Slot" in hostname:
        # Scaling up again returns to the same data, and peers expect host names without gaps.
        return sorted((*slots.steady, *slots.occupied))[replicas:]
    steady = ((not is_running(task), number, task.node_id) for number, task in slots.steady.items())
    others = (standing(slot, is_broken=_is_broken(slot, view)) for slot in slots.occupied.values())
    measured = (task for task in view.tasks if task.id in view.busy and keeps_running(task))
    busy = {task.slot: view.busy[task.id] for task in measured}
    keys = spread_keys(template.placement) if template.placement else ()
    nodes = filter(None, map(view.nodes.get, {task.node_id for task in view.tasks} if keys else ()))
    branches = {node.id: spread_branch(node, keys) for node in nodes if not takes_no_tasks(node)}
    used = (view.nodes.get(task.node_id) for task in view.tasks if view.data_sites)
    near = {node.id for node in used if node and node.site in view.data_sites}
    return surplus((*steady, *others), replicas, busy, branches, near)


def _is_broken(slot: Slot, view: ServiceView) -> bool:
    """Whether the slot has only a task of a failed revision, and has seen one fail."""
    is_failed = all(is_of_failed_revision(task, view.service) for task in slot.wanted)
    return is_failed and any(map(has_failed, slot.past))


def _free(
    slots: _Slots, leaving: Mapping[int, tuple[Task, ...]], view: ServiceView
) -> Iterator[Slot]:
    """Free slots, those that have slept and then the lowest numbers first; old tasks of a slot are kept."""
    first = 1 if view.volumes is None else view.volumes.first_slot()
    slept = dict.fromkeys(slot.number for slot in sleeping_slots(view.service))
    for number in chain(slept, (one for one in count(first) if one not in slept)):
        if number not in slots:
            slot = slots.dead.get(number) or Slot(number=number, leaving=leaving.get(number, ()))
            yield slot


def _leaving(view: ServiceView) -> dict[int, tuple[Task, ...]]:
    """Tasks that are being removed and must end before their slot can be used again, by slot."""
    found: dict[int, tuple[Task, ...]] = {}
    for task in view.tasks:
        if task.desired_state == TaskState.REMOVE and must_end_first(task) and not has_ended(task):
            found[task.slot] = (*found.get(task.slot, ()), task)
    return found


def _removal(slots: Iterable[Slot]) -> tuple[Change, ...]:
    return tuple(change for slot in slots for change in remove((*slot.past, *slot.wanted)))
