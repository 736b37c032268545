"""How the current revision fares in each slot: the facts that a rollout and the replacement budget decide on.

They are derived from the slot's tasks, so a new leader continues without interruption. ``task_reaper`` keeps the tasks
that ``tries`` returns.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from common.disconnect import stop_grace_seconds
from common.model.policies import RestartCondition
from common.model.task import ReplaceReason, Task, TaskState, was_refused
from common.revisions import current_revision, is_under_way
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

LEADER_GRACE_SECONDS = 60.0
"""How long agents have to report their progress to a new leader."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Trial:
    """One slot during a rollout or another replacement."""

    slot: Slot
    incumbent: Task
    """The task that stands for the slot: the older of two, or the last one if the slot is settled."""
    successor: Task | None
    """The task that is to replace it, while both are wanted."""
    is_outdated: bool
    """The incumbent must be replaced for the current revision."""
    first: Task | None = None
    """The first task of this attempt that a node has accepted, or else the last one."""
    failure: Task | None = None
    """The task whose end counts as a failure of the rollout."""
    is_tried: bool = False
    """This attempt has created a task in the slot."""

    @property
    def newest(self) -> Task:
        """The successor, or else the incumbent."""
        return self.successor or self.incumbent

    @property
    def arrived_at(self) -> float | None:
        """When the current revision first ran, completed or failed in the slot; None: not yet."""
        task = self.failure or self.first or (None if self.is_outdated else self.incumbent)
        if task is None or not (task.running_at or is_running(task) or has_ended(task)):
            return None
        if not task.running_at and was_refused(task) and self.failure is None:
            return None  # another node is being tried
        return task.running_at or task.status.applied_at

    @property
    def was_updated(self) -> bool:
        """Whether this attempt has replaced a task in the slot that had a node."""
        first = self.failure or self.first
        return first is not None and reason_of(first) is ReplaceReason.UPDATE


def reason_of(task: Task) -> ReplaceReason | None:
    """Why the task was created as a successor; None if it was not."""
    return None if task.replacement is None else task.replacement.reason


def trials_of(slots: Iterable[Slot], view: ServiceView) -> list[Trial]:
    """The trials of the slots that count as replicas."""
    version = current_revision(view.service).version
    monitor = monitor_seconds(update_config(view.service))
    return [
        _trial(slot, view, version, monitor) for slot in slots if slot.wanted or is_settled(slot)
    ]


def _trial(slot: Slot, view: ServiceView, version: int, monitor: float) -> Trial:
    standing = slot.wanted or tuple(filter(None, (slot.last_tried,)))
    incumbent, successor = incumbent_and_successor(standing)
    is_given_up = not slot.wanted and has_failed(incumbent) and incumbent.spec_version != version
    is_outdated = view.is_dirty(incumbent) or (is_given_up and is_under_way(view.service))
    own = tries(slot, version)
    judged = [task for task in own if not _was_cancelled(task)]
    return Trial(
        slot=slot,
        incumbent=incumbent,
        successor=successor,
        is_outdated=is_outdated,
        first=judged[-1] if judged else None,
        failure=_failure(judged, view, monitor) if judged else None,
        is_tried=bool(own),
    )


def tries(slot: Slot, version: int) -> list[Task]:
    """The tasks that decide about an attempt in a slot: rejected ones, then the first that a node has accepted.

    If all were cancelled, it is the first of them.
    """
    own = [task for task in (*slot.past, *slot.wanted) if task.spec_version == version]
    if len(own) > 1:
        own.sort(key=lambda task: (task.created_at, not was_refused(task), is_wanted(task)))
    found: list[Task] = []
    for task in own:
        if was_refused(task):
            found += [task] * (len(found) < REFUSALS_MAX)
        elif not _was_cancelled(task):
            return [*found, task]
    return found or own[:1]


def _was_cancelled(task: Task) -> bool:
    return not is_wanted(task) and not task.running_at and not ended_by_itself(task)


def _failure(own: Sequence[Task], view: ServiceView, monitor: float) -> Task | None:
    last, refused = own[-1], [task for task in own if was_refused(task)]
    if refused and (last is refused[-1] or not has_image(last)):
        is_retried = is_wanted(last) and is_passed_on(refused, view.nodes)
        return None if is_retried else refused[-1]
    if not ended_by_itself(last) or has_completed(last):
        return None
    is_early = not last.running_at or last.status.applied_at - last.running_at <= monitor
    return last if is_early else None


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
    if task.status.state is TaskState.STARTING:
        progress += _start_period_seconds(task)
    elif task.status.state is TaskState.READY:
        progress = max(progress, task.updated_at)
    stopped = (_stopped_at(old) for old in slot.past if was_assigned(old))
    return deadline_after(max(progress, *stopped, 0.0), view)


def deadline_after(progress_at: float, view: ServiceView) -> float:
    """When the progress deadline passes. The time without a leader does not count."""
    service = view.service
    progress_at = max(progress_at, service.rollout.started_at, service.rollout.promoted_at)
    seconds = view.deadline_seconds
    return max(progress_at + seconds, view.leads_since + min(seconds, LEADER_GRACE_SECONDS))


def _start_period_seconds(task: Task) -> float:
    container = task.spec.container_spec
    check = None if container is None else container.healthcheck
    return max(task.status.start_period_seconds, check.start_period_seconds if check else 0.0)


def _stopped_at(old: Task) -> float:
    """When a task that was told to stop did so, or will at the latest; 0.0 if it ended by itself."""
    if not has_ended(old):
        return old.updated_at + stop_grace_seconds(old.spec.container_spec)
    return 0.0 if ended_by_itself(old) else old.status.applied_at
