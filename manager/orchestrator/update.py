"""Rolling updates: which slots to update next, and when to pause, roll back or complete.

All state is derived from the service and its tasks: an update has *reached* a slot when the slot contains a task of
the present spec version beside an older one. So a new leader continues an update without interruption.

Unschedulable replicas do not block an update if they were unschedulable before.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from heapq import nsmallest

from common.model.container_spec import MountType
from common.model.node import Node
from common.model.policies import FailureAction, UpdateOrder
from common.model.service import Service, UpdateState, UpdateStatus
from common.model.task import Task, TaskState, was_refused
from common.revisions import current_revision
from manager.orchestrator.restart import REFUSALS_MAX, is_passed_on
from manager.orchestrator.slot_reconciler import prepare, remove, start_task, stop_and_fill
from manager.orchestrator.slots import (
    ServiceView,
    Slot,
    ended_by_itself,
    has_ended,
    is_running,
    is_wanted,
    was_assigned,
)
from manager.orchestrator.tasks import (
    is_allocated,
    is_dirty,
    is_rollback,
    monitor_seconds,
    update_config,
    update_order,
)
from manager.store.changes import Change, Update
from manager.store.verdict import NewId, Verdict, soonest
from manager.volumes.anchors import tasks_per_node_max

TAKEN_PER_LOOK_MAX = 500
"""The most slots per reconciliation, to keep it short; the next one follows at once."""

IN_PROGRESS = "update in progress"

_NOTHING = Verdict()
_PAUSED = (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)
_UNDER_WAY = (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Reached:
    """A slot that the update has begun to replace."""

    judged: Task | None
    """The first new task that was accepted by a node, or the last rejected one: it decides about success."""
    arrived_at: float | None
    """When the first new task was running or had failed; None: not yet."""
    had_node: bool
    """Whether the replaced task was assigned to a node."""
    has_node: bool
    """Whether one of the new tasks was assigned to a node."""
    is_in_vain: bool
    """The new task cannot be scheduled."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Progress:
    """The progress of an update."""

    waiting: tuple[Slot, ...]
    """Dirty slots that are still to be updated."""
    reached: tuple[_Reached, ...]
    given_up: tuple[Slot, ...]
    """Dirty slots in which all new tasks failed."""
    is_overlapping: bool
    """Whether a slot has an old task beside a new one."""

    @property
    def displaced(self) -> int:
        """How many more slots are without a node than before the update.

        Only the number counts: if there is room for some of the replicas only, a new task may take the room
        of another slot.
        """
        without = sum(not reached.has_node for reached in self.reached)
        return max(0, without - sum(not reached.had_node for reached in self.reached))


def is_under_way(service: Service) -> bool:
    """Whether an update or a rollback is in progress."""
    return service.update_status is not None and service.update_status.state in _UNDER_WAY


def advance(
    view: ServiceView,
    slots: Sequence[Slot],
    busy: Collection[tuple[int, str]],
    now: float,
    new_id: NewId,
) -> Verdict:
    """The next step of the update, if any.

    Args:
        view: the service.
        slots: the slots that the service keeps.
        busy: keys of slots that another decision of this round changes.
        now: the time.
        new_id: draws the ids of new tasks.
    """
    service = view.service
    status = service.update_status
    if not is_allocated(service) or (status is not None and status.state in _PAUSED):
        return _NOTHING
    progress = _progress(view, slots)
    if not is_under_way(service):
        is_asked_again = (
            status is None and progress.given_up
        )  # the user has sent the same spec again
        if not progress.waiting and not progress.is_overlapping and not is_asked_again:
            return _NOTHING
        if former := _former_tries(slots, progress, service):
            return Verdict(changes=remove(former), look_again_at=now)
        service = _started(service, now)
    failed = _tipping_failure(service, progress)
    if failed is not None:
        return Verdict(changes=(Update(object=_stopped_by(failed, service)),))
    if not (progress.waiting or progress.is_overlapping or _misplacement(view.tasks, view)):
        return _finish(replace(view, service=service), progress, now)
    service = _with_volume_message(service, view)
    changed: tuple[Change, ...] = () if service is view.service else (Update(object=service),)
    steps = _next_slots(replace(view, service=service), progress, busy, now, new_id)
    return replace(steps, changes=(*changed, *steps.changes))


