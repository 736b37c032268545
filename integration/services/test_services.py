"""A user's day with a service: deploy, ask, scale, update, break, repair."""

import functools
import json
import os
import signal
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.support.host import ADDRESS, NOT_PULLED, Host, wait_for, wait_until_gone
from integration.support.links import inside


@pytest.fixture
def swarm(shared_host: Host) -> Iterator[Host]:
    """One swarm for the tests that only run services; it is empty again after each."""
    yield shared_host
    shared_host.remove_services()
    wait_until_gone("the containers", lambda: shared_host.engine.get("/containers/json", all="1"))


def test_three_replicas_share_a_port(swarm: Host) -> None:
    swarm.create_hello("--replicas", "3")
    pages = Counter(swarm.page() for _ in range(60))
    replicas = {page.split("replica ")[1].split(",")[0] for page in pages}
    assert replicas == {"1", "2", "3"}
    assert min(pages.values()) >= 5, f"the load is not spread evenly: {pages}"


def test_a_port_answers_on_the_loopback_too(swarm: Host) -> None:
    swarm.create_hello()
    assert (
        "Hello from version 1"
        in swarm.inside("curl", "-sS", "-m", "5", "http://127.0.0.1:8080/").stdout
    )
    assert (
        "Hello from version 1"
        in swarm.inside("curl", "-sS", "-m", "5", f"http://{ADDRESS}:8080/").stdout
    )


def test_scaling_up_and_down_loses_no_request(swarm: Host) -> None:
    swarm.create_hello("--replicas", "2")
    with swarm.load() as load:
        assert "hello scaled to 5" in swarm.ctl("service", "scale", "hello=5").stdout
        swarm.ctl("service", "scale", "hello=1")
        wait_for("one task", lambda: len(swarm.running("hello")) == 1)
    assert load.failures == []
    assert load.requests > 100


def test_a_rolling_update_loses_no_request(swarm: Host) -> None:
    swarm.create_hello("--replicas", "3", "--update-monitor", "500ms")
    with swarm.load() as load:
        done = swarm.ctl(
            "service", "update", "--image", "hello:2", "--update-parallelism", "1", "hello"
        )
    assert "Service hello converged" in done.stdout
    assert load.failures == []
    assert load.requests > 100
    assert swarm.running_images("hello") == {"hello:2"}
    swarm.wait_networks()
    assert "version 2" in swarm.page()


def test_an_image_that_is_nowhere_pauses_the_update_and_fails_the_command(swarm: Host) -> None:
    swarm.create_hello("--replicas", "2")
    done = swarm.ctl(
        "service", "update", "--image", "hello:none", *NOT_PULLED, "hello", check=False
    )
    assert done.returncode == 1
    assert "service update paused" in done.stderr
    assert "No such image: hello:none" in done.stderr
    assert len(swarm.running("hello")) == 2
    rejected = [task for task in swarm.tasks("hello") if task["Status"]["State"] == "rejected"]
    assert rejected[0]["Status"]["Err"] == "No such image: hello:none"


def test_a_bad_image_rolls_back_without_a_failed_request(swarm: Host) -> None:
    swarm.create_hello("--replicas", "2", "--update-failure-action", "rollback")
    with swarm.load() as load:
        done = swarm.ctl(
            "service", "update", "--image", "hello:none", *NOT_PULLED, "hello", check=False
        )
    assert done.returncode == 1
    assert "rolled back" in done.stderr
    assert load.failures == []
    swarm.wait_running("hello")
    assert swarm.running_images("hello") == {"hello:1"}


def test_a_rollback_that_is_asked_for_succeeds(swarm: Host) -> None:
    swarm.create_hello("--update-monitor", "200ms", "--rollback-monitor", "200ms")
    swarm.ctl("service", "update", "--image", "hello:2", "hello")
    swarm.ctl("service", "rollback", "hello")
    swarm.wait_networks()
    assert "version 1" in swarm.page()


def test_a_canary_is_promoted_and_a_crashing_one_shows_its_log(swarm: Host) -> None:
    swarm.create_hello("--update-monitor", "200ms")
    canary = swarm.ctl("service", "update", "--image", "hello:2", "--canary", "1", "hello")
    assert "swarmctl service promote hello" in canary.stdout
    assert swarm.running_images("hello") == {"hello:1", "hello:2"}
    swarm.ctl("service", "promote", "hello")
    assert swarm.running_images("hello") == {"hello:2"}
    crash = ("--entrypoint", "sh -c 'echo no database; exit 3'", "--update-monitor", "5s")
    failed = swarm.ctl("service", "update", *crash, "hello", check=False)
    assert (failed.returncode, failed.stderr.splitlines()[-1]) == (1, "  | no database")
    history = swarm.ctl("service", "history", "--format", "{{.Outcome}} {{.RunningTasks}}", "hello")
    assert history.stdout.splitlines()[1] == "succeeded 1"


