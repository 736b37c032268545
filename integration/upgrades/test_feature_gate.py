"""A swarm of release 0.1.0 is upgraded host by host."""

import os
from collections.abc import Iterator

import pytest

from common.features import SUPPORTED
from common.version import VERSION
from integration.support import former_release
from integration.support.cluster import Cluster, lab
from integration.support.former_release import V0_1_0, switch
from integration.support.host import NOT_PULLED, TODAY, Host, Release, wait_for

TOO_OLD = "cannot be a manager: its swarmd is too old for features that this swarm has enabled"


@pytest.fixture
def previous() -> Release:
    return former_release.checkout(V0_1_0)


@pytest.fixture
def cluster(previous: Release) -> Iterator[Cluster]:
    """Two managers with a service that has a volume, and a spare host: all of the previous release."""
    with lab(f"swarmd-g{os.getpid()}", ("m1", "m2", "spare")) as made:
        for host in made.hosts.values():
            host.release = previous
        made.start()
        made.form(managers=("m1", "m2"))
        made["m1"].import_hello("1")
        create_with_volume(made["m1"], "before")
        made["m1"].ctl("swarm", "snapshot", "save", str(made.directory / "previous.saved"))
        create_with_history(made["m1"])
        yield made


def create_with_volume(manager: Host, name: str) -> None:
    manager.ctl(
        "service", "create", "--detach", "--name", name, *NOT_PULLED, "--constraint", "node.hostname==m1",
        "--mount", f"source={name},target=/data", "hello:1",
    )  # fmt: skip
    manager.wait_running(name)


def create_with_history(manager: Host) -> None:
    """A service with a bare tag that was updated and then labelled, so that its task has an older spec version."""
    manager.ctl(
        "service", "create", "--detach", "--name", "tagged", "--no-resolve-image", "--stop-signal", "KILL",
        "--constraint", "node.hostname==m1", "--update-monitor", "0s", "--rollback-monitor", "0s",
        "--env", "RELEASE=1", "hello:1",
    )  # fmt: skip
    manager.wait_running("tagged")
    manager.ctl("service", "update", "--quiet", "--env-add", "RELEASE=2", "tagged")
    manager.ctl("service", "update", "--detach", "--label-add", "a=b", "tagged")


def release_of(manager: Host) -> list[str]:
    return [task["Spec"]["ContainerSpec"]["Env"][0] for task in manager.running("tagged")]


def features(manager: Host) -> list[str]:
    return manager.engine.get("/swarm")["SwarmdFeatures"]


def recorded(manager: Host) -> list[str]:
    file = manager.data_root / "swarm/raft/features"
    return file.read_text().split() if file.exists() else []


def wait_version(manager: Host, node: str, version: str) -> None:
    def reported() -> str:
        return manager.engine.get(f"/nodes/{node}")["Description"]["Engine"]["EngineVersion"]

    wait_for(f"{node} to report {version}", lambda: reported() == version)


def wait_ready(cluster: Cluster, *names: str) -> None:
    wait_for("the nodes to be Ready", lambda: cluster.ready(cluster["m2"]) == set(names))


def step_the_gate_stays_closed_while_an_old_manager_remains(cluster: Cluster) -> None:
    old, new = cluster["m1"], cluster["m2"]
    switch(new, TODAY)
    if cluster.leader(["m2"]) != "m2":
        switch(old, old.release)  # a leader that stops hands over
    wait_for("the upgraded manager to lead", lambda: cluster.leader(["m2"]) == "m2")
    wait_ready(cluster, "m1", "m2")
    create_with_volume(new, "during")
    old.wait_running("during")  # it has applied the whole log
    assert features(new) == recorded(new) == []
    refused = new.ctl("service", "update", "--detach", "--canary", "1", "tagged", check=False)
    assert "needs the feature rollouts" in refused.stderr
    (task,) = new.running("tagged")
    for number, manager in enumerate((new, old)):  # the old one drops the revisions
        manager.ctl("service", "update", "--detach", "--label-add", f"a={number}", "tagged")
    assert [one["ID"] for one in new.tasks("tagged", "desired-state=running")] == [task["ID"]]
    saved = cluster.directory / "mixed.saved"
    new.ctl("swarm", "snapshot", "save", str(saved))
    cluster["spare"].ctl(
        "swarm", "snapshot", "restore", "--advertise-addr", cluster["spare"].address, str(saved)
    )
    assert len(cluster["spare"].engine.get("/services")) == 3
    cluster["spare"].ctl("swarm", "leave", "--force")


def step_the_gate_opens_after_the_last_upgrade(cluster: Cluster) -> None:
    first, second = cluster["m1"], cluster["m2"]
    containers = first.ctl("ps", "--quiet").stdout
    first.ctl("node", "update", "--label-add", "a=b", "m2")  # the old release drops m2's features
    switch(first, TODAY)
    wait_for("the features", lambda: recorded(first) == recorded(second) == sorted(SUPPORTED))
    assert features(first) == features(second) == list(SUPPORTED)
    create_with_volume(first, "after")
    assert set(containers.split()) < set(first.ctl("ps", "--quiet").stdout.split())


