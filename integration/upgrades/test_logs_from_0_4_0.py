"""The logs that 0.4.0 has retained, and their owners during and after an upgrade."""

import os

import pytest

from integration.support import former_release
from integration.support.cluster import lab
from integration.support.former_release import V0_4_0, switch
from integration.support.host import TODAY, wait_for


@pytest.mark.exhaustive
def test_old_logs_stay_readable_and_new_ones_have_an_owner() -> None:
    with lab(f"swarmd-lo{os.getpid()}", ("m1", "w1")) as cluster:
        manager, worker = cluster["m1"], cluster["w1"]
        manager.release = worker.release = former_release.checkout(V0_4_0)
        cluster.start()
        cluster.form(("m1",), ("w1",))
        worker.import_hello("1")

        def create(stack: str, word: str) -> None:
            manager.ctl(
                "service", "create", "--name", f"{stack}_web", "--no-healthcheck",
                "--label", f"com.docker.stack.namespace={stack}", "--update-monitor", "1s",
                "--constraint", "node.role==worker", "--stop-signal", "KILL",
                "hello:1", "sh", "-c", f"echo {word}; sleep 999",
            )  # fmt: skip

        def logs(reference: str) -> list[str]:
            arguments = "service", "logs", "--raw", "--since", "1h", reference
            return manager.ctl(*arguments, check=False).stdout.split()

        create("shop", "first")
        task_id = manager.tasks("shop_web")[0]["ID"]
        manager.ctl("stack", "rm", "shop")
        create("shop", "second")
        service_id = manager.engine.get("/services/shop_web")["ID"]
        wait_for("the wrong result of 0.4.0", lambda: logs(service_id) == ["first", "second"])
        for host in (manager, worker):
            switch(host, TODAY)
            wait_for("both services by name", lambda: logs("shop_web") == ["first", "second"])
            assert logs(service_id) == ["second"]

        create("blog", "third")
        for source, word in (("shop", "second"), ("blog", "third")):
            manager.ctl("stack", "clone", source, "copy")
            assert wait_for("the clone's line", lambda: logs("copy_web")) == [word]
            manager.ctl("stack", "rm", "copy", source)
        assert logs(task_id) == ["first"]
