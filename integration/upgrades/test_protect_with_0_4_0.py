"""``stack protect`` on a follower reports no false success, during and after an upgrade from 0.4.0."""

import json
import os

import pytest

from integration.support.cluster import Cluster, lab
from integration.support.former_release import V0_4_0, checkout, switch
from integration.support.host import TODAY, wait_for
from integration.upgrades.test_protect_after_0_3_0 import ctl_of, service

pytestmark = pytest.mark.exhaustive

HOSTS = ("m1", "m2", "m3")
FAILURE = "service shop_web might not survive the loss of m3"


def test_a_service_that_is_tied_to_a_node_fails_the_drill(tmp_path):
    old, file, credential = checkout(V0_4_0), tmp_path / "compose.yaml", tmp_path / "ci.tar"
    db, web = service(), service() | {"volumes": []}
    db["deploy"]["placement"], web["deploy"]["placement"] = (
        {},
        {"constraints": ["node.hostname==m3"]},
    )
    file.write_text(json.dumps({"services": {"db": db, "web": web}, "volumes": {"data": {}}}))
    with lab(f"swarmd-p4{os.getpid()}", HOSTS) as cluster:
        for host in cluster.hosts.values():
            host.release = old
        cluster.start()
        cluster.form(HOSTS, ())
        first = cluster["m1"]
        first.import_hello("1")
        first.ctl("stack", "deploy", "-q", "-c", file, "shop")
        first.ctl("swarm", "update", "--api-port", "2376")
        first.ctl("access", "create", "ci", "--role", "deploy", "--stack", "shop", "-o", credential)

        def protect_as_pipeline():
            """The credential tries m1 first."""
            words = (TODAY.python, "-m", "cli.swarmctl.main", "stack", "protect", "shop")
            return first.from_client("env", f"SWARM_ACCESS={credential}", *words, check=False)

        def upgrade(name):
            switch(cluster[name], TODAY)
            wait_for("all nodes to be Ready", lambda: Cluster.ready(first) == set(HOSTS))

        def assert_fails(done):
            assert (done.returncode, FAILURE in done.stderr) == (1, True), done.stderr

        upgrade("m1")
        assert not first.engine.get("/nodes/m1")["ManagerStatus"].get("Leader")
        assert_fails(first.ctl("stack", "protect", "shop", check=False))
        assert "no drill has checked the stack" in protect_as_pipeline().stderr

        for name in ("m2", "m3", "m1"):  # the restart of m1 makes it a follower
            upgrade(name)
        assert not first.engine.get("/nodes/m1")["ManagerStatus"].get("Leader")
        assert_fails(protect_as_pipeline())
        first.ctl("service", "rm", "shop_web")
        done = protect_as_pipeline()
        assert (done.returncode, done.stderr) == (0, "")
        assert "Stack shop is protected. An administrator can run" in done.stdout
        assert "Stack shop is protected." in ctl_of(old, first, "stack", "protect", "shop").stdout