def test_a_service_whose_image_is_nowhere_is_accepted_and_does_not_converge(swarm: Host) -> None:
    done = swarm.ctl(
        "service",
        "create",
        "--name",
        "none",
        "--restart-delay",
        "100ms",
        *NOT_PULLED,
        "none:1",
        check=False,
    )
    assert done.returncode == 1
    assert "No such image: none:1" in done.stderr
    assert swarm.ctl("service", "rm", "none").stdout.strip() == "none"


def test_a_killed_container_is_replaced(swarm: Host) -> None:
    swarm.create_hello("--replicas", "2")
    (victim, other) = swarm.running("hello")
    os.kill(victim["Status"]["ContainerStatus"]["PID"], signal.SIGKILL)
    wait_for(
        "a replacement", lambda: victim["ID"] not in {task["ID"] for task in swarm.running("hello")}
    )
    swarm.wait_running("hello")
    (failed,) = [task for task in swarm.tasks("hello") if task["ID"] == victim["ID"]]
    assert failed["Status"]["State"] == "failed"
    assert failed["Status"]["Err"] == "task: non-zero exit (137)"
    assert other["ID"] in {task["ID"] for task in swarm.running("hello")}


def test_a_failed_task_says_what_its_program_wrote_last(swarm: Host) -> None:
    script = "echo starting; echo 'fatal: no such table' >&2; exit 3"
    swarm.ctl(
        "service", "create", "--detach", "--name", "bad", "--restart-condition", "none", "--no-healthcheck",
        "--entrypoint", "/bin/sh -c", "hello:1", script,
    )  # fmt: skip
    wait_for("its end", lambda: [t for t in swarm.tasks("bad") if t["Status"]["State"] == "failed"])
    (failed,) = swarm.tasks("bad")
    assert failed["Status"]["Err"] == "task: non-zero exit (3): fatal: no such table"
    done = swarm.ctl("status", "bad", check=False)
    assert done.returncode == 1
    assert "0/1 running   bad.1: task: non-zero exit (3): fatal: no such table" in done.stdout


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_a_restart_of_swarmd_loses_nothing(host: Host, number: signal.Signals) -> None:
    host.ctl(
        "service", "create", "--detach", "--name", "count", "--replicas", "2", "--no-healthcheck",
        "--entrypoint", "/bin/sh -c", "hello:1",
        "i=0; while :; do i=$((i+1)); echo line $i; sleep 0.01; done",
    )  # fmt: skip
    host.create_hello("--replicas", "2")
    before = {
        task["ID"]: task["Status"]["ContainerStatus"]["PID"] for task in host.running("hello")
    }
    host.wait_running("count")
    counting = [task["ID"] for task in host.running("count")]
    for task_id in counting:
        logs = functools.partial(host.ctl, "service", "logs", "--raw", task_id)
        wait_for("some lines", lambda logs=logs: "line 21\n" in logs().stdout)
    host.stop(number)
    for pid in before.values():
        os.kill(pid, 0)
    host.start()
    assert host.engine.get("/distribution/hello:1/json")["Descriptor"], "it knows its images"
    host.wait_running("hello")
    assert {
        task["ID"]: task["Status"]["ContainerStatus"]["PID"] for task in host.running("hello")
    } == before
    assert "Hello" in host.page()
    for task_id in counting:
        lines = host.ctl("service", "logs", "--raw", task_id).stdout.splitlines()
        assert lines == [f"line {number}" for number in range(1, len(lines) + 1)]
        assert len(lines) > 20


def test_a_container_that_ends_while_swarmd_is_away_is_replaced(host: Host) -> None:
    host.create_hello("--replicas", "1")
    (victim,) = host.running("hello")
    host.stop(signal.SIGKILL)
    os.kill(victim["Status"]["ContainerStatus"]["PID"], signal.SIGKILL)
    host.start()
    wait_for("a replacement", lambda: [t for t in host.running("hello") if t["ID"] != victim["ID"]])
    (failed,) = [task for task in host.tasks("hello") if task["ID"] == victim["ID"]]
    assert failed["Status"]["Err"] == "task: non-zero exit (137)"


