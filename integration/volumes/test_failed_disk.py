"""The file system of a worker's volumes fails under a database, while the node stays up."""

import fcntl
import os
import struct
from pathlib import Path

from cli.lab.programs import run
from integration.support.cluster import lab
from integration.support.host import wait_for

SERVE = "echo started >>/data/log; sleep 9999 & wait"
SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, struct.pack("I", 2)
"""The ioctl after which ext4 fails every request."""


def shut_down(directory, image):
    device = directory.stat().st_dev
    backing_file = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
    assert backing_file.read_text().strip() == str(image)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.ioctl(descriptor, SHUTDOWN, WITHOUT_FLUSH)
    finally:
        os.close(descriptor)


def test_the_database_fails_over_and_its_old_copy_returns_as_stale(tmp_path):
    image = tmp_path / "volumes.img"
    with image.open("wb") as file:
        file.truncate(64 * 1024**2)
    run("mkfs.ext4", "-q", image)
    with lab(f"swarmd-fd{os.getpid()}", ("m1", "w1")) as cluster:
        leader, volumes = cluster["m1"], cluster["w1"].data_root / "volumes"
        volumes.mkdir(parents=True)
        run("mount", "-o", "loop", image, volumes)  # the lab unmounts it
        cluster.start()
        cluster.form(("m1",), ("w1",))
        old, new = (cluster[one].data_root / "volumes/data/_data/log" for one in ("w1", "m1"))

        def listing():
            return leader.ctl("volume", "ls", "--all-nodes", check=False).stdout

        leader.import_hello("1")
        leader.ctl("node", "update", "--availability", "pause", "m1")
        leader.ctl(
            "service", "create", "--detach", "--name", "db", "--no-healthcheck",
            "--standby", "2s", "--failover-max-loss", "1h", "--disconnect-stop-after", "10m",
            "--stop-grace-period", "1s", "--mount", "source=data,target=/data",
            "hello:1", "sh", "-c", SERVE,
        )  # fmt: skip
        wait_for("the task", lambda: old.exists() and old.read_text())
        leader.ctl("node", "update", "--availability", "active", "m1")
        wait_for("the standby", lambda: "(as of" in listing())

        shut_down(volumes, image)
        wait_for("the failover", lambda: new.exists() and new.read_text() == "started\n" * 2)
        assert f"Ready ({volumes}: Input/output error)" in leader.ctl("node", "ls").stdout

        run("umount", volumes)
        run("mount", "-o", "loop", image, volumes)
        wait_for("the disk", lambda: "Ready (" not in leader.ctl("node", "ls").stdout)
        wait_for("the old copy", lambda: "stale" in listing())
        assert len(leader.running("db")) == 1
        assert (old.read_text(), new.read_text()) == ("started\n", "started\n" * 2)
