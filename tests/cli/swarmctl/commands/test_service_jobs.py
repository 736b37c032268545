"""What the service commands send, wait for and print for jobs, migrations and schedules."""

import json
import time
from collections.abc import Iterator
from typing import Any

import pytest

from cli.swarmctl.follow import OLDER_MANAGER
from common.operation import Row
from common.system.stopwatch import Stopwatch
from tests.cli.swarmctl.conftest import Run
from tests.support.statuses import NO_ENDPOINT, status
from tests.support.unix_api import Answer, UnixApi

Json = dict[str, Any]
CREATE, UPDATE = "POST /services/create", "POST /services/s1/update"
TRIGGER, RUNS = "POST /swarmd/services/s1/trigger", "GET /swarmd/services/s1/runs"
BY_NAME, BY_ID, POLL = "GET /services/work", "GET /services/s1", "GET /services"
STATUS = "GET /swarmd/operations/run/s1"
LEADER_LOST = Answer(status=503, body={"message": "leadership was lost"})
NEW = ("service", "create", "--no-resolve-image", "--name", "work")
NEW_JOB = (*NEW, "--mode", "replicated-job")
NEXT = "2999-01-01T03:00:00Z"
pytestmark = pytest.mark.usefixtures("virtual_time")


def a_run(number: int, outcome: str = "pending", **more: Any) -> Json:
    ended = {} if outcome == "pending" else {"EndedAt": "2026-01-01T00:00:01.25Z"}
    started = {"Revision": 1, "Cause": "deploy", "StartedAt": "2026-01-01T00:00:00Z"}
    return {"Run": number, "Outcome": outcome, **started, **ended, **more}


FAILED = a_run(0, "failed", Reason="task: non-zero exit (3)", ExitCode=3, TaskID="t0")