def tries_of_version(slot: Slot, version: int) -> list[Task]:
    """The new tasks that decide about the success of an update in a slot: rejected ones, then the first accepted."""
    tasks = slot.tasks
    own = [task for task in tasks if task.spec_version == version]
    if not own or len(own) == len(tasks):
        return []
    older = (task.created_at for task in tasks if task.spec_version != version)
    if not any(created_at <= own[0].created_at for created_at in older):
        return []
    taken = next((task for task in own if not was_refused(task)), None)
    refused = [
        task
        for task in own
        if was_refused(task) and (taken is None or task.created_at <= taken.created_at)
    ]
    return [*refused[:REFUSALS_MAX], *([] if taken is None else [taken])]


def _judged(tries: Sequence[Task], nodes: Mapping[str, Node]) -> Task | None:
    """The task that decides about success in a slot; None while other nodes are tried after rejections."""
    refused = [task for task in tries if was_refused(task)]
    if refused and not is_passed_on(refused, nodes):
        return refused[-1]
    return None if len(refused) == len(tries) else tries[-1]


def _former_tries(slots: Sequence[Slot], progress: _Progress, service: Service) -> list[Task]:
    """New tasks of a former attempt at the same update, which must not count for this one."""
    given_up = {slot.key for slot in progress.given_up}
    return [
        task
        for slot in slots
        if not _is_untouched(slot)
        for task in slot.past
        if task.spec_version == current_revision(service).version
        and (ended_by_itself(task) or slot.key in given_up)
    ]


def _progress(view: ServiceView, slots: Sequence[Slot]) -> _Progress:
    service = view.service
    waiting: list[Slot] = []
    reached: list[_Reached] = []
    given_up: list[Slot] = []
    is_overlapping = False
    for slot in slots:
        version = current_revision(service).version
        tries = [] if _is_untouched(slot) else tries_of_version(slot, version)
        if tries:
            reached.append(_reached(slot, tries, view))
        standing = slot.wanted or ((slot.newest,) if slot.newest else ())
        dirty = [task for task in standing if is_dirty(task, service, view.node_of(task))]
        if not dirty:
            continue
        if len(dirty) < len(standing):
            is_overlapping = True
        elif tries:
            given_up.append(slot)
        else:
            waiting.append(slot)
    return _Progress(
        waiting=tuple(waiting),
        reached=tuple(reached),
        given_up=tuple(given_up),
        is_overlapping=is_overlapping,
    )


def _reached(slot: Slot, tries: Sequence[Task], view: ServiceView) -> _Reached:
    tasks, version = slot.tasks, current_revision(view.service).version
    own = [task for task in tasks if task.spec_version == version]
    before = next(task for task in reversed(tasks) if task.spec_version != version)
    judged = _judged(tries, view.nodes)
    return _Reached(
        judged=judged,
        arrived_at=None if judged is None else _arrival(slot, own, judged),
        had_node=was_assigned(before),
        has_node=any(map(was_assigned, own)),
        is_in_vain=all(task.status.state == TaskState.PENDING and task.status.err for task in own),
    )


def _is_untouched(slot: Slot) -> bool:
    """Whether no update has reached the slot: it has one task and no history."""
    return not slot.past and len(slot.wanted) == 1


def _has_no_node(slot: Slot) -> bool:
    """Whether no task of the slot is assigned to a node, so that replacing it takes nothing away."""
    return bool(slot.wanted) and not any(map(was_assigned, slot.wanted))


