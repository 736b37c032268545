"""The replacement budget: updates, drains and rebalancing together replace ``parallelism`` tasks at a time.

A replacement has three steps. The successor is created beside the old task. The old task stops once the successor is
prepared (``stop-first``) or runs (``start-first``; see also ``overlap``). The slot is free again when the successor
runs. A successor whose reason has gone is cancelled, and the old task stays. The slots of an update take these steps
together (``lockstep``).
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from enum import IntEnum, auto
from heapq import nsmallest
from math import inf

from common.model import task_errors
from common.model.node import is_down, is_open
from common.model.policies import UpdateOrder
from common.model.service import Outcome
from common.model.task import ReplaceReason, Task, TaskState, is_serving
from common.services.revisions import (
    awaits_promotion,
    current_revision,
    is_paused,
    is_under_way,
    is_unfinished,
)
from common.services.rollout_labels import drain_started_at
from manager.autoscaling.sleep import woken_at
from manager.orchestrator.lockstep import step_waits
from manager.orchestrator.node_loss import is_leaving, will_report_stop
from manager.orchestrator.readiness import report_due_at
from manager.orchestrator.restart import start_at
from manager.orchestrator.slot_rollouts import (
    SlotRollout,
    deadline_after,
    deadline_of,
    has_completed,
    reason_of,
)
from manager.orchestrator.slots import (
    ServiceView,
    age,
    ended_by_itself,
    has_ended,
    has_failed,
    is_running,
    is_unschedulable,
    was_assigned,
)
from manager.orchestrator.steps import (
    clear_move,
    create_successor,
    has_exclusive_data,
    is_wanted_beside,
    may_restart_on_own_revision,
    reason_beside,
    starts_first,
    stop,
    stop_and_fill,
)
from manager.orchestrator.tasks import (
    configured_monitor_seconds,
    is_allocated,
    is_of_failed_revision,
    update_config,
)
from manager.store.decision import Decision, NewId, merged, soonest
from manager.volumes.claims import suits

TAKEN_PER_LOOK_MAX = 500
"""The most replacements started per reconciliation, to keep it short; the next one follows at once."""
BEHIND_DELAY_SECONDS = 5.0
BEHIND_DIVISOR = 4
"""While the swarm is behind, an update has at least this delay, and this fraction of its parallelism.

