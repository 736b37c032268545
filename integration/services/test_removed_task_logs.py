"""The logs of a service outlive its tasks."""

import os
import shutil

import pytest

from integration.support.cluster import lab
from integration.support.host import Host, wait_for

FIXED = ("--detach", "--no-resolve-image", "--entrypoint", "sh", "--stop-signal", "KILL")


def test_logs_outlive_their_tasks_and_their_service(shared_host: Host) -> None:
    swarm = shared_host

    def create(word: str) -> str:
        options = ("--name", "kept", "--no-healthcheck", *FIXED)
        swarm.ctl("service", "create", *options, "hello:1", "-c", f"echo {word}; sleep 999")
        wait_for("its line", lambda: word in swarm.ctl("service", "logs", "kept").stdout)
        task_id: str = swarm.tasks("kept")[0]["ID"]
        return f"kept.1.{task_id[:12]}@{swarm.engine.get('/info')['Name']}    | {word}\n"

    first = create("first")
    swarm.ctl("service", "rm", "kept")
    wait_for(
        "its log", lambda: "SwarmdTaskLogs" in swarm.engine.get("/system/df", type="container")
    )
    task_id = first.removeprefix("kept.1.")[:12]
    wait_for(
        "the task's log",
        lambda: swarm.ctl("service", "logs", task_id, check=False).stdout.endswith("| first\n"),
    )
    second = create("second")
    service_id = swarm.engine.get("/services/kept")["ID"]
    assert swarm.ctl("service", "logs", "--since", "1h", service_id).stdout == second
    swarm.engine.post("/containers/prune")
    assert swarm.ctl("service", "logs", "kept").stdout == second
    assert swarm.ctl("service", "logs", "--since", "1h", "kept").stdout == first + second
    if shutil.which("docker"):
        assert swarm.docker("service", "logs", "--since", "1h", "kept").stdout == first + second


@pytest.mark.exhaustive
def test_logs_give_way_to_a_full_disk_and_go_when_the_node_leaves() -> None:
    with lab(f"swarmd-tl{os.getpid()}", ("m1",), disk_bytes=128 << 20) as cluster:
        cluster.start()
        cluster.form(("m1",))
        host = cluster["m1"]
        host.import_hello("1")
        kept = host.data_root / "task-logs"

        def remove_a_task() -> None:
            host.ctl("service", "create", "--name", "kept", *FIXED, "hello:1", "-c", "echo up")
            wait_for("its line", lambda: host.ctl("service", "logs", "kept").stdout)
            host.ctl("service", "rm", "kept")
            wait_for("its log", kept.exists)
            wait_for("its containers to go", lambda: not host.ctl("ps", "-aq").stdout)

        remove_a_task()
        host.fill_disk()
        wait_for("the logs to give way", lambda: not kept.exists())
        host.free_disk()
        remove_a_task()
        host.ctl("swarm", "leave", "--force")
        assert not kept.exists()
