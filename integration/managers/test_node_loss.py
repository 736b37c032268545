"""Workers that lose their power or their network: what becomes of their tasks meanwhile, and when they are back."""

import json
import os
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from integration.support.cluster import Cluster, lab
from integration.support.exhaustive import bound
from integration.support.host import Host, wait_for

WORKERS = ("w1", "w2")
DOWN_SECONDS_MAX = bound(10.0)
"""With a heartbeat each second: after three of them, or twice as many where the manager was halted itself.

In virtual time: test_the_period_is_the_clusters in tests/manager/dispatcher/test_dispatcher.py.
"""
REPLACED_SECONDS_MAX = bound(5.0)
"""After that. In virtual time: the first scene of tests/stories/node_loss.txt."""
STOP_AFTER_SECONDS = 3


@pytest.fixture(scope="module")
def hosts() -> Iterator[Cluster]:
    with lab(f"swarmd-l{os.getpid()}", ("m1", *WORKERS)) as made:
        made.start()
        manager = made["m1"]
        made.form(("m1",))
        beat_each_second(manager)
        token = manager.ctl("swarm", "join-token", "-q", "worker").stdout.strip()
        for name in WORKERS:
            made.join(name, token, manager)
            made[name].import_hello("1")
        yield made


@pytest.fixture
def cluster(hosts: Cluster) -> Cluster:
    """Without the services of other tests, and with all nodes Ready."""
    manager = hosts["m1"]
    manager.remove_services()
    wait_for("all to be Ready", lambda: set(states(manager).values()) == {"ready"})
    return hosts


def beat_each_second(manager: Host) -> None:
    swarm = manager.engine.get("/swarm")
    spec = {**swarm["Spec"], "Dispatcher": {"HeartbeatPeriod": 10**9}}
    manager.engine.post("/swarm/update", spec, version=str(swarm["Version"]["Index"]))


def create(manager: Host, name: str, *arguments: str) -> None:
    manager.ctl(
        "service", "create", "--detach", "--name", name, "--constraint", "node.role==worker",
        "--stop-grace-period", "1s", *arguments, "hello:1",
    )  # fmt: skip
    manager.wait_running(name)


def containers(host: Host, service: str) -> set[str]:
    """What runs there of a service, as the host itself knows it."""
    found = host.engine.get("/containers/json")
    return {one["Id"] for one in found if one["Names"][0].startswith(f"/{service}.")}


def states(manager: Host) -> dict[str, str]:
    nodes = manager.engine.get("/nodes")
    return {node["Description"]["Hostname"]: node["Status"]["State"] for node in nodes}


def moment(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def down_at(manager: Host, name: str) -> float:
    """When a worker that is down was found to be."""
    nodes = manager.engine.get("/nodes")
    [node] = [one for one in nodes if one["Description"]["Hostname"] == name]
    assert node["Status"]["State"] == "down"
    return moment(node["UpdatedAt"])


def state(host: Host, container: str) -> dict[str, Any]:
    found: dict[str, Any] = host.engine.get(f"/containers/{container}/json")["State"]
    return found


def test_tasks_of_a_worker_without_power_run_elsewhere_soon(cluster: Cluster) -> None:
    manager = cluster["m1"]
    create(manager, "web", "--replicas", "4")
    kept = containers(cluster["w2"], "web")
    assert len(kept) == 2
    cut_at = time.time()
    cluster.power_cut("w1")
    wait_for("all to run on the other", lambda: len(containers(cluster["w2"], "web")) == 4)
    wait_for("them to be known to run", lambda: len(manager.running("web")) == 4)
    lost_at = down_at(manager, "w1")
    assert lost_at - cut_at < DOWN_SECONDS_MAX
    run_at = max(moment(task["Status"]["Timestamp"]) for task in manager.running("web"))
    assert run_at - lost_at < REPLACED_SECONDS_MAX
    assert kept < containers(cluster["w2"], "web")
    refused = manager.ctl("node", "rm", "w2", check=False)
    assert "is not down and can't be removed" in refused.stderr
    cluster.start("w1")
    wait_for("it to be back", lambda: states(manager)["w1"] == "ready")
    assert containers(cluster["w1"], "web") == set()


def test_a_worker_that_was_cut_off_has_no_surplus_and_a_lease_never_two_copies(
    cluster: Cluster,
) -> None:
    manager = cluster["m1"]
    create(manager, "web", "--replicas", "2")
    create(manager, "all", "--mode", "global")
    create(manager, "one", "--disconnect-stop-after", f"{STOP_AFTER_SECONDS}s")
    lost = next(name for name in WORKERS if containers(cluster[name], "one"))
    left = next(name for name in WORKERS if name != lost)
    [first] = containers(cluster[lost], "one")
    everywhere = {name: containers(cluster[name], "all") for name in WORKERS}
    cluster.cut(lost)
    wait_for("web to run on the other", lambda: len(containers(cluster[left], "web")) == 2)
    kept = containers(cluster[left], "web")
    assert len(containers(cluster[lost], "web")) == 1, "without a manager it goes on"
    [second] = wait_for("another copy", lambda: containers(cluster[left], "one"))
    stopped, began = state(cluster[lost], first), state(cluster[left], second)
    assert not stopped["Running"]
    assert moment(stopped["FinishedAt"]) < moment(began["StartedAt"])
    cluster.heal()
    wait_for("the surplus to stop", lambda: not containers(cluster[lost], "web"))
    wait_for("it to be back", lambda: states(manager)[lost] == "ready")
    assert containers(cluster[left], "web") == kept
    assert containers(cluster[left], "one") == {second}
    assert {name: containers(cluster[name], "all") for name in WORKERS} == everywhere
    wait_for("web to be known to run", lambda: len(manager.running("web")) == 2)

    def tasks() -> set[str]:
        return {task["Status"]["State"] for task in manager.tasks("one")}

    wait_for("the states of both copies", lambda: tasks() == {"running", "orphaned"})


def test_status_and_deploy_fail_while_the_host_of_a_database_is_down(
    cluster: Cluster, tmp_path: Path
) -> None:
    manager, file = cluster["m1"], tmp_path / "compose.yaml"
    placed = {"placement": {"constraints": ["node.hostname==w1"]}}
    database = {"image": "hello:1", "volumes": ["data:/data"], "deploy": placed}
    file.write_text(json.dumps({"services": {"db": database}, "volumes": {"data": {}}}))
    deploy = ("stack", "deploy", "-q", "-c", str(file), "shop")
    manager.ctl(*deploy, "--detach")
    manager.wait_running("shop_db")
    assert manager.ctl("status", "shop_db").stdout == "No problems: services: 1, running tasks: 1\n"
    cluster.power_cut("w1")
    wait_for("it to be down", lambda: states(manager)["w1"] == "down")
    status = manager.ctl("status", "shop_db", check=False)
    assert (status.returncode, "shop_db.1: node w1 is down" in status.stdout) == (1, True)
    for command in (deploy, ("service", "scale", "shop_db=1")):
        done = manager.ctl(*command, "--wait-timeout", "1s", check=False)
        assert (done.returncode, "is down" in done.stderr) == (1, True), done.stderr
    cluster.start("w1")
    wait_for("no problems", lambda: manager.ctl("status", "shop_db", check=False).returncode == 0)
