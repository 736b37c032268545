"""Jobs, migrations and schedules in the API, and in the releases of a stack."""

import json
import random
from dataclasses import replace

import pytest

from common.features import JOBS, ROLLOUTS
from common.ids import id_source
from common.labels import table
from common.model.stack import STACK_LABEL
from common.model.task import ContainerStatus, TaskState, TaskStatus
from common.services.depends_on import LABEL as DEPENDS_ON
from manager.api.jobs import QUERIES_MAX
from manager.orchestrator.service_loop import ServiceLoop
from manager.services.stacks.loop import ReleaseLoop
from manager.store.changes import ObserveTask, Update
from tests.support.api_swarm import service_body

JOB = {"ReplicatedJob": {}}
MIGRATION = {table.MIGRATION.name: "true"}
NIGHTLY = {table.SCHEDULE.name: "0 3 * * *"}
PASSES_MAX = 20


async def enable(swarm, *features):
    await swarm.store.propose(
        [Update(object=replace(swarm.store.state.cluster(), features=features))]
    )


@pytest.fixture
async def swarm(swarm):
    """With the feature enabled."""
    await enable(swarm, ROLLOUTS, JOBS)
    return swarm


async def settle(swarm):
    """Applies the decisions about services and releases until there are none."""
    state = swarm.store.state
    for _ in range(PASSES_MAX):
        index = state.index
        for loop in (ServiceLoop(), ReleaseLoop()):
            for key in loop.keys(state):
                new_id = id_source(random.Random(state.index))
                if changes := loop.reconcile(state, key, swarm.clock.now(), new_id).changes:
                    await swarm.store.propose(changes)
        if state.index == index:
            return
    raise AssertionError("the loops do not settle")


async def finish(swarm, name, exit_code=0):
    """Lets the service's tasks that are to run exit."""
    await settle(swarm)
    status = TaskStatus(
        state=TaskState.FAILED if exit_code else TaskState.COMPLETE,
        timestamp=swarm.clock.now(),
        err=f"task: non-zero exit ({exit_code})" if exit_code else "",
        container_status=ContainerStatus(exit_code=exit_code),
    )
    node_id = next(iter(swarm.store.state.nodes))
    for task in list(swarm.store.state.tasks_of_service(swarm.service(name).id)):
        if task.desired_state is TaskState.RUNNING:
            assigned = replace(task, node_id=node_id, status=TaskStatus(state=TaskState.ASSIGNED))
            await swarm.store.propose([Update(object=assigned)])
            await swarm.store.propose(
                [ObserveTask(task_id=task.id, node_id=node_id, status=status)]
            )
    await settle(swarm)


async def update(swarm, body, query="", **more):
    path = f"/services/{body['Name']}/update?version={swarm.service(body['Name']).version}{query}"
    return await swarm.call("POST", path, json=body, **more)


async def runs(swarm, name):
    return [
        (one["Run"], one["Outcome"]) for one in await swarm.get(f"/swarmd/services/{name}/runs")
    ]


async def deploy(swarm, body, query=""):
    """Submits a release of the stack shop with one service, and returns its path."""
    body = {**body, "Labels": {**body.get("Labels", {}), STACK_LABEL: "shop"}}
    release_id = f"{swarm.store.state.index:016}"
    headers = {"X-Swarmd-Release": release_id}
    assert (await swarm.call("POST", f"/swarmd/stacks/shop/deploy?id={release_id}{query}"))[
        0
    ] == 201
    if swarm.store.state.service_named(body["Name"]):
        answer = await update(swarm, body, "&redeploy=1", headers=headers)
    else:
        answer = await swarm.call("POST", "/services/create", json=body, headers=headers)
    assert answer[0] < 300, answer
    assert (await swarm.call("POST", f"/swarmd/releases/{release_id}/submit"))[0] < 300
    return f"/swarmd/releases/{release_id}"


@pytest.mark.parametrize(
    ("more", "what"),
    [
        ({"Mode": JOB}, "a job"),
        ({"Mode": {"GlobalJob": {}}}, "a job"),
        ({"Labels": MIGRATION}, "the label swarmd.migration"),
    ],
)
async def test_jobs_are_refused_before_every_manager_is_upgraded(swarm, more, what):
    await enable(swarm, ROLLOUTS)
    await swarm.create()
    created = await swarm.call("POST", "/services/create", json=service_body("job", **more))
    for status, message in (created, await update(swarm, service_body(**more))):
        assert (status, f"{what} needs the feature jobs" in message) == (409, True)
    assert [one.job_status for one in swarm.store.state.services.values()] == [None]