def step_a_service_of_the_previous_release_gets_revisions_without_a_restart(
    cluster: Cluster,
) -> None:
    manager = cluster["m1"]
    (task,) = manager.running("tagged")

    def outcome() -> str:
        return manager.engine.get("/services/tagged")["SwarmdRollout"]["Outcome"]

    wait_for("its revision to be judged", lambda: outcome() == "succeeded")
    manager.ctl("service", "scale", "--detach", "tagged=2")
    manager.wait_running("tagged", least=2)
    assert task["ID"] in {one["ID"] for one in manager.running("tagged")}
    broken = ("--env-add", "RELEASE=3", "--entrypoint", "/nowhere")
    assert (
        manager.ctl("service", "update", "--quiet", *broken, "tagged", check=False).returncode == 1
    )
    manager.ctl("service", "rollback", "--quiet", "tagged")
    assert release_of(manager) == ["RELEASE=2", "RELEASE=2"]


def step_an_old_node_joins_as_a_worker_only(cluster: Cluster) -> None:
    manager, old = cluster["m1"], cluster["spare"]
    tokens = manager.engine.get("/swarm")["JoinTokens"]
    join = ("swarm", "join", "--advertise-addr", old.address, f"{manager.address}:2377", "--token")
    refused = old.ctl(*join, tokens["Manager"], check=False)
    assert refused.returncode == 1
    assert f"node spare {TOO_OLD}" in refused.stderr
    assert "Upgrade it to swarmd" in refused.stderr
    assert len(manager.engine.get("/nodes")) == 2
    old.ctl(*join, tokens["Worker"])
    wait_ready(cluster, "m1", "m2", "spare")
    refused = manager.ctl("node", "promote", "spare", check=False)
    assert refused.returncode == 1
    assert f"node spare {TOO_OLD}" in refused.stderr
    old.import_hello("1")
    manager.ctl(
        "service", "create", "--detach", "--name", "plain", *NOT_PULLED,
        "--constraint", "node.hostname==spare", "hello:1",
    )  # fmt: skip
    manager.wait_running("plain")


def step_a_node_that_is_downgraded_during_its_promotion_is_not_added_to_raft(
    cluster: Cluster, previous: Release
) -> None:
    manager, node = cluster["m1"], cluster["spare"]
    switch(node, TODAY)
    wait_version(manager, "spare", VERSION)
    assert "0.1.0" not in manager.ctl("node", "ls").stdout
    node.stop()
    manager.ctl("node", "promote", "spare")
    node.release = previous
    node.start()
    wait_for("the refusal", lambda: TOO_OLD in node.log.read_text())
    assert manager.engine.get("/info")["Swarm"]["Managers"] == 2
    switch(node, TODAY)
    wait_for("it to be a manager", lambda: node.engine.get("/info")["Swarm"]["ControlAvailable"])
    wait_for("the features", lambda: recorded(node) == sorted(SUPPORTED))


def step_a_downgraded_manager_leaves_its_log_alone_and_resumes_after_the_upgrade(
    cluster: Cluster, previous: Release
) -> None:
    host = cluster["m1"]
    containers = host.ctl("ps", "--quiet").stdout
    host.stop()
    log = {path: path.read_bytes() for path in (host.data_root / "swarm/raft").iterdir()}
    host.release = previous
    host.start()
    swarm = host.engine.get("/info")["Swarm"]
    assert swarm["LocalNodeState"] == "error"
    assert "needs swarmd 0.2.0 or later" in swarm["Error"]
    assert host.ctl("ps", "--quiet").stdout == containers
    assert {path: path.read_bytes() for path in (host.data_root / "swarm/raft").iterdir()} == log
    switch(host, TODAY)
    wait_ready(cluster, "m1", "m2", "spare")


def step_a_demoted_manager_can_be_rolled_back(cluster: Cluster, previous: Release) -> None:
    host = cluster["spare"]
    cluster["m2"].ctl("node", "demote", "spare")
    wait_for("it to be a worker", lambda: not (host.data_root / "swarm/raft").exists())
    switch(host, previous)
    wait_version(cluster["m2"], "spare", "0.1.0")
    assert "0.1.0" in cluster["m2"].ctl("node", "ls").stdout
    wait_ready(cluster, "m1", "m2", "spare")


def step_a_saved_swarm_of_the_previous_release_gets_the_features(cluster: Cluster) -> None:
    host = cluster["spare"]
    host.ctl("swarm", "leave")
    switch(host, TODAY)
    saved = str(cluster.directory / "previous.saved")
    host.ctl("swarm", "snapshot", "restore", "--advertise-addr", host.address, saved)
    assert [service["Spec"]["Name"] for service in host.engine.get("/services")] == ["before"]
    wait_for("the features", lambda: features(host) == list(SUPPORTED))


@pytest.mark.exhaustive
def test_a_swarm_is_upgraded_host_by_host(cluster: Cluster, previous: Release) -> None:
    step_the_gate_stays_closed_while_an_old_manager_remains(cluster)
    step_the_gate_opens_after_the_last_upgrade(cluster)
    step_a_service_of_the_previous_release_gets_revisions_without_a_restart(cluster)
    step_an_old_node_joins_as_a_worker_only(cluster)
    step_a_node_that_is_downgraded_during_its_promotion_is_not_added_to_raft(cluster, previous)
    step_a_downgraded_manager_leaves_its_log_alone_and_resumes_after_the_upgrade(cluster, previous)
    step_a_demoted_manager_can_be_rolled_back(cluster, previous)
    step_a_saved_swarm_of_the_previous_release_gets_the_features(cluster)
