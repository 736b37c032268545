"""Reconciles a replicated service: one slot per replica, one running task per slot."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import count, islice

from common.disconnect import must_end_first
from common.model.service import Replicated
from common.model.task import Task, TaskState
from manager.orchestrator.restart import is_settled
from manager.orchestrator.slot_reconciler import (
    reconcile_slot,
    remove,
    slot_of,
    split_steady,
    start_task,
)
from manager.orchestrator.slots import (
    ServiceView,
    Slot,
    has_ended,
    is_running,
    slot_with,
    standing,
    surplus,
)
from manager.orchestrator.update import advance, is_under_way
from manager.store.changes import Change
from manager.store.verdict import NewId, Verdict, soonest

CREATED_PER_LOOK_MAX = 500
"""The most tasks created per reconciliation, to keep it short; the next one follows at once."""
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


def decide(view: ServiceView, now: float, new_id: NewId) -> Verdict:
    """Decides which tasks the service should have."""
    if not isinstance(view.service.spec.mode, Replicated):
        return Verdict()
    slots = _slots(view)
    leaving = _leaving(view)
    missing = view.service.spec.mode.replicas - len(slots)
    excess = _excess(slots, view.service.spec.mode.replicas, view) if missing < 0 else []
    victims = [slots.get(number) for number in excess[-REMOVED_PER_LOOK_MAX:]]
    filled = list(islice(_free(slots, leaving, view), min(max(missing, 0), CREATED_PER_LOOK_MAX)))
    is_cut = missing > len(filled) or len(excess) > len(victims)
    given_up = set(excess)
    kept = [slot for number, slot in sorted(slots.occupied.items()) if number not in given_up]
    fills = [start_task(slot, view, now, new_id) for slot in filled]
    tended = {slot.key: reconcile_slot(slot, view, now, new_id) for slot in kept}
    busy = {key for key, verdict in tended.items() if verdict.changes}
    forgotten = [] if is_cut else [slot for slot in slots.dead.values() if slot not in filled]
    goes_on = is_cut or (busy and is_under_way(view.service))
    verdicts = [*fills, *tended.values(), advance(view, kept, busy, now, new_id)]
    return Verdict(
        changes=(*_removal((*victims, *forgotten)), *(c for v in verdicts for c in v.changes)),
        look_again_at=soonest(now if goes_on else None, *(v.look_again_at for v in verdicts)),
    )


def decide_some(view: ServiceView, now: float, new_id: NewId) -> Verdict:
    """Reconciles single slots, without their number and without updates."""
    slots = _slots(view)
    verdicts = [
        reconcile_slot(slot, view, now, new_id) for _, slot in sorted(slots.occupied.items())
    ]
    return Verdict(
        changes=tuple(change for verdict in verdicts for change in verdict.changes),
        look_again_at=soonest(
            now if slots.dead else None, *(verdict.look_again_at for verdict in verdicts)
        ),
    )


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
    if (
        view.volumes is not None
    ):  # the highest numbers, so that scaling up again returns to the same data
        return sorted((*slots.steady, *slots.occupied))[replicas:]
    steady = ((not is_running(task), number, task.node_id) for number, task in slots.steady.items())
    return surplus((*steady, *map(standing, slots.occupied.values())), replicas)


def _free(
    slots: _Slots, leaving: Mapping[int, tuple[Task, ...]], view: ServiceView
) -> Iterator[Slot]:
    """Free slots, the lowest number first; old tasks of a slot are kept."""
    for number in count(1 if view.volumes is None else view.volumes.first_slot()):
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
