"""What a command has set outlasts deploys and rollbacks while the leader still runs 0.3.0, and after its upgrade."""

import json
import os

import pytest

from integration.support import former_release
from integration.support.cluster import lab
from integration.support.former_release import V0_3_0, switch
from integration.support.host import TODAY, wait_for
from integration.support.routes.application import IMAGE, import_image
from integration.upgrades.test_from_0_3_0 import SITE, SWARM_SPEC, connect

HOSTS = ("m1", "m2", "m3")


@pytest.mark.exhaustive
def test_a_closed_route_stays_closed() -> None:
    old = former_release.checkout(V0_3_0)
    with lab(f"swarmd-s3{os.getpid()}", HOSTS) as cluster:
        leader, upgraded, file = cluster["m1"], cluster["m2"], cluster.directory / "shop.json"
        for host in cluster.hosts.values():
            host.release = old
        cluster.start()
        cluster.form(HOSTS, (), SWARM_SPEC)
        import_image(leader)

        def deploy(build: int) -> None:
            web = {
                "image": IMAGE,
                "environment": {"SERVICE": "shop", "BUILD": str(build), "PORT": "80"},
                "deploy": {
                    "labels": {"swarmd.route": f"{SITE}:80"},
                    "update_config": {"monitor": "100ms"},
                },
            }
            file.write_text(json.dumps({"services": {"web": web}}))
            upgraded.ctl("stack", "deploy", "-q", "-c", str(file), "shop")

        def status() -> int:
            with connect(cluster, "m2", leader.ctl("route", "ca").stdout) as connection:
                return connection.ask(SITE).status

        deploy(1)
        assert status() == 200
        deploy(2)
        leader.ctl("service", "update", "--label-add=swarmd.route.allow=192.0.2.0/24", "shop_web")
        wait_for("the route to close", lambda: status() == 403)
        switch(upgraded, TODAY)
        wait_for("m2 to be Ready", lambda: cluster.ready(leader) == set(HOSTS))
        for build in (3, 4):
            deploy(build)
            assert status() == 403
        upgraded.ctl("stack", "rollback", "--to", "1", "shop")
        assert status() == 403
        deploy(5)
        assert leader.engine.get("/nodes/m1")["ManagerStatus"]["Leader"]

        for name in ("m3", "m1"):
            switch(cluster[name], TODAY)
            wait_for(f"{name} to be Ready", lambda: cluster.ready(upgraded) == set(HOSTS))
        wait_for(
            "the feature", lambda: "protection" in upgraded.engine.get("/swarm")["SwarmdFeatures"]
        )
        deploy(6)
        assert status() == 403
