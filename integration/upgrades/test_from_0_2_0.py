"""A swarm that 0.2.0 created is partly upgraded, rolled back, and upgraded.

Every step checks that the stored objects and the containers are unchanged, and uses the swarm across the releases.
"""

import copy
import json
import os
import secrets
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from common.features import SUPPORTED
from common.version import VERSION
from integration.support import former_release
from integration.support.cluster import Cluster, lab
from integration.support.encrypted_hosts import in_namespace
from integration.support.former_release import V0_2_0, switch
from integration.support.host import TODAY, Host, Release, wait_for
from integration.support.links import inside, run
from tests.support.webhook_receiver import Receiver, webhook_receiver

HOSTS = ("m1", "m2", "m3")
UNCHANGED = (
    "/services/shop_web",
    "/swarmd/services/shop_web/revisions",
    "/swarmd/stacks/shop",
    "/secrets/shop_password",
    "/configs/shop_site",
    "/networks/shop_default",
    "/swarmd/access/credentials/reader",
    "/swarmd/access/trust",
    "/swarmd/backups/config",
    "/swarmd/webhook",
)
"""Objects that 0.2.0 stores and no later step writes."""
LIVE_FIELDS = ("Containers", "OpenProblems", "Pending", "DeliveredAt")
"""Fields of their responses that depend on the node or the moment."""
SHOP_PORT, PROBE_PORT, NOTES_PORT, API_PORT = 8080, 8081, 8082, 2376
OLD_FEATURES = ("volumes", "rollouts", "jobs", "access", "backups", "metrics")
OUTDATED = [f"others run {VERSION}"]
LATER_FEATURES = (
    "outcomes, recovery, routes, standby, requests, protection, "
    "guards, hosts, pairs, releases, rewinds, mesh"
)
BLOCKS = [f"{OUTDATED[0]}; upgrade this manager to enable the features: {LATER_FEATURES}"]
FAST = {"update_config": {"monitor": "100ms"}, "labels": {"swarmd.drain": "0s"}}
SERVER = {
    "image": "hello:1",
    "command": ["httpd", "-f", "-p", "80", "-h", "/www"],
    "stop_signal": "SIGKILL",
    "healthcheck": {"disable": True},
}


