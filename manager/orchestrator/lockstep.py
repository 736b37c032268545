"""Keeps the slots of one step of an update together. Pure.

Every change of an endpoint costs each node of its network an update of the data path. Slots that move together share
these updates. A step consists of the successors that were created last. The others wait for them only briefly, and only
once, so a slow task does not hold up the rollout.
"""

from collections.abc import Iterable, Sequence
from math import inf
from typing import Final, NamedTuple

from common.labels.table import MAX_ERROR_RATE
from common.model.service import Service
from common.model.task import ReplaceReason, Task, TaskState
from common.services.revisions import awaits_promotion
from manager.orchestrator.slot_rollouts import SlotRollout, reason_of
from manager.orchestrator.slots import ServiceView, has_ended, is_running, is_unschedulable

WAIT_SECONDS_PER_NODE: Final = 0.1
WAIT_SECONDS_MAX: Final = 1.0
"""How long a slot waits for the rest of its step. The more other nodes there are, the more work that saves."""


class StepWaits(NamedTuple):
    """Until when slots wait for the rest of the step; a time in the past if they do not."""

    prepared: float = -inf
    """To stop the old task of a prepared successor (``stop-first``)."""
    running: float = -inf
    """To stop the old task of a running successor (``start-first``)."""
    next_step: float = -inf
    """To begin further replacements."""


def step_waits(
    slot_rollouts: Sequence[SlotRollout], view: ServiceView, delay_seconds: float, now: float
) -> StepWaits:
    """The waits of an update with this delay between its steps."""
    seconds = min((len(view.nodes) - 1) * WAIT_SECONDS_PER_NODE, WAIT_SECONDS_MAX)
    updated = [
        one
        for one in slot_rollouts
        if seconds and one.is_tried and reason_of(one.newest) is ReplaceReason.UPDATE
    ]
    if not any(one.newest.networks for one in updated):
        return StepWaits()
    began_at = max(one.newest.created_at for one in updated)
    step = [one.newest for one in updated if one.newest.created_at == began_at and _advances(one)]
    successors = [one.successor for one in updated if one.successor is not None]

    def until(waiting_since: Iterable[float], complete_at: float) -> float:
        first = min((at for at in waiting_since if at <= now), default=-inf)
        return min(first + seconds, complete_at)

    def complete_at(state: TaskState) -> float:
        return inf if any(task.status.state < state for task in step) else -inf

    freed = (one.updated_at + delay_seconds for one in updated if one.updated_at is not None)
    return StepWaits(
        prepared=until(
            (task.progress_at for task in successors if task.status.state is TaskState.READY),
            complete_at(TaskState.READY),
        ),
        running=until(
            (task.running_at for task in successors if is_running(task)),
            complete_at(TaskState.RUNNING),
        ),
        next_step=until(
            (at for at in freed if at > began_at),
            max((task.running_at or inf for task in step), default=-inf) + delay_seconds,
        ),
    )


def replaced_in_step(task: Task, service: Service) -> str:
    """The task that is stopped once the step of this one runs; "" if there is none, or both may serve for longer."""
    if task.replacement is None or task.replacement.reason is not ReplaceReason.UPDATE:
        return ""
    may_overlap = awaits_promotion(service) or MAX_ERROR_RATE.name in service.spec.labels
    return "" if may_overlap else task.replacement.task_id


def _advances(slot_rollout: SlotRollout) -> bool:
    task = slot_rollout.newest
    return slot_rollout.failure is None and not (has_ended(task) or is_unschedulable(task))