It does not stop: it may be what ends the overload, and some swarms are always slow.
"""
BEHIND_LOOK_SECONDS = 1.0
"""No change in the store announces that the swarm has caught up."""
PULL_LOOK_SECONDS = 0.5
"""Nor that a node has pulled the image of a successor without a node."""
WAKE_SECONDS_MAX = 90.0
"""How long an update waits for the release that it has woken: it may be the fix for one that no longer starts."""

UPDATE, DRAIN, REBALANCE = ReplaceReason.UPDATE, ReplaceReason.DRAIN, ReplaceReason.REBALANCE
Key = tuple[int, str]
_NOTHING = Decision()


class _Urgency(IntEnum):
    """The order in which slots are replaced."""

    UNPLACED = auto()
    IDLE = auto()
    CRASHING = auto()
    FAILED_REVISION = auto()
    DRAINED = auto()
    HEALTHY = auto()
    LAST = auto()


def spend(
    view: ServiceView,
    slot_rollouts: Sequence[SlotRollout],
    busy: Collection[Key],
    now: float,
    new_id: NewId,
) -> tuple[Decision, set[Key]]:
    """The next steps of all replacements of a service, and the slots that they change.

    Args:
        view: the service.
        slot_rollouts: its slots; those that need no attention may be left out.
        busy: slots that another decision of this round changes.
        now: the time.
        new_id: draws the ids of new tasks.
    """
    budget = _Budget(view, slot_rollouts, now)
    steps: dict[Key, Decision] = {}
    for slot_rollout in slot_rollouts:
        if (
            slot_rollout.slot.key not in busy
            and (step := budget.next_step(slot_rollout)) is not _NOTHING
        ):
            steps[slot_rollout.slot.key] = step
    changed = {key for key, step in steps.items() if step.changes}
    free = [slot_rollout for slot_rollout in slot_rollouts if slot_rollout.slot.key not in changed]
    for slot_rollout, reason in budget.admitted(free, busy):
        steps[slot_rollout.slot.key] = _start(slot_rollout, reason, view, now, new_id)
        changed.add(slot_rollout.slot.key)
    decision = merged(steps.values())
    is_open = any(
        slot_rollout.slot.key in busy and _is_unsettled(slot_rollout)
        for slot_rollout in slot_rollouts
    )
    again = now if changed or is_open or (busy and budget.has_waiting) else None
    at = soonest(decision.look_again_at, again, budget.frees_at if budget.has_waiting else None)
    return replace(decision, look_again_at=at), changed


def may_update(view: ServiceView) -> bool:
    """Whether outdated tasks are replaced now: by a rollout, or afterwards on a node that it had to skip."""
    service = view.service
    is_judged = current_revision(service).outcome is not Outcome.PENDING
    return is_allocated(service) and not is_paused(service) and (is_under_way(service) or is_judged)


def awaits_update(slot_rollout: SlotRollout, view: ServiceView) -> bool:
    """Whether the slot is outdated, and the current revision is neither on its way there nor given up."""
    if not slot_rollout.is_outdated or slot_rollout.failure is not None:
        return False
    return (
        slot_rollout.successor is None
        or reason_beside(slot_rollout.successor, slot_rollout.incumbent, view) is not UPDATE
    )


def canaries_of(slot_rollouts: Iterable[SlotRollout], view: ServiceView) -> list[Task]:
    """The task of the current revision in each slot that has one, or that has completed there."""
    number = current_revision(view.service).number
    found = (
        slot_rollout.first
        if slot_rollout.first is not None and has_completed(slot_rollout.first)
        else slot_rollout.newest
        for slot_rollout in slot_rollouts
    )
    return [task for task in found if task.revision == number]


def waits_for_move(slot_rollout: SlotRollout, view: ServiceView) -> bool:
    """Whether the slot is left to the move of its volume."""
    wanted = slot_rollout.slot.wanted if view.volumes is not None else ()
    return any(view.must_stay(task) and view.misplacement(task) for task in wanted)


def displaced(slot_rollouts: Iterable[SlotRollout], view: ServiceView) -> int:
    """How many more slots are without a node than before the update.

    Only the number counts: if there is room for only some replicas, a new task may take the room of another slot.
    """
    version, without, gained = current_revision(view.service).version, 0, 0
    for slot_rollout in slot_rollouts:
        task = slot_rollout.incumbent
        if slot_rollout.successor is None and task.spec_version == version:
            without += slot_rollout.had_node and is_unschedulable(task)
            gained += was_assigned(task) and slot_rollout.first is task and task.replacement is None
    return max(0, without - gained)


class _Budget:
    """The replacements that are in flight, and those that may start."""

    def __init__(self, view: ServiceView, slot_rollouts: Sequence[SlotRollout], now: float) -> None:
        self._view, self._slot_rollouts, self._now = view, slot_rollouts, now
        self._config = update_config(view.service)
        self._limit = self._config.parallelism or inf
        self._is_behind = view.behind_at >= now
        self._behind_limit = max(
            1, (self._config.parallelism or len(slot_rollouts)) // BEHIND_DIVISOR
        )
        self._delay = max(self._config.delay_seconds, BEHIND_DELAY_SECONDS * self._is_behind)
        self._is_canary_phase = awaits_promotion(view.service)
        # After its rollout nothing judges a revision: a failure keeps it from the remaining slots.
        is_failing = not is_under_way(view.service) and any(map(_is_failing, slot_rollouts))
        self._may_update = may_update(view) and not (is_failing or view.blocks_updates)
        self._in_flight = 0
        self._stuck: Counter[ReplaceReason] = Counter()
        """Successors without a node. They hold up only replacements for the same reason."""
        self._down = self._stuck[UPDATE] = displaced(slot_rollouts, view)
        """Slots in which a replacement has stopped the old task, and the new one does not run yet."""
        self._delayed = 0
        """Slots that were updated less than the update's delay ago."""
        self.frees_at = now + BEHIND_LOOK_SECONDS if self._is_behind else None
        """When time alone frees a part of the budget."""
        self.has_waiting = False
        self._step = step_waits(slot_rollouts, view, self._delay, now)
        self._starved = _newest_without_node(slot_rollouts, view) if self._is_canary_phase else None
        for slot_rollout in slot_rollouts:
            self._count(slot_rollout)

    def _count(self, slot_rollout: SlotRollout) -> None:
        new = slot_rollout.successor
        is_held = (
            new is not None and new is slot_rollout.first and is_running(new)
        )  # counts as in flight
        if self._delay and slot_rollout.updated_at is not None and not is_held:
            self._delayed += self._lasts(slot_rollout.updated_at + self._delay)
        if self._is_recovering(slot_rollout):
            self._in_flight += 1
            self._down += 1
            return
        task, old, is_alone = (
            slot_rollout.newest,
            slot_rollout.incumbent,
            slot_rollout.successor is None,
        )
        self._down += not is_alone and old.replacement is not None and not is_running(old)
        reason = reason_of(task) if is_alone else reason_beside(task, old, self._view)
        if reason is None or not self._is_in_flight(slot_rollout, reason):
            return
        if reason is UPDATE and self._view.is_dirty(task):
            self._down += is_alone and was_assigned(task)  # of an update that was superseded
        elif is_unschedulable(task) and not task.status.needs_predecessor_stopped:
            self._stuck[reason] += not (is_alone and reason is UPDATE)  # these are displaced
        else:
            self._in_flight += 1
            self._down += is_alone

    def _is_recovering(self, slot_rollout: SlotRollout) -> bool:
        """Whether an earlier attempt has failed in the slot, which this one has not monitored yet.

        Without this, each retry of a bad release would take down another replica.
        """
        task, service = slot_rollout.incumbent, self._view.service
        if (
            not slot_rollout.slot.wanted
            or slot_rollout.is_outdated
            or slot_rollout.failure
            or slot_rollout.successor
        ):
            return False
        revision = current_revision(service)
        has_failed_before = is_under_way(service) and any(
            has_failed(old)
            and old.revision == revision.number
            and old.spec_version != revision.version
            for old in slot_rollout.slot.past
        )
        if not has_failed_before or is_unschedulable(task):
            return False
        if is_running(task):
            return self._lasts(task.running_at + configured_monitor_seconds(self._config))
        return self._lasts(deadline_of(task, slot_rollout.slot, self._view))

    def _is_in_flight(self, slot_rollout: SlotRollout, reason: ReplaceReason) -> bool:
        task, view = slot_rollout.newest, self._view
        if not slot_rollout.slot.wanted or (slot_rollout.successor is None and is_running(task)):
            return False
        if reason is not UPDATE:
            since = task.replacement.started_at if task.replacement else task.created_at
            return self._lasts(deadline_after(since, view))
        is_canary = self._is_canary_phase and slot_rollout.successor is not None
        if slot_rollout.failure is not None or is_canary:
            return False
        if is_running(task) or view.waits_for_update or view.moved_at(self._now) == self._now:
            return True
        return self._lasts(deadline_of(task, slot_rollout.slot, view))

    def _lasts(self, until: float) -> bool:
        if until > self._now:
            self.frees_at = soonest(self.frees_at, until)
        return until > self._now

    def _waits(self, until: float) -> bool:
        self.has_waiting |= until > self._now
        return self._lasts(until)

    # ------------------------------------------------------------------- replacements in flight

    def next_step(self, slot_rollout: SlotRollout) -> Decision:
        """Cancels a successor, or stops the task that it replaces."""
        old, new, view = slot_rollout.incumbent, slot_rollout.successor, self._view
        if new is None:
            is_obsolete = old.move_to and slot_rollout.slot.wanted and not _can_move(old, view)
            return Decision(changes=clear_move(old)) if is_obsolete else _NOTHING
        is_canary = self._is_canary_phase and reason_beside(new, old, view) is UPDATE
        if is_canary and self._takes_room(new):
            return Decision(changes=stop((new,), view))
        if not is_wanted_beside(new, old, view, self._now):
            return _cancel(slot_rollout, new, view, is_canary=is_canary)
        if is_canary:
            return _NOTHING
        if is_running(new):
            return _NOTHING if self._stays(old, new) else Decision(changes=stop((old,), view))
        return self._stop_before_start(slot_rollout, old, new)

    def _stays(self, old: Task, new: Task) -> bool:
        """Whether the old task serves until the error-rate check has a result, or the rest of the step runs.

        Two tasks share data only briefly.
        """
        view = self._view
        return (
            reason_beside(new, old, view) is UPDATE
            and is_serving(old, view.nodes)
            and not is_leaving(old, view, self._now)
            and not (new.waits_for_writers or has_exclusive_data(old, view))
            and (view.keeps_old_tasks or self._waits(self._step.running))
        )

    def _takes_room(self, canary: Task) -> bool:
        """Whether a task of the old release may lack a node because of the canary. A later canary is not to blame."""
        starved, node = self._starved, self._view.node_of(canary)
        if starved is None or node is None or starved.created_at <= canary.created_at:
            return False
        return is_open(node) and suits(starved.spec, node)

    def _stop_before_start(self, slot_rollout: SlotRollout, old: Task, new: Task) -> Decision:
        view = self._view
        if view.waits_for or not _is_ready_for_stop(old, new, view):
            return _NOTHING
        if new.id in view.pulling:
            return Decision(look_again_at=self._now + PULL_LOOK_SECONDS)
        if (start := start_at(new, slot_rollout.slot.past, view.nodes, self._now)) > self._now:
            return Decision(look_again_at=start)
        is_prepared = reason_of(new) is UPDATE and new.status.state is TaskState.READY
        if is_running(old) and (
            self._down >= self._limit or (is_prepared and self._lasts(self._step.prepared))
        ):
            self.has_waiting = True
            return _NOTHING
        self._down += is_running(old)
        return Decision(changes=stop((old,), view))

    # ------------------------------------------------------------------------- new replacements

    def admitted(
        self, slot_rollouts: Iterable[SlotRollout], busy: Collection[Key]
    ) -> Iterator[tuple[SlotRollout, ReplaceReason]]:
        """The slots whose replacement starts now, the most urgent first."""
        waiting = [
            (slot_rollout, reasons)
            for slot_rollout in slot_rollouts
            if (reasons := self._reasons(slot_rollout))
        ]
        self.has_waiting |= bool(waiting)
        canaries = self._missing_canaries()
        for slot_rollout, reasons in nsmallest(TAKEN_PER_LOOK_MAX, waiting, key=self._urgency):
            reason = next(
                (one for one in reasons if self._has_room(slot_rollout, one, canaries)), None
            )
            if reason is None:
                continue
            if reason is UPDATE and self._is_canary_phase:
                canaries -= 1
            elif not _has_no_node(slot_rollout):
                self._in_flight += 1
            if reason is UPDATE and self._waits(report_due_at(slot_rollout.incumbent, self._view)):
                continue  # it keeps its turn
            if slot_rollout.slot.key not in busy:  # else its turn is kept for the next look
                yield slot_rollout, reason

    def _reasons(self, slot_rollout: SlotRollout) -> tuple[ReplaceReason, ...]:
        """The reasons for which the slot's task is to be replaced, the preferred one first."""
        old, new, view = slot_rollout.incumbent, slot_rollout.successor, self._view
        is_drained = bool(slot_rollout.slot.wanted) and is_leaving(old, view, self._now)
        updates = (
            self._may_update
            and awaits_update(slot_rollout, view)
            and not waits_for_move(slot_rollout, view)
            and not (is_drained and (slot_rollout.is_tried or self._is_canary_phase))
            and not (self._is_canary_phase and _must_run_first(slot_rollout, view, self._now))
            and not self._is_waking(slot_rollout)
        )
        if new is not None:  # an update may be what lets a drained task run elsewhere
            return (UPDATE,) if updates and is_unschedulable(new) else ()
        reasons = (UPDATE,) if updates else ()
        if is_drained:
            return (*reasons, DRAIN) if _can_be_drained(slot_rollout, view) else reasons
        is_moved = old.move_to and slot_rollout.slot.wanted and not slot_rollout.is_outdated
        return (REBALANCE,) if is_moved else reasons

    def _is_waking(self, slot_rollout: SlotRollout) -> bool:
        """Whether the slot's first task after a sleep still starts. Only a running task is spared by an update."""
        old, slot, since = slot_rollout.incumbent, slot_rollout.slot, woken_at(self._view.service)
        if since is None or slot.past or old.status.state >= TaskState.RUNNING:
            return False
        return not is_unschedulable(old) and self._waits(since + WAKE_SECONDS_MAX)

    def _has_room(self, slot_rollout: SlotRollout, reason: ReplaceReason, canaries: int) -> bool:
        if reason is UPDATE and self._is_canary_phase:
            return canaries > 0
        if _has_no_node(slot_rollout):
            return True  # replacing it takes nothing away
        old = slot_rollout.incumbent
        is_routine = reason is UPDATE and is_running(old) and self._lasts(self._step.next_step)
        if is_routine and not is_leaving(old, self._view, self._now):
            return False
        used = self._in_flight + self._stuck[reason] + (self._delayed if reason is UPDATE else 0)
        is_slowed = self._is_behind and reason is not DRAIN  # a drain has a deadline
        return used < (self._behind_limit if is_slowed else self._limit)

    def _missing_canaries(self) -> int:
        if not self._is_canary_phase:
            return 0
        view = self._view
        number = current_revision(view.service).number
        stopped = (task for slot_rollout in self._slot_rollouts for task in slot_rollout.slot.past)
        if any(one.revision == number and will_report_stop(one, view.nodes) for one in stopped):
            return 0  # the old release gets the room of a cancelled canary first
        return view.service.rollout.canaries - len(canaries_of(self._slot_rollouts, view))

    def _urgency(self, waiting: tuple[SlotRollout, tuple[ReplaceReason, ...]]) -> tuple[int, Key]:
        """Slots that serve nothing come first, so that a healthy task is not stopped beside them.

        Then come those of a failed revision, and drains, which have a deadline. Canaries prefer healthy slots.
        """
        slot_rollout, reasons = waiting
        old, view = slot_rollout.incumbent, self._view
        node = view.node_of(old)
        if is_down(node):
            rank = _Urgency.LAST
        elif not is_running(old):
            rank = _Urgency.UNPLACED if _has_no_node(slot_rollout) else _Urgency.IDLE
        elif is_of_failed_revision(old, view.service):
            is_crashing = any(
                has_failed(one) and one.revision == old.revision for one in slot_rollout.slot.past
            )
            rank = _Urgency.CRASHING if is_crashing else _Urgency.FAILED_REVISION
        else:
            rank = _Urgency.DRAINED if DRAIN in reasons else _Urgency.HEALTHY
        is_unfit = self._is_canary_phase and UPDATE in reasons and rank < _Urgency.DRAINED
        return _Urgency.LAST if is_unfit else rank, slot_rollout.slot.key


