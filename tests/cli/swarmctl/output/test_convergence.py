from typing import Any

import pytest

from cli.swarmctl.output.convergence import Verdict, judge, last_failure, why_replaced


def service(replicas: int = 1, update: str = "", message: str = "why") -> dict[str, Any]:
    status = {"UpdateStatus": {"State": update, "Message": message}} if update else {}
    return {"Spec": {"Mode": {"Replicated": {"Replicas": replicas}}}} | status


def once() -> dict[str, Any]:
    made = service()
    made["Spec"]["TaskTemplate"] = {"RestartPolicy": {"Condition": "on-failure"}}
    return made


def task(state: str, slot: int = 1, created: int = 1, err: str = "") -> dict[str, Any]:
    desired = "running" if state in ("running", "starting", "preparing", "pending") else "shutdown"
    return {
        "Slot": slot,
        "CreatedAt": f"2026-01-01T00:00:0{created}Z",
        "DesiredState": desired,
        "Status": {"State": state, "Err": err},
    }


REJECTED = task("rejected", err="No such image: x:1")

CASES: dict[str, tuple[dict[str, Any], list[dict[str, Any]], Verdict, str]] = {
    "nothing yet": (service(), [], Verdict.WAITING, ""),
    "starting": (service(), [task("starting")], Verdict.WAITING, ""),
    "all run": (service(2), [task("running", 1), task("running", 2)], Verdict.RUNNING, ""),
    "one too many still runs": (
        service(1),
        [task("running", 1), task("running", 2)],
        Verdict.WAITING,
        "",
    ),
    "one that runs once has ended": (once(), [task("complete")], Verdict.RUNNING, ""),
    "one that runs for ever has ended": (service(), [task("complete")], Verdict.WAITING, ""),
    "none wanted": (service(0), [], Verdict.RUNNING, ""),
    "a first failure may heal": (
        service(),
        [REJECTED, task("preparing", created=2)],
        Verdict.WAITING,
        "",
    ),
    "a registry that does not answer may do so yet": (
        service(),
        [task("preparing", err="connection refused")],
        Verdict.WAITING,
        "",
    ),
    "unless it was waited for in vain before": (
        service(),
        [
            task("rejected", err="connection refused"),
            task("preparing", created=2, err="connection refused"),
        ],
        Verdict.STUCK,
        "connection refused (1 attempt)",
    ),
    "three failures will not": (
        service(),
        [*[task("failed", err="exit 1")] * 3, task("preparing", created=2)],
        Verdict.FAILED,
        "exit 1 (3 attempts)",
    ),
    "after three refusals another node may still do better": (
        service(),
        [REJECTED, REJECTED, REJECTED, task("preparing", created=2)],
        Verdict.STUCK,
        "No such image: x:1 (3 attempts)",
    ),
    "no further attempt": (
        service(),
        [task("failed", err="exit 1")],
        Verdict.STUCK,
        "exit 1 (1 attempt)",
    ),
    "failed once, runs now": (
        service(),
        [REJECTED, task("running", created=2)],
        Verdict.RUNNING,
        "",
    ),
    "updating": (service(1, "updating"), [task("running")], Verdict.WAITING, "why"),
    "updated": (service(1, "completed"), [task("running")], Verdict.CONVERGED, "why"),
    "paused": (service(1, "paused"), [], Verdict.FAILED, "service update paused: why"),
    "paused while another attempt is under way": (
        service(1, "paused"),
        [REJECTED, task("preparing", created=2)],
        Verdict.FAILED,
        "service update paused: why: No such image: x:1",
    ),
    "rolled back": (
        service(1, "rollback_completed"),
        [],
        Verdict.FAILED,
        "service rolled back: why",
    ),
    "rollback paused": (
        service(1, "rollback_paused"),
        [],
        Verdict.FAILED,
        "service rollback paused: why",
    ),
}


@pytest.mark.parametrize(("found", "tasks", "verdict", "reason"), CASES.values(), ids=CASES)
def test_judges(
    found: dict[str, Any], tasks: list[dict[str, Any]], verdict: Verdict, reason: str
) -> None:
    look = judge(found, tasks, nodes=0)
    assert (look.verdict, look.reason) == (verdict, reason)


def test_a_rollback_that_was_asked_for_is_a_success() -> None:
    look = judge(service(1, "rollback_completed"), [task("running")], nodes=0, rollback_asked=True)
    assert look.verdict is Verdict.CONVERGED


def test_a_global_service_covers_the_nodes() -> None:
    found: dict[str, Any] = {"Spec": {"Mode": {"Global": {}}}}
    tasks = [task("running", 0) | {"NodeID": "n1"}]
    assert judge(found, tasks, nodes=2).verdict is Verdict.WAITING
    assert (
        judge(found, [*tasks, task("running", 0) | {"NodeID": "n2"}], nodes=2).verdict
        is Verdict.RUNNING
    )


def test_the_newest_failure_tells_why() -> None:
    tasks = [task("failed", created=1, err="old"), task("rejected", created=2, err="new")]
    assert last_failure([*tasks, task("running", created=3)]) == "new"
    assert last_failure([task("running")]) == ""


def test_errors_are_told_apart_from_states() -> None:
    look = judge(service(2), [task("starting", 1), task("pending", 2, err="no node")], nodes=0)
    assert look.states == ("1/2: starting", "2/2: pending (no node)")
    assert look.troubles == ("2/2: pending (no node)",)


