"""How the current revision fares in each slot: the facts that a rollout and the replacement budget decide on.

They are derived from the slot's tasks, so a new leader continues without interruption. ``task_reaper`` keeps the tasks
that ``tries`` returns.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from common.model.policies import RestartCondition
from common.model.task import ReplaceReason, Task, TaskState, was_refused
from common.services.disconnect import stop_grace_seconds
from common.services.revisions import current_revision, is_under_way
from manager.orchestrator.restart import REFUSALS_MAX, is_passed_on, is_settled, policy_of
from manager.orchestrator.slots import (
    ServiceView,
    Slot,
    ended_by_itself,
    has_ended,
    has_failed,
    incumbent_and_successor,
    is_running,
    is_wanted,
    was_assigned,
)
from manager.orchestrator.tasks import has_image, monitor_seconds, update_config

PROGRESS_SECONDS_MAX = 24 * 3600.0
"""For how long a pull counts as progress: a worker could report that forever."""
LEADER_GRACE_SECONDS = 60.0
"""How long agents have to report their progress to a new leader, or after the swarm was behind."""
BEHIND_SECONDS_MAX = 3600.0
"""How long a swarm that stays behind postpones a deadline."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SlotRollout:
    """One slot during a rollout or another replacement."""

    slot: Slot
    incumbent: Task
    """The task that stands for the slot: the older of two, or the last one if the slot is settled."""
    successor: Task | None
    """The task that is to replace it, while both are wanted."""
    is_outdated: bool
    """The incumbent must be replaced for the current revision."""
    first: Task | None = None
    """The first task of this attempt that a node has accepted and kept, or else the last rejected one."""
    failure: Task | None = None
    """The task whose end counts as a failure of the rollout."""
    is_tried: bool = False
    """This attempt has created a task in the slot."""
    had_node: bool = False
    """This attempt has replaced a task that had a node, or has had one itself."""
    updated_at: float | None = None
    """When a task of this attempt first ran or failed in place of an outdated one: the update's delay starts."""

    @property
    def newest(self) -> Task:
        """The successor, or else the incumbent."""
        return self.successor or self.incumbent

    @property
    def monitored_from(self) -> float | None:
        """When the current revision started to run, completed or failed in the slot; None: not yet."""
        task = self.failure or self.first or (None if self.is_outdated else self.incumbent)
        if task is None or (was_refused(task) and self.failure is None):
            return None  # another node is being tried
        return _arrival(task)


def _arrival(task: Task) -> float | None:
    return task.running_at or (
        task.status.applied_at if is_running(task) or has_ended(task) else None
    )


def reason_of(task: Task) -> ReplaceReason | None:
    """Why the task was created as a successor; None if it was not."""
    return None if task.replacement is None else task.replacement.reason


def slot_rollouts_of(slots: Iterable[Slot], view: ServiceView) -> list[SlotRollout]:
    """The rollout in each of the slots that count as replicas."""
    version = current_revision(view.service).version
    monitor = monitor_seconds(update_config(view.service))
    return [
        _slot_rollout(slot, view, version, monitor)
        for slot in slots
        if slot.wanted or is_settled(slot)
    ]


def _slot_rollout(slot: Slot, view: ServiceView, version: int, monitor: float) -> SlotRollout:
    standing = slot.wanted or tuple(filter(None, (slot.last_tried,)))
    incumbent, successor = incumbent_and_successor(standing)
    is_given_up = not slot.wanted and has_failed(incumbent) and incumbent.spec_version != version
    is_outdated = view.is_dirty(incumbent) or (is_given_up and is_under_way(view.service))
    own = tries(slot, version)
    if not own:
        return SlotRollout(
            slot=slot, incumbent=incumbent, successor=successor, is_outdated=is_outdated
        )
    judged = [task for task in own if not _was_cancelled(task)]
    first = next((task for task in judged if not was_refused(task)), judged[-1] if judged else None)
    failure = None if first is None else _failure(first, judged, view, monitor)
    updates = [task for task in own if reason_of(task) is ReplaceReason.UPDATE]
    arrived = next((task for task in updates if task.running_at or task is failure), None)
    return SlotRollout(
        slot=slot,
        incumbent=incumbent,
        successor=successor,
        is_outdated=is_outdated,
        first=first,
        failure=failure,
        is_tried=True,
        had_node=bool(updates) or any(map(was_assigned, own)),
        updated_at=None if arrived is None else _arrival(arrived),
    )