def needs_its_place(old: Task, new: Task) -> bool:
    """Whether the successor cannot start while the old task runs: for its ports, resources or volumes."""
    if new.status.state is TaskState.READY:
        return new.waits_for_writers and task_errors.is_waiting_for(old.id, new.status.err)
    return is_unschedulable(new) and new.status.needs_predecessor_stopped


def _is_ready_for_stop(old: Task, new: Task, view: ServiceView) -> bool:
    """Whether the old task has to stop for the successor to start. It stays if the image is known to be missing."""
    if new.status.state is TaskState.READY:
        return not starts_first(new, view) or needs_its_place(old, new) or not is_running(old)
    return needs_its_place(old, new) and not current_revision(view.service).image.missing


def _cancel(
    slot_rollout: SlotRollout, new: Task, view: ServiceView, *, is_canary: bool
) -> Decision:
    """A successor that alone serves its slot, or serves it better, takes it over.

    A canary does so only if superseded, as a last resort.
    """
    old = slot_rollout.incumbent
    is_better = view.service.rollout.is_better_than_old and not (is_canary or view.is_dirty(new))
    if is_running(new) and (is_better or not is_running(old)):
        if is_canary and _is_coming_back(slot_rollout, view):
            return _NOTHING
        if not is_canary or view.is_dirty(new):
            return Decision(changes=stop((old,), view))
    return Decision(changes=(*stop((new,), view), *clear_move(old, new)))


