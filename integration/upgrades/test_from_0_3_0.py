"""A swarm that 0.3.0 created is upgraded one host at a time while it serves requests.

A manager is rolled back before the new feature is enabled, and a demoted one afterwards.
"""

import contextlib
import json
import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from common.version import VERSION
from integration.support import former_release
from integration.support.cluster import Cluster, lab
from integration.support.exhaustive import IS_EXHAUSTIVE
from integration.support.former_release import V0_3_0, switch
from integration.support.host import TODAY, Host, Release, wait_for
from integration.support.links import inside, run
from integration.support.routes.application import IMAGE, import_image
from integration.support.routes.clients import Answer, Connection

HOSTS = ("m1", "m2")
SITE, PAGE = "shop.test", Answer(200, "shop", 1)
SWARM_SPEC = {"Dispatcher": {"HeartbeatPeriod": 30 * 10**9}}
"""So that a slow restart on a busy machine does not mark its node as down."""
REQUEST_PAUSE_SECONDS = 0.1
STORED = {
    "/services/shop_web": ("ID", "Spec"),
    "/services/db": ("ID", "Spec"),
    "/swarmd/stacks/shop": ("Releases",),
    "/secrets/shop_password": ("ID", "Version", "Spec"),
    "/networks/shop_default": ("Id", "IPAM"),
    "/swarmd/access/credentials/reader": ("ID", "Name", "Rights", "ExpiresAt"),
    "/swarmd/backups/config": (
        "Repository",
        "PasswordSecret",
        "EnvSecret",
        "Schedule",
        "Retention",
    ),
    "/swarm": ("ID", "JoinTokens", "SwarmdFeatures"),
}


def create_data(cluster: Cluster) -> None:
    manager, directory = cluster["m1"], cluster.directory
    import_image(manager)
    (directory / "password").write_text("s3cret")
    web = {
        "image": IMAGE,
        "environment": {"SERVICE": "shop", "BUILD": "1", "PORT": "80"},
        "secrets": ["password"],
        "deploy": {
            "labels": {"swarmd.route": f"{SITE}:80"},
            "placement": {"constraints": ["node.hostname==m2"]},
            "update_config": {"monitor": "100ms"},
        },
    }
    stack = {"services": {"web": web}, "secrets": {"password": {"file": f"{directory}/password"}}}
    (directory / "shop.json").write_text(json.dumps(stack))
    manager.ctl("stack", "deploy", "-q", "-c", f"{directory}/shop.json", "shop")
    manager.ctl(
        "service", "create", "-q", "--name", "db", "--standby", "2s", "--stop-signal", "KILL",
        "--update-monitor", "100ms", "--mount", "source=data,target=/data", IMAGE, "sleep", "1d",
    )  # fmt: skip
    manager.ctl("swarm", "update", "--api-port", "2376")
    manager.ctl("access", "create", "reader", "--role", "view", "-o", f"{directory}/reader.tar")
    manager.ctl("secret", "create", "key", "-", text="correct horse")
    # restic refuses this value unless the comment is cut, as 0.3.0 does.
    manager.ctl("secret", "create", "storage", "-", text="RESTIC_COMPRESSION=off # saves CPU time")
    manager.ctl(
        "backup", "configure", "--repository", f"{directory}/repository", "--password-secret", "key",
        "--env-secret", "storage", "--schedule", "@yearly", "--keep-last", "2",
    )  # fmt: skip


def connect(cluster: Cluster, node: str, ca: str) -> contextlib.closing[Connection]:
    namespace = Path("/run/netns", cluster.switch.namespace)
    return contextlib.closing(Connection(namespace, cluster[node].address, SITE, ca))


def snapshot(cluster: Cluster, ca: str) -> dict[str, Any]:
    """The stored objects, and each node's containers and certificate."""
    found: dict[str, Any] = {}
    for path, names in STORED.items():
        response = cluster["m1"].engine.get(path)
        found[path] = {name: response[name] for name in names}
    for name, host in cluster.hosts.items():
        ids = sorted(one["Id"] for one in host.engine.get("/containers/json"))
        states = (host.engine.get(f"/containers/{one}/json")["State"] for one in ids)
        with connect(cluster, name, ca) as connection:
            certificate = connection.sock.getpeercert(binary_form=True)
        found[name] = ids, [one["StartedAt"] for one in states], certificate
    return found


