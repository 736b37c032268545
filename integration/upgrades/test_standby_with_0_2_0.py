"""A service with a standby in a swarm whose worker still runs 0.2.0."""

import os

import pytest

from integration.support import former_release
from integration.support.cluster import Cluster, lab
from integration.support.former_release import V0_2_0, switch
from integration.support.host import TODAY, wait_for

PORT = 8080
SERVE = "set -e; cd /data; [ -e index.html ] || hostname >index.html; exec httpd -f -p 80"


@pytest.mark.exhaustive
def test_an_old_worker_gets_no_data_until_it_is_upgraded() -> None:
    with lab(f"swarmd-so{os.getpid()}", ("m1", "w1", "w2")) as cluster:
        manager, old, new = cluster["m1"], cluster["w1"], cluster["w2"]
        old.release = former_release.checkout(V0_2_0)
        cluster.start()
        cluster.form(("m1",), ("w1", "w2"))
        manager.import_hello("1")

        created = manager.ctl(
            "service", "create", "--name", "db", "--standby", "5s", "--no-healthcheck",
            "--constraint", "node.role==worker", "--stop-signal", "KILL",
            "--publish", f"mode=host,published={PORT},target=80",
            "--mount", "source=data,target=/data", "hello:1", "sh", "-c", SERVE,
        )  # fmt: skip
        assert "service db has no standby" in created.stderr
        written = wait_for("the file on the upgraded worker", lambda: new.page(PORT, check=False))
        assert written == (new.data_root / "volumes/data/_data/index.html").read_text().strip()

        refused = manager.ctl("volume", "move", "data", "w1", check=False)
        assert refused.returncode == 1
        assert "lacks the feature standby" in refused.stderr
        assert new.page(PORT) == written

        switch(old, TODAY)
        listing = "volume", "ls", "--all-nodes"
        wait_for("w1 to reconnect", lambda: manager.ctl(*listing, check=False).returncode == 0)
        wait_for("the standby", lambda: "standby (as of" in manager.ctl(*listing).stdout)
        cluster.power_cut("w2")
        wait_for("w2 to be down", lambda: "w2" not in Cluster.ready(manager))
        manager.ctl("node", "recover", "--yes", "w2")
        assert wait_for("the recovered file", lambda: old.page(PORT, check=False)) == written
