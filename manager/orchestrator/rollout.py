"""Judges the rollout of the current revision: when it starts, fails, is promoted and completes.

Replicas that had no node before it do not hold it up.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from common.model.policies import FailureAction
from common.model.service import Outcome, Service, UpdateState
from common.model.task import (
    Task,
    TaskState,
    is_known_to_run,
    is_serving,
    keeps_running,
    was_refused,
)
from common.services.revisions import (
    awaits_promotion,
    current_revision,
    is_under_way,
    is_unfinished,
)
from manager.orchestrator import transitions
from manager.orchestrator.budget import (
    Key,
    awaits_update,
    canaries_of,
    displaced,
    needs_its_place,
    spend,
    waits_for_move,
)
from manager.orchestrator.error_rate_result import BOUNDED_WAITS, ErrorRateCheck
from manager.orchestrator.node_loss import takes_no_tasks
from manager.orchestrator.slot_rollouts import (
    SlotRollout,
    deadline_after,
    deadline_of,
    has_completed,
    slot_rollouts_of,
)
from manager.orchestrator.slots import (
    ServiceView,
    Slot,
    has_failed,
    is_running,
    is_unschedulable,
    is_wanted,
    was_assigned,
)
from manager.orchestrator.tasks import (
    configured_monitor_seconds,
    is_allocated,
    monitor_seconds,
    starting_detail,
    update_config,
)
from manager.store.changes import Update
from manager.store.decision import NEVER, Decision, NewId, merged


def advance(
    view: ServiceView, slots: Iterable[Slot], busy: Collection[Key], now: float, new_id: NewId
) -> Decision:
    """The next steps of the service's rollout, and of its other replacements.

    Args:
        view: the service.
        slots: the slots that it keeps. Steady ones may be left out, unless a rollout is under way.
        busy: slots that another decision of this round changes.
        now: the time.
        new_id: draws the ids of new tasks.
    """
    if not is_under_way(view.service):
        slots = (slot for slot in slots if not _is_at_rest(slot, view))
    slot_rollouts = slot_rollouts_of(slots, view)
    if _starts(view, slot_rollouts):
        return _stored(transitions.started(view.service, now))
    check = _check_error_rate(view, now)
    if check.blocks_updates:
        view = replace(view, blocks_updates=True, keeps_old_tasks=check.keeps_old_tasks)
    steps, changed = spend(view, slot_rollouts, busy, now, new_id)
    if not is_under_way(view.service):
        return steps
    judged = _Rollout(view, slot_rollouts, {*busy, *changed}, now).judge(check)
    poll = Decision(look_again_at=check.look_again_at)
    return judged if judged.changes else merged([steps, judged, poll])


def _is_at_rest(slot: Slot, view: ServiceView) -> bool:
    """Whether the slot runs the current revision, and has no reason to move."""
    if len(slot.wanted) != 1:
        return False
    task = slot.wanted[0]
    is_staying = not task.move_to and not takes_no_tasks(view.node_of(task))
    return is_running(task) and is_staying and not view.is_dirty(task)


def _starts(view: ServiceView, slot_rollouts: Sequence[SlotRollout]) -> bool:
    is_pending = current_revision(view.service).outcome is Outcome.PENDING
    is_due = is_pending and not is_unfinished(view.service)
    return is_due and any(slot_rollout.is_outdated for slot_rollout in slot_rollouts)


def _stored(service: Service) -> Decision:
    return Decision(changes=(Update(object=service),))


class _Rollout:
    """One look at a rollout that is under way."""

    def __init__(
        self,
        view: ServiceView,
        slot_rollouts: Sequence[SlotRollout],
        busy: Collection[Key],
        now: float,
    ) -> None:
        self._view, self._slot_rollouts, self._busy, self._now = view, slot_rollouts, busy, now
        self._service = view.service
        self._config = update_config(view.service)
        self._is_canary_phase = awaits_promotion(view.service)
        self._waiting = [
            slot_rollout for slot_rollout in slot_rollouts if awaits_update(slot_rollout, view)
        ]
        self._coming = self._not_arrived()

    def judge(self, check: ErrorRateCheck) -> Decision:
        """The service to store, or when to look again."""
        if check.exceeds_limit:
            self._service = transitions.with_excess_errors(self._service)
        misplaced = self._misplacement()
        due, overdue = self._deadline(misplaced)
        cause = self._failure() or check.failure or overdue
        if cause and check.why_no_rollback:
            self._service = transitions.better_than_old(self._service)
            cause = f"{cause}; {check.why_no_rollback}"
        if cause and (
            self._is_canary_phase or self._config.failure_action != FailureAction.CONTINUE
        ):
            return self._fail(cause)
        rollout = self._service.rollout
        # A wait that has run out stays, or the failure action `continue` would start it again.
        expired = rollout.waits_for if check.failure and rollout.unknown_since else ""
        waits_for = misplaced or check.waits_for or expired
        if waits_for != rollout.waits_for or check.waits_for in BOUNDED_WAITS:
            waiting = _waiting_for(self._service, waits_for, self._now, check.missing_routers)
            if waiting != self._service:
                return _stored(waiting)
        if self._is_canary_phase:
            return merged([self._judge_canaries(check), Decision(look_again_at=due)])
        is_open = due is not None or self._busy or not is_allocated(self._service)
        if is_open or check.waits_for or (self._waiting and not (overdue and self._is_blocked())):
            return Decision(look_again_at=due)
        arrivals = list(
            filter(None, (slot_rollout.monitored_from for slot_rollout in self._slot_rollouts))
        )
        watched = max(arrivals, default=-NEVER) + monitor_seconds(self._config)
        if watched > self._now:
            return Decision(look_again_at=watched)
        failures = [
            slot_rollout.failure
            for slot_rollout in self._slot_rollouts
            if slot_rollout.failure is not None
        ]
        if failures and len(failures) == len(
            arrivals
        ):  # no failure ratio makes that a good revision
            cause = cause or _cause(failures)
        rollout = replace(rollout, why_not_judged=check.why_not_judged)
        service = replace(self._service, rollout=rollout)
        return _stored(transitions.completed(service, self._now, cause, has_run=bool(arrivals)))

    def _not_arrived(self) -> list[SlotRollout]:
        """The slots whose new task does not run now, and whose failure has not been counted."""
        view = self._view
        coming = [
            slot_rollout
            for slot_rollout in self._slot_rollouts
            if slot_rollout.slot.wanted
            and slot_rollout.failure is None
            and not _has_arrived(slot_rollout.newest, view)
            and not view.is_dirty(slot_rollout.newest)
        ]
        if not any(map(keeps_running, view.tasks)) or not any(map(_is_unplaced, coming)):
            return coming
        keeps_all = displaced(self._slot_rollouts, view) == 0
        return [one for one in coming if not _is_unplaced(one) or (one.had_node and not keeps_all)]

    # ----------------------------------------------------------------------------------- failures

    def _failure(self) -> str:
        """The cause, if the failures exceed the maximum failure ratio. Canaries tolerate none."""
        failed = [
            slot_rollout.failure
            for slot_rollout in self._slot_rollouts
            if slot_rollout.failure is not None
        ]
        ratio = self._config.max_failure_ratio
        if self._is_canary_phase:
            failed, ratio = [*failed, *self._failed_canaries()], -1.0
        concerned = max(
            1,
            sum(
                slot_rollout.is_tried or slot_rollout.is_outdated
                for slot_rollout in self._slot_rollouts
            ),
        )
        if failed and len(failed) / concerned > ratio:
            return _cause(failed)
        return next(filter(None, map(self._why_cannot_start, self._coming)), "")

    def _failed_canaries(self) -> Iterable[Task]:
        """Canaries are monitored until their promotion."""
        number, since = current_revision(self._service).number, self._service.rollout.started_at
        tasks = (task for slot_rollout in self._slot_rollouts for task in slot_rollout.slot.tasks)
        own = (task for task in tasks if task.revision == number and task.status.applied_at > since)
        return (task for task in own if has_failed(task) and not was_refused(task))

    def _why_cannot_start(self, slot_rollout: SlotRollout) -> str:
        """Why a successor can never start, if it needs the place of a task that must keep running."""
        old, new = slot_rollout.incumbent, slot_rollout.successor
        if new is None or not needs_its_place(old, new):
            return ""
        if self._is_canary_phase:
            return f"because canary {new.id} cannot run beside the old task; use --canary 0: {new.status.err}"
        missing = current_revision(self._service).image.missing
        return (
            f"because the image is missing: {missing}" if missing and not was_assigned(new) else ""
        )

    def _fail(self, cause: str) -> Decision:
        service, view = self._service, self._view
        is_asked = self._config.failure_action == FailureAction.ROLLBACK
        rolls_back = is_asked and view.restorable_revision() is not None
        return _stored(
            transitions.failed(service, view.tasks, self._now, cause, rolls_back=rolls_back)
        )

    # ----------------------------------------------------------------------------------- deadline

    def _deadline(self, misplaced: str) -> tuple[float | None, str]:
        """When the next thing that the rollout waits for is overdue, and the cause if one is."""
        view, now = self._view, self._now
        waits = [
            (deadline_of(slot_rollout.newest, slot_rollout.slot, view), slot_rollout)
            for slot_rollout in self._coming
        ]
        stalls = misplaced or ("" if is_allocated(self._service) else self._service.endpoint.err)
        lost: list[float] = []
        if self._is_canary_phase and self._waiting and not canaries_of(self._slot_rollouts, view):
            stalls = stalls or "no running task to start a canary alongside"
            # Canaries may have waited for long before a drain or scaling stopped them.
            number = current_revision(self._service).number
            lost = [task.updated_at for task in view.tasks if task.revision == number]
            lost += [now] if self._busy else []
        deadlines: list[tuple[float, SlotRollout | None]] = [*waits]
        if stalls:
            arrivals = filter(
                None, (slot_rollout.monitored_from for slot_rollout in self._slot_rollouts)
            )
            last = max((*arrivals, *lost), default=0.0) + self._config.delay_seconds
            deadlines.append((deadline_after(last, view), None))
        if not deadlines:
            return None, ""
        extended = deadline_after(now if view.waits_for_update else view.moved_at(now), view)
        moments = [
            (
                max(
                    at,
                    extended,
                    now + 1 if slot_rollout and slot_rollout.slot.key in self._busy else 0.0,
                ),
                slot_rollout,
            )
            for at, slot_rollout in deadlines
        ]
        late = [slot_rollout for at, slot_rollout in moments if at <= now]
        due = min((at for at, _ in moments if at > now), default=None)
        if not late:
            return due, ""
        why = stalls if late[0] is None else _why_late(late[0].newest, view)
        return due, f"because there was no progress for {view.deadline_seconds:g} seconds: {why}"

    def _is_blocked(self) -> bool:
        """Whether no slot that is still outdated can be updated."""
        return all(waits_for_move(slot_rollout, self._view) for slot_rollout in self._waiting)

    def _misplacement(self) -> str:
        """Why a volume keeps a task on a node that the new constraints exclude; "" if none does."""
        view = self._view
        if view.volumes is None:
            return ""
        return next(filter(None, map(view.misplacement, filter(is_wanted, view.tasks))), "")

    # ----------------------------------------------------------------------------------- canaries

    def _judge_canaries(self, check: ErrorRateCheck) -> Decision:
        """Records when the canaries are ready, and promotes them after the configured time."""
        service, rollout, now = self._service, self._service.rollout, self._now
        canaries = canaries_of(self._slot_rollouts, self._view)
        is_full = len(canaries) >= rollout.canaries or not self._waiting
        are_up = is_full and all(
            is_serving(task, self._view.nodes) or has_completed(task) for task in canaries
        )
        since = max(
            (task.running_at or task.status.applied_at for task in canaries),
            default=rollout.started_at,
        )
        ready_at = since + configured_monitor_seconds(self._config)
        is_ready = are_up and ready_at <= now
        if is_ready != bool(rollout.canaries_ready_at):
            changed = replace(rollout, canaries_ready_at=now if is_ready else 0.0)
            return _stored(replace(service, rollout=changed))
        if not is_ready or rollout.promote_after_seconds is None or check.waits_for:
            return Decision(look_again_at=ready_at if are_up and not is_ready else None)
        promote_at = since + rollout.promote_after_seconds
        if promote_at > now:
            return Decision(look_again_at=promote_at)
        return _stored(transitions.promoted(service, now))


def _cause(failed: Iterable[Task]) -> str:
    """Docker's sentence about the latest failure, and its error."""
    task = max(failed, key=lambda task: (task.status.applied_at, task.id))
    cause = f"due to failure or early termination of task {task.id}"
    return f"{cause}: {task.status.err}" if task.status.err else cause


