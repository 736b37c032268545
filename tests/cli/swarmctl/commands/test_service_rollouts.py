"""What the commands that change a service send, what they wait for, and how they exit."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import pytest

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.service_writes import ATTEMPTS_MAX, is_stored_as
from tests.cli.swarmctl.conftest import Run
from tests.support.unix_api import Answer, UnixApi

Json = dict[str, Any]
UPDATE, CREATE = "POST /services/s1/update", "POST /services/create"
HISTORY = "GET /swarmd/services/s1/revisions"
OUT_OF_SEQUENCE = Answer(
    status=500, body={"message": "rpc error: code = Unknown desc = update out of sequence"}
)
LEADER_LOST = Answer(status=503, body={"message": "leadership was lost"})
NO_ROUTE = Answer(status=404, body={"message": "page not found"})
DEADLINE = {"swarmd.update.deadline": "1m"}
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
    return timeline


def log(api: UnixApi, of: Json, text: bytes) -> None:
    frame = b"\x02\0\0\0" + len(text).to_bytes(4, "big") + text
    api.answer(f"GET /tasks/{of['ID']}/logs", Answer(chunks=[frame]))


def posts(api: UnixApi) -> int:
    return sum(request.method == "POST" for request in api.requests)


# ----------------------------------------------------------------------------------------- waiting


def test_an_update_waits_as_long_as_the_managers_roll_it_out(swarm: Timeline, run: Run) -> None:
    swarm.at(0, service(2, "updating", labels=DEADLINE), task(1, 1))
    swarm.at(200, service(2, "completed"), task(1, 1, "shutdown"), task(1, 2))
    assert (run(*DEPLOY, "web"), swarm.clock) == ((0, "web\n", ""), [200])


def test_an_overtaken_update_fails(api: UnixApi, swarm: Timeline, run: Run) -> None:
    swarm.at(0, service(3, "completed"), task(1, 3))
    api.answer(HISTORY, [revision(2, "superseded"), revision(3)])
    reason = "revision 2 was superseded by revision 3 (build 3) before it converged"
    assert run(*DEPLOY, "web") == (1, "web\n", f"Error: {reason}\n")


def test_a_rollback_is_awaited_and_shows_the_failed_revisions_log(
    api: UnixApi, swarm: Timeline, run: Run
) -> None:
    old, failed = task(1, 1, "failed", 7), task(1, 2, "failed")
    swarm.at(0, service(3, "rollback_started", Restores=1), old, failed)
    swarm.at(9, service(3, "rollback_completed", Restores=1), old, failed, task(1, 3))
    api.answer(HISTORY, [revision(2, "failed", Reason="exit 3"), revision(3, Restores=1)])
    log(api, old, b"of another revision\n")
    log(api, failed, b"starting\nno database\n")
    code, _, err = run(*DEPLOY, "web")
    assert (code, swarm.clock) == (1, [9])
    assert err.splitlines() == [
        "Error: service rolled back: from revision 2 to revision 1: exit 3",
        "  | starting",
        "  | no database",
    ]


def test_a_failure_is_reported_without_history_and_log(swarm: Timeline, run: Run) -> None:
    swarm.at(0, service(3, "updating"), task(1, 2, "failed"))
    code, _, err = run(*DEPLOY, "web")
    assert code == 1
    assert err.startswith("Error: revision 2 was superseded by revision 3 (its history is not")


def test_a_removed_service_fails(swarm: Timeline, run: Run) -> None:
    swarm.at(0, service(2, "updating"))
    swarm.at(1, None)
    assert run(*DEPLOY, "web") == (1, "web\n", "Error: service web was removed\n")


def test_a_task_that_the_update_skipped_fails_it(api: UnixApi, swarm: Timeline, run: Run) -> None:
    found = service(2, "completed")
    found["Spec"]["Mode"] = {"Global": {}}
    swarm.at(0, found, task(0, 2), task(0, 1) | {"NodeID": "n2"})
    ready = {"Status": {"State": "ready"}, "Spec": {"Availability": "active"}}
    api.answer(
        "GET /nodes",
        [{"ID": "n1"} | ready, {"ID": "n2", "Description": {"Hostname": "w2"}} | ready],
    )
    code, _, err = run(*DEPLOY, "web")
    assert (code, "skipped 1 task of an earlier revision on node w2" in err) == (1, True)


def test_failures_from_before_the_write_do_not_count(swarm: Timeline, run: Run) -> None:
    failures = [task(1, 2, "failed", created) for created in (1, 2, 3)]
    swarm.at(0, service(2), *failures, task(1, 2, "preparing"))
    swarm.at(9, service(2), *failures, task(1, 2))
    assert run(*DEPLOY, "web")[0] == 0


def test_a_create_takes_five_seconds_whatever_the_outcome(swarm: Timeline, run: Run) -> None:
    swarm.at(0, service(), task(1, 1))
    assert run("service", "create", "--no-resolve-image", "app:1")[0] == 0
    assert swarm.clock == [5]


# ------------------------------------------------------------------------------- progress deadline

CREATING = ("service", "create", "-q", "--no-resolve-image", "app:1")


def test_a_create_without_progress_fails_at_the_deadline(swarm: Timeline, run: Run) -> None:
    swarm.at(0, service(labels=DEADLINE), task(1, 1, "pending", Err="no suitable node"))
    reason = "no progress for 1m0s (--update-deadline): 1/1: pending (no suitable node)"
    assert (run(*CREATING), swarm.clock) == ((1, "s1\n", f"Error: {reason}\n"), [60])


def test_a_wait_timeout_replaces_the_deadline(swarm: Timeline, run: Run) -> None:
    swarm.at(0, service(2, "completed", labels=DEADLINE), task(1, 2, "pending"))
    code, _, err = run(*DEPLOY, "--wait-timeout", "100", "web")
    assert (code, err) == (1, "Error: not converged after 100 seconds: 1/1: pending\n")


def test_an_advancing_pull_is_progress(swarm: Timeline, run: Run) -> None:
    for seconds in (0, 50, 100):
        pulling = task(1, 1, "preparing", Message=f"pulling: {seconds}MB")
        swarm.at(seconds, service(labels=DEADLINE), pulling)
    assert (run(*CREATING)[0], swarm.clock) == (1, [160])


def test_tasks_that_keep_exiting_are_no_progress(swarm: Timeline, run: Run) -> None:
    for seconds in range(100):
        again = task(1, 1, "complete" if seconds % 2 else "running", seconds)
        swarm.at(seconds, service(labels=DEADLINE), again)
    assert (run(*CREATING)[0], swarm.clock) == (1, [61])


@pytest.mark.parametrize("is_from_image", [False, True])
def test_a_health_start_period_extends_the_deadline(
    api: UnixApi, swarm: Timeline, run: Run, *, is_from_image: bool
) -> None:
    starting, config = task(1, 1, "starting"), {"Healthcheck": {"StartPeriod": 90 * 10**9}}
    if is_from_image:
        api.answer("GET /containers/c1/json", {"Config": config})
    else:
        starting["Spec"]["ContainerSpec"] = config
    swarm.at(0, service(labels=DEADLINE), starting)
    assert (run(*CREATING)[0], swarm.clock) == (1, [150])


def test_a_moving_volume_is_progress(api: UnixApi, swarm: Timeline, run: Run) -> None:
    swarm.at(0, service(labels=DEADLINE), task(1, 1, "pending"))
    copies = ([{"State": state, "Services": ["web"]}] for state in ("moving", "current"))
    api.answer("GET /swarmd/volumes", *({"Volumes": one} for one in copies))
    assert (run(*CREATING)[0], swarm.clock) == (1, [120])


# ----------------------------------------------------------------------------- scaling, and labels

UNFINISHED: dict[str, tuple[str, Json]] = {
    "is paused (exit 3)": ("paused", {"Outcome": "failed", "Reason": "exit 3"}),
    "awaits promotion": ("updating", {"Canaries": 1, "CanariesReady": True}),
    "is in progress": ("updating", {}),
}


@pytest.mark.parametrize("warning", UNFINISHED)
@pytest.mark.parametrize("words", ["scale -q web=2", "update -q --replicas 2 --label-add a=b web"])
def test_scaling_during_a_rollout_counts_replicas_of_any_revision(
    api: UnixApi, swarm: Timeline, run: Run, warning: str, words: str
) -> None:
    state, rollout = UNFINISHED[warning]
    api.answer("GET /services/web", service(2, state, **rollout))
    scaled = service(2, state, replicas=2, **rollout)
    swarm.at(0, scaled, task(1, 2), task(2, 1, "starting"))
    swarm.at(9, scaled, task(1, 2), task(2, 1))
    code, _, err = run("service", *words.split())
    assert (code, swarm.clock[0] >= 9) == (0, True)
    assert err.startswith(f"WARNING: service web: the update to revision 2 {warning};")
    assert "redeploy" not in api.sent(UPDATE).query


def test_scaling_beside_canaries_has_a_deadline(swarm: Timeline, run: Run) -> None:
    found = service(2, "updating", replicas=2, labels=DEADLINE, Canaries=1, CanariesReady=True)
    swarm.at(0, found, task(1, 1), task(1, 2), task(2, 1, "pending", Err="no room"))
    code, _, err = run("service", "scale", "-q", "web=2")
    assert (code, "2/2: pending (no room); the update to revision 2 awaits" in err) == (1, True)


def test_a_new_replica_of_the_last_good_revision_that_crashes_fails_the_scaling(
    api: UnixApi, swarm: Timeline, run: Run
) -> None:
    failures = [task(2, 1, "failed", created, Err="exit 3") for created in (6, 7, 8)]
    swarm.at(0, service(2, "paused", replicas=2), task(1, 1), *failures)
    log(api, failures[-1], b"no database\n")
    code, _, err = run("service", "scale", "-q", "web=2")
    assert code == 1
    assert err == "web: exit 3 (3 attempts); the update to revision 2 is paused\n  | no database\n"


@pytest.mark.parametrize("words", ["scale web=1", "update --replicas 1 --label-add a=b web"])
def test_a_setting_that_is_there_already_writes_nothing(
    api: UnixApi, swarm: Timeline, run: Run, words: str
) -> None:
    paused = service(2, "paused", labels={"a": "b"})
    api.answer("GET /services/web", paused)
    swarm.at(0, paused, task(1, 1))
    assert (run("service", *words.split())[0], posts(api)) == (0, 0)


def test_scaling_fails_if_another_client_scales(swarm: Timeline, run: Run) -> None:
    swarm.at(0, service(replicas=3), task(1, 1))
    swarm.at(1, service(replicas=1), task(1, 1))
    code, _, err = run("service", "scale", "-q", "web=3")
    assert (code, err) == (1, "web: another client changed the number of replicas from 3 to 1\n")


@pytest.mark.parametrize(
    ("flags", "redeploy"),
    [("--image app:1 --replicas 2", "1"), ("", "1"), ("--constraint-add a==b", None)],
)
def test_only_an_image_or_no_flag_redeploys(
    api: UnixApi, run: Run, flags: str, redeploy: str | None
) -> None:
    assert run("service", "update", "-d", "--no-resolve-image", *flags.split(), "web")[0] == 0
    assert api.sent(UPDATE).query.get("redeploy") == redeploy


def test_other_update_settings_retry_a_failed_revision_and_are_judged_by_it(
    api: UnixApi, swarm: Timeline, run: Run
) -> None:
    api.answer("GET /services/web", service(2, "paused", Outcome="failed"))
    api.answer(HISTORY, [revision(2, "failed"), revision(3, Restores=1)])
    swarm.at(0, service(2, "updating"), task(1, 1))
    swarm.at(9, service(3, "rollback_completed", Restores=1), task(1, 3))
    code, _, err = run("service", "update", "-q", "--update-failure-action", "rollback", "web")
    assert (code, err) == (1, "Error: service rolled back: from revision 2 to revision 1\n")


def test_the_same_image_on_a_paused_service_is_judged_by_its_revision(
    api: UnixApi, swarm: Timeline, run: Run
) -> None:
    api.answer("GET /services/web", service(2, "paused", image="app:2"))
    swarm.at(0, service(2, "paused", image="app:2"), task(1, 1))
    assert run(*DEPLOY, "web") == (1, "web\n", "Error: service update paused: m\n")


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


def canaries(swarm: Timeline, labels: Mapping[str, str] | None = None) -> None:
    """They are ready after 10 seconds; the update completes after 300."""
    for seconds, is_ready in ((0, False), (10, True)):
        found = service(2, "updating", labels=labels, Canaries=1, CanariesReady=is_ready)
        swarm.at(seconds, found, task(1, 1), task(1, 2))
    swarm.at(300, service(2, "completed"), task(1, 2))


def test_a_command_that_asks_for_canaries_ends_when_they_are_ready(
    swarm: Timeline, run: Run
) -> None:
    canaries(swarm)
    code, _, err = run(*DEPLOY, "--canary", "1", "web")
    assert (code, swarm.clock) == (0, [10])
    assert "Run `swarmctl service promote web`" in err


def test_stored_canaries_are_awaited_until_they_are_promoted(swarm: Timeline, run: Run) -> None:
    canaries(swarm, DEADLINE)
    note = "The canaries of revision 2 are healthy. Waiting for `swarmctl service promote web`.\n"
    assert (run(*DEPLOY, "web"), swarm.clock) == ((0, "web\n", note), [300])


def test_an_automatic_promotion_is_awaited(swarm: Timeline, run: Run) -> None:
    canaries(swarm, {"swarmd.update.promote-after": "2m"})
    code, _, err = run(*DEPLOY, "--canary", "1", "web")
    assert (code, swarm.clock, "their promotion after 2m" in err) == (0, [300], True)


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
    api: UnixApi, swarm: Timeline, run: Run, words: str
) -> None:
    route = f"POST /swarmd/services/s1/{words.split(maxsplit=1)[0]}"
    api.answer(route, {"SwarmdRevision": 2, "Warnings": ["careful"]})
    swarm.at(0, service(2, "updating"), task(1, 1))
    swarm.at(9, service(2, "completed"), task(1, 2))
    assert run("service", *words.split(), "-q", "web") == (0, "web\n", "WARNING: careful\n")
    assert swarm.clock == [9]
    assert api.sent(route).query == ({"to": "1"} if "--to" in words else {})


def test_a_restart_that_is_refused_is_not_repeated(api: UnixApi, run: Run) -> None:
    refusal = "the update of service web is paused"
    api.answer("POST /swarmd/services/s1/restart", Answer(status=409, body={"message": refusal}))
    code, out, err = run("service", "restart", "web")
    assert (code, out, refusal in err, posts(api)) == (1, "", True, 1)


def test_pause_waits_for_the_replica_that_was_being_replaced(
    api: UnixApi, swarm: Timeline, run: Run
) -> None:
    api.answer("POST /swarmd/services/s1/pause", {"SwarmdRevision": 2})
    swarm.at(0, service(2, "paused", replicas=2), task(1, 2, "starting"), task(2, 1))
    swarm.at(9, service(2, "paused", replicas=2), task(1, 2), task(2, 1))
    assert (run("service", "pause", "web")[0], swarm.clock) == (0, [14])


@pytest.mark.parametrize(
    "words", ["history", "pause", "resume", "promote", "restart", "rebalance", "rollback --to 1"]
)
def test_a_manager_without_the_route_is_named(api: UnixApi, run: Run, words: str) -> None:
    api.answer("GET /swarmd/services/web/revisions", NO_ROUTE)
    api.answer(f"POST /swarmd/services/s1/{words.split(maxsplit=1)[0]}", NO_ROUTE)
    code, _, err = run("service", *words.split(), "web")
    assert code == 1
    assert f"`swarmctl service {words.removesuffix(' 1')}` is not supported by this manager" in err


# --------------------------------------------------------------------------------------- rebalance

REBALANCE = "POST /swarmd/services/s1/rebalance"
OLD = task(1, 1)
MARKED, STOPPED = OLD | {"SwarmdMoveTo": "n2"}, OLD | {"DesiredState": "shutdown"}
MOVES = {"Moves": [{"TaskID": OLD["ID"], "Slot": 1, "From": "w1", "To": "w2"}], "Reason": "even"}
ENDS: dict[str, list[Json]] = {
    "": [STOPPED, task(1, 1, created=7) | {"NodeID": "n2"}],
    "web.1 did not move: exit 3": [OLD, task(1, 1, "failed", 7, Err="exit 3")],
    "web.1 did not move: the move was cancelled": [OLD, task(1, 1, "failed", 1, Err="long ago")],
    "web.1 did not move: its replacement runs on w1 again": [STOPPED, task(1, 1, created=7)],
    "web.1 did not move: the replica was removed": [],
    "no progress for 1m0s (--update-deadline): 1/1: pending": [STOPPED, task(1, 1, "pending", 7)],
}


@pytest.mark.parametrize("failure", ENDS)
def test_rebalance_waits_for_its_moves(
    api: UnixApi, swarm: Timeline, run: Run, failure: str
) -> None:
    api.answer(REBALANCE, MOVES)
    swarm.at(0, service(labels=DEADLINE), MARKED)
    swarm.at(9, service(labels=DEADLINE), *ENDS[failure])
    moving = "web.1: moving from w1 to w2\nweb: nothing else to move: even\n"
    expected = (1, moving, f"web: {failure}\n") if failure else (0, moving + "web.1: moved\n", "")
    assert run("service", "rebalance", "web") == expected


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