def _is_coming_back(slot_rollout: SlotRollout, view: ServiceView) -> bool:
    """Whether the slot's task is starting, and the previous one of its revision did not fail to start."""
    old = slot_rollout.incumbent
    own = (task for task in slot_rollout.slot.past if task.revision == old.revision)
    last = max(own, key=age, default=None)
    has_start_failed = last is not None and has_failed(last) and not last.running_at
    return not (
        has_start_failed or is_unschedulable(old) or is_of_failed_revision(old, view.service)
    )


def _newest_without_node(slot_rollouts: Iterable[SlotRollout], view: ServiceView) -> Task | None:
    """The latest replica of an earlier revision for which no node has room."""
    wanted = (
        task for slot_rollout in slot_rollouts for task in slot_rollout.slot.wanted if task.slot
    )
    waiting = (task for task in wanted if is_unschedulable(task) and view.is_dirty(task))
    return max(waiting, key=age, default=None)


def _keeps_waiting_task(slot_rollout: SlotRollout, view: ServiceView) -> bool:
    """Whether a canary starts beside an old task without a node, which may still get one before the promotion."""
    old = slot_rollout.incumbent
    is_waiting = (
        awaits_promotion(view.service) and bool(slot_rollout.slot.wanted) and is_unschedulable(old)
    )
    return (
        is_waiting and may_restart_on_own_revision(old, view) and not has_exclusive_data(old, view)
    )