def _has_arrived(task: Task, view: ServiceView) -> bool:
    """Whether the rollout need not wait for the task.

    It need not serve: an unhealthy task counts as a failure once it has ended, if it was still monitored. Waiting for
    it again would apply a progress deadline that may have passed long ago.
    """
    return is_known_to_run(task, view.nodes) or has_completed(task)


def _is_unplaced(slot_rollout: SlotRollout) -> bool:
    """Such a slot holds up the rollout only if it had a node, and has not merely left its room to another slot."""
    return slot_rollout.successor is None and is_unschedulable(slot_rollout.incumbent)


def _why_late(task: Task, view: ServiceView) -> str:
    waits = view.waits_for if task.desired_state is TaskState.READY else ""
    state = f"task {task.id} is {task.status.state.name.lower()}"
    detail = task.status.err or waits or ("its node is down" if is_running(task) else "")
    if task.status.state is TaskState.STARTING and not detail:
        detail = starting_detail(task.status) or "it is not healthy yet"
    return f"{state}: {detail}" if detail else state


def _check_error_rate(view: ServiceView, now: float) -> ErrorRateCheck:
    if view.load is None:
        return ErrorRateCheck()
    from manager.orchestrator.error_rate_check import check_error_rate  # noqa: PLC0415 - only with a limit

    return check_error_rate(view, view.load, now)


def _waiting_for(service: Service, what: str, now: float, detail: str) -> Service:
    """Tells clients what the update waits for."""
    status = service.update_status
    if status is not None and status.state is UpdateState.UPDATING:
        message = f"{transitions.IN_PROGRESS}: {what}" if what else transitions.IN_PROGRESS
        status = replace(status, message=f"{message}; {detail}" if detail else message)
    since = (service.rollout.unknown_since or now) if what in BOUNDED_WAITS else 0.0
    rollout = replace(service.rollout, waits_for=what, unknown_since=since)
    return replace(service, update_status=status, rollout=rollout)
