"""Jobs and schedules with real containers, through swarmctl, the unmodified docker CLI and docker-py."""

from collections.abc import Iterator
from contextlib import closing

import docker
import pytest
from docker.types import RestartPolicy, ServiceMode

from integration.clients.test_docker_clients import needs_docker
from integration.support.host import Host, wait_for

CREATE = ("service", "create", "--no-resolve-image")
JOB = (*CREATE, "--mode", "replicated-job")
SHELL = ("hello:1", "sh", "-c")
TWO_ATTEMPTS = ("--restart-max-attempts", "1", "--restart-delay", "10ms")


@pytest.fixture
def swarm(shared_host: Host) -> Iterator[Host]:
    """A swarm without services."""
    yield shared_host
    for service in shared_host.engine.get("/services"):
        shared_host.engine.delete(f"/services/{service['ID']}")


def runs(host: Host, name: str) -> list[tuple[str, str]]:
    """The cause and the outcome of each run."""
    return [
        (run["Cause"], run["Outcome"]) for run in host.engine.get(f"/swarmd/services/{name}/runs")
    ]


def test_swarmctl_waits_for_each_run_of_a_job(swarm: Host) -> None:
    flags = (
        "--name",
        "work",
        "--replicas",
        "3",
        "--max-concurrent",
        "2",
        "-e",
        "SLOT={{.Task.Slot}}",
    )
    created = swarm.ctl(*JOB, *flags, *SHELL, "echo $WORD slot $SLOT")
    assert created.stdout.endswith("job progress: 3 out of 3 complete\njob complete\n")
    listed = swarm.ctl("service", "ls", "--format", "{{.Mode}}: {{.Replicas}}")
    assert listed.stdout == "replicated job: 0/2 (3/3 completed)\n"
    tasks = swarm.ctl("service", "ps", "--format", "{{.Name}} {{.DesiredState}}", "work")
    assert tasks.stdout == "work.0 Complete\nwork.1 Complete\nwork.2 Complete\n"

    swarm.ctl("service", "update", "--replicas", "1", "--env-add", "WORD=second", "work")
    assert (
        swarm.ctl("service", "logs", "--raw", "--run", "last", "work").stdout == "second slot 0\n"
    )
    first = swarm.ctl("service", "logs", "--raw", "--run", "0", "work")
    assert sorted(first.stdout.splitlines()) == ["slot 0", "slot 1", "slot 2"]

    assert swarm.ctl("service", "scale", "work=1").stdout.endswith("job complete\n")
    assert swarm.ctl("service", "restart", "work").stdout.endswith("job complete\n")
    assert swarm.ctl("service", "rollback", "work").stdout.endswith("job complete\n")
    assert runs(swarm, "work") == [("deploy", "succeeded")] * 5


def test_swarmctl_fails_with_the_reason_and_the_log(swarm: Host) -> None:
    done = swarm.ctl(*JOB, "--name", "bad", *TWO_ATTEMPTS, *SHELL, "echo boom; exit 3", check=False)
    assert done.returncode == 1
    assert "non-zero exit (3)" in done.stderr
    assert done.stderr.endswith("  | boom\n")
    assert len(swarm.tasks("bad")) == 2


def test_a_running_task_is_found_by_its_slot(swarm: Host) -> None:
    flags = ("--name", "long", "--no-healthcheck", "--stop-grace-period", "10ms")
    swarm.ctl(*JOB, "-d", *flags, "hello:1", "sleep", "60")
    wait_for(
        "its task to run",
        lambda: [one for one in swarm.tasks("long") if one["Status"]["State"] == "running"],
    )
    assert swarm.ctl("exec", "long.0", "echo", "inside").stdout == "inside\n"


def test_a_global_job(swarm: Host) -> None:
    done = swarm.ctl(*CREATE, "--mode", "global-job", "--name", "each", "hello:1", "true")
    assert done.stdout.endswith("job progress: 1 out of 1 complete\njob complete\n")
    listed = swarm.ctl("service", "ls", "--format", "{{.Mode}}: {{.Replicas}}")
    assert listed.stdout == "global job: 0/0 (1/1 completed)\n"


def test_a_migration_does_not_run_again_for_a_label(swarm: Host) -> None:
    flags = ("--name", "migrate", "--label", "swarmd.migration=true")
    assert swarm.ctl(*CREATE, *flags, "hello:1", "true").stdout.endswith("job complete\n")
    updated = swarm.ctl("service", "update", "--label-add", "team=db", "migrate")
    assert updated.stdout.endswith("No new run of migrate was started.\n")
    assert "0/1 (1/1 completed)" in swarm.ctl("service", "ls").stdout
    assert runs(swarm, "migrate") == [("deploy", "succeeded")]


