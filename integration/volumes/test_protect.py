"""``stack protect`` with real containers, as docs/guides/standby.md shows it."""

import json
import os

from integration.support.cluster import lab
from integration.support.host import wait_for
from worker.volumes.disk import STANDBYS

SERVE = "trap exit TERM; echo started >>/data/log; sleep 9999 & wait"


def service(volume):
    return {
        "image": "hello:1",
        "command": ["sh", "-c", SERVE],
        "healthcheck": {"disable": True},
        "network_mode": "host",
        "volumes": [f"{volume}:/data"],
        "deploy": {
            "placement": {"constraints": ["node.role==worker"]},
            "update_config": {"monitor": "100ms"},
        },
    }


def test_a_protected_stack_has_its_volumes_on_one_node_and_one_standby(tmp_path):
    file = tmp_path / "compose.yaml"
    services = {"db": service("data"), "web": service("uploads")}
    file.write_text(json.dumps({"services": services, "volumes": {"data": {}, "uploads": {}}}))
    with lab(f"swarmd-pr{os.getpid()}", ("m1", "w1", "w2")) as cluster:
        cluster.start()
        cluster.form(("m1",), ("w1", "w2"))
        ctl = cluster["m1"].ctl
        cluster["m1"].import_hello("1")
        ctl("stack", "deploy", "-c", str(file), "shop")

        def standby_logs():
            roots = (cluster[name].data_root / "volumes" / STANDBYS for name in ("w1", "w2"))
            return [log for root in roots for log in root.glob("*/trees/*/_data/log")]

        wait_for("a plan", lambda: "Move:" in ctl("stack", "protect", "--dry-run", "shop").stdout)
        assert "pass --yes" in ctl("stack", "protect", "shop", check=False).stderr
        assert "max loss" not in ctl("stack", "ls").stdout

        assert "Stack shop is protected." in ctl("stack", "protect", "--yes", "shop").stdout
        found = cluster["m1"].engine.get("/swarmd/volumes")["Standbys"]
        assert len({one["Node"] for one in found if one["DataAt"]}) == 1
        # The volume that stays may get a standby of its own before the move. That is deleted after a read check.
        wait_for("one standby", lambda: len({log.parents[3] for log in standby_logs()}) == 1)
        starts = sorted(log.read_text().count("started") for log in standby_logs())
        assert (len(starts), starts[0]) == (2, 1), "only the move restarts a service"
        assert "max loss 5m" in ctl("stack", "ls").stdout
        wait_for("the answer", lambda: "yes, loses up to" in ctl("stack", "ls").stdout)
        for command in (
            ("status",),
            ("node", "drill"),
            ("stack", "deploy", "-c", str(file), "shop"),
        ):
            assert "Stack shop would survive" in ctl(*command, check=False).stderr
        assert "Move:" not in ctl("stack", "protect", "shop").stdout

        ctl("stack", "protect", "--off", "shop")
        wait_for("the standby to go", lambda: not standby_logs())


def test_one_host_keeps_a_local_standby_that_continues_after_a_restart(tmp_path):
    file = tmp_path / "compose.yaml"
    database = service("data") | {"deploy": {"update_config": {"monitor": "100ms"}}}
    file.write_text(json.dumps({"services": {"db": database}, "volumes": {"data": {}}}))
    with lab(f"swarmd-lo{os.getpid()}", ("m1",)) as cluster:
        cluster.start()
        cluster.form(("m1",), ())
        host = cluster["m1"]
        host.import_hello("1")
        host.ctl("stack", "deploy", "-c", str(file), "shop")
        volumes = host.data_root / "volumes"

        def copied(name):
            return [path.read_text() for path in volumes.glob(f"{STANDBYS}/*/trees/*/_data/{name}")]

        command = "stack protect --failover-after never shop"
        assert command in host.ctl("stack", "protect", "shop", check=False).stderr
        assert "does not survive the host" in host.ctl(*command.split()).stdout
        assert copied("log") == ["started\n"]
        assert "only keeps restore points" in host.ctl("status").stderr
        assert "standby (local" in host.ctl("volume", "ls", "--all-nodes").stdout
        shorter = host.ctl("stack", "protect", "--restore-points", "1h", "shop", check=False)
        assert "older than 1h" in shorter.stdout
        assert "pass --yes" in shorter.stderr

        host.stop()
        (volumes / "shop_data/_data/later").write_text("row")
        host.start()
        wait_for("a routine sync", lambda: copied("later") == ["row"])
        assert copied("log") == ["started\n"], "the service has kept running"

        host.ctl("compose", "-p", "shop", "-f", str(file), "down", "--volumes")
        wait_for("the deletion of both copies", lambda: not [*volumes.rglob("later")])
