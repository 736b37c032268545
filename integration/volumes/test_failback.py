"""A failover whose tasks are rejected is undone when the source returns, even if the target has rebooted."""

import json
import os
import shutil

import pytest

from integration.support.cluster import lab
from integration.support.host import wait_for
from integration.volumes.test_protect import service

pytestmark = pytest.mark.exhaustive


def test_the_source_gets_its_volume_back_with_all_writes(tmp_path):
    file, settings, db = tmp_path / "compose.yaml", tmp_path / "settings", service("data")
    settings.mkdir()
    # Nodes check no path that depends on the task, so the failover does not know that it cannot be created.
    unchecked = str(settings) + "/{{.Task.ID}}"
    db["volumes"].append(
        {
            "type": "bind",
            "source": unchecked,
            "target": "/settings",
            "read_only": True,
            "bind": {"create_host_path": True},
        }
    )
    file.write_text(json.dumps({"services": {"db": db}, "volumes": {"data": {}}}))
    with lab(f"swarmd-fb{os.getpid()}", ("m1", "w1", "w2")) as cluster:
        cluster.start()
        cluster.form(("m1",), ("w1", "w2"))
        manager = cluster["m1"]
        manager.import_hello("1")
        manager.ctl("stack", "deploy", "-c", str(file), "shop")
        manager.ctl("stack", "protect", "--yes", "shop")

        def log(host):
            return host.data_root / "volumes/shop_data/_data/log"

        def is_rejected():
            tasks = manager.engine.get("/tasks")
            return any("Not a directory" in task["Status"].get("Err", "") for task in tasks)

        def has_standby():
            standbys = manager.engine.get("/swarmd/volumes")["Standbys"]
            return any(standby["DataAt"] for standby in standbys)

        target, source = sorted((cluster["w1"], cluster["w2"]), key=lambda host: log(host).exists())
        source.power_cut()
        log(source).write_text("unsynced\n")
        shutil.rmtree(settings)
        settings.touch()
        wait_for("a rejected task", is_rejected, seconds=120)
        target.power_cut()
        target.start()
        source.start()
        events = ("events", "--since", "10m", "--until", "0s", "--filter", "event=failback")
        wait_for("the failback", lambda: "lost=nothing" in manager.ctl(*events).stdout)
        settings.unlink()
        wait_for("the task", lambda: log(source).read_text() == "unsynced\nstarted\n", seconds=120)
        wait_for("a new standby", has_standby)
        assert log(target).read_text() == "started\n"
        assert "failed over" not in manager.ctl("status", check=False).stdout
