"""Decides whether a service has converged, from its current state and tasks. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import Any

from cli.swarmctl.output.formatting import progress
from common.text.wording import and_more

GIVE_UP_AFTER_ATTEMPTS = 3
"""A slot whose task ran and failed this often, with none that runs, will not converge by waiting."""
_ACTIVE = ("new", "pending", "assigned", "accepted", "preparing", "ready", "starting")
_FAILED = ("failed", "rejected", "orphaned")
_HOPEFUL = ("running", "complete", "starting")
_NOT_STARTED = 128
"""Exit code of a container that its node could not start."""
_WAITING = "update in progress: "
"""How a manager of release 0.1.0 starts the message of an update that waits; the reason follows."""
_UNDER_WAY = ("updating", "rollback_started")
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
    replaced_by: int = 0
    """The current revision, if it is newer than the submitted one; ``why_replaced`` has the reason."""
    is_under_way: bool = False
    """Whether an update or a rollback is in progress, to which the managers apply the progress deadline."""
    canaries: int = 0
    """How many canaries await promotion."""
    are_canaries_ready: bool = False
    milestones: frozenset[str] = frozenset()
    """How far each slot is. One that was not seen before is progress; the cycles of a crash loop are not."""

    def why_waiting(self) -> str:
        """What keeps the service from converging."""
        if self.are_canaries_ready and not self.troubles:
            return "its canaries await promotion"
        return ", ".join((self.troubles or self.states)[:_STATES_MAX]) or "the service has no tasks"


def judge(  # noqa: PLR0913 - options with defaults
    service: Mapping[str, Any],
    tasks: Sequence[Task],
    nodes: int,
    *,
    rollback_asked: bool = False,
    submitted: int = 0,
    outdated: Sequence[Task] = (),
    known_nodes: Sequence[Mapping[str, Any]] = (),
) -> Look:
    """Judges a service by its tasks of the current version (``_up-to-date``).

    Args:
        service: As ``GET /services/{id}`` gives it.
        tasks: As ``GET /tasks`` gives them.
        nodes: Nodes that a global service covers.
        rollback_asked: Whether ending rolled back is what the user wanted; only used without ``submitted``.
        submitted: The ``SwarmdRevision`` of the response to the write; 0 if the manager sent none.
        outdated: The other tasks (``_up-to-date=false``). They are not needed while an update is in progress.
        known_nodes: As ``GET /nodes`` gives them, to name the nodes of such tasks.
    """
    tasks = [task for task in tasks if not _failed_before(task, submitted)]
    slots = _Slots(tasks)
    look = _observed(service, slots, nodes)
    is_done = look.running >= look.wanted and sum(map(runs, tasks)) <= look.wanted
    if submitted:
        look = _of_revision(look, service, submitted, slots, is_done=is_done)
        look = _with_outdated(look, service, outdated, known_nodes)
    else:
        update = service.get("UpdateStatus") or {}
        verdict, reason = _verdict(update, slots, is_done=is_done, rollback_asked=rollback_asked)
        look = replace(look, verdict=verdict, reason=reason or look.reason)
    return replace(look, refused_by=slots.refused_by()) if look.verdict is Verdict.STUCK else look


def judge_replicas(service: Mapping[str, Any], tasks: Sequence[Task], nodes: int) -> Look:
    """Judges only whether the wanted number of replicas runs, on any revision: for a change that creates none.

    While a rollout replaces tasks, the number is reached only between its steps, so it is not verified for a while.
    """
    slots = _Slots(tasks)
    look = _observed(service, slots, nodes)
    is_replacing = look.is_under_way and not look.canaries
    look = replace(look, rolling_back=False, are_canaries_ready=False, is_under_way=False)
    if look.wanted <= look.running <= look.wanted + look.canaries:
        return replace(look, verdict=Verdict.CONVERGED if is_replacing else Verdict.RUNNING)
    if is_replacing:
        return look
    verdict, reason = slots.without_hope()
    return replace(look, verdict=verdict, reason=reason, refused_by=slots.refused_by())


def unfinished_rollout(service: Mapping[str, Any]) -> str:
    """Describes the service's rollout if it is in progress, paused or has failed; else it is empty."""
    rollout = service.get("SwarmdRollout") or {}
    state = (service.get("UpdateStatus") or {}).get("State", "")
    what = "the rollback" if state.startswith("rollback") else "the update"
    what += f" to revision {rollout['Revision']}" if rollout else ""
    cause = f" ({rollout['Reason']})" if rollout.get("Reason") else ""
    if state.endswith("paused"):
        return f"{what} is paused{cause}"
    if state in _UNDER_WAY:
        return f"{what} awaits promotion" if rollout.get("Canaries") else f"{what} is in progress"
    return f"{what} has failed{cause}" if rollout.get("Outcome") == "failed" else ""


