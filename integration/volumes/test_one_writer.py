"""A program that locks a file of its volume, on a node that managers lose for a while: it never finds it locked."""

import os
from collections.abc import Callable, Iterator

import pytest

from integration.support.cluster import Cluster, lab
from integration.support.host import NOT_PULLED, Host, wait_for

LOCKED = 3
GRACE_SECONDS = 5
SYSTEM = ("/usr", "/lib", "/lib64")
"""Of this machine, for ``flock``, which busybox does not have."""
WRITE = "echo began >> /data/log; while :; do sleep 1; done"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with lab(f"swarmd-w{os.getpid()}", ("m1", "w1")) as made:
        made.start()
        made.form(("m1",), ("w1",), {"Dispatcher": {"HeartbeatPeriod": 10**9}})
        made["w1"].import_hello("1")
        yield made


def create(manager: Host, name: str, *arguments: str) -> None:
    """A service on w1 that takes the whole of its grace to stop, and fails with ``LOCKED`` beside another."""
    system = [
        part
        for path in SYSTEM
        for part in ("--mount", f"type=bind,source={path},target={path},readonly")
    ]
    manager.ctl(
        "service", "create", "--detach", "--name", name, "--constraint", "node.role==worker",
        "--mount", f"type=volume,source={name},target=/data", *system,
        "--stop-grace-period", f"{GRACE_SECONDS}s", "--restart-delay", "0s", "--no-healthcheck",
        *NOT_PULLED, *arguments,
        "hello:1", "flock", "-n", "-E", str(LOCKED), "/data/lock", "sh", "-c", WRITE,
    )  # fmt: skip
    manager.wait_running(name)


def container(manager: Host, service: str) -> str:
    """The one that runs; none but it is wanted."""
    [task] = manager.tasks(service, "desired-state=running")
    return str(task["Status"]["ContainerStatus"]["ContainerID"])


def exit_codes(host: Host, service: str) -> list[int]:
    """How the containers of the service have ended, out of one answer: those of a removed one go meanwhile."""
    found = host.engine.get("/containers/json", all="1", filters='{"status":["exited"]}')
    shown = [one["Status"] for one in found if one["Names"][0].startswith(f"/{service}.")]
    return [int(status.removeprefix("Exited (").partition(")")[0]) for status in shown]


def state(manager: Host) -> str:
    [worker] = manager.engine.get("/nodes", filters='{"role":["worker"]}')
    return str(worker["Status"]["State"])


def lose(cluster: Cluster, cut: Callable[[], None], heal: Callable[[], None]) -> None:
    """The node is Down, and then Ready again."""
    cut()
    wait_for("the node to be Down", lambda: state(cluster["m1"]) == "down")
    heal()
    wait_for("the node to be Ready", lambda: state(cluster["m1"]) == "ready")


LOSSES = ("its cable is cut", "its swarmd hangs")


def lose_by(cluster: Cluster, what: str) -> None:
    if what == LOSSES[0]:
        lose(cluster, lambda: cluster.cut("w1"), cluster.heal)
    else:
        lose(cluster, cluster["w1"].pause, cluster["w1"].resume)


@pytest.mark.parametrize("what", LOSSES)
def test_a_service_with_a_volume_keeps_its_container(cluster: Cluster, what: str) -> None:
    manager = cluster["m1"]
    create(manager, "kept")
    before = container(manager, "kept")
    lose_by(cluster, what)
    assert container(manager, "kept") == before
    assert [task["Status"]["State"] for task in manager.tasks("kept")] == ["running"]
    manager.ctl("service", "rm", "kept")


@pytest.mark.parametrize("what", LOSSES)
def test_one_that_is_replaced_all_the_same_starts_when_the_other_has_ended(
    cluster: Cluster, what: str
) -> None:
    manager = cluster["m1"]
    create(manager, "moved", "--disconnect-replace", "true")
    before = container(manager, "moved")
    lose_by(cluster, what)
    wait_for("the next one to run", lambda: manager.running("moved"))
    assert container(manager, "moved") != before
    assert LOCKED not in exit_codes(cluster["w1"], "moved")
    manager.ctl("service", "rm", "moved")


def test_a_service_that_is_made_again_waits_for_the_one_removed(cluster: Cluster) -> None:
    manager = cluster["m1"]
    create(manager, "again")
    manager.ctl("service", "rm", "again")
    create(manager, "again")
    assert LOCKED not in exit_codes(cluster["w1"], "again")
    manager.ctl("service", "rm", "again")
