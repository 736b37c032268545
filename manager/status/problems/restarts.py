"""Detects restart loops, from the failure history of a service and the ended tasks that it still has."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from common.model.failure import FAILURES_MAX, Failure
from common.model.task import Task, TaskState
from manager.orchestrator.restart import policy_of
from manager.orchestrator.slots import ended_by_itself, has_ended, is_wanted

LOOP_ENDS: Final = 3
"""Consecutive short runs that make a loop."""
SHORT_RUN_SECONDS: Final = 600.0
"""A failure after a longer run is not part of a loop."""
DELIBERATE_SECONDS: Final = 60.0
"""Exit code 0 after a run or before a restart delay of this length is a worker that recycles itself, or a timer."""
STABLE_SECONDS_MIN: Final = 5.0
"""A loop ends when a task has run this long, and twice as long as the ended ones."""
SlotKey = int | str
"""The number of a slot, or the node id for a global service."""


class _End(NamedTuple):
    at: float
    run_seconds: float
    is_clean: bool
    error: str
    counts: bool
    """It ended by itself, with the slot's present spec."""


class RestartLoops:
    """The restart loops of one service with ``slots`` slots, and ``total`` failures so far."""

    def __init__(
        self,
        failures: Sequence[Failure],
        total: int,
        slots: int,
        excused_until: Callable[[bool], float],
    ) -> None:
        """``excused_until`` returns the time up to which ends do not count, for a slot that serves or does not."""
        self._excused_until = excused_until
        by_slot: dict[SlotKey, list[Failure]] = {}
        for failure in failures[-FAILURES_MAX:]:
            key = failure.node_id if failure.is_global else failure.slot
            by_slot.setdefault(key, []).append(failure)
        self.recorded: Mapping[SlotKey, Sequence[Failure]] = by_slot
        # When many slots loop at once, the history has no room for several failures of each.
        is_crowded = (
            len(failures) >= FAILURES_MAX
            and len(by_slot) * LOOP_ENDS > FAILURES_MAX
            and total >= LOOP_ENDS * slots
            and failures[-1].at - failures[-FAILURES_MAX].at < SHORT_RUN_SECONDS
        )
        self._ends_min = 1 if is_crowded else LOOP_ENDS

    def reason(self, tasks: Sequence[Task], serving: Task | None, now: float) -> str:
        """Why the slot with these tasks, newest first, is in a loop; "" if it is not."""
        ends = list(self._short_runs(tasks))
        if len(ends) >= self._ends_min:
            until = self._excused_until(serving is not None)
            ends = [end for end in ends if end.at > until]
        if len(ends) < self._ends_min or not any(map(is_wanted, tasks)):
            return ""
        if serving is not None:
            stable_seconds = max(STABLE_SECONDS_MIN, 2 * max(end.run_seconds for end in ends))
            if now - serving.running_at >= stable_seconds:
                return ""
        last = ends[0]
        if last.is_clean:
            return "it keeps exiting with code 0 soon after its start, and is restarted"
        return last.error if serving is None else f"restarted after repeated failures: {last.error}"

    def _short_runs(self, tasks: Sequence[Task]) -> Iterator[_End]:
        """The latest consecutive ones, newest first."""
        newest = tasks[0]
        recorded = self.recorded.get(newest.slot or newest.node_id, ())
        ends = {one.task_id: _of_failure(one, newest) for one in recorded}
        ends |= {task.id: _of_task(task, newest) for task in tasks if has_ended(task)}
        delay, next_start = policy_of(newest).delay_seconds or 0.0, newest.created_at
        for end in sorted(ends.values(), reverse=True):
            is_deliberate = end.is_clean and max(end.run_seconds, delay) >= DELIBERATE_SECONDS
            # The history omits tasks that were stopped, so a gap may have been a long run.
            is_adjacent = next_start - end.at < SHORT_RUN_SECONDS + delay
            is_short = end.run_seconds < SHORT_RUN_SECONDS
            if is_deliberate or not (end.counts and is_adjacent and is_short):
                return
            yield end
            next_start = end.at - end.run_seconds


def error_of(task: Task) -> str:
    """Why a task has ended."""
    return task.status.err or task.status.message or task.status.state.name.lower()


def run_seconds(ended: Task) -> float:
    """How long a task ran."""
    return ended.status.applied_at - ended.running_at if ended.running_at else 0.0


def _of_task(task: Task, newest: Task) -> _End:
    return _End(
        at=task.status.applied_at,
        run_seconds=run_seconds(task),
        is_clean=task.status.state is TaskState.COMPLETE,
        error=error_of(task),
        counts=ended_by_itself(task) and task.spec_version == newest.spec_version,
    )


def _of_failure(failure: Failure, newest: Task) -> _End:
    return _End(
        at=failure.at,
        run_seconds=failure.run_seconds,
        is_clean=failure.state is TaskState.COMPLETE,
        error=failure.error or failure.state.name.lower(),
        counts=failure.revision == newest.revision,
    )