def why_replaced(history: Sequence[Mapping[str, Any]], submitted: int) -> str:
    """Why a revision is no longer the current one, from ``GET /swarmd/services/{id}/revisions``."""
    revisions = {one["Revision"]: one for one in history}
    own, successor = revisions.get(submitted, {}), revisions.get(submitted + 1) or history[-1]
    is_failed = own.get("Outcome") == "failed"
    cause = f": {own['Reason']}" if is_failed and own.get("Reason") else ""
    if successor["Restores"] and successor["Revision"] == submitted + 1:
        target = f"revision {successor['Restores']}"
        if is_failed:
            return f"service rolled back: from revision {submitted} to {target}{cause}"
        return f"service rolled back: from revision {submitted} to {target} by another client, before it converged"
    newer = f"revision {successor['Revision']}"
    newer += f" ({successor['Message']})" if successor["Message"] else ""
    if is_failed:
        return f"revision {submitted} failed and was superseded by {newer}{cause}"
    return f"revision {submitted} was superseded by {newer} before it converged"


def _observed(service: Mapping[str, Any], slots: "_Slots", nodes: int) -> Look:
    """A look without a verdict yet."""
    replicated = service["Spec"]["Mode"].get("Replicated")
    wanted = int(replicated.get("Replicas", 1)) if replicated is not None else nodes
    update, rollout = service.get("UpdateStatus") or {}, service.get("SwarmdRollout") or {}
    states = {_state_line(task, wanted): task for task in slots.latest()}
    errors = [line for line, task in states.items() if _error(task)]
    waits_for = _update_wait(service)
    running = slots.filled(runs_once=_runs_once(service))
    return Look(
        verdict=Verdict.WAITING,
        wanted=wanted,
        running=running,
        milestones=frozenset((f"{running} running", *map(_milestone, states.values()))),
        states=tuple(states),
        troubles=(waits_for, *errors) if waits_for else tuple(errors),
        reason=str(update.get("Message", "")),
        rolling_back=str(update.get("State", "")).startswith("rollback"),
        update_waits_for=waits_for,
        is_under_way=update.get("State") in _UNDER_WAY,
        canaries=int(rollout.get("Canaries", 0)),
        are_canaries_ready=bool(rollout.get("CanariesReady")),
    )


def _of_revision(
    look: Look, service: Mapping[str, Any], submitted: int, slots: "_Slots", *, is_done: bool
) -> Look:
    """The verdict on the submitted revision. The rollback that replaces it is awaited before it counts as failed."""
    rollout, update = service.get("SwarmdRollout") or {}, service.get("UpdateStatus") or {}
    current = int(rollout.get("Revision", submitted))
    if current > submitted:
        is_restoring = look.is_under_way and look.rolling_back and current == submitted + 1
        return replace(
            look,
            verdict=Verdict.WAITING if is_restoring else Verdict.FAILED,
            reason=look.reason
            if is_restoring
            else f"revision {submitted} was superseded by revision {current}",
            replaced_by=current,
            canaries=0,
            are_canaries_ready=False,
        )
    # The service and its tasks are read one after the other, and a stale read may predate the write.
    if current < submitted or any(one.get("SwarmdRevision", 0) > current for one in slots.tasks()):
        return replace(look, canaries=0, are_canaries_ready=False)
    verdict, reason = _verdict(update, slots, is_done=is_done, rollback_asked=True)
    if rollout.get("Outcome") == "failed" and not look.is_under_way:
        cause = str(rollout.get("Reason", ""))
        reason = reason if verdict is Verdict.FAILED else f"revision {submitted} failed"
        verdict, reason = Verdict.FAILED, reason if cause in reason else f"{reason}: {cause}"
    return replace(look, verdict=verdict, reason=reason or look.reason)