def _is_failing(slot_rollout: SlotRollout) -> bool:
    is_updated = slot_rollout.failure is not None and reason_of(slot_rollout.failure) is UPDATE
    return is_updated and not is_running(slot_rollout.incumbent)


def _is_beyond_saving(slot_rollout: SlotRollout, view: ServiceView) -> bool:
    """Whether the slot's task does not run, and is not on its way to run a revision that may be good."""
    old = slot_rollout.incumbent
    if not slot_rollout.slot.wanted or has_ended(old):
        return True
    if view.waits_for and not view.blocks_restarts:
        return False  # the current revision cannot start yet
    if is_unschedulable(old):
        return True
    return not is_running(old) and is_of_failed_revision(old, view.service)


def _must_run_first(slot_rollout: SlotRollout, view: ServiceView, now: float) -> bool:
    """Whether a canary has to wait for the slot's task, which is starting on their volume or moving with it."""
    old = slot_rollout.incumbent
    if is_running(old) or not has_exclusive_data(old, view):
        return False
    return view.moved_at(now) == now or not _is_beyond_saving(slot_rollout, view)


def _is_unsettled(slot_rollout: SlotRollout) -> bool:
    return slot_rollout.successor is not None or slot_rollout.is_outdated


def _has_no_node(slot_rollout: SlotRollout) -> bool:
    wanted = slot_rollout.slot.wanted
    return bool(wanted) and all(map(is_unschedulable, wanted))