def at(revision: int, update: str = "", outcome: str = "pending", **more: Any) -> dict[str, Any]:
    rollout = {"Revision": revision, "Outcome": outcome, **more}
    return service(1, update) | {"SwarmdRollout": rollout}


RUNS = [task("running")]
OF_REVISION_2: dict[str, tuple[dict[str, Any], list[dict[str, Any]], Verdict, str]] = {
    "completed": (at(2, "completed", "succeeded"), RUNS, Verdict.CONVERGED, "why"),
    "completed, but a replica does not run": (
        at(2, "completed", "succeeded"),
        [task("pending")],
        Verdict.WAITING,
        "why",
    ),
    "a new service does not wait for the outcome": (at(2), RUNS, Verdict.RUNNING, ""),
    "still monitored": (at(2, "updating"), RUNS, Verdict.WAITING, "why"),
    "it is the requested rollback": (
        at(2, "rollback_completed", "succeeded", Restores=1),
        RUNS,
        Verdict.CONVERGED,
        "why",
    ),
    "a read from before the write": (at(1, "completed", "succeeded"), RUNS, Verdict.WAITING, "why"),
    "tasks of a revision that came between two reads": (
        at(2, "completed", "succeeded"),
        [task("running") | {"SwarmdRevision": 3}],
        Verdict.WAITING,
        "why",
    ),
    "overtaken by one that succeeded": (
        at(3, "completed", "succeeded"),
        RUNS,
        Verdict.FAILED,
        "revision 2 was superseded by revision 3",
    ),
    "overtaken by one in progress": (
        at(3, "updating"),
        RUNS,
        Verdict.FAILED,
        "revision 2 was superseded by revision 3",
    ),
    "its rollback is awaited": (
        at(3, "rollback_started", Restores=1),
        RUNS,
        Verdict.WAITING,
        "why",
    ),
    "rolled back": (
        at(3, "rollback_completed", "succeeded", Restores=1),
        RUNS,
        Verdict.FAILED,
        "revision 2 was superseded by revision 3",
    ),
    "paused by a user": (at(2, "paused"), RUNS, Verdict.FAILED, "service update paused: why"),
    "paused by a failure": (
        at(2, "paused", "failed", Reason="exit 1"),
        [],
        Verdict.FAILED,
        "service update paused: why: exit 1",
    ),
    "failed under the failure action continue": (
        at(2, "completed", "failed", Reason="exit 1"),
        RUNS,
        Verdict.FAILED,
        "revision 2 failed: exit 1",
    ),
}


@pytest.mark.parametrize(
    ("found", "tasks", "verdict", "reason"), OF_REVISION_2.values(), ids=OF_REVISION_2
)
def test_judges_the_submitted_revision(
    found: dict[str, Any], tasks: list[dict[str, Any]], verdict: Verdict, reason: str
) -> None:
    look = judge(found, tasks, nodes=0, submitted=2)
    assert (look.verdict, look.reason) == (verdict, reason)


def test_an_outdated_task_that_keeps_running_is_no_success() -> None:
    old = task("running", 0) | {"NodeID": "n2"}
    look = judge(at(2, "completed", "succeeded"), RUNS, 0, submitted=2, outdated=[old])
    assert look.verdict is Verdict.STUCK
    assert "skipped 1 task of an earlier revision on node n2" in look.reason
    assert judge(at(2), RUNS, 0, submitted=2, outdated=[old]).verdict is Verdict.WAITING
    stopping = old | {"DesiredState": "shutdown"}
    assert judge(at(2), RUNS, 0, submitted=2, outdated=[stopping]).verdict is Verdict.RUNNING


def test_the_canaries_of_another_revision_do_not_count() -> None:
    found = at(3, "updating", Canaries=1, CanariesReady=True)
    assert judge(found, RUNS, 0, submitted=3).are_canaries_ready
    assert not judge(found, RUNS, 0, submitted=2).are_canaries_ready
    assert not judge(found, RUNS, 0, submitted=4).are_canaries_ready


def revision(number: int, outcome: str = "pending", restores: int = 0) -> dict[str, Any]:
    return {
        "Revision": number,
        "Outcome": outcome,
        "Reason": "exit 1" if outcome == "failed" else "",
        "Restores": restores,
        "Message": f"build {number}",
    }


REPLACED = {
    "service rolled back: from revision 2 to revision 1: exit 1": [
        revision(2, "failed"),
        revision(3, restores=1),
    ],
    "service rolled back: from revision 2 to revision 1 by another client, before it converged": [
        revision(2, "superseded"),
        revision(3, restores=1),
    ],
    "revision 2 was superseded by revision 3 (build 3) before it converged": [
        revision(2, "superseded"),
        revision(3),
        revision(4),
    ],
    "revision 2 failed and was superseded by revision 3 (build 3): exit 1": [
        revision(2, "failed"),
        revision(3),
    ],
    "revision 2 was superseded by revision 20 (build 20) before it converged": [
        revision(20, restores=19)
    ],
}


@pytest.mark.parametrize(("reason", "history"), REPLACED.items())
def test_the_history_says_why_a_revision_was_replaced(
    reason: str, history: list[dict[str, Any]]
) -> None:
    assert why_replaced(history, 2) == reason