def _arrival(slot: Slot, own: Sequence[Task], judged: Task) -> float | None:
    if was_refused(judged):
        return judged.status.applied_at
    moments = [
        task.running_at or task.status.applied_at
        for task in own
        if task.running_at or (has_ended(task) and not was_refused(task))
    ]
    if moments:
        return min(moments)
    still_coming = any(task in slot.wanted for task in own)
    return None if still_coming else max(task.status.applied_at for task in own)


def _tipping_failure(service: Service, progress: _Progress) -> Task | None:
    """The latest failed task, if the failures exceed the maximum failure ratio."""
    config = update_config(service)
    if config.failure_action == FailureAction.CONTINUE:
        return None
    monitor = monitor_seconds(config)
    judged = (reached.judged for reached in progress.reached)
    failed = [task for task in judged if task is not None and _counts_as_failure(task, monitor)]
    slots_in_all = len(progress.reached) + len(progress.waiting)
    if not failed or len(failed) / slots_in_all <= config.max_failure_ratio:
        return None
    return max(failed, key=lambda task: (task.status.applied_at, task.id))


def _counts_as_failure(task: Task, monitor: float) -> bool:
    if not ended_by_itself(task):
        return False
    return not task.running_at or task.status.applied_at - task.running_at <= monitor


def _started(service: Service, now: float) -> Service:
    status = UpdateStatus(state=UpdateState.UPDATING, started_at=now, message=IN_PROGRESS)
    return replace(service, update_status=status)


def _misplacement(tasks: Iterable[Task], view: ServiceView) -> str:
    """Why a volume keeps one of the tasks on a node that the new constraints exclude; "" if none does."""
    if view.volumes is None:
        return ""
    return next(filter(None, map(view.misplacement, filter(is_wanted, tasks))), "")


def _with_volume_message(service: Service, view: ServiceView) -> Service:
    """Tells clients which volume the update waits for."""
    status = service.update_status
    if view.volumes is None or status is None or status.state is not UpdateState.UPDATING:
        return service
    why = _misplacement(view.tasks, view)
    message = f"{IN_PROGRESS}: {why}" if why else IN_PROGRESS
    if message == status.message:
        return service
    return replace(service, update_status=replace(status, message=message))


def _stopped_by(failed: Task, service: Service) -> Service:
    """Pauses or rolls back the update; a rollback is only paused."""
    cause = f"due to failure or early termination of task {failed.id}"
    status = service.update_status or UpdateStatus()
    if is_rollback(service):
        paused = replace(
            status, state=UpdateState.ROLLBACK_PAUSED, message=f"rollback paused {cause}"
        )
        return replace(service, update_status=paused)
    previous = service.previous_spec
    if update_config(service).failure_action != FailureAction.ROLLBACK or previous is None:
        paused = replace(status, state=UpdateState.PAUSED, message=f"update paused {cause}")
        return replace(service, update_status=paused)
    back = replace(
        status, state=UpdateState.ROLLBACK_STARTED, message=f"update rolled back {cause}"
    )
    return replace(
        service, spec=previous, previous_spec=None, previous_spec_version=0, update_status=back
    )


def _finish(view: ServiceView, progress: _Progress, now: float) -> Verdict:
    """Completes the update once the last slot has been monitored long enough.

    Unschedulable slots are ignored, unless no task of the service runs.
    """
    service = view.service
    arrivals = [reached.arrived_at for reached in progress.reached if not reached.is_in_vain]
    if None in arrivals or progress.displaced:
        return _NOTHING
    if progress.reached and not arrivals and not any(map(is_running, view.tasks)):
        return _NOTHING
    watched_until = max((at for at in arrivals if at is not None), default=now) + (
        monitor_seconds(update_config(service)) if arrivals else 0.0
    )
    if watched_until > now:
        return Verdict(look_again_at=watched_until)
    status = service.update_status or UpdateStatus()
    state, message = UpdateState.COMPLETED, "update completed"
    if is_rollback(service):
        state, message = UpdateState.ROLLBACK_COMPLETED, "rollback completed"
    done = replace(status, state=state, message=message, completed_at=now)
    return Verdict(changes=(Update(object=replace(service, update_status=done)),))


