"""A data root that is frozen for a snapshot, for longer than a lease, on a loop device of this test."""

import os
import time

import pytest

from integration.support.cluster import lab
from integration.support.host import wait_for
from integration.support.links import run

HEARTBEAT = {"Dispatcher": {"HeartbeatPeriod": 2 * 10**9}}
FROZEN_SECONDS = 25
"""Beyond the lease and the kill."""


@pytest.mark.exhaustive
def test_a_worker_keeps_its_lease_while_its_data_root_is_frozen(tmp_path):
    image = tmp_path / "root.img"
    with image.open("wb") as file:
        file.truncate(512 * 1024**2)
    run("mkfs.ext4", "-q", image)
    with lab(f"swarmd-fz{os.getpid()}", ("m1", "w1")) as cluster:
        leader, root = cluster["m1"], cluster["w1"].data_root
        root.mkdir(parents=True, exist_ok=True)
        run("mount", "-o", "loop", image, root)  # the lab unmounts it
        cluster.start()
        cluster.form(("m1",), ("w1",), HEARTBEAT)
        leader.import_hello("1")
        leader.ctl("node", "update", "--availability", "pause", "m1")
        leader.ctl(
            "service", "create", "-q", "--name", "db", "--no-healthcheck", "--update-monitor", "100ms",
            "--standby", "2s", "--disconnect-stop-after", "15s",
            "--stop-grace-period", "1s", "--mount", "source=data,target=/data", "hello:1", "sleep", "1d",
        )  # fmt: skip
        leader.ctl("node", "update", "--availability", "active", "m1")
        wait_for(
            "the standby", lambda: "(as of" in leader.ctl("volume", "ls", "--all-nodes").stdout
        )
        (task,) = leader.running("db")

        run("fsfreeze", "--freeze", root)
        try:
            ends = time.monotonic() + FROZEN_SECONDS

            def has_lasted():
                assert cluster.ready(leader) == {"m1", "w1"}
                return time.monotonic() >= ends

            wait_for("the end of the snapshot", has_lasted)
        finally:
            run("fsfreeze", "--unfreeze", root)
        leader.ctl("exec", "db.1", "sh", "-c", "echo row >/data/rows")
        assert [one["ID"] for one in leader.running("db")] == [task["ID"]]