@needs_docker
def test_docker_cli_runs_a_job_and_runs_it_again(swarm: Host) -> None:
    created = swarm.docker(*JOB, "--name", "work", "--replicas", "2", "hello:1", "true")
    assert "job complete" in created.stdout
    swarm.docker("service", "update", "--quiet", "work")
    listed = swarm.docker("service", "ls", "--format", "{{.Mode}}: {{.Replicas}}")
    assert listed.stdout == "replicated job: 0/2 (2/2 completed)\n"
    tasks = swarm.docker("service", "ps", "--format", "{{.CurrentState}}", "work")
    assert [line.split()[0] for line in tasks.stdout.splitlines()] == ["Complete"] * 4


@needs_docker
@pytest.mark.parametrize(
    ("flags", "script", "reason"),
    [
        (TWO_ATTEMPTS, "exit 3", "non-zero exit (3)"),
        (
            ("--label", "swarmd.job.timeout=1s", "--stop-grace-period", "10ms"),
            "sleep 60",
            "timed out",
        ),
    ],
    ids=["attempts", "timeout"],
)
def test_docker_cli_exits_with_the_reason(
    swarm: Host, flags: tuple[str, ...], script: str, reason: str
) -> None:
    done = swarm.docker(*JOB, *flags, *SHELL, script, check=False)
    assert done.returncode == 1
    assert reason in done.stderr.splitlines()[-1]


def test_docker_py(swarm: Host) -> None:
    with closing(docker.DockerClient(base_url=swarm.socket)) as client:
        service = client.services.create(
            "hello:1",
            ["true"],
            name="sdk",
            mode=ServiceMode("replicated-job", replicas=2, concurrency=1),
            restart_policy=RestartPolicy("none"),
        )
        wait_for("the run to succeed", lambda: runs(swarm, "sdk") == [("deploy", "succeeded")])
        assert [task["Status"]["State"] for task in service.tasks()] == ["complete"] * 2
        (listed,) = client.services.list(status=True)
        assert listed.attrs["ServiceStatus"]["CompletedTasks"] == 2
        assert "JobIteration" in listed.attrs["JobStatus"]
        listed.force_update()
        wait_for("a second run", lambda: runs(swarm, "sdk") == [("deploy", "succeeded")] * 2)


def test_a_schedule_runs_until_it_is_suspended(swarm: Host) -> None:
    created = swarm.ctl(*CREATE, "--name", "tick", "--schedule", "* * * * * *", "hello:1", "true")
    assert "Next run: " in created.stdout
    wait_for("two runs", lambda: runs(swarm, "tick").count(("schedule", "succeeded")) >= 2)

    assert "suspended" in swarm.ctl("service", "update", "--schedule-suspend", "tick").stdout
    wait_for("the last run to end", lambda: runs(swarm, "tick")[-1][1] != "pending")
    before = runs(swarm, "tick")
    assert swarm.ctl("service", "trigger", "tick").stdout.endswith("job complete\n")
    assert runs(swarm, "tick") == [*before, ("trigger", "succeeded")]

    swarm.ctl("service", "update", "--schedule-suspend=false", "tick")
    wait_for("the schedule to resume", lambda: runs(swarm, "tick")[-1][0] == "schedule")


def test_a_failed_last_run_is_a_problem(swarm: Host) -> None:
    flags = ("--name", "backup", "--schedule", "@yearly", "--schedule-timezone", "Europe/Berlin")
    swarm.ctl(*CREATE, *flags, *SHELL, "echo disk full; exit 3")
    assert runs(swarm, "backup") == []
    triggered = swarm.ctl("service", "trigger", "backup", check=False)
    assert (triggered.returncode, triggered.stderr.splitlines()[-1]) == (1, "  | disk full")
    listed = swarm.ctl("service", "runs", "--format", "{{.Outcome}} {{.ExitCode}}", "backup")
    assert listed.stdout == "failed 3\n"
    status = swarm.ctl("status", check=False)
    assert status.returncode == 1
    assert "backup" in status.stdout
    assert "non-zero exit (3)" in status.stdout


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        (("--schedule", "61 * * * *"), "minute"),
        (("--schedule", "@daily", "--schedule-timezone", "Mars/Olympus"), "Mars/Olympus"),
    ],
    ids=["expression", "zone"],
)
def test_a_bad_schedule_is_refused(swarm: Host, flags: tuple[str, ...], cause: str) -> None:
    done = swarm.ctl(*CREATE, *flags, "hello:1", "true", check=False)
    assert done.returncode == 1
    assert cause in done.stderr
    assert swarm.engine.get("/services") == []
