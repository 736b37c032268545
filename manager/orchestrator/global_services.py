"""Reconciles a global service: one task on each eligible node."""

from collections.abc import Collection, Iterable

from common.model.node import Availability, Node, is_down
from common.model.service import Global
from common.services.revisions import current_revision, is_under_way
from manager.orchestrator.node_loss import takes_no_tasks
from manager.orchestrator.restart import is_settled
from manager.orchestrator.slot_reconciler import (
    node_of,
    reconcile_slot,
    split_steady,
)
from manager.orchestrator.slots import ServiceView, Slot, slot_with
from manager.orchestrator.steps import remove, start_task, stop
from manager.orchestrator.tasks import satisfies_placement
from manager.store.decision import Decision, NewId, merged

CHANGED_PER_LOOK_MAX = 500
"""The most nodes with changes per reconciliation, to keep it short; the next one follows at once."""

_NOTHING = Decision()


def decide(
    view: ServiceView, now: float, new_id: NewId, node_ids: Collection[str] | None = None
) -> Decision:
    """Decides which tasks the service should have.

    With ``node_ids`` the view holds only the tasks on these nodes, and nothing that needs the budget is decided.
    """
    if not isinstance(view.service.spec.mode, Global):
        return _NOTHING
    slots = _slots(view, view.nodes if node_ids is None else node_ids)
    decisions: list[Decision] = []
    busy: set[tuple[int, str]] = set()
    for _, slot in sorted(slots.items()):
        decision = _one_node(slot, view, now, new_id)
        decisions.append(decision)
        if decision.changes:
            busy.add(slot.key)
        if len(busy) >= CHANGED_PER_LOOK_MAX:
            break
    is_cut = len(busy) >= CHANGED_PER_LOOK_MAX
    if node_ids is None and not is_cut:
        from manager.orchestrator.rollout import advance  # noqa: PLC0415 - only on a leader

        decisions.append(advance(view, _updatable(slots.values(), view), busy, now, new_id))
    continues = is_cut or (busy and is_under_way(view.service))
    return merged([*decisions, Decision(look_again_at=now if continues else None)])


def _slots(view: ServiceView, node_ids: Collection[str]) -> dict[str, Slot]:
    """The nodes that may need a change, with their tasks; during a rollout all of them."""
    is_rolling = is_under_way(view.service)
    steady, others = split_steady(view.tasks, view, node_of)
    slots = {node_id: slot_with(tasks, node_id=node_id) for node_id, tasks in others.items()}
    for node_id, node in ((each, view.nodes.get(each)) for each in node_ids):
        task = steady.get(node_id)
        if node_id in slots or node is None:
            continue
        if task is None and takes_task(node, view):
            slots[node_id] = Slot(node_id=node_id)
        elif task is not None and (is_rolling or not satisfies_placement(view.service, node)):
            slots[node_id] = slot_with([task], node_id=node_id)
    return slots


def takes_task(node: Node, view: ServiceView) -> bool:
    """Whether the node may get a new task; a paused node only keeps its own."""
    return (
        node.spec.availability == Availability.ACTIVE
        and not is_down(node)
        and satisfies_placement(view.service, node)
    )


def _one_node(slot: Slot, view: ServiceView, now: float, new_id: NewId) -> Decision:
    node = view.nodes.get(slot.node_id)
    if node is None:
        return Decision(changes=remove((*slot.past, *slot.wanted)))
    if node.spec.availability == Availability.DRAIN or not satisfies_placement(view.service, node):
        return Decision(changes=stop(slot.wanted, view))
    if is_down(node):
        return _NOTHING  # its tasks may still run, and none can be started
    if slot.wanted:
        return reconcile_slot(slot, view, now, new_id)
    if is_settled(slot) or not takes_task(node, view):
        return _NOTHING
    return start_task(slot, view, now, new_id)


def _updatable(slots: Iterable[Slot], view: ServiceView) -> list[Slot]:
    """The slots that an update may change, and those on paused nodes that it has reached already."""
    version = current_revision(view.service).version
    return [slot for slot in slots if _is_updatable(slot, view, version)]


def _is_updatable(slot: Slot, view: ServiceView, version: int) -> bool:
    node = view.nodes.get(slot.node_id)
    if node is None or takes_no_tasks(node) or not satisfies_placement(view.service, node):
        return False
    return takes_task(node, view) or any(task.spec_version == version for task in slot.wanted)
