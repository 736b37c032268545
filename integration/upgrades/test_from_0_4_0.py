"""Three managers of 0.4.0 are upgraded one at a time, while a protected stack takes orders through every router.

One is rolled back before the new feature is enabled. In the end, the stack's host loses power.
"""

import contextlib
import json
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from common.features import SUPPORTED
from common.version import VERSION
from integration.support import former_release
from integration.support.cluster import lab
from integration.support.host import TODAY, wait_for
from integration.support.routes.application import IMAGE, import_image
from integration.support.routes.swarm import SHOP, Swarm
from worker.volumes.disk import STANDBYS

MANAGERS = ("m1", "m2", "m3")
ORDER_PAUSE_SECONDS = 0.2
FAILOVER_SECONDS_MAX = 150
WEB = {
    "image": IMAGE,
    "environment": {
        "SERVICE": "shop",
        "BUILD": "1",
        "PORT": "80",
        "LEDGER": "/data/orders",
        "PASSWORD": '{{secret "password"}}',
    },
    "secrets": ["password"],
    "volumes": ["data:/data", "./site.conf:/site.conf:ro"],
    "deploy": {"labels": {"swarmd.route": f"{SHOP}:80"}, "update_config": {"monitor": "100ms"}},
}
STACK = {
    "x-swarmd": {"ship-files": True},
    "services": {"web": WEB},
    "secrets": {"password": {"x-generate": 32}},
    "volumes": {"data": {}},
}


def create_data(manager, directory):
    """A protected stack, its clone, and the log of a removed service."""
    import_image(manager)
    (directory / "site.conf").write_text("shipped\n")
    (directory / "shop.json").write_text(json.dumps(STACK))
    manager.ctl("stack", "deploy", "-q", "-c", str(directory / "shop.json"), "shop")
    manager.ctl("stack", "protect", "--yes", "shop")
    manager.ctl("stack", "clone", "shop", "staging")
    job = ("service", "create", "-q", "--name=report", "--mode=replicated-job", IMAGE, "echo")
    manager.ctl(*job, "removed")
    manager.ctl("service", "rm", "report")
    manager.ctl(*job, "current")
    wait_for("the retained log", lambda: report_lines(manager) == ["removed", "current"])


def report_lines(manager):
    return manager.ctl("service", "logs", "--raw", "--since=1h", "report").stdout.split()


def configuration(manager, stack):
    return manager.ctl(
        "exec", f"{stack}_web.1", "sh", "-c", "cat /site.conf; echo $PASSWORD"
    ).stdout


def released_columns(table):
    """Without the last one, which 0.4.0 lacks."""
    lines = table.splitlines()
    end = lines[0].index("SURVIVES") if "SURVIVES" in lines[0] else None
    return [line[:end].rstrip() for line in lines]


def snapshot(manager):
    return [
        (configuration(manager, stack), [task["ID"] for task in manager.running(f"{stack}_web")])
        for stack in ("shop", "staging")
    ], released_columns(manager.ctl("stack", "ls").stdout)


def order(swarm, node, orders):
    body = f"{len(orders)}\n"
    with contextlib.closing(swarm.connect(node)) as connection:
        connection.begin("POST", SHOP, {"Content-Length": len(body)})
        connection.send(body.encode())
        assert connection.answer().status == 200, f"through {node} at {time.strftime('%T')}"
    orders.append(body)


@contextlib.contextmanager
def ordering(swarm, orders):
    """No order is repeated, and each must succeed."""
    done = threading.Event()

    def send():
        while not done.wait(ORDER_PAUSE_SECONDS):
            order(swarm, MANAGERS[len(orders) % len(MANAGERS)], orders)

    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send)
        try:
            yield
        finally:
            done.set()
        sending.result()


def install(swarm, node, release):
    host, version = swarm.cluster[node], VERSION if release is TODAY else "0.4.0"
    former_release.switch(host, release)
    wait_for(
        f"{node} to report {version}",
        lambda: (
            host.engine.get(f"/nodes/{node}")["Description"]["Engine"]["EngineVersion"] == version
        ),
    )
    swarm.wait_for_nodes()


def wait_for_standby(cluster, orders):
    """Returns the host whose standby has these orders."""
    wanted = "".join(orders)

    def holder():
        for host in cluster.hosts.values():
            copies = (host.data_root / "volumes" / STANDBYS).glob("*/trees/shop_data/_data/orders")
            if any(copy.read_text().startswith(wanted) for copy in copies):
                return host
        return None

    return wait_for("a standby with the orders", holder)


