"""Upgrade notes about slow and failed disks. Each host has its own, on a loop device."""

import time

import pytest

from integration.support.host import wait_for
from integration.support.loop_disks import loop_disk
from integration.support.routes.application import IMAGE
from integration.upgrades.notes.scenarios import results
from integration.upgrades.notes.swarm import swarm_of
from integration.volumes.test_observing import NEW, OLD, application, store

pytestmark = pytest.mark.exhaustive
SLOW_WRITE_SECONDS = 8
"""Several syncs, and longer than the two seconds for which 0.3.0 distrusted a file after its change."""


def timeline(release):
    with swarm_of(release, "w1", "w2", disk_bytes=1024**3, file_systems=("ext4",)) as swarm:
        manager = swarm.manager
        manager.stop()
        with loop_disk(
            "xfs-without-reflink", 1024, manager.directory / "xfs", manager.data_root / "volumes"
        ):
            manager.start()
            wait_for("the nodes", lambda: swarm.cluster.ready(manager) == {"m1", "w1", "w2"})
            swarm.ctl("node update --availability pause w1")
            yield swarm
            swarm.ctl("node update --availability active w1")
            yield swarm
            swarm.cluster["w1"].disk.cut_power()
            yield swarm


@results(v0_3_0=False, today=True)
def test_a_sync_reads_files_that_are_open_for_direct_io(swarm):
    """A slow write changes a file after its change time, so the standby kept the old content for ever."""
    swarm.create("db", "--standby 2s --constraint node.hostname!=w2 --mount source=db,target=/data")
    volume, standby = swarm.manager.data_root / "volumes/db/_data", swarm.cluster["w1"].data_root
    store(volume / "table", OLD)
    yield
    swarm.wait_for_standby("db")
    with application("aio", volume, "contained") as writer:
        writer.start_write()
        end = time.monotonic() + SLOW_WRITE_SECONDS
        wait_for("the write to be slow", lambda: time.monotonic() > end)
        writer.complete_write()
        (volume / "later").touch()
        wait_for("a later sync", lambda: list(standby.rglob("later")))
        return swarm.happens(
            lambda: NEW in [path.read_bytes() for path in standby.rglob("table")], seconds=5
        )


@results(v0_3_0=False, today=True)
def test_a_node_with_a_failed_disk_is_down(swarm):
    """The node stayed ``Ready`` although it could not read or write, so nothing failed over."""
    yield
    yield
    return swarm.happens(lambda: swarm.is_down("w1"), seconds=40)


@results(v0_3_0=(0, ["second"]), today=(1, ["first"]))
def test_a_move_does_not_overwrite_other_data(swarm):
    """The move deleted the last intact copy of another volume, because the records named a newer one."""

    def directory(node):
        return swarm.cluster[node].data_root / "volumes/moved/_data"

    def write(node, file):
        swarm.cluster[node].ctl(
            "run", "--rm", "-v", "moved:/data", IMAGE, "cp", "/main", f"/data/{file}"
        )
        wait_for(
            f"the volume on {node}",
            lambda: any(
                copy["Node"] == node
                for copy in swarm.get("/swarmd/volumes", name="moved")["Volumes"]
            ),
        )

    write("m1", "first")
    yield
    swarm.ctl("volume move moved w1")
    write("w2", "second")
    (directory("w1") / "first").write_text("damaged")
    done = swarm.ctl("volume move --from w2 moved m1", check=False)
    assert done.returncode == 0 or "volume rm --node m1" in done.stderr, done.stderr
    return done.returncode, [path.name for path in directory("m1").iterdir()]