@pytest.mark.parametrize(
    ("sent", "concurrent", "total"),
    [
        ({}, 1, 1),
        ({"MaxConcurrent": 3}, 3, 3),
        ({"TotalCompletions": 5}, 1, 5),
        ({"MaxConcurrent": 2, "TotalCompletions": 5}, 2, 5),
    ],
)
async def test_a_replicated_job_has_the_defaults_of_docker(swarm, sent, concurrent, total):
    await swarm.create(Mode={"ReplicatedJob": sent})
    assert (await swarm.get("/services/web"))["Spec"]["Mode"] == {
        "ReplicatedJob": {"MaxConcurrent": concurrent, "TotalCompletions": total}
    }


@pytest.mark.parametrize("mode", [JOB, {"GlobalJob": {}}])
async def test_every_update_of_a_job_starts_an_iteration(swarm, mode):
    body = service_body(Mode=mode)
    assert (await swarm.call("POST", "/services/create", json=body))[1]["SwarmdRun"] == 0
    assert (await update(swarm, body))[1]["SwarmdRun"] == 1
    shown = await swarm.get("/services/web")
    assert shown["JobStatus"]["JobIteration"] == {"Index": 1}
    assert shown["JobStatus"]["LastExecution"] == shown["SwarmdJob"]["LastRun"]["StartedAt"]
    assert (shown["SwarmdJob"]["Kind"], "UpdateStatus" in shown) == ("job", False)
    assert await runs(swarm, "web") == [(0, "superseded"), (1, "pending")]


async def test_tasks_of_a_job_are_to_complete_and_count_from_zero(swarm):
    await swarm.create(Mode={"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 3}})
    await finish(swarm, "web")
    tasks = await swarm.get("/tasks", filters=json.dumps({"desired-state": ["complete"]}))
    assert sorted((one.get("Slot", 0), one["Status"]["State"]) for one in tasks) == [
        (0, "complete"),
        (1, "complete"),
        (2, "new"),
    ]
    assert {(one["DesiredState"], one["JobIteration"]["Index"]) for one in tasks} == {
        ("complete", 0)
    }
    (listed,) = await swarm.get("/services", status="true")
    assert listed["ServiceStatus"] == {"RunningTasks": 0, "DesiredTasks": 2, "CompletedTasks": 2}


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ({"UpdateConfig": {"Parallelism": 1}}, "Jobs may not have an update config"),
        ({"Mode": {"ReplicatedJob": {"TotalCompletions": 2**40}}}, "Total completions must be"),
        (
            {"Mode": {"ReplicatedJob": {"MaxConcurrent": 2**40, "TotalCompletions": 1}}},
            "Maximum concurrent must be",
        ),
        ({"Mode": {"ReplicatedJob": {"MaxConcurrent": "many"}}}, "MaxConcurrent"),
        ({"Labels": {table.CANARY.name: "1"}}, "does not apply to jobs"),
        ({"Labels": {table.JOB_TIMEOUT.name: "soon"}}, "swarmd.job.timeout"),
        ({"Labels": {table.MIGRATION.name: "perhaps"}}, "swarmd.migration"),
        ({"Labels": {table.SCHEDULE.name: "0 25 * * *"}}, "bad hour"),
        ({"Labels": {**NIGHTLY, table.SCHEDULE_TIMEZONE.name: "Mars"}}, 'unknown time zone "Mars"'),
        ({"Labels": {**NIGHTLY, table.SCHEDULE_OVERLAP.name: "allow"}}, "forbid"),
        ({"Labels": {**NIGHTLY, **MIGRATION}}, "mutually exclusive"),
        ({"Labels": {table.SCHEDULE_SUSPEND.name: "true"}}, "needs swarmd.schedule"),
        ({"Mode": None, "Labels": NIGHTLY}, "swarmd.schedule applies only to jobs"),
        ({"Mode": None, "Labels": {table.JOB_TIMEOUT.name: "1m"}}, "only to jobs and migrations"),
    ],
)
async def test_invalid_jobs_are_refused_with_the_cause(swarm, more, message):
    body = service_body(**{"Mode": JOB, **more})
    status, text = await swarm.call("POST", "/services/create", json=body)
    assert (status, message in text) == (400, True), text
    assert not swarm.store.state.services


async def test_deploying_a_scheduled_job_does_not_run_it(swarm):
    body = service_body(Mode=JOB, Labels=NIGHTLY)
    _, created = await swarm.call("POST", "/services/create", json=body)
    _, updated = await update(swarm, service_body(image="hello:2", Mode=JOB, Labels=NIGHTLY))
    await settle(swarm)
    assert "SwarmdRun" not in created | updated
    shown = await swarm.get("/services/web")
    assert shown["SwarmdJob"] == {
        "Kind": "scheduled",
        "NextRunAt": "2023-11-15T03:00:00.000000000Z",
    }
    assert shown["UpdateStatus"]["State"] == "completed"
    assert shown["SwarmdRollout"]["Outcome"] == "succeeded"
    assert await swarm.get("/tasks") == []