def _can_move(task: Task, view: ServiceView) -> bool:
    """Whether the move that a rebalance has planned is still possible."""
    node = view.nodes.get(task.move_to)
    is_settled = not is_unfinished(view.service) and not view.is_dirty(task)
    return node is not None and is_open(node) and is_settled and not has_ended(task)


def _can_be_drained(slot_rollout: SlotRollout, view: ServiceView) -> bool:
    """Whether the task's revision can run elsewhere, and the restart policy has not given that up in this drain."""
    old = slot_rollout.incumbent
    node = view.node_of(old)
    since = 0.0 if node is None else drain_started_at(node)
    was_given_up = any(
        reason_of(task) is DRAIN and ended_by_itself(task) and task.created_at >= since
        for task in slot_rollout.slot.past
        if task.replacement is not None and task.replacement.task_id == old.id
    )
    return not was_given_up and (not view.is_dirty(old) or view.can_run(old.spec))


def _start(
    slot_rollout: SlotRollout, reason: ReplaceReason, view: ServiceView, now: float, new_id: NewId
) -> Decision:
    """Creates the successor, or replaces at once a task that serves nothing."""
    slot, old = slot_rollout.slot, slot_rollout.incumbent
    if (
        reason is UPDATE
        and _is_beyond_saving(slot_rollout, view)
        and not _keeps_waiting_task(slot_rollout, view)
    ):
        return stop_and_fill(slot, slot.wanted, view, now, new_id, updates=old)
    order = update_config(view.service).order
    if reason is UPDATE and awaits_promotion(view.service):
        order = UpdateOrder.START_FIRST
    elif not is_running(old) and has_exclusive_data(old, view):
        order = UpdateOrder.STOP_FIRST  # neither has a file open yet, so both would start
    created = create_successor(old, reason, order, view, now, new_id, past=slot.past)
    cancelled = stop(filter(None, (slot_rollout.successor,)), view)
    return replace(created, changes=(*cancelled, *created.changes))