def _next_slots(
    view: ServiceView,
    progress: _Progress,
    busy: Collection[tuple[int, str]],
    now: float,
    new_id: NewId,
) -> Verdict:
    """Updates as many slots as the parallelism permits; idle ones first.

    Slots without a node do not count, as the update takes nothing away there. A slot whose volume has to move is left
    to that move.
    """
    if view.volumes is not None:
        movable = (slot for slot in progress.waiting if not _waits_for_move(slot, view))
        progress = replace(progress, waiting=tuple(movable))
    config = update_config(view.service)
    free_at = [
        None if reached.arrived_at is None else reached.arrived_at + config.delay_seconds
        for reached in progress.reached
        if reached.has_node
    ]
    occupied = progress.displaced + sum(at is None or at > now for at in free_at)
    free = (
        len(progress.waiting)
        if config.parallelism == 0
        else max(0, config.parallelism - occupied) + sum(map(_has_no_node, progress.waiting))
    )
    chosen = nsmallest(
        min(free, TAKEN_PER_LOOK_MAX),
        (slot for slot in progress.waiting if slot.key not in busy),
        key=_urgency,
    )
    verdicts = [_take(slot, config.order, view, now, new_id) for slot in chosen]
    is_held_up = len(chosen) < min(free, len(progress.waiting))
    later = [at for at in free_at if at is not None and at > now]
    return Verdict(
        changes=tuple(change for verdict in verdicts for change in verdict.changes),
        look_again_at=soonest(
            *(verdict.look_again_at for verdict in verdicts),
            *(later if len(progress.waiting) > len(chosen) else ()),
            now if is_held_up else None,
        ),
    )


def _waits_for_move(slot: Slot, view: ServiceView) -> bool:
    return any(view.holds(task) and view.misplacement(task) for task in slot.wanted)


def _urgency(slot: Slot) -> tuple[bool, bool, tuple[int, str]]:
    return not _has_no_node(slot), any(map(is_running, slot.wanted)), slot.key


def _take(slot: Slot, order: UpdateOrder, view: ServiceView, now: float, new_id: NewId) -> Verdict:
    """Creates the new task of a slot, to be started at once or only prepared."""
    if not any(is_running(task) for task in slot.wanted):
        return stop_and_fill(slot, slot.wanted, view, now, new_id)
    if order == UpdateOrder.START_FIRST and not _needs_its_place(slot, view):
        return start_task(replace(slot, past=()), view, now, new_id)
    if any(_has_data_on_its_node(task) or view.holds(task) for task in slot.wanted):
        return stop_and_fill(slot, slot.wanted, view, now, new_id)
    return prepare(slot, view, now, new_id)


def _needs_its_place(slot: Slot, view: ServiceView) -> bool:
    """Whether the new task is tied to the node of the old one, and cannot be scheduled there beside it."""
    service, volumes = view.service, view.volumes
    is_alone = tasks_per_node_max(service.spec.task_template, service.endpoint.ports) == 1
    return is_alone and volumes is not None and any(map(volumes.has_claim, slot.wanted))


def _has_data_on_its_node(task: Task) -> bool:
    """Whether the task writes to a volume or bind mount, so that its replacement should get the same node."""
    container = task.spec.container_spec
    return container is not None and any(
        mount.type in (MountType.VOLUME, MountType.BIND) and not mount.read_only
        for mount in container.mounts
    )


def depends_on_state(service: Service, state: TaskState) -> bool:
    """Whether the service may need a reconciliation when a task has reached this state."""
    if state > TaskState.RUNNING:
        return True
    status = service.update_status
    is_settled = status is None or status.state in (
        UpdateState.COMPLETED,
        UpdateState.ROLLBACK_COMPLETED,
    )
    starts_first = update_order(service) == UpdateOrder.START_FIRST
    if state == TaskState.READY:
        return not (starts_first or is_settled)
    return state == TaskState.RUNNING and (starts_first or not is_settled)
