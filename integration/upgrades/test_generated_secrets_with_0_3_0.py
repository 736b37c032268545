"""A generated secret beside release 0.3.0: its manager is refused, its worker mounts it, and its swarmctl keeps it."""

import base64
import os

import pytest

from integration.stacks.test_generated_secrets import FILE
from integration.support import former_release
from integration.support.ci_runner import ci_runner
from integration.support.cluster import lab
from integration.support.former_release import V0_3_0, switch
from integration.support.host import TODAY, wait_for

ON_WORKER = FILE.replace("deploy: {", "deploy: {placement: {constraints: [node.hostname==w1]}, ")


@pytest.mark.exhaustive
def test_a_deploy_credential_generates_a_secret_for_an_old_worker() -> None:
    old = former_release.checkout(V0_3_0)
    with (
        lab(f"swarmd-gs{os.getpid()}", ("m1", "m2", "w1")) as cluster,
        ci_runner(cluster.switch.namespace) as runner,
    ):
        manager, worker = cluster["m1"], cluster["w1"]
        manager.release = cluster["m2"].release = worker.release = old
        cluster.start()
        cluster.form(managers=("m1", "m2"), workers=("w1",))
        worker.import_hello("1")
        runner.write("compose.yaml", ON_WORKER)
        command = ("stack", "deploy", "-c", str(runner.home / "compose.yaml"), "shop")
        manager.release = TODAY  # its swarmctl only
        refused = manager.ctl(*command, check=False)
        assert "x-generate needs swarmd 0.4.0" in refused.stderr
        switch(cluster["m2"], TODAY)
        switch(manager, TODAY)
        wait_for(
            "the feature",
            lambda: "protection" in manager.engine.get("/swarm", stale="true")["SwarmdFeatures"],
        )

        file = cluster.directory / "ci.tar"
        manager.ctl("swarm", "update", "--api-port", "2376")
        grants = ("--stack", "shop", "--allow-base-image", "hello")
        manager.ctl("access", "create", "ci", "--role", "deploy", *grants, "-o", str(file))
        job = {"SWARM_ACCESS": base64.encodebytes(file.read_bytes()).decode()}
        runner.run("swarmctl", *command, env=job)
        assert runner.run(
            "swarmctl", "secret", "reveal", "shop_db", env=job, check=False
        ).returncode
        values = {
            host.ctl("secret", "reveal", "shop_db").stdout for host in (manager, cluster["m2"])
        }
        [container] = worker.ctl("ps", "-q").stdout.split()
        value = worker.ctl("exec", container, "/bin/busybox", "cat", "/run/secrets/db").stdout
        assert (len(value), values) == (32, {f"{value}\n"})

        manager.release = old
        manager.ctl("stack", "rm", "shop")
        manager.release = TODAY
        assert manager.engine.get("/services") == []
        assert manager.ctl("secret", "reveal", "shop_db").stdout.strip() == value
