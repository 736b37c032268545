"""Upgrade notes about standbys and leases. The data is on m1, and the standbys are on w1."""

import os

import pytest

from integration.support.host import wait_for, wait_until_gone
from integration.upgrades.notes.scenarios import results
from integration.upgrades.notes.swarm import WRITER, service, swarm_of


def timeline(release):
    with swarm_of(release, "w1", heartbeat_seconds=3) as swarm:
        swarm.ctl("node update --availability pause w1")
        yield swarm
        swarm.ctl("node update --availability active w1")
        yield swarm
        swarm.manager.stop()
        yield swarm
        swarm.manager.start()
        yield swarm
        swarm.cluster["w1"].ctl("swarm", "leave")
        yield swarm


def until_w1_has_left():
    """A node that leaves turns the standbys that it still has into volumes."""
    for _ in range(3):
        yield


def deploy_database(swarm, name):
    """Deploys a stack with a standby, and returns its file."""
    db = service({"swarmd.volume.standby": "1h"}, volumes=["data:/data"], command=WRITER)
    file = swarm.write_stack(name, {"db": db}, volumes={"data": {}})
    swarm.ctl(f"stack deploy -c {file} {name}")
    return file


@results(v0_3_0=False, today=True)
def test_a_standby_outlasts_its_service(swarm):
    """Recreating or renaming a service deleted the second copy of data that was still needed."""
    swarm.create("removed", "--standby 1h --mount source=removed,target=/data", WRITER)
    yield
    swarm.wait_for_standby("removed")
    swarm.ctl("service rm removed")
    wait_for(
        "its end, or a note",
        lambda: not swarm.standbys("removed") or swarm.kinds("removed", "Notes"),
    )
    return swarm.has_standby("removed")


@pytest.mark.exhaustive
@results(v0_3_0=0, v0_4_0=1, today=0)
def test_down_with_volumes_leaves_no_copy(swarm):
    """0.4.0 kept data that the user had asked to delete, in one more volume for each run."""
    file = deploy_database(swarm, "down")
    yield
    swarm.wait_for_standby("down_data")
    swarm.ctl(f"compose -p down -f {file} down -v")
    wait_until_gone("the standby", lambda: swarm.standbys("down_data"))
    yield from until_w1_has_left()
    return len(swarm.volumes("m1", "down_") + swarm.volumes("w1", "down_"))


@results(v0_3_0=False, today=True)
def test_a_planned_stop_waits_for_the_last_sync(swarm):
    """The standby lacked acknowledged writes after a graceful stop, so a failover during a reboot lost them."""
    swarm.create("stopped", "--standby 1h --mount source=stopped,target=/data", WRITER)
    yield
    swarm.wait_for_standby("stopped")
    swarm.ctl("exec stopped.1 touch /data/last-write")
    swarm.ctl("service scale stopped=0")
    return any("last-write" in files for _, _, files in os.walk(swarm.cluster["w1"].data_root))


@results(v0_3_0=False, today=True)
def test_the_constraint_of_a_reader_does_not_restrict_the_standby(swarm):
    """A reader that was pinned to the database's node, such as an exporter, left it without any standby."""
    mount = "--mount source=shared,target=/data"
    swarm.create("writer", f"--standby 1h {mount}", WRITER)
    swarm.create("reader", f"--constraint node.hostname==m1 {mount},readonly")
    yield
    return swarm.happens(lambda: swarm.has_standby("shared"), seconds=10)


@results(v0_3_0=None, today="shop")
def test_a_volume_that_is_set_aside_keeps_its_stack(swarm):
    """Without the label only its name said whose it was, so the credential of another stack could export it."""
    deploy_database(swarm, "shop")
    yield
    swarm.wait_for_standby("shop_data")
    yield from until_w1_has_left()
    (kept,) = wait_for("the kept standby", lambda: swarm.volumes("w1", "shop_data-standby-"))
    return (kept["Labels"] or {}).get("com.docker.stack.namespace")


@results(v0_3_0="failed", today="shutdown")
def test_a_task_that_its_lease_stops_has_not_failed(swarm):
    """The stop used up a restart attempt, so outages of the managers could keep a healthy service down."""
    yield
    swarm.create("leased", "--disconnect-stop-after 10s --constraint node.hostname==w1")
    (task,) = swarm.manager.running("leased")
    yield
    wait_until_gone("its container", lambda: swarm.containers("w1", "leased"))
    yield
    path = f"/tasks/{task['ID']}"
    wait_for("the node's report", lambda: swarm.get(path)["Status"]["State"] != "running")
    return swarm.get(path)["Status"]["State"]