async def test_a_failed_scheduled_run_is_listed_and_does_not_fail_the_deploy(swarm):
    await swarm.create(Mode=JOB, Labels=NIGHTLY)
    await swarm.clock.advance(5 * 3600)
    await finish(swarm, "web", exit_code=3)
    (task,) = await swarm.get("/tasks")
    assert await swarm.get("/swarmd/services/web/runs") == [
        {
            "Run": 0,
            "Revision": 1,
            "Cause": "schedule",
            "ScheduledAt": "2023-11-15T03:00:00.000000000Z",
            "StartedAt": "2023-11-15T03:13:20.000000000Z",
            "EndedAt": "2023-11-15T03:13:20.000000000Z",
            "Outcome": "failed",
            "Reason": "task web.0 failed: task: non-zero exit (3)",
            "TaskID": task["ID"],
            "ExitCode": 3,
        }
    ]
    assert (await swarm.get("/services/web"))["UpdateStatus"]["State"] == "completed"


async def test_a_repeated_trigger_starts_one_run(swarm):
    await swarm.create(Mode=JOB, Labels=NIGHTLY)
    path = "/swarmd/services/web/trigger"
    for _ in range(2):
        assert await swarm.call("POST", f"{path}?after=-1") == (200, {"SwarmdRun": 0})
    assert await swarm.call("POST", f"{path}?after=0") == (409, "run 0 of job web has not ended")
    await finish(swarm, "web")
    assert await swarm.call("POST", f"{path}?after=-1") == (200, {"SwarmdRun": 0})
    assert await swarm.call("POST", f"{path}?after=0") == (200, {"SwarmdRun": 1})
    assert await runs(swarm, "web") == [(0, "succeeded"), (1, "pending")]


async def test_a_trigger_replaces_a_run_if_the_schedule_would(swarm):
    await swarm.create(Mode=JOB, Labels={**NIGHTLY, table.SCHEDULE_OVERLAP.name: "replace"})
    for number in range(12):
        answer = await swarm.call("POST", "/swarmd/services/web/trigger")
        assert answer == (200, {"SwarmdRun": number})
    replaced = [(number, "superseded") for number in range(2, 11)]
    assert await runs(swarm, "web") == [*replaced, (11, "pending")]


@pytest.mark.parametrize(
    ("request_line", "status", "message"),
    [
        ("POST /swarmd/services/web/trigger", 400, "service web is not a job"),
        ("GET /swarmd/services/web/runs", 400, "service web is not a job"),
        ("POST /swarmd/services/other/trigger", 404, "not found"),
        ("GET /swarmd/services/other/runs", 404, "not found"),
        ("POST /swarmd/services/job/trigger?after=x", 400, "after"),
        ("GET /services/job/logs?stdout=1&run=7", 404, "service job has no run 7"),
        ("GET /services/job/logs?stdout=1&run=x", 400, "run"),
    ],
)
async def test_refused_requests_about_runs_write_nothing(swarm, request_line, status, message):
    await swarm.create()
    await swarm.create(name="job", Mode=JOB, Labels=NIGHTLY)
    index = swarm.store.state.index
    found, text = await swarm.call(*request_line.split())
    assert (found, message in text) == (status, True), text
    assert swarm.store.state.index == index


async def test_the_update_status_of_a_migration_follows_its_run(swarm):
    async def shown():
        service = await swarm.get("/services/web")
        assert (service["SwarmdJob"]["Kind"], "JobStatus" in service) == ("migration", False)
        return service["UpdateStatus"]["State"], service["UpdateStatus"]["Message"]

    body = service_body(Labels=MIGRATION)
    await swarm.create(Labels=MIGRATION)
    assert await shown() == ("updating", "migration in progress")
    await finish(swarm, "web", exit_code=1)
    failure = "migration failed: task web.1 failed: task: non-zero exit (1)"
    assert await shown() == ("paused", failure)
    assert (await update(swarm, body))[1]["SwarmdRun"] == 1
    await finish(swarm, "web")
    assert await shown() == ("completed", "migration completed")
    assert "SwarmdRun" not in (await update(swarm, body))[1]
    assert await runs(swarm, "web") == [(0, "failed"), (1, "succeeded")]


