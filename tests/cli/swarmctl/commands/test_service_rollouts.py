"""What the commands that change a service send, what they wait for, and how they exit."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import pytest

from cli.swarmctl import docker_wait
from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.follow import OLDER_MANAGER
from cli.swarmctl.service_writes import ATTEMPTS_MAX, is_stored_as
from common.operation import Row
from tests.cli.swarmctl.conftest import Run
from tests.support.statuses import NO_ENDPOINT, status
from tests.support.unix_api import Answer, UnixApi

Json = dict[str, Any]
UPDATE, CREATE = "POST /services/s1/update", "POST /services/create"
STATUS = "GET /swarmd/operations/rollout/s1"
OUT_OF_SEQUENCE = Answer(
    status=500, body={"message": "rpc error: code = Unknown desc = update out of sequence"}
)
LEADER_LOST = Answer(status=503, body={"message": "leadership was lost"})
DEPLOY = ("service", "update", "-q", "--no-resolve-image", "--image", "app:2")
pytestmark = pytest.mark.usefixtures("virtual_time")


def service(
    revision: int = 1,
    state: str = "",
    *,
    replicas: int = 1,
    image: str = "app:1",
    labels: Mapping[str, str] | None = None,
    **rollout: Any,
) -> Json:
    spec = {
        "Name": "web",
        "Labels": dict(labels or {}),
        "Mode": {"Replicated": {"Replicas": replicas}},
        "TaskTemplate": {"ContainerSpec": {"Image": image}},
    }
    outcome = "succeeded" if state.endswith("completed") else "pending"
    return {
        "ID": "s1",
        "Version": {"Index": revision * 10},
        "UpdatedAt": "5",
        "Spec": spec,
        "SwarmdRollout": {"Revision": revision, "Outcome": outcome, **rollout},
    } | ({"UpdateStatus": {"State": state, "Message": "m"}} if state else {})


def task(slot: int, revision: int, state: str = "running", created: int = 6, **status: Any) -> Json:
    return {
        "ID": f"t{slot}{revision}{created}",
        "Slot": slot,
        "NodeID": "n1",
        "CreatedAt": str(created),
        "SwarmdRevision": revision,
        "DesiredState": "shutdown" if state in ("failed", "shutdown") else "running",
        "Spec": {"ContainerSpec": {}},
        "Status": {"State": state, "ContainerStatus": {"ContainerID": "c1"}, **status},
    }


def revision(number: int, outcome: str = "succeeded", **more: Any) -> Json:
    return {
        "Revision": number,
        "Current": False,
        "CreatedAt": "2026-01-01T00:00:00Z",
        "Image": f"app:{number}",
        "Digest": "sha256:" + str(number) * 64,
        "Message": f"build {number}",
        "Outcome": outcome,
        "Reason": "",
        "Restores": 0,
        "RunningTasks": 0,
        **more,
    }


@dataclass
class Timeline:
    """The service and its tasks from each moment of virtual time on; None is a removed service."""

    clock: list[float]
    states: dict[float, tuple[Json | None, list[Json]]] = field(default_factory=dict)

    def at(self, seconds: float, found: Json | None, *tasks: Json) -> None:
        self.states[seconds] = found, list(tasks)

    def get(self, path: str, query: Mapping[str, str]) -> Any:
        found, tasks = self.states[max(one for one in self.states if one <= self.clock[0])]
        if found is None:
            raise ApiError(404, "service s1 not found")
        if path != "/tasks":
            return found
        asked = json.loads(query["filters"]).get("_up-to-date", ("true", "false"))
        current = found["SwarmdRollout"]["Revision"]
        return [one for one in tasks if str(one["SwarmdRevision"] == current).lower() in asked]


@pytest.fixture(autouse=True)
def swarm(api: UnixApi, virtual_time: list[float], monkeypatch: pytest.MonkeyPatch) -> Timeline:
    """The service is revision 1 when it is read by name, and follows the timeline when it is read by id."""
    timeline, get = Timeline(virtual_time), Client.get

    def get_at_this_time(client: Client, path: str, /, **query: str) -> Any:
        if path in ("/services/s1", "/tasks"):
            return timeline.get(path, query)
        return get(client, path, **query)

    monkeypatch.setattr(Client, "get", get_at_this_time)
    api.answer("GET /services/web", service())
    api.answer(UPDATE, {"SwarmdRevision": 2})
    api.answer(CREATE, {"ID": "s1", "SwarmdRevision": 1})
    api.answer(STATUS, CONVERGED)
    return timeline


def posts(api: UnixApi) -> int:
    return sum(request.method == "POST" for request in api.requests)


# ----------------------------------------------------------------------------------------- waiting

CREATING = ("service", "create", "-q", "--no-resolve-image", "app:1")
OVERALL = Row("overall progress", "1 out of 1 tasks")
CONVERGED = status("succeeded", rows=(OVERALL,))
PARAMETERS = {
    "create --no-resolve-image --replicas 2 app:1": {"revision": "1", "replicas": "2"},
    "update --no-resolve-image --image app:2 web": {"revision": "2"},
    "update --canary 1 --force web": {"revision": "2", "canaries": "1"},
    "update --force --wait-timeout 9 web": {"revision": "2", "deadline": "0"},
    "scale web=2": {"replicas": "2"},
    "pause web": {},
}


@pytest.mark.parametrize("words", PARAMETERS)
def test_a_command_tells_the_manager_what_it_waits_for(api: UnixApi, run: Run, words: str) -> None:
    api.answer("POST /swarmd/services/s1/pause", {"SwarmdRevision": 2})
    code, out, _ = run("service", *words.split())
    assert (code, out.splitlines()[1], out.endswith(" converged\n")) == (
        0,
        "overall progress: 1 out of 1 tasks",
        True,
    )
    query = {key: value for key, value in api.sent(STATUS).query.items() if key != "wait"}
    assert query == {"canaries": "0", "deadline": "1", **PARAMETERS[words]}


@pytest.mark.parametrize("state", ["failed", "paused", "superseded"])
def test_only_a_success_exits_with_0(api: UnixApi, run: Run, state: str) -> None:
    row = OVERALL._replace(log_tasks=("gone", "t1"))
    api.answer(STATUS, status("running"), LEADER_LOST, status(state, "why", rows=(row,)))
    api.answer("GET /tasks/t1", task(1, 2))
    api.answer("GET /tasks/t1/logs", Answer(chunks=[b"\x02\0\0\0\0\0\0\x04a\nb\n"]))
    assert run(*DEPLOY, "web") == (1, "web\n", "Error: why\n  | a\n  | b\n")


def test_a_removed_service_fails(api: UnixApi, run: Run) -> None:
    api.answer(STATUS, status("running"), Answer(status=404, body={"message": "not found"}))
    assert run(*DEPLOY, "web") == (1, "web\n", "Error: service web was removed\n")


def test_a_timeout_names_the_last_sync(api: UnixApi, run: Run) -> None:
    api.answer(STATUS, status("running", rows=(OVERALL,), waits_for=("the last sync",)))
    code, _, err = run(*DEPLOY, "--wait-timeout", "1", "web")
    assert (code, err) == (1, "Error: not converged after 1 seconds: waiting for the last sync\n")


def test_a_timeout_says_what_is_missing(api: UnixApi, run: Run) -> None:
    slot = Row("1/1", "pending", error="no suitable node", parent=OVERALL.name)
    api.answer(STATUS, status("running", rows=(OVERALL, slot)))
    code, _, err = run(*DEPLOY, "--wait-timeout", "9", "web")
    assert (code, err) == (
        1,
        "Error: not converged after 9 seconds: 1/1: pending (no suitable node)\n",
    )


def test_a_timeout_does_not_cut_the_verification_short(api: UnixApi, run: Run) -> None:
    verifying = status("running", rows=(OVERALL, Row("verify", "", parent=OVERALL.name)))
    api.answer(STATUS, *[verifying] * 10, CONVERGED)
    assert run(*DEPLOY, "--wait-timeout", "1", "web")[0] == 0


def test_the_next_step_after_canaries_is_printed_also_when_quiet(api: UnixApi, run: Run) -> None:
    api.answer(STATUS, status("succeeded", "Promote them.", rows=(OVERALL,)))
    assert run(*DEPLOY, "--canary", "1", "web") == (0, "web\n", "Promote them.\n")


OLDER: dict[str, tuple[Json, list[Json], int, float, str]] = {
    "completes": (service(2, "completed"), [task(1, 2)], 0, 9, ""),
    "needs no update": (service(2), [task(1, 2)], 0, 14, ""),
    "is paused": (service(2, "paused"), [], 1, 9, "service update paused: m"),
    "is rolled back": (service(3, "rollback_completed"), [task(1, 3)], 1, 9, "service rolled back"),
    "is overtaken": (service(3, "completed"), [task(1, 3)], 1, 9, "superseded by revision 3"),
    "continues after failures": (service(2, "completed", Outcome="failed"), [task(1, 2)], 1, 9, "revision 2 failed"),
    "has canaries": (service(2, "updating", CanariesReady=True), [], 0, 9, "service promote web"),
    "has a lost task": (service(2), [task(1, 2, Err="node w1 is down")], 1, 108.5, "no progress"),
}  # fmt: skip


@pytest.mark.parametrize("case", OLDER)
def test_an_older_manager_is_followed_as_by_docker(
    api: UnixApi, swarm: Timeline, run: Run, monkeypatch: pytest.MonkeyPatch, case: str
) -> None:
    found, tasks, expected, seconds, text = OLDER[case]
    monkeypatch.setattr(docker_wait, "STALLED_SECONDS", 100.0)
    api.answer(STATUS, NO_ENDPOINT)
    swarm.at(0, service(2, "updating"), task(1, 1))
    swarm.at(9, found, *tasks)
    code, _, err = run(*DEPLOY, "--canary", "1", "web")
    assert (code, swarm.clock, text in err) == (expected, [seconds], True)
    assert err.startswith(f"WARNING: {OLDER_MANAGER}\n")


@pytest.mark.parametrize(("command", "expected"), [("rollback", 0), ("update", 1)])
def test_without_revisions_only_a_requested_rollback_is_a_success(
    api: UnixApi, swarm: Timeline, run: Run, command: str, expected: int
) -> None:
    api.answer(UPDATE, {})
    swarm.at(0, service(1, "rollback_completed"), task(1, 1))
    assert run("service", command, "web")[0] == expected


# ----------------------------------------------------------------------------- scaling, and labels


@pytest.mark.parametrize("words", ["scale web=1", "update --replicas 1 --label-add a=b web"])
def test_a_setting_that_is_there_already_writes_nothing(
    api: UnixApi, swarm: Timeline, run: Run, words: str
) -> None:
    paused = service(2, "paused", labels={"a": "b"})
    api.answer("GET /services/web", paused)
    swarm.at(0, paused, task(1, 1))
    assert (run("service", *words.split())[0], posts(api)) == (0, 0)


@pytest.mark.parametrize(
    ("flags", "redeploy"),
    [("--image app:1 --replicas 2", "1"), ("", "1"), ("--constraint-add a==b", None)],
)
def test_only_an_image_or_no_flag_redeploys(
    api: UnixApi, run: Run, flags: str, redeploy: str | None
) -> None:
    assert run("service", "update", "-d", "--no-resolve-image", *flags.split(), "web")[0] == 0
    assert api.sent(UPDATE).query.get("redeploy") == redeploy


def test_other_update_settings_retry_a_failed_revision_and_wait_for_it(
    api: UnixApi, run: Run
) -> None:
    api.answer("GET /services/web", service(2, "paused", Outcome="failed"))
    run("service", "update", "-q", "--update-failure-action", "rollback", "web")
    assert api.sent(STATUS).query["revision"] == "2"


# ---------------------------------------------------------------------------------------- canaries


def test_the_flags_of_rollouts_set_labels(api: UnixApi, run: Run) -> None:
    flags = "--canary 0x2 --promote-after 5m --update-deadline 90s --message fix"
    assert run("service", "update", "-d", *flags.split(), "web")[0] == 0
    assert api.sent(UPDATE).json["Labels"] == {
        "swarmd.update.canary": "2",
        "swarmd.update.promote-after": "5m",
        "swarmd.update.deadline": "90s",
        "swarmd.update.message": "fix",
    }


@pytest.mark.parametrize(
    "words",
    [
        "update --canary=-1 web",
        "update --canary=x web",
        "update --promote-after=soon web",
        "update --update-deadline=5 web",
        "rollback --to=0 web",
        "rebalance",
        "rebalance --all web",
    ],
)
def test_invalid_flags_send_nothing(api: UnixApi, run: Run, words: str) -> None:
    assert (run("service", *words.split())[0], posts(api)) == (2, 0)


def test_inspect_shows_the_revision_and_its_canaries(api: UnixApi, run: Run) -> None:
    api.answer("GET /services/web", service(2, "updating", Canaries=1, CanariesReady=True))
    shown = "Revision:\t2\n Outcome:\tpending\n Canaries:\t1, ready for promotion\n"
    assert shown in run("service", "inspect", "--pretty", "web")[1]


# ------------------------------------------------------------------- races, and interrupted writes


def test_flags_are_applied_again_after_a_concurrent_update(
    api: UnixApi, swarm: Timeline, run: Run
) -> None:
    api.answer(UPDATE, OUT_OF_SEQUENCE, {"SwarmdRevision": 3})
    swarm.at(0, service(2, replicas=7))
    assert run(*DEPLOY, "-d", "web")[0] == 0
    sent = api.sent(UPDATE)
    assert (sent.query["version"], sent.json) == ("20", service(replicas=7, image="app:2")["Spec"])


def test_retries_are_bounded(api: UnixApi, swarm: Timeline, run: Run) -> None:
    api.answer(UPDATE, OUT_OF_SEQUENCE)
    swarm.at(0, service(2))
    code, _, err = run(*DEPLOY, "web")
    assert (code, posts(api), "this command changed nothing" in err) == (1, ATTEMPTS_MAX, True)


def test_a_rollback_does_not_undo_a_release_that_it_has_not_seen(
    api: UnixApi, swarm: Timeline, run: Run
) -> None:
    api.answer(UPDATE, OUT_OF_SEQUENCE)
    swarm.at(0, service(2))
    assert (run("service", "rollback", "web")[0], posts(api)) == (1, 1)


INTERRUPTED: dict[str, tuple[Json, int, int]] = {
    "it was not committed": (service(), 0, 2),
    "it was committed": (service(2, image="app:2"), 0, 1),
    "another release is there": (service(2, image="app:3"), 1, 1),
    "it was committed and rolled back": (service(3, Restores=1), 1, 1),
    "a rollback has the same spec": (service(2, image="app:2", Restores=1), 1, 1),
}


@pytest.mark.parametrize("failure", [LEADER_LOST, Answer(raw=b"")])
@pytest.mark.parametrize("case", INTERRUPTED)
def test_an_interrupted_update_is_sent_again_only_if_nothing_has_changed(
    api: UnixApi, swarm: Timeline, run: Run, failure: Answer, case: str
) -> None:
    found, expected, requests = INTERRUPTED[case]
    api.answer(UPDATE, failure, {"SwarmdRevision": 2})
    swarm.at(0, found)
    swarm.at(1, service(2, "completed"), task(1, 2))
    code, _, err = run(*DEPLOY, "web")
    assert (code, posts(api)) == (expected, requests)
    assert ("may or may not have been applied" in err) is (expected == 1)


def test_an_interrupted_restart_that_was_committed_is_not_repeated(
    api: UnixApi, swarm: Timeline, run: Run
) -> None:
    api.answer("POST /swarmd/services/s1/restart", LEADER_LOST)
    restarted = service(2, "completed")
    restarted["Spec"]["TaskTemplate"]["ForceUpdate"] = 1
    swarm.at(0, restarted, task(1, 2))
    assert (run("service", "restart", "web")[0], posts(api)) == (0, 1)


@pytest.mark.parametrize(
    ("found", "requests"), [(service(), 1), (Answer(status=404, body={"message": "no"}), 2)]
)
def test_an_interrupted_create_looks_for_the_service(
    api: UnixApi, run: Run, found: object, requests: int
) -> None:
    api.answer(CREATE, LEADER_LOST, {"ID": "s1"})
    api.answer("GET /services/web", found)
    assert run(*CREATING[:-1], "-d", "--name", "web", "app:1") == (0, "s1\n", "")
    assert posts(api) == requests


def test_an_interrupted_create_without_a_name_is_not_repeated(api: UnixApi, run: Run) -> None:
    api.answer(CREATE, LEADER_LOST)
    code, _, err = run(*CREATING)
    assert (code, posts(api), "may or may not" in err) == (1, 1, True)


STORED: dict[str, tuple[Json, Json, Json, bool]] = {
    "with defaults": ({"a": [{"b": 1}]}, {"a": [{"b": 1, "c": 2}], "d": 3}, {}, True),
    "without zeros": ({"a": False, "b": [], "c": {}}, {}, {}, True),
    "another value": ({"a": 1}, {"a": 2}, {}, False),
    "a longer list": ({"a": [1]}, {"a": [1, 2]}, {}, False),
    "an empty label is missing": ({"a": ""}, {}, {}, False),
    "a removed label is still there": ({}, {"a": "1"}, {"a": "1"}, False),
}


@pytest.mark.parametrize("case", STORED)
def test_recognises_the_spec_that_was_sent(case: str) -> None:
    sent, stored, before, expected = STORED[case]
    assert is_stored_as(sent, stored, before) is expected


# ------------------------------------------------------------------------------- history, actions


def test_history(api: UnixApi, run: Run) -> None:
    failed = revision(2, "failed", Reason="x" * 80, Current=True)
    api.answer(
        "GET /swarmd/services/web/revisions",
        [revision(1, RunningTasks=3, Author="ci", Commit="c" * 40), failed],
    )
    head, first, second = run("service", "history", "web")[1].splitlines()
    assert (
        " ".join(head.split())
        == "REVISION CREATED IMAGE DIGEST OUTCOME RUNNING AUTHOR COMMIT MESSAGE REASON"
    )
    assert " ".join(first.split()).endswith(
        "ago app:1 111111111111 succeeded 3 ci cccccccccccc build 1"
    )
    assert (second[:3], second[-2:]) == ("2 *", "x…")
    assert run("service", "history", "-q", "web")[1] == "1\n2\n"
    template = "{{if .Current}}{{.Revision}} {{.Digest}} {{.Reason}}{{end}}"
    shown = run("service", "history", "--no-trunc", "--format", template, "web")[1]
    assert shown.split() == ["2", failed["Digest"], "x" * 80]


@pytest.mark.parametrize("words", ["resume", "promote", "restart", "rollback --to 1"])
def test_an_action_waits_for_the_revision_of_its_response(
    api: UnixApi, run: Run, words: str
) -> None:
    endpoint = f"POST /swarmd/services/s1/{words.split(maxsplit=1)[0]}"
    api.answer(endpoint, {"SwarmdRevision": 2, "Warnings": ["careful"]})
    assert run("service", *words.split(), "-q", "web") == (0, "web\n", "WARNING: careful\n")
    assert api.sent(STATUS).query["revision"] == "2"
    assert api.sent(endpoint).query == ({"to": "1"} if "--to" in words else {})


def test_a_restart_that_is_refused_is_not_repeated(api: UnixApi, run: Run) -> None:
    refusal = "the update of service web is paused"
    api.answer("POST /swarmd/services/s1/restart", Answer(status=409, body={"message": refusal}))
    code, out, err = run("service", "restart", "web")
    assert (code, out, refusal in err, posts(api)) == (1, "", True, 1)


@pytest.mark.parametrize(
    "words", ["history", "pause", "resume", "promote", "restart", "rebalance", "rollback --to 1"]
)
def test_a_manager_without_the_endpoint_is_named(api: UnixApi, run: Run, words: str) -> None:
    api.answer("GET /swarmd/services/web/revisions", NO_ENDPOINT)
    api.answer(f"POST /swarmd/services/s1/{words.split(maxsplit=1)[0]}", NO_ENDPOINT)
    code, _, err = run("service", *words.split(), "web")
    assert code == 1
    assert f"`swarmctl service {words.removesuffix(' 1')}` is not supported by this manager" in err


# --------------------------------------------------------------------------------------- rebalance

REBALANCE = "POST /swarmd/services/s1/rebalance"
MOVES = {"Moves": [{"TaskID": "t1", "Slot": 1, "From": "w1", "To": "w2"}], "Reason": "even"}


def test_a_dry_run_of_all_services_only_shows_the_moves(api: UnixApi, run: Run) -> None:
    api.answer("GET /services", [service()])
    api.answer(REBALANCE, MOVES, {"Moves": [], "Reason": "it has a volume"})
    words = ("service", "rebalance", "--all", "--dry-run")
    assert run(*words) == (
        0,
        "web.1: would move from w1 to w2\nweb: nothing else to move: even\n",
        "",
    )
    assert api.sent(REBALANCE).query == {"dry-run": "1"}
    assert run(*words) == (0, "web: nothing to move: it has a volume\n", "")
