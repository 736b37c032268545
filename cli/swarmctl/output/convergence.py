"""Decides whether a service has converged, from its current state and tasks. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any

from cli.swarmctl.output.formatting import progress

GIVE_UP_AFTER_ATTEMPTS = 3
"""A slot whose task ran and failed this often, with none that runs, will not converge by waiting."""
_ACTIVE = ("new", "pending", "assigned", "accepted", "preparing", "ready", "starting")
_FAILED = ("failed", "rejected", "orphaned")
_HOPEFUL = ("running", "complete", "starting")
_NOT_STARTED = 128
"""Exit code of a container that its node could not start."""
_WAITING = "update in progress: "
"""The start of the message of an update that waits; the reason follows."""
_SHORT_ID = 12
_STATES_MAX = 3
"""Slots that a reason names."""

Task = Mapping[str, Any]


class Verdict(Enum):
    """What a look says."""

    WAITING = "waiting"
    RUNNING = "running"
    """All tasks run; still to be watched for a while."""
    CONVERGED = "converged"
    STUCK = "stuck"
    """A slot failed and nothing is under way in it, or nodes refuse its tasks: failed, if it stays so. A replacement
    may be being made, or another node be asked."""
    FAILED = "failed"


@dataclass(frozen=True, slots=True, kw_only=True)
class Look:
    """One look at a service."""

    verdict: Verdict
    wanted: int
    running: int
    states: tuple[str, ...] = ()
    """A line for each slot: "1/3: starting"."""
    troubles: tuple[str, ...] = ()
    """What the update waits for, and those of the lines that name an error."""
    reason: str = ""
    """Why it failed, or what the update says."""
    rolling_back: bool = False
    refused_by: frozenset[str] = frozenset()
    """Nodes that could not run a task of a slot that is stuck."""
    update_waits_for: str = ""
    """What an update waits for besides its tasks: a volume on a node that the new constraints exclude."""

    def why_waiting(self) -> str:
        """What keeps the service from converging."""
        return ", ".join((self.troubles or self.states)[:_STATES_MAX]) or "it has no task"


def judge(
    service: Mapping[str, Any],
    tasks: Sequence[Task],
    nodes: int,
    *,
    rollback_asked: bool = False,
) -> Look:
    """Judges a service by its tasks of the current version (``_up-to-date``).

    Args:
        service: As ``GET /services/{id}`` gives it.
        tasks: As ``GET /tasks`` gives them.
        nodes: Nodes that a global service covers.
        rollback_asked: Whether ending rolled back is what the user wanted.
    """
    slots = _by_slot(tasks)
    replicated = service["Spec"]["Mode"].get("Replicated")
    wanted = int(replicated.get("Replicas", 1)) if replicated is not None else nodes
    runs_once = _runs_once(service)
    running = sum(
        any(runs(task) for task in slot) or (runs_once and _completed(_latest(slot)))
        for slot in slots.values()
    )
    update = service.get("UpdateStatus") or {}
    is_done = running >= wanted and sum(map(runs, tasks)) <= wanted
    found = _Slots(slots)
    verdict, reason = _verdict(update, found, is_done=is_done, rollback_asked=rollback_asked)
    latest = sorted((_latest(slot) for slot in slots.values()), key=_slot_key)
    states = {_state_line(task, wanted): task for task in latest}
    errors = [line for line, task in states.items() if _error(task)]
    waits_for = _update_wait(update)
    return Look(
        verdict=verdict,
        wanted=wanted,
        running=running,
        states=tuple(states),
        troubles=(waits_for, *errors) if waits_for else tuple(errors),
        reason=reason or str(update.get("Message", "")),
        rolling_back=str(update.get("State", "")).startswith("rollback"),
        refused_by=found.refused_by() if verdict is Verdict.STUCK else frozenset(),
        update_waits_for=waits_for,
    )


def without_past_update(service: Mapping[str, Any]) -> Mapping[str, Any]:
    """A service that the command has not changed: an update that failed earlier is not its failure."""
    state = (service.get("UpdateStatus") or {}).get("State", "")
    return {**service, "UpdateStatus": None} if state in _ENDED_BADLY else service


def _update_wait(update: Mapping[str, Any]) -> str:
    message = str(update.get("Message", ""))
    return message.removeprefix(_WAITING) if message.startswith(_WAITING) else ""


_ENDED_BADLY = {
    "paused": "service update paused",
    "rollback_paused": "service rollback paused",
    "rollback_completed": "service rolled back",
}


def _verdict(
    update: Mapping[str, Any], slots: "_Slots", *, is_done: bool, rollback_asked: bool
) -> tuple[Verdict, str]:
    state, message = update.get("State") or "", str(update.get("Message", ""))
    if state == "rollback_completed" and rollback_asked:
        state = "completed"
    if state in ("updating", "rollback_started"):
        return Verdict.WAITING, ""
    if state in ("", "completed"):
        if is_done:
            return (Verdict.CONVERGED if state else Verdict.RUNNING), ""
        return slots.without_hope()
    failure = last_failure(slots.tasks())
    reason = f"{_ENDED_BADLY.get(state, f'unknown state {state!r} of the update')}: {message}"
    return Verdict.FAILED, f"{reason}: {failure}" if failure else reason


class _Slots:
    """The tasks by slot."""

    def __init__(self, slots: Mapping[str, Sequence[Task]]) -> None:
        self._slots = slots

    def tasks(self) -> list[Task]:
        """All of them."""
        return [task for slot in self._slots.values() for task in slot]

    def without_hope(self) -> tuple[Verdict, str]:
        """FAILED or STUCK with the reason of a slot that waiting does not help; else WAITING."""
        stuck = ""
        for slot in self._slots.values():
            states = [task["Status"]["State"] for task in slot]
            failed = [task for task in slot if task["Status"]["State"] in _FAILED]
            if not failed or any(state in _HOPEFUL for state in states):
                continue
            reason = f"{_why(_latest(failed))} ({len(failed)} attempt{'s' * (len(failed) > 1)})"
            if sum(not _is_refusal(task) for task in failed) >= GIVE_UP_AFTER_ATTEMPTS:
                return Verdict.FAILED, reason
            if len(failed) >= GIVE_UP_AFTER_ATTEMPTS or not any(map(_may_still_run, slot)):
                stuck = stuck or reason
        return (Verdict.STUCK, stuck) if stuck else (Verdict.WAITING, "")

    def refused_by(self) -> frozenset[str]:
        """The nodes that could not run one of the tasks."""
        refusals = filter(_is_refusal, self.tasks())
        return frozenset(str(task["NodeID"]) for task in refusals if task.get("NodeID"))


def has_failed(task: Task) -> bool:
    """Whether the task failed, was rejected or is orphaned."""
    return task["Status"]["State"] in _FAILED


def last_failure(tasks: Sequence[Task]) -> str:
    """Why the newest of the tasks that failed did so; empty when none did.

    After a rollback the tasks of the current version are sound: the reason stands on those of the version given up.
    """
    failed = [task for task in tasks if task["Status"]["State"] in _FAILED]
    return _why(_latest(failed)) if failed else ""


def _by_slot(tasks: Sequence[Task]) -> dict[str, list[Task]]:
    slots: dict[str, list[Task]] = {}
    for task in tasks:
        slots.setdefault(str(task.get("Slot") or task.get("NodeID", "")), []).append(task)
    return slots


def _latest(tasks: Sequence[Task]) -> Task:
    return max(tasks, key=lambda task: str(task["CreatedAt"]))


def runs(task: Task) -> bool:
    """Whether the task counts as running. The manager gives it an error if its node is down or it is unhealthy."""
    status = task["Status"]
    return bool(status["State"] == task["DesiredState"] == "running" and not status.get("Err"))


def _runs_once(service: Mapping[str, Any]) -> bool:
    """Whether tasks that end with exit code 0 are not replaced."""
    policy = service["Spec"].get("TaskTemplate", {}).get("RestartPolicy") or {}
    return policy.get("Condition") in ("none", "on-failure")


def _completed(task: Task) -> bool:
    return bool(task["Status"]["State"] == "complete")


def _is_refusal(task: Task) -> bool:
    """Whether the node could not run the task, whatever its program does: managers ask the other nodes then."""
    status = task["Status"]
    exit_code = (status.get("ContainerStatus") or {}).get("ExitCode")
    return status["State"] == "rejected" or (
        status["State"] == "failed" and exit_code == _NOT_STARTED
    )


def _may_still_run(task: Task) -> bool:
    """Whether a task after one that failed gives hope: not while it gets its image no more than that one did."""
    status = task["Status"]
    is_refused = status["State"] == "preparing" and bool(status.get("Err"))
    return status["State"] in _ACTIVE and not is_refused


def _why(task: Task) -> str:
    status = task["Status"]
    return str(status.get("Err") or status.get("Message") or status["State"])


def _slot_key(task: Task) -> tuple[int, str]:
    return int(task.get("Slot") or 0), str(task.get("NodeID", ""))


def _error(task: Task) -> str:
    return str(task["Status"].get("Err", ""))


def _state_line(task: Task, wanted: int) -> str:
    name = (
        f"{task['Slot']}/{wanted}" if task.get("Slot") else str(task.get("NodeID", ""))[:_SHORT_ID]
    )
    more = _error(task) or progress(task["Status"])
    return f"{name}: {task['Status']['State']}" + (f" ({more})" if more else "")