def tries(slot: Slot, version: int) -> list[Task]:
    """The tasks that decide about an attempt in a slot, oldest first.

    These are its first task, the first that ran, the first rejected ones, and the first two that a node has kept.
    """
    own = [task for task in (*slot.past, *slot.wanted) if task.spec_version == version]
    if len(own) <= 1:
        return own
    own.sort(key=lambda task: (task.created_at, not was_refused(task), is_wanted(task)))
    kept = [task for task in own if not was_refused(task) and not _was_cancelled(task)][:2]
    before = own[: own.index(kept[0])] if kept else own
    refused = [task for task in before if was_refused(task)][:REFUSALS_MAX]
    ran = [task for task in own if task.running_at][:1]
    chosen = {task.id for task in (own[0], *ran, *refused, *kept)}
    return [task for task in own if task.id in chosen]


def _was_cancelled(task: Task) -> bool:
    """Whether the task was stopped or lost with its node, which says nothing about its revision."""
    return not is_wanted(task) and not ended_by_itself(task)


def _failure(first: Task, judged: Sequence[Task], view: ServiceView, monitor: float) -> Task | None:
    """The first task fails the slot if it ends within the monitor period; after that it takes two failures."""
    refused = [task for task in judged if was_refused(task)]
    if refused and (first is refused[-1] or not has_image(first)):
        is_retried = is_wanted(first) and is_passed_on(refused, view.nodes)
        return None if is_retried else refused[-1]
    if not ended_by_itself(first) or has_completed(first):
        return None
    if not first.running_at or first.status.applied_at - first.running_at <= monitor:
        return first
    last = judged[-1]
    return last if last is not first and has_failed(last) and has_failed(first) else None


def has_completed(task: Task) -> bool:
    """Whether the task has exited with code 0 and is not meant to run again."""
    is_complete = task.status.state is TaskState.COMPLETE
    return is_complete and policy_of(task).condition is not RestartCondition.ANY


def deadline_of(task: Task, slot: Slot, view: ServiceView) -> float:
    """When a task that does not run yet is overdue, unless it makes progress.

    Progress is a further state, an advancing pull, the start period of its healthcheck, and the stop of the task that
    it waits for.
    """
    progress = max(task.created_at, task.progress_at)
    progress = min(progress, task.created_at + PROGRESS_SECONDS_MAX)
    if task.status.state is TaskState.STARTING:
        progress += _start_period_seconds(task)
    elif task.status.state is TaskState.READY:
        progress = max(progress, task.updated_at)
    stopped = (_stopped_at(old) for old in slot.past if was_assigned(old))
    return deadline_after(max(progress, *stopped, 0.0), view)


def deadline_after(progress_at: float, view: ServiceView) -> float:
    """When the progress deadline passes. It does not pass without a leader, or while the swarm is behind."""
    service = view.service
    progress_at = max(progress_at, service.rollout.started_at, service.rollout.promoted_at)
    seconds = view.deadline_seconds
    resumed_at = max(
        view.leads_since, min(view.behind_at, progress_at + seconds + BEHIND_SECONDS_MAX)
    )
    return max(progress_at + seconds, resumed_at + min(seconds, LEADER_GRACE_SECONDS))


def _start_period_seconds(task: Task) -> float:
    container = task.spec.container_spec
    check = None if container is None else container.healthcheck
    return max(task.status.start_period_seconds, check.start_period_seconds if check else 0.0)


def _stopped_at(old: Task) -> float:
    """When a task that was told to stop did so, or will at the latest; 0.0 if it ended by itself."""
    if not has_ended(old):
        return old.updated_at + stop_grace_seconds(old.spec.container_spec)
    return 0.0 if ended_by_itself(old) else old.status.applied_at