@contextlib.contextmanager
def serving(cluster: Cluster, ca: str) -> Iterator[None]:
    """Every request succeeds, through the router of each node."""
    done = threading.Event()

    def ask() -> None:
        is_last = False
        while not is_last:
            is_last = done.wait(REQUEST_PAUSE_SECONDS)
            for node in HOSTS:
                with connect(cluster, node, ca) as connection:
                    assert connection.ask(SITE, "GET") == PAGE

    with ThreadPoolExecutor(1) as pool:
        asking = pool.submit(ask)
        try:
            yield
        finally:
            done.set()
        asking.result()


def in_task(cluster: Cluster, service: str, script: str) -> str:
    return cluster["m1"].ctl("exec", f"{service}.1", "sh", "-c", script).stdout


def write_row(cluster: Cluster, standby: Host, row: str) -> None:
    """Waits until the standby has it too."""
    in_task(cluster, "db", f"echo {row} >>/data/rows")

    def has_arrived() -> bool:
        return (
            run("grep", "-rqsx", "--include=rows", row, standby.data_root, check=False).returncode
            == 0
        )

    wait_for(f"the row {row} on the standby", has_arrived)


def install(cluster: Cluster, node: str, release: Release) -> None:
    switch(cluster[node], release)
    manager, version = cluster["m1"], VERSION if release is TODAY else "0.3.0"

    def is_back() -> bool:
        reported = manager.engine.get(f"/nodes/{node}")["Description"]["Engine"]["EngineVersion"]
        return reported == version and Cluster.ready(manager) == set(HOSTS)

    wait_for(f"{node} to be Ready", is_back)


def check_credential(cluster: Cluster) -> None:
    environment = TODAY.environment | {"SWARM_ACCESS": f"{cluster.directory}/reader.tar"}
    command = (*inside(cluster.switch.namespace), TODAY.python, "-m", "cli.swarmctl.main")
    refused = run(*command, "service", "rm", "db", check=False, cwd=TODAY.source, env=environment)
    assert (refused.returncode, "its role is view" in refused.stderr) == (1, True), refused.stderr


def test_an_upgrade_and_a_rollback_keep_the_data_and_the_requests() -> None:
    old = former_release.checkout(V0_3_0)
    with lab(f"swarmd-v3{os.getpid()}", HOSTS) as cluster:
        manager = cluster["m1"]
        for host in cluster.hosts.values():
            host.release = old
        cluster.start()
        cluster.form(HOSTS, (), SWARM_SPEC)
        create_data(cluster)
        (standby,) = (
            host
            for host in cluster.hosts.values()
            if not (host.data_root / "volumes/data").exists()
        )
        rows = ["created"]
        write_row(cluster, standby, rows[0])
        ca = manager.ctl("route", "ca").stdout
        before = snapshot(cluster, ca)

        def step(node: str, release: Release, row: str) -> None:
            install(cluster, node, release)
            rows.append(row)
            write_row(cluster, standby, row)
            features = before["/swarm"]["SwarmdFeatures"]
            wait_for(
                "the features", lambda: manager.engine.get("/swarm")["SwarmdFeatures"] == features
            )
            assert snapshot(cluster, ca) == before

        with serving(cluster, ca):
            step("m1", TODAY, "manager-upgraded")
            step("m1", old, "manager-rolled-back")
            step("m1", TODAY, "manager-upgraded-again")
            before["/swarm"]["SwarmdFeatures"] += [
                "protection",
                "guards",
                "hosts",
                "pairs",
                "releases",
                "rewinds",
                "mesh",
            ]
            step("m2", TODAY, "all-upgraded")
            check_credential(cluster)
            backup = manager.ctl("backup", "now", "-q").stdout
            manager.ctl("node", "demote", "m2")
            # Until then the installer refuses the rollback.
            features = cluster["m2"].data_root / "swarm/raft/features"
            wait_for("m2 to give up the swarm's state", lambda: not features.exists())
            step("m2", old, "worker-rolled-back")

        assert manager.engine.get(f"/swarmd/backups/{backup.strip()}")["Outcome"] == "complete"
        assert in_task(cluster, "shop_web", "cat /run/secrets/password") == "s3cret"
        if IS_EXHAUSTIVE:
            manager.ctl("volume", "move", "-q", "data", standby.hostname)
            assert (standby.data_root / "volumes/data/_data/rows").read_text().split() == rows
        assert in_task(cluster, "db", "cat /data/rows").split() == rows