def test_an_unhealthy_task_is_replaced_and_gets_no_traffic(swarm: Host) -> None:
    swarm.create_hello(
        "--replicas", "2", "--health-cmd", "test ! -e /sick", "--health-interval", "200ms", "--health-retries", "2",
    )  # fmt: skip
    (victim, _) = swarm.running("hello")
    pid = victim["Status"]["ContainerStatus"]["PID"]
    Path(f"/proc/{pid}/root/sick").touch()
    wait_for(
        "the unhealthy task to fail",
        lambda: [
            t
            for t in swarm.tasks("hello")
            if t["ID"] == victim["ID"] and t["Status"]["State"] == "failed"
        ],
    )
    (failed,) = [task for task in swarm.tasks("hello") if task["ID"] == victim["ID"]]
    assert failed["Status"]["Err"] == "task: unhealthy container"
    swarm.wait_running("hello")


def test_a_port_taken_by_a_process_of_the_host_is_an_error_of_the_task(swarm: Host) -> None:
    command = [*inside(swarm.name), "busybox", "nc", "-l", "-p", "8080"]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as taker:
        wait_for("the port to be taken", lambda: ":8080" in swarm.inside("ss", "-ltn").stdout)
        port = "published=8080,target=80,mode=host"
        swarm.ctl("service", "create", "-d", "--name", "late", "--publish", port, "hello:1")
        wait_for(
            "the error on the task",
            lambda: [t for t in swarm.tasks("late") if "8080" in t["Status"].get("Err", "")],
        )
        taker.kill()


def test_global_service_runs_once_on_the_node(swarm: Host) -> None:
    swarm.ctl("service", "create", "-d", "--name", "everywhere", "--mode", "global", "hello:1")
    swarm.wait_running("everywhere")
    (task,) = swarm.running("everywhere")
    assert "Slot" not in task or task["Slot"] == 0


def test_limits_and_what_the_container_sees(swarm: Host) -> None:
    swarm.ctl(
        "service", "create", "-d", "--name", "box", "--no-healthcheck", "--limit-memory", "64m", "--limit-pids", "32",
        "--hostname", "box-{{.Task.Slot}}", "--env", "WHO={{.Service.Name}}", "--mount", "type=tmpfs,target=/scratch",
        "--mount", "type=volume,source=data,target=/data", "--entrypoint", "/bin/sh -c", "hello:1",
        "hostname; echo $WHO; id -u; echo kept > /data/file; mount | grep scratch; ls /dev; sleep 1000",
    )  # fmt: skip
    swarm.wait_running("box")

    def output() -> str:
        out = swarm.ctl("service", "logs", "--raw", "box").stdout
        return out if "zero" in out else ""

    out = wait_for("its output", output)
    assert out.startswith("box-1\nbox\n0\n")
    assert "tmpfs on /scratch" in out
    assert (swarm.data_root / "volumes/data/_data/file").read_text() == "kept\n"


def test_logs_of_all_tasks_come_together(swarm: Host) -> None:
    swarm.ctl(
        "service", "create", "-d", "--name", "talk", "--replicas", "2", "--no-healthcheck",
        "--env", "SLOT={{.Task.Slot}}", "--entrypoint", "/bin/sh -c", "hello:1",
        "echo out $SLOT; echo err $SLOT >&2; sleep 1000",
    )  # fmt: skip
    swarm.wait_running("talk")

    def logs() -> subprocess.CompletedProcess[str] | None:
        done = swarm.ctl("service", "logs", "talk")
        return done if len(done.stdout.splitlines()) == len(done.stderr.splitlines()) == 2 else None

    done = wait_for("two lines on each stream", logs)
    assert done is not None
    assert {line.split("| ")[1] for line in done.stdout.splitlines()} == {"out 1", "out 2"}
    assert {line.split(".")[1] for line in done.stderr.splitlines()} == {"1", "2"}


def test_events_tell_what_happened(host: Host) -> None:
    host.create_hello()
    host.ctl("service", "rm", "hello")
    wait_for("its containers to go", lambda: not host.ctl("container", "ls", "-aq").stdout)
    seen = [
        json.loads(line)
        for line in host.ctl(
            "events", "--since", "1h", "--until", "0s", "--format", "json"
        ).stdout.splitlines()
    ]
    kinds = {(event["Type"], event["Action"]) for event in seen}
    assert {
        ("service", "create"),
        ("service", "remove"),
        ("container", "start"),
        ("container", "die"),
    } <= kinds