def job(last: Json | None, completed: int = 0, kind: str = "job", **labels: str) -> Json:
    spec = {
        "Name": "work",
        "Labels": {f"swarmd.{key.replace('_', '.')}": value for key, value in labels.items()},
        "Mode": {"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 4}},
        "TaskTemplate": {"ContainerSpec": {"Image": "app:1"}},
    }
    return {
        "ID": "s1",
        "Version": {"Index": 10},
        "Spec": spec,
        "JobStatus": {"JobIteration": {"Index": 0}},
        "ServiceStatus": {"RunningTasks": 0, "DesiredTasks": 2, "CompletedTasks": completed},
        "SwarmdRollout": {"Revision": 1},
        "SwarmdJob": {"Kind": kind} | ({"LastRun": last} if last else {}),
    }


def scheduled(last: Json | None = None, next_run: str = NEXT) -> Json:
    made = job(last, kind="scheduled", schedule="0 3 * * *")
    made["SwarmdJob"] |= {"NextRunAt": next_run} if next_run else {}
    return made


def migration(last: Json, completed: int = 0) -> Json:
    made = job(last, completed, "migration")
    made["Spec"]["Mode"] = {"Replicated": {"Replicas": 2}}
    del made["JobStatus"]
    return made


def task(name: str, state: str, error: str = "", **more: Any) -> Json:
    found = {"State": state, "Err": error, "Timestamp": "2026-01-01T00:00:00Z"}
    container = {} if state == "pending" else {"ContainerStatus": {"ContainerID": "c1"}}
    return {
        "ID": name,
        "ServiceID": "s1",
        "NodeID": "n1",
        "CreatedAt": name,
        "JobIteration": {},
        "DesiredState": "complete",
        "Spec": {"ContainerSpec": {}},
        "Status": found | container,
        **more,
    }


def count(api: UnixApi, request: str) -> int:
    return sum(f"{one.method} {one.path}" == request for one in api.requests)


@pytest.fixture(autouse=True)
def manager(api: UnixApi, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Run 0 has succeeded and an update starts run 1; task t0 has a log. Times are shown in UTC."""
    api.answer(CREATE, {"ID": "s1", "SwarmdRevision": 1, "SwarmdRun": 0})
    api.answer(UPDATE, {"SwarmdRevision": 1, "SwarmdRun": 1})
    api.answer(BY_NAME, job(a_run(0, "succeeded"), 4))
    api.answer("GET /tasks", [])
    api.answer(STATUS, progress("failed", 0, "it failed"))
    api.answer("GET /swarmd/operations/rollout/s1", status("succeeded"))
    api.answer("GET /tasks/t0", task("t0", "failed"))
    api.answer("GET /tasks/t0/logs", Answer(chunks=[b"\x02\0\0\0\0\0\0\x05boom\n"]))
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "UTC")
        time.tzset()
        yield
    time.tzset()


# ------------------------------------------------------------------------------------------- flags


def replicated_job(concurrent: int, total: int) -> Json:
    return {"ReplicatedJob": {"MaxConcurrent": concurrent, "TotalCompletions": total}}


@pytest.mark.parametrize(
    ("flags", "mode"),
    [
        ("--mode replicated-job", replicated_job(1, 1)),
        ("--mode replicated-job --replicas 5", replicated_job(5, 5)),
        ("--mode replicated-job --max-concurrent 3", replicated_job(3, 3)),
        ("--mode replicated-job --replicas 5 --max-concurrent 2", replicated_job(2, 5)),
        ("--mode replicated-job --replicas 0", replicated_job(1, 0)),
        ("--schedule @daily", replicated_job(1, 1)),
        ("--schedule @daily --mode global-job", {"GlobalJob": {}}),
    ],
)
def test_the_mode_of_a_new_job(api: UnixApi, run: Run, flags: str, mode: Json) -> None:
    assert run(*NEW, "-d", *flags.split(), "app:1") == (0, "s1\n", "")
    assert api.sent(CREATE).json["Mode"] == mode


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--mode global-job --replicas 2", "replicas can only be used with replicated or"),
        ("--max-concurrent 2", "max-concurrent can only be used with replicated-job mode"),
        ("--mode global-job --update-delay 1s", "configuration is not supported for jobs"),
        ("--schedule @daily --rollback-order stop-first", "is not supported for jobs"),
        ("--mode global-job --timeout soon", "--timeout"),
    ],
)
def test_wrong_flags_send_nothing(api: UnixApi, run: Run, flags: str, message: str) -> None:
    code, _, err = run(*NEW, *flags.split(), "app:1")
    assert (code, message in err, count(api, CREATE)) == (2, True, 0)


@pytest.mark.parametrize(
    ("words", "key", "value"),
    [
        ("scale -d work=9", "Mode", replicated_job(2, 9)),
        ("scale -d work=4", "Mode", replicated_job(2, 4)),
        ("update -d --replicas 9 --max-concurrent 3 work", "Mode", replicated_job(3, 9)),
        ("update -d --schedule-suspend work", "Labels", {"swarmd.schedule.suspend": "true"}),
        ("update -d --schedule-suspend=false work", "Labels", {"swarmd.schedule.suspend": "false"}),
    ],
)
def test_updates_of_a_job(api: UnixApi, run: Run, words: str, key: str, value: Json) -> None:
    assert run("service", *words.split())[0] == 0
    assert api.sent(UPDATE).json[key] == value


# ----------------------------------------------------------------------------------------- waiting


def progress(state: str, done: int, reason: str = "", **more: Any) -> Json:
    row = Row("job progress", f"{done} out of 4 complete", log_tasks=("t0",) * bool(reason))
    return status(state, reason, rows=(row,), **more)


def test_create_waits_for_its_run_across_a_leader_change(api: UnixApi, run: Run) -> None:
    running = progress("running", 1)
    api.answer(STATUS, running, LEADER_LOST, running, progress("succeeded", 4))
    shown = "job progress: 1 out of 4 complete\njob progress: 4 out of 4 complete\n"
    assert run(*NEW_JOB, "app:1") == (0, f"s1\n{shown}job complete\n", "")


@pytest.mark.parametrize(
    "words", ["update -q work", "scale -q work=4", "rollback -q work", "restart -q work"]
)
def test_a_command_fails_with_the_run_that_it_started(api: UnixApi, run: Run, words: str) -> None:
    api.answer("POST /swarmd/services/s1/restart", {"SwarmdRevision": 2, "SwarmdRun": 1})
    code, _, err = run("service", *words.split())
    assert (code, api.sent(STATUS).query["run"]) == (1, "1")
    assert err.endswith(": it failed\n  | boom\n")


@pytest.mark.parametrize(
    ("stored", "code", "message"),
    [
        (a_run(1, "succeeded"), 0, ""),
        (
            FAILED | {"Run": 1},
            1,
            "Error: run 1 of work failed: task: non-zero exit (3)\n  | boom\n",
        ),
        (a_run(1, "superseded"), 1, "Error: run 1 of work was superseded before it completed\n"),
        (a_run(2, "succeeded"), 1, "Error: the outcome of run 1 of work is no longer stored\n"),
    ],
)
def test_with_an_older_manager_the_stored_outcome_decides(
    api: UnixApi, run: Run, stored: Json, code: int, message: str
) -> None:
    api.answer(STATUS, NO_ENDPOINT)
    api.answer(RUNS, [a_run(1)], [stored, a_run(3, "succeeded")])
    expected = (code, "work\n", f"WARNING: {OLDER_MANAGER}\n{message}")
    assert run("service", "update", "-q", "work") == expected


def test_ctrl_c_leaves_the_run(api: UnixApi, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    api.answer(STATUS, progress("running", 1))
    monkeypatch.setattr(Stopwatch, "sleep", interrupt)
    code, _, err = run("service", "update", "work")
    assert (code, "Operation continuing in background." in err) == (130, True)


def test_a_timeout_leaves_the_run(api: UnixApi, run: Run) -> None:
    api.answer(STATUS, progress("running", 0))
    code, _, err = run(*NEW_JOB, "-q", "--wait-timeout", "20s", "app:1")
    assert code == 1
    assert err.startswith("Error: not complete after 20 seconds: 0 out of 4 complete; run 0")


def test_an_interrupted_update_does_not_run_the_job_twice(api: UnixApi, run: Run) -> None:
    api.answer(UPDATE, LEADER_LOST)
    api.answer(BY_ID, job(FAILED | {"Run": 1}))
    code, _, _ = run("service", "update", "-q", "work")
    assert (code, api.sent(STATUS).query["run"], count(api, UPDATE)) == (1, "1", 1)


def test_an_interrupted_create_waits_for_the_first_run(api: UnixApi, run: Run) -> None:
    api.answer(CREATE, LEADER_LOST)
    api.answer(BY_NAME, job(FAILED))
    code, _, _ = run(*NEW_JOB, "-q", "--replicas", "4", "--max-concurrent", "2", "app:1")
    assert (code, api.sent(STATUS).query["run"], count(api, CREATE)) == (1, "0", 1)


def test_a_new_schedule_prints_its_next_run(api: UnixApi, run: Run) -> None:
    api.answer(CREATE, {"ID": "s1", "SwarmdRevision": 1})
    api.answer(BY_ID, scheduled())
    code, out, _ = run(*NEW, "--schedule", "0 3 * * *", "app:1")
    assert code == 0
    assert out.startswith("s1\nNext run: 2999-01-01 03:00:00 +0000 UTC (in ")


def test_a_label_change_of_a_failed_migration_warns(api: UnixApi, run: Run) -> None:
    api.answer(UPDATE, {"SwarmdRevision": 1})
    api.answer(BY_NAME, migration(FAILED))
    api.answer(BY_ID, migration(FAILED))
    assert run("service", "update", "--label-add", "a=b", "work") == (
        0,
        "work\nNo new run of work was started.\n",
        "WARNING: run 0 of work failed: task: non-zero exit (3)\n",
    )


# ---------------------------------------------------------------------------------- trigger and runs


@pytest.mark.parametrize(("last", "after"), [(None, "-1"), (a_run(4, "succeeded"), "4")])
def test_trigger_repeats_the_same_request_after_a_leader_change(
    api: UnixApi, run: Run, last: Json | None, after: str
) -> None:
    api.answer(BY_NAME, scheduled(last))
    api.answer(TRIGGER, LEADER_LOST, {"SwarmdRun": 5})
    assert run("service", "trigger", "--detach", "work") == (0, "work\n", "")
    assert [one.query for one in api.requests if one.method == "POST"] == [{"after": after}] * 2


def test_trigger_fails_with_its_run(api: UnixApi, run: Run) -> None:
    api.answer(TRIGGER, {"SwarmdRun": 0})
    code, _, err = run("service", "trigger", "work")
    assert (code, err) == (1, "Error: it failed\n  | boom\n")


@pytest.mark.parametrize(("command", "endpoint"), [("trigger", TRIGGER), ("runs", RUNS)])
def test_an_older_manager_is_named(api: UnixApi, run: Run, command: str, endpoint: str) -> None:
    api.answer(endpoint, NO_ENDPOINT)
    code, _, err = run("service", command, "work")
    assert (code, f"`swarmctl service {command}` is not supported" in err) == (1, True)


def test_runs(api: UnixApi, run: Run) -> None:
    api.answer(BY_NAME, scheduled(next_run=""))
    api.answer(RUNS, [FAILED, a_run(1, "succeeded", Cause="trigger", ExitCode=0)])
    template = "{{.Run}} {{.Cause}} {{.Duration}} {{.Outcome}} {{.ExitCode}} {{.Reason}}"
    assert run("service", "runs", "--format", template, "work")[1].splitlines() == [
        "0 deploy 1.25s failed 3 task: non-zero exit (3)",
        "1 trigger 1.25s succeeded 0 ",
    ]
    assert run("service", "runs", "-q", "work")[1] == "0\n1\n"
    assert run("service", "runs", "work")[1].endswith(
        "Next run: none (the schedule is suspended)\n"
    )
    first = json.loads(run("service", "runs", "--format", "json", "work")[1].splitlines()[0])
    assert (first["EndedAt"], first["TaskID"]) == ("2026-01-01 00:00:01 +0000 UTC", "t0")


# ------------------------------------------------------------------------------------ lists and logs


@pytest.mark.parametrize(
    ("service", "replicas", "note"),
    [
        (job(a_run(0), 3), "0/2 (3/4 completed)", "  "),
        (job(FAILED) | {"UpdateStatus": {"State": "paused"}}, "0/2 (0/4 completed)", " (last run failed)  "),
        (scheduled(), "0/2 (0/4 completed)", " (next run in "),
        (scheduled(FAILED, ""), "0/2 (0/4 completed)", " (last run failed, suspended)  "),
        (migration(a_run(0, "succeeded"), 2), "0/2", " (2/2 completed)  "),
    ],
)  # fmt: skip
def test_ls(api: UnixApi, run: Run, service: Json, replicas: str, note: str) -> None:
    api.answer(POLL, [service])
    assert run("service", "ls", "--format", "{{.Replicas}}")[1] == f"{replicas}\n"
    assert replicas + note in run("service", "ls")[1]


@pytest.mark.parametrize(("mode", "slot"), [(replicated_job(1, 1), "0"), ({"GlobalJob": {}}, "n1")])
def test_ps_names_a_task_without_a_slot(api: UnixApi, run: Run, mode: Json, slot: str) -> None:
    api.answer(BY_ID, {"Spec": {"Name": "work", "Mode": mode}})
    api.answer("GET /tasks", [task("t0", "complete")])
    out = run("service", "ps", "--format", "{{.Name}} {{.DesiredState}}", "work")[1]
    assert out == f"work.{slot} Complete\n"


def test_inspect_pretty(api: UnixApi, run: Run) -> None:
    api.answer(BY_NAME, scheduled(FAILED))
    out = run("service", "inspect", "--pretty", "work")[1]
    for part in (
        "Service Mode:\tReplicated Job\n Completions:\t4\n Max Concurrent: 2\n",
        "Schedule:\t0 3 * * *\n Time zone:\tUTC\n Overlap:\tforbid\n Next run:\t2999-01-01 03:00:00",
        "Last run:\t0 (deploy)\n",
        " Duration:\t1.25s\n Outcome:\tfailed\n Exit code:\t3\n Reason:\ttask: non-zero exit (3)\n",
    ):
        assert part in out


@pytest.mark.parametrize(("given", "sent"), [("last", "7"), ("0", "0")])
def test_logs_of_one_run(api: UnixApi, run: Run, given: str, sent: str) -> None:
    api.answer(BY_NAME, job(a_run(7)))
    api.answer("GET /services/s1/logs", Answer(chunks=[]))
    assert run("service", "logs", "--run", given, "work")[0] == 0
    assert api.sent("GET /services/s1/logs").query["run"] == sent


@pytest.mark.parametrize(
    ("service", "given", "code", "message"),
    [
        (job(FAILED), "-1", 2, "use a number or 'last'"),
        (scheduled(), "last", 1, "work has not run yet"),
        (job(None) | {"SwarmdJob": None}, "0", 1, "only be used with a job or a migration"),
    ],
)
def test_logs_of_no_run(
    api: UnixApi, run: Run, *, service: Json, given: str, code: int, message: str
) -> None:
    api.answer(BY_NAME, service)
    ended, _, err = run("service", "logs", f"--run={given}", "work")
    assert (ended, message in err) == (code, True)