@dataclass
class Swarm:
    cluster: Cluster
    old: Release
    receiver: Receiver
    objects: dict[str, Any] = field(default_factory=dict)
    containers: dict[str, Any] = field(default_factory=dict)
    """Both as 0.2.0 reported them before the upgrade."""

    def ctl(
        self, release: Release, manager: str, *arguments: str, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Runs the swarmctl of a release, whatever the manager runs."""
        client = copy.copy(self.cluster[manager])
        client.release = release
        return client.ctl(*arguments, check=check)

    def file(self, name: str, text: str | None = None) -> str:
        path = self.cluster.directory / name
        if text is not None:
            path.write_text(text)
        return str(path)

    def page(self, node: str, port: int, name: str) -> str:
        host = self.cluster[node]
        url = f"http://{host.address}:{port}/{name}"
        return host.from_client("curl", "-fs", "-m", "2", url, check=False).stdout

    def wait_page(self, node: str, port: int, name: str, text: str) -> None:
        wait_for(f"{name} on {node} to be {text!r}", lambda: self.page(node, port, name) == text)

    def switch(self, node: str, release: Release) -> None:
        """Restarts a node with a release, and waits until all managers know that it is back."""
        switch(self.cluster[node], release)
        version = VERSION if release is TODAY else "0.2.0"

        def is_back(manager: Host) -> bool:
            reported = manager.engine.get(f"/nodes/{node}")["Description"]["Engine"]
            return reported["EngineVersion"] == version and Cluster.ready(manager) == set(HOSTS)

        wait_for(f"{node} to be Ready", lambda: all(is_back(self.cluster[m]) for m in HOSTS))

    def elect(self, release: Release) -> None:
        """Restarts leaders until one runs this release: a leader that stops hands over."""

        def leads() -> bool:
            leader = self.cluster[self.cluster.leader()]
            if leader.release is not release:
                self.switch(leader.hostname, leader.release)
            return leader.release is release

        wait_for("a leader of the release", leads)


def together(*steps: Callable[[], object]) -> None:
    """Runs these at the same time, since they mostly wait."""
    with ThreadPoolExecutor() as pool:
        for future in [pool.submit(step) for step in steps]:
            future.result()


def shop_file(swarm: Swarm, revision: int) -> str:
    web = SERVER | {
        "environment": {"REVISION": str(revision)},
        "ports": [f"{SHOP_PORT}:80"],
        "secrets": [{"source": "password", "target": "/www/password"}],
        "configs": [{"source": "site", "target": "/www/index.html"}],
        "deploy": FAST | {"mode": "global"},
    }
    stack = {
        "services": {"web": web},
        "secrets": {"password": {"file": swarm.file("password", "s3cret")}},
        "configs": {"site": {"file": swarm.file("site", "blue")}},
    }
    return swarm.file("shop.json", json.dumps(stack))


def create_services(swarm: Swarm) -> None:
    """A stack with two releases, a service whose volume has moved, and a scheduled job."""
    manager = swarm.cluster["m1"]
    manager.import_hello("1")
    manager.ctl("stack", "deploy", "--detach", "-c", shop_file(swarm, 1), "shop")
    manager.ctl(
        "service", "create", "--detach", "--name", "notes", "--publish", f"{NOTES_PORT}:80",
        "--mount", "source=notes,target=/notes", "--label", "swarmd.drain=0s", "--stop-signal", "KILL",
        "--no-healthcheck", "hello:1",
        "sh", "-c", "[ -e /notes/id ] || hostname >/notes/id; exec httpd -f -p 80 -h /notes",
    )  # fmt: skip
    manager.ctl(
        "service", "create", "--detach", "--name", "report", "--schedule", "@yearly",
        "--no-healthcheck", "hello:1", "true",
    )  # fmt: skip
    manager.ctl("stack", "deploy", "-c", shop_file(swarm, 2), "shop")
    wait_for("the volume's file", lambda: swarm.page("m1", NOTES_PORT, "id"))
    manager.ctl("volume", "move", "notes", "m3")


def create_settings(swarm: Swarm) -> None:
    """A credential, a trust rule, a webhook and the backup settings. The first step adds a backup and a restore."""
    manager = swarm.cluster["m1"]
    manager.ctl("swarm", "update", "--api-port", str(API_PORT))
    manager.ctl("access", "create", "reader", "--role", "view", "-o", swarm.file("reader.tar"))
    manager.ctl(
        "access", "trust", "create", "ci", "--provider", "github", "--repository-id", "1",
        "--branch", "main", "--role", "view", "-o", swarm.file("ci.tar"),
    )  # fmt: skip
    manager.ctl("webhook", "set", "--delay", "1s", swarm.receiver.url)
    manager.ctl("secret", "create", "backup-key", "-", text="correct horse")
    manager.ctl(
        "backup", "configure", "--repository", swarm.file("repository"),
        "--password-secret", "backup-key", "--schedule", "@yearly",
    )  # fmt: skip


def objects_of(manager: Host) -> dict[str, Any]:
    found = {path: manager.engine.get(path) for path in UNCHANGED}
    for one in found.values():
        if isinstance(one, dict):
            one.update(dict.fromkeys(LIVE_FIELDS))
    return found


def known_fields(found: Any, old: Any) -> Any:
    """A response without the fields that were added since the old one."""
    if isinstance(found, dict) and isinstance(old, dict):
        return {key: known_fields(found[key], old[key]) for key in found.keys() & old.keys()}
    if isinstance(found, list) and isinstance(old, list) and len(found) == len(old):
        return [*map(known_fields, found, old)]
    return found


def containers_of(cluster: Cluster) -> dict[str, Any]:
    """The id and the start time of the shop's container on each node."""
    found = {}
    for name, host in cluster.hosts.items():
        (one,) = host.engine.get("/containers/json", filters=json.dumps({"name": ["shop_web"]}))
        state = host.engine.get(f"/containers/{one['Id']}/json")["State"]
        found[name] = (one["Id"], state["Pid"], state["StartedAt"])
    return found


@pytest.fixture
def swarm() -> Iterator[Swarm]:
    old = former_release.checkout(V0_2_0)
    with lab(f"swarmd-v{os.getpid()}", HOSTS) as cluster:
        switch_socket = in_namespace(Path("/run/netns", cluster.switch.namespace))
        with webhook_receiver(switch_socket, cluster.switch.address) as receiver:
            for host in cluster.hosts.values():
                host.release = old
            cluster.start()
            cluster.form(HOSTS)
            made = Swarm(cluster, old, receiver)
            together(lambda: create_services(made), lambda: create_settings(made))
            made.objects, made.containers = objects_of(cluster["m1"]), containers_of(cluster)
            yield made


# ---------------------------------------------------------------------------------- checks


def features_of(manager: Host) -> tuple[str, ...]:
    return tuple(manager.engine.get("/swarm")["SwarmdFeatures"])


def check_unchanged(swarm: Swarm, features: tuple[str, ...] = OLD_FEATURES) -> None:
    assert containers_of(swarm.cluster) == swarm.containers
    for name in HOSTS:
        manager = swarm.cluster[name]
        assert known_fields(objects_of(manager), swarm.objects) == swarm.objects
        assert features_of(manager) == features
    for node in HOSTS:
        swarm.wait_page(node, SHOP_PORT, "password", "s3cret")
        swarm.wait_page(node, SHOP_PORT, "index.html", "blue")


def check_deploy(swarm: Swarm, release: Release, manager: str) -> None:
    """A new secret reaches a new task on every node."""
    token = secrets.token_hex()
    probe = SERVER | {
        "ports": [{"target": 80, "published": PROBE_PORT, "mode": "host"}],
        "secrets": [{"source": "token", "target": "/www/token"}],
        "deploy": FAST
        | {"mode": "global", "update_config": {"monitor": "100ms", "parallelism": 0}},
    }
    stack = {"services": {"web": probe}, "secrets": {"token": {"file": swarm.file("token", token)}}}
    file = swarm.file("probe.json", json.dumps(stack))
    swarm.ctl(release, manager, "stack", "deploy", "-c", file, "probe")
    for node in HOSTS:
        swarm.wait_page(node, PROBE_PORT, "token", token)


def check_job(swarm: Swarm, release: Release, manager: str) -> None:
    engine, runs = swarm.cluster[manager].engine, "/swarmd/services/report/runs"
    before = engine.get(runs)
    swarm.ctl(release, manager, "service", "trigger", "report")
    *earlier, last = engine.get(runs)
    assert (earlier, last["Outcome"]) == (before, "succeeded")


def check_credential(swarm: Swarm, release: Release) -> None:
    environment = release.environment | {"SWARM_ACCESS": swarm.file("reader.tar")}
    command = (*inside(swarm.cluster.switch.namespace), release.python, "-m", "cli.swarmctl.main")
    refused = run(
        *command, "service", "rm", "report", check=False, cwd=release.source, env=environment
    )
    assert refused.returncode == 1
    assert "its role is view" in refused.stderr


def check_volume(swarm: Swarm, release: Release, manager: str, node: str) -> None:
    """The volume moves to a node, which backs it up and restores it."""
    written = wait_for("the volume's file", lambda: swarm.page(node, NOTES_PORT, "id"))
    swarm.ctl(release, manager, "volume", "move", "notes", node)
    swarm.wait_page(node, NOTES_PORT, "id", written)
    swarm.ctl(release, manager, "backup", "now")
    swarm.ctl(release, manager, "backup", "restore", "--volume", "notes", "--as", "restored")
    assert (swarm.cluster[node].data_root / "volumes/restored/_data/id").read_text() == written
    swarm.cluster[node].engine.delete("/volumes/restored")


def check_failure(swarm: Swarm, manager: str, node: str, saved: list[str]) -> None:
    """Both releases list a crash on an upgraded node; its output is only saved once the feature is enabled."""
    swarm.ctl(
        TODAY, manager, "service", "create", "--detach", "--name", "crash", "--restart-condition", "none",
        "--constraint", f"node.hostname=={node}", "--no-healthcheck", "hello:1", "sh", "-c", "echo FATAL; exit 7",
    )  # fmt: skip

    def lists_it(release: Release) -> bool:
        return (
            "(7): FATAL" in swarm.ctl(release, manager, "service", "ps", "--failed", "crash").stdout
        )

    wait_for("the crash", lambda: lists_it(TODAY))
    assert lists_it(swarm.old)
    found = swarm.cluster[node].engine.get("/swarmd/services/crash/failures")["Failures"]
    assert [line["Text"] for one in found for line in one["Log"]] == saved
    swarm.ctl(TODAY, manager, "service", "rm", "crash")


def outdated(manager: Host) -> dict[str, list[str]]:
    problems = manager.engine.get("/swarmd/problems")["Problems"]
    return {one["Name"]: one["Reasons"] for one in problems if one["Kind"] == "outdated"}


# ----------------------------------------------------------------------------------- steps


def step_an_old_leader_has_an_upgraded_follower(swarm: Swarm) -> None:
    with swarm.cluster["m2"].load(SHOP_PORT, connections=2) as load:
        swarm.switch("m2", TODAY)
    assert load.failures == []
    swarm.elect(swarm.old)
    check_unchanged(swarm)
    together(
        lambda: check_deploy(swarm, swarm.old, "m2"),
        lambda: check_job(swarm, TODAY, "m1"),
        lambda: check_volume(swarm, TODAY, "m2", node="m2"),
        lambda: check_failure(swarm, "m1", "m2", saved=[]),
    )
    assert outdated(swarm.cluster["m1"]) == {"m1": OUTDATED, "m3": OUTDATED}
    wait_for("the webhook", lambda: "m1 outdated" in swarm.receiver.changes("appeared"))
    swarm.ctl(swarm.old, "m1", "swarm", "snapshot", "save", swarm.file("old.snapshot"))


def step_errors_are_the_same_across_releases(swarm: Swarm) -> None:
    pairs = ((swarm.old, "m1"), (swarm.old, "m2"), (TODAY, "m1"))
    for command in (
        ("service", "inspect", "missing"),
        ("network", "create", "--driver", "overlay", "shop_default"),
        ("secret", "rm", "shop_password"),
        ("volume", "move", "missing", "m3"),
    ):
        results = [swarm.ctl(*pair, *command, check=False) for pair in pairs]
        assert {(one.returncode, one.stderr) for one in results} == {(1, results[0].stderr)}, (
            command
        )


def step_an_upgraded_leader_has_an_old_follower(swarm: Swarm) -> None:
    swarm.switch("m3", TODAY)
    swarm.elect(TODAY)
    check_unchanged(swarm)
    together(
        lambda: check_deploy(swarm, TODAY, "m1"),
        lambda: check_job(swarm, swarm.old, "m2"),
        lambda: check_volume(swarm, swarm.old, "m1", node="m1"),
        lambda: check_failure(swarm, "m1", "m3", saved=[]),
    )
    assert outdated(swarm.cluster["m2"]) == {"m1": BLOCKS}


def step_a_new_feature_is_refused_until_the_last_manager_is_upgraded(swarm: Swarm) -> None:
    for feature, label, flags in (
        ("routes", "swarmd.route", ["--route=shop.test:80"]),
        ("standby", "swarmd.volume.standby", ["--standby=1m", "--mount=src=data,dst=/data"]),
        ("standby", "swarmd.volume.standby", ["--standby=off"]),
        ("requests", "swarmd.autoscale", ["--autoscale=1:2"]),
    ):
        create = ("service", "create", "-d", *flags, "hello:1")
        for manager, reason in (("m1", label), ("m2", f"the feature {feature}")):
            refused = swarm.ctl(TODAY, manager, *create, check=False)
            assert refused.returncode == 1, (manager, flags)
            assert reason in refused.stderr


def step_the_upgraded_hosts_are_rolled_back(swarm: Swarm) -> None:
    """Possible until the last manager is upgraded."""
    swarm.ctl(TODAY, "m2", "swarm", "snapshot", "save", swarm.file("new.snapshot"))
    for node in ("m2", "m3"):
        swarm.switch(node, swarm.old)
    check_unchanged(swarm)
    together(
        lambda: check_deploy(swarm, swarm.old, "m2"),
        lambda: check_job(swarm, swarm.old, "m1"),
        lambda: check_credential(swarm, TODAY),
    )
    backups = swarm.cluster["m1"].engine.get("/swarmd/backups")
    assert [one["Outcome"] for one in backups] == ["complete"] * 2


def step_the_last_upgraded_manager_enables_the_new_features(swarm: Swarm) -> None:
    for node in HOSTS:
        swarm.switch(node, TODAY)
    for host in swarm.cluster.hosts.values():
        wait_for("the features", lambda host=host: features_of(host) == SUPPORTED)
    check_unchanged(swarm, SUPPORTED)
    together(
        lambda: check_deploy(swarm, TODAY, "m1"),
        lambda: check_credential(swarm, swarm.old),
        lambda: check_failure(swarm, "m1", "m1", saved=["FATAL"]),
    )
    assert outdated(swarm.cluster["m1"]) == {}
    wait_for("the webhook", lambda: "m1 outdated" in swarm.receiver.changes("cleared"))


def step_the_moved_volume_and_its_backups_are_adopted_as_one_history(swarm: Swarm) -> None:
    (history,) = swarm.cluster["m1"].engine.get("/swarmd/volumes/notes/histories")["Histories"]
    assert (history["Origin"], history["State"]) == ("adopted", "current")
    assert (sorted(one["Node"] for one in history["Copies"]), len(history["Backups"])) == (
        list(HOSTS),
        2,
    )


def step_a_downgraded_manager_leaves_its_log_alone_and_cannot_join_again(swarm: Swarm) -> None:
    manager, host = swarm.cluster["m1"], swarm.cluster["m3"]
    raft = host.data_root / "swarm/raft"
    host.stop()
    log = {path: path.read_bytes() for path in raft.iterdir()}
    host.release = swarm.old
    host.start()
    assert host.engine.get("/info")["Swarm"]["LocalNodeState"] == "error"
    assert {path: path.read_bytes() for path in raft.iterdir()} == log
    host.engine.post("/swarm/leave", force="1")
    token = wait_for("a leader", lambda: manager.engine.get("/swarm"))["JoinTokens"]["Manager"]
    refused = host.ctl(
        "swarm", "join", "--advertise-addr", host.address, "--token", token, f"{manager.address}:2377", check=False
    )  # fmt: skip
    assert refused.returncode == 1
    assert "node m3 cannot be a manager: its swarmd is too old" in refused.stderr


def step_each_release_restores_the_snapshot_of_the_other(swarm: Swarm) -> None:
    """Both were saved before the new features were enabled."""
    new, old = swarm.cluster["m2"], swarm.cluster["m3"]
    assert (new.release, old.release) == (TODAY, swarm.old)
    new.engine.post("/swarm/leave", force="1")

    def restore(host: Host, snapshot: str) -> None:
        host.ctl("swarm", "snapshot", "restore", "--advertise-addr", host.address, snapshot)
        assert known_fields(objects_of(host), swarm.objects) == swarm.objects

    together(
        lambda: restore(new, swarm.file("old.snapshot")),
        lambda: restore(old, swarm.file("new.snapshot")),
    )
    wait_for("the features", lambda: features_of(new) == SUPPORTED)


def test_a_swarm_is_partly_upgraded_rolled_back_and_upgraded(swarm: Swarm) -> None:
    step_an_old_leader_has_an_upgraded_follower(swarm)
    step_errors_are_the_same_across_releases(swarm)
    step_an_upgraded_leader_has_an_old_follower(swarm)
    step_a_new_feature_is_refused_until_the_last_manager_is_upgraded(swarm)
    step_the_upgraded_hosts_are_rolled_back(swarm)
    step_the_last_upgraded_manager_enables_the_new_features(swarm)
    step_the_moved_volume_and_its_backups_are_adopted_as_one_history(swarm)
    step_a_downgraded_manager_leaves_its_log_alone_and_cannot_join_again(swarm)
    step_each_release_restores_the_snapshot_of_the_other(swarm)
