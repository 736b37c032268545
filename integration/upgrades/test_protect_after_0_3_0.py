"""A stack with the labels and a standby of 0.3.0 is protected after the upgrade, and fails over to an old worker."""

import json
import os

import pytest

from integration.support import former_release
from integration.support.cluster import Cluster, lab
from integration.support.former_release import V0_3_0, switch
from integration.support.host import TODAY, wait_for
from integration.support.links import run
from worker.volumes.disk import STANDBYS

pytestmark = pytest.mark.exhaustive

HOSTS = ("m1", "w1", "w2")
LABELS = {
    "swarmd.volume.standby": "2s",
    "swarmd.volume.failover-max-loss": "5m",
    "swarmd.disconnect.stop-after": "30s",
}
FAILOVER_SECONDS_MAX = 150


def service(**labels):
    return {
        "image": "hello:1",
        "command": ["sh", "-c", "trap exit TERM; sleep 9999 & wait"],
        "healthcheck": {"disable": True},
        "network_mode": "host",
        "stop_grace_period": "1s",
        "volumes": ["data:/data"],
        "deploy": {
            "labels": labels,
            "placement": {"constraints": ["node.role==worker"]},
            "update_config": {"monitor": "100ms"},
        },
    }


def ctl_of(release, host, *arguments, check=True):
    """The swarmctl of one release, whichever the daemon has."""
    own, host.release = host.release, release
    try:
        return host.ctl(*arguments, check=check)
    finally:
        host.release = own


def check_new_client(manager):
    for command in ("stack protect shop", "node drill", "node forget w1"):
        refused = ctl_of(TODAY, manager, *command.split(), check=False)
        assert (refused.returncode, "upgrade" in refused.stderr) == (1, True), refused.stderr
    assert "shop" in ctl_of(TODAY, manager, "stack", "ls").stdout
    assert "no failover" in ctl_of(TODAY, manager, "status", check=False).stdout


def test_the_protection_takes_over_the_labels_and_the_standby_of_0_3_0(tmp_path):
    old, file = former_release.checkout(V0_3_0), tmp_path / "compose.yaml"
    services = {"db": service(**LABELS), "web": service()}
    file.write_text(json.dumps({"services": services, "volumes": {"data": {}}}))
    with lab(f"swarmd-p3{os.getpid()}", HOSTS) as cluster:
        manager, rows = cluster["m1"], []
        for host in cluster.hosts.values():
            host.release = old
        cluster.start()
        cluster.form(HOSTS[:1], HOSTS[1:])
        manager.import_hello("1")
        manager.ctl("stack", "deploy", "-q", "-c", str(file), "shop")
        standby, source = sorted(
            map(cluster.hosts.get, HOSTS[1:]),
            key=lambda one: (one.data_root / "volumes/shop_data").exists(),
        )

        def tasks():
            return [one for name in services for one in manager.running(f"shop_{name}")]

        def write(row):
            rows.append(row)
            manager.ctl("exec", "shop_db.1", "sh", "-c", f"echo {row} >>/data/rows")
            search = ("grep", "-rqsx", "--include=rows", row, standby.data_root)
            wait_for(f"{row} on the standby", lambda: run(*search, check=False).returncode == 0)

        def identities():
            directories = (standby.data_root / "volumes" / STANDBYS).glob("*/trees")
            return [one["ID"] for one in tasks()], [*directories]

        def restart(host, release):
            switch(host, release)
            wait_for("all nodes to be Ready", lambda: Cluster.ready(manager) == set(HOSTS))
            write(f"restart-{len(rows)}")
            assert identities() == before

        write("created")
        before = identities()
        check_new_client(manager)
        restart(manager, TODAY)
        assert "older release" in manager.ctl("stack", "protect", "shop", check=False).stderr
        restart(source, TODAY)
        restart(standby, TODAY)
        restart(standby, old)

        assert "Stack shop is protected." in manager.ctl("stack", "protect", "shop").stdout
        restart(source, TODAY)
        restart(manager, TODAY)
        assert "without longer leases" not in source.tail(1000) + manager.tail(1000)
        wait_for(
            "a drill", lambda: "fails over" in manager.ctl("node", "drill", check=False).stdout
        )

        source.power_cut()
        target = manager.engine.get(f"/nodes/{standby.hostname}")["ID"]
        wait_for(
            "the failover",
            lambda: [one["NodeID"] for one in tasks()] == [target, target],
            seconds=FAILOVER_SECONDS_MAX,
        )
        read = manager.ctl("service", "run", "shop_web", "cat", "/data/rows")
        assert read.stdout.split() == rows
        assert source.hostname in ctl_of(old, manager, "status", check=False).stdout
        ctl_of(old, manager, "stack", "rm", "shop")
        assert manager.engine.get("/services") == []