def _with_outdated(
    look: Look,
    service: Mapping[str, Any],
    outdated: Sequence[Task],
    known_nodes: Sequence[Mapping[str, Any]],
) -> Look:
    """No success while a task of an earlier revision is meant to keep running, as on a paused node."""
    left = sorted(filter(runs, outdated), key=_slot_key)
    if not left or look.is_under_way or look.verdict in (Verdict.FAILED, Verdict.STUCK):
        return look
    if (service.get("SwarmdRollout") or {}).get("Outcome") != "succeeded":
        return replace(look, verdict=Verdict.WAITING)
    names = {
        node["ID"]: node["Spec"].get("Name") or node.get("Description", {}).get("Hostname")
        for node in known_nodes
    }
    node_ids = {str(task.get("NodeID", "")) for task in left}
    nodes = and_more(sorted(names.get(one) or one[:_SHORT_ID] for one in node_ids))
    reason = (
        f"the update skipped {len(left)} task{'s' * (len(left) > 1)} of an earlier revision on node {nodes}: "
        "tasks are not replaced on a paused node (see `swarmctl node ls`)"
    )
    return replace(look, verdict=Verdict.STUCK, reason=reason)


def without_past_update(service: Mapping[str, Any]) -> Mapping[str, Any]:
    """A service that the command has not changed: an update that failed earlier is not its failure."""
    state = (service.get("UpdateStatus") or {}).get("State", "")
    return {**service, "UpdateStatus": None} if state in _ENDED_BADLY else service


def _update_wait(service: Mapping[str, Any]) -> str:
    if "SwarmdRollout" in service:
        return str(service["SwarmdRollout"].get("WaitsFor", ""))
    message = str((service.get("UpdateStatus") or {}).get("Message", ""))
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
    if state in _UNDER_WAY:
        return Verdict.WAITING, ""
    if state in ("", "completed"):
        if is_done:
            return (Verdict.CONVERGED if state else Verdict.RUNNING), ""
        return slots.without_hope()
    failure = last_failure(slots.tasks())
    reason = f"{_ENDED_BADLY.get(state, f'unknown state {state!r} of the update')}: {message}"
    return Verdict.FAILED, reason if failure in reason else f"{reason}: {failure}"


class _Slots:
    """The tasks by slot."""

    def __init__(self, tasks: Sequence[Task]) -> None:
        self._slots = _by_slot(tasks)

    def latest(self) -> list[Task]:
        """The newest task of each slot, in the order of the slots."""
        return sorted(map(_latest, self._slots.values()), key=_slot_key)

    def filled(self, *, runs_once: bool) -> int:
        """How many slots have a task that runs, or that has run to its end."""
        return sum(
            any(map(runs, slot)) or (runs_once and _completed(_latest(slot)))
            for slot in self._slots.values()
        )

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


def _failed_before(task: Task, revision: int) -> bool:
    """Whether it is a failure of an earlier revision, which is up to date again if the same spec is submitted."""
    return has_failed(task) and 0 < task.get("SwarmdRevision", 0) < revision


def superseded_failures(tasks: Sequence[Task]) -> set[str]:
    """The ids of the failed tasks that are not the newest of their slot."""
    return {
        task["ID"]
        for slot in _by_slot(tasks).values()
        for task in slot
        if has_failed(task) and task is not _latest(slot)
    }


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


def _milestone(task: Task) -> str:
    status, slot = task["Status"], task.get("Slot") or task.get("NodeID")
    return f"{slot} {task.get('SwarmdRevision')} {status['State']} {progress(status)}"


def _state_line(task: Task, wanted: int) -> str:
    name = (
        f"{task['Slot']}/{wanted}" if task.get("Slot") else str(task.get("NodeID", ""))[:_SHORT_ID]
    )
    more = _error(task) or progress(task["Status"])
    return f"{name}: {task['Status']['State']}" + (f" ({more})" if more else "")