async def test_dependencies_are_judged_by_the_current_revision(swarm):
    async def reason(label):
        status, answer = await swarm.call("POST", "/swarmd/dependencies", json={"app": label})
        assert status == 200, answer
        return answer["app"]

    await swarm.create(name="migrate", Labels=MIGRATION)
    await swarm.create(name="idle", Mode={"Replicated": {"Replicas": 0}})
    assert await reason("db") == "waiting for service db, which does not exist"
    assert await reason("db:healthy:optional,idle:healthy") == ""
    assert await reason("migrate:started") == "waiting for service migrate to start"
    await finish(swarm, "migrate")
    assert (await reason("migrate:started"), await reason("migrate:completed")) == ("", "")
    await update(swarm, service_body("migrate", "hello:2", Labels=MIGRATION))
    waiting = "waiting for service migrate to complete"
    assert await reason("migrate:completed") == waiting
    await finish(swarm, "migrate", exit_code=1)
    assert await reason("migrate:completed") == f"{waiting}, which has failed"


@pytest.mark.parametrize(
    "body",
    [[], "db", {"app": 1}, {"app": "db:soon"}, dict.fromkeys(map(str, range(QUERIES_MAX + 1)), "")],
    ids=["list", "string", "number", "condition", "too many"],
)
async def test_an_invalid_query_of_dependencies_is_refused(swarm, body):
    status, message = await swarm.call("POST", "/swarmd/dependencies", json=body)
    assert (status, DEPENDS_ON in message) == (400, True), message


@pytest.mark.parametrize("more", [{"Labels": MIGRATION}, {"Mode": JOB}], ids=["migration", "job"])
async def test_a_stack_rollback_runs_no_job(swarm, more):
    for image in ("hello:1", "hello:2"):
        release = await deploy(swarm, service_body("shop_job", image, **more))
        await settle(swarm)
        assert (await swarm.get(release))["Outcome"] == "pending"
        await finish(swarm, "shop_job")
        assert (await swarm.get(release))["Outcome"] == "succeeded"
    tasks = set(swarm.store.state.tasks)
    _, rollback = await swarm.call("POST", "/swarmd/stacks/shop/rollback")
    await settle(swarm)
    assert (await swarm.get(f"/swarmd/releases/{rollback['ID']}"))["Outcome"] == "succeeded"
    assert swarm.service("shop_job").spec.task_template.container_spec.image == "hello:1"
    assert await runs(swarm, "shop_job") == [(0, "succeeded"), (1, "succeeded")]
    assert set(swarm.store.state.tasks) == tasks


async def test_a_job_without_attempts_left_fails_its_release(swarm):
    body = service_body("shop_job", Mode=JOB)
    body["TaskTemplate"]["RestartPolicy"] = {"Condition": "none"}
    path = await deploy(swarm, body)
    await finish(swarm, "shop_job", exit_code=2)
    release, reason = await swarm.get(path), "task shop_job.0 failed: task: non-zero exit (2)"
    assert (release["Outcome"], release["Reason"]) == ("failed", f"service shop_job: {reason}")
    status = (await swarm.get("/services/shop_job"))["UpdateStatus"]
    assert (status["State"], status["Message"]) == ("paused", f"job failed: {reason}")


async def test_a_job_that_is_retried_forever_fails_its_release_after_three_attempts(swarm):
    path = await deploy(swarm, service_body("shop_job", Mode=JOB))
    for _ in range(3):
        assert (await swarm.get(path))["Outcome"] == "pending"
        await finish(swarm, "shop_job", exit_code=2)
        await swarm.clock.advance(5)
    release = await swarm.get(path)
    assert (release["Outcome"], release["Reason"]) == (
        "failed",
        "service shop_job: task: non-zero exit (2) (3 attempts)",
    )


async def test_an_atomic_release_undoes_a_failed_migration_without_running_the_previous_one(swarm):
    await deploy(swarm, service_body("shop_migrate", Labels=MIGRATION))
    await finish(swarm, "shop_migrate")
    await deploy(swarm, service_body("shop_migrate", "hello:2", Labels=MIGRATION), "&atomic=1")
    await finish(swarm, "shop_migrate", exit_code=1)
    releases = (await swarm.get("/swarmd/stacks/shop"))["Releases"]
    assert [one["Outcome"] for one in releases] == ["succeeded", "failed", "succeeded"]
    assert await runs(swarm, "shop_migrate") == [(0, "succeeded"), (1, "failed")]
    query = {"app": "shop_migrate:completed"}
    assert await swarm.call("POST", "/swarmd/dependencies", json=query) == (200, {"app": ""})


async def test_an_atomic_rollback_cancels_the_failing_run_of_an_unchanged_job(swarm):
    body = service_body("shop_job", Mode=JOB)
    await deploy(swarm, body)
    await finish(swarm, "shop_job")
    await deploy(swarm, body, "&atomic=1")
    for _ in range(4):
        await finish(swarm, "shop_job", 2)
        await swarm.clock.advance(5)
    releases = (await swarm.get("/swarmd/stacks/shop"))["Releases"]
    assert [one["Outcome"] for one in releases] == ["succeeded", "failed", "succeeded"]
    assert await runs(swarm, "shop_job") == [(0, "succeeded"), (1, "superseded")]
