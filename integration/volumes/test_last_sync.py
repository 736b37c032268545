"""The last sync when the leader's host shuts down. systemd is a stand-in; ``./test.sh vm standby`` has the real one."""

import os
import socket

from integration.support.cluster import lab
from integration.support.host import wait_for
from integration.support.systemd import under_systemd
from worker.volumes.disk import STANDBYS

SERVE = 'trap "echo stopped >>/data/log; exit" TERM; echo started >>/data/log; sleep 9999 & wait'


def test_a_restart_stops_nothing_and_a_shutdown_ends_with_a_sync(tmp_path):
    state = tmp_path / "state"
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd,
        lab(f"swarmd-ls{os.getpid()}", ("m1", "w1")) as cluster,
    ):
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(1)
        cluster["m1"].release = under_systemd(tmp_path)
        cluster.start()
        cluster.form(("m1",), ("w1",))
        leader, log = cluster["m1"], cluster["m1"].data_root / "volumes/data/_data/log"
        leader.import_hello("1")
        leader.ctl("node", "update", "--availability", "pause", "w1")
        leader.ctl(
            "service", "create", "--detach", "--name", "db", "--no-healthcheck", "--standby", "1h",
            "--mount", "source=data,target=/data", "hello:1", "sh", "-c", SERVE,
        )  # fmt: skip
        wait_for("the task", lambda: log.exists() and log.read_text())
        leader.ctl("node", "update", "--availability", "active", "w1")
        wait_for(
            "the standby", lambda: "(as of" in leader.ctl("volume", "ls", "--all-nodes").stdout
        )
        [copy] = (cluster["w1"].data_root / "volumes" / STANDBYS).glob("*/trees/data/_data/log")

        leader.stop()
        assert log.read_text() == "started\n"
        leader.start()
        wait_for(
            "both nodes", lambda: leader.ctl("node", "ls", check=False).stdout.count("Ready") == 2
        )

        state.write_text("stopping")
        leader.stop()
        assert log.read_text() == copy.read_text() == "started\nstopped\n"
        assert "the standbys have the last writes" in leader.log.read_text()
        while not systemd.recv(64).startswith(b"EXTEND_TIMEOUT_USEC="):
            pass

        state.write_text("running")
        leader.start()
        wait_for("the next task", lambda: log.read_text() == "started\nstopped\nstarted\n")
        scaled = leader.ctl("service", "scale", "db=0")
        assert (copy.read_text(), scaled.stderr) == ("started\nstopped\n" * 2, "")

        leader.ctl("service", "scale", "db=1")
        wait_for("the third task", lambda: log.read_text().count("started") == 3)
        removed = leader.ctl("service", "rm", "db")
        assert copy.read_text() == "started\nstopped\n" * 3
        assert "lacks its last writes" not in removed.stderr