def test_an_upgrade_fails_no_request_and_the_stack_then_fails_over_as_drilled(tmp_path):
    old, orders = former_release.checkout(former_release.V0_4_0), []
    with lab(f"swarmd-v4{os.getpid()}", MANAGERS) as cluster:
        for host in cluster.hosts.values():
            host.release = old
        cluster.start()
        cluster.form(MANAGERS)
        swarm, manager = Swarm(cluster, MANAGERS), cluster["m1"]
        create_data(manager, tmp_path)
        before, configured = snapshot(manager), configuration(manager, "shop")
        assert [len(line) for line in configured.split()] == [len("shipped"), 32]

        with ordering(swarm, orders):
            for node, release in (
                ("m1", TODAY),
                ("m1", old),
                *((name, TODAY) for name in MANAGERS),
            ):
                assert (
                    "guards"
                    not in wait_for("a leader", lambda: manager.engine.get("/swarm"))[
                        "SwarmdFeatures"
                    ]
                )
                install(swarm, node, release)
                wait_for_standby(cluster, orders)
            wait_for(
                "the features",
                lambda: set(manager.engine.get("/swarm")["SwarmdFeatures"]) == set(SUPPORTED),
            )
            wait_for("a clean status", lambda: manager.ctl("status", check=False).returncode == 0)
            assert snapshot(manager) == before
            assert report_lines(manager) == ["removed", "current"]
        print(f"{len(orders)} orders during the upgrade")

        assert "keeps no restore points" in manager.ctl("stack", "rewind", "shop").stderr
        manager.ctl("stack", "protect", "--yes", "--detach", "shop")
        wait_for("a restore point", lambda: manager.ctl("stack", "rewind", "-q", "shop").stdout)

        standby = wait_for_standby(cluster, orders)
        [source] = (
            host
            for host in cluster.hosts.values()
            if (host.data_root / "volumes/shop_data").exists()
        )
        drill = manager.ctl("node", "drill", source.hostname).stdout
        assert f"fails over to {standby.hostname}" in drill
        target = manager.engine.get(f"/nodes/{standby.hostname}")["ID"]
        source.power_cut()
        wait_for(
            "the failover",
            lambda: target in [task["NodeID"] for task in standby.running("shop_web")],
            seconds=FAILOVER_SECONDS_MAX,
        )
        wait_for(
            "the route", lambda: swarm.ask(standby.hostname, SHOP, verifies=False).status == 200
        )
        order(swarm, standby.hostname, orders)
        assert standby.ctl("exec", "shop_web.1", "cat", "/data/orders").stdout == "".join(orders)
        assert configuration(standby, "shop") == configured


@pytest.mark.exhaustive
def test_a_backup_by_0_4_0_is_cloned_with_its_release_also_after_stack_rm(tmp_path):
    with lab(f"swarmd-v4b{os.getpid()}", ("m1",)) as cluster:
        manager, file = cluster["m1"], tmp_path / "shop.json"
        manager.release = former_release.checkout(former_release.V0_4_0)
        cluster.start()
        cluster.form(("m1",))
        import_image(manager)

        def deploy(build):
            command = ["sh", "-c", f"echo migration-{build} >>/data/schema"]
            migrate = {"image": IMAGE, "command": command, "volumes": ["data:/data"]}
            web = WEB | {
                "environment": WEB["environment"] | {"BUILD": build},
                "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
            }
            file.write_text(json.dumps(STACK | {"services": {"migrate": migrate, "web": web}}))
            (tmp_path / "site.conf").write_text(f"file-{build}\n")
            manager.ctl("stack", "deploy", "-q", "-c", str(file), "shop")

        def contents(stack):
            script = "cat /data/schema /site.conf; echo $BUILD $PASSWORD"
            return manager.ctl("exec", f"{stack}_web.1", "sh", "-c", script).stdout.split()

        deploy("1")
        manager.ctl("secret", "create", "key", "-", text="only for this test")
        manager.ctl(
            "backup", "configure", f"--repository={tmp_path}/backups", "--password-secret=key"
        )
        manager.ctl("backup", "now")
        password = contents("shop")[-1]
        former_release.switch(manager, TODAY)
        wait_for("the feature", lambda: "rewinds" in manager.engine.get("/swarm")["SwarmdFeatures"])
        deploy("2")

        assert not manager.ctl("stack", "clone", "--from", "latest", "shop", "earlier").stderr
        assert contents("shop") == ["migration-1", "migration-2", "file-2", "2", password]
        manager.ctl("stack", "rm", "shop")
        assert not manager.ctl("stack", "clone", "--from", "latest", "shop", "removed").stderr
        for stack in ("earlier", "removed"):
            assert contents(stack) == ["migration-1", "file-1", "1", password]
