"""Address records after all managers are lost."""

import pytest

from integration.support.host import wait_for
from integration.support.routes.dns_swarm import dns_swarm

MANAGERS, WORKER, NAME = ("m1", "m2", "m3"), "w1", "www.example.com"
pytestmark = pytest.mark.exhaustive


def test_a_restored_swarm_removes_the_lost_routers_once_records_are_resumed(tmp_path, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    with dns_swarm(MANAGERS, (WORKER,)) as swarm:
        survivor, snapshot = swarm.cluster[WORKER], str(tmp_path / "snapshot")
        swarm.use_provider("ddns")
        swarm.create("site", NAME)
        swarm.use_records()
        swarm.wait_for_addresses(NAME, (*MANAGERS, WORKER))
        swarm.ctl("swarm", "snapshot", "save", snapshot)
        for name in MANAGERS:
            swarm.cluster.power_cut(name)
        survivor.ctl("swarm", "leave", "--force")
        survivor.ctl("swarm", "snapshot", "restore", "--advertise-addr", survivor.address, snapshot)
        wait_for("the pause", lambda: "paused" in survivor.ctl("status", check=False).stdout)
        assert len(swarm.servers.values(NAME, "A")) == 4

        own = survivor.ctl("info", "--format", "{{.Swarm.NodeID}}").stdout.strip()
        label = f"swarmd.public-address={survivor.address}"
        survivor.ctl("node", "update", "--label-add", label, own)
        survivor.ctl("swarm", "update", "--dns-records", "--yes")
        wait_for(
            "only the survivor's address",
            lambda: swarm.servers.values(NAME, "A") == {survivor.address},
            seconds=60,
        )
