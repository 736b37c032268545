"""What users have stored with the former release opens whole with today's, and nodes of both make one swarm."""

import json
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from common.features import SUPPORTED
from integration.support import former_release
from integration.support.cluster import Cluster, lab
from integration.support.former_release import switch
from integration.support.host import NOT_PULLED, TODAY, Host, Release, wait_for
from tests.support.archives import directory, docker_archive, entry, file, symlink, tar

SECRET, CONFIG = "a secret of the former release", "a config of the former release"
LOGGED_IN = {"auths": {"https://index.docker.io/v1/": {"auth": "dXNlcjpwYXNzd29yZA=="}}}
"""The config.json of a user who has logged in to the hub; no test asks it."""


@pytest.fixture
def former() -> Release:
    return former_release.checkout(former_release.FIRST)


# ------------------------------------------------------------------- one host, and its data


@dataclass(frozen=True)
class Upgraded:
    """A host after its upgrade, and what the former release had there."""

    cluster: Cluster
    """Its first host is the one; the others have nothing."""
    archive: Path
    """Of the image app:1."""
    saved_swarm: Path
    images: dict[str, str]
    """Id by name."""
    containers: dict[str, dict[str, Any]]
    """State by name."""
    services: Any
    tasks: Any
    """Of the service "hello"."""
    failures: list[str]
    """Of requests to a published port during the upgrade."""

    @property
    def host(self) -> Host:
        return self.cluster["m1"]

    @property
    def elsewhere(self) -> Host:
        return self.cluster["m2"]


def images_of(host: Host) -> dict[str, str]:
    return {
        tag: image["Id"] for image in host.engine.get("/images/json") for tag in image["RepoTags"]
    }


def containers_of(host: Host) -> dict[str, dict[str, Any]]:
    """The state of each container, by name."""
    names = [one["Names"][0] for one in host.engine.get("/containers/json", all="true")]
    states = {name: host.engine.get(f"/containers{name}/json")["State"] for name in names}
    said = ("Status", "Pid", "StartedAt", "FinishedAt", "ExitCode")
    return {name: {key: state[key] for key in said} for name, state in states.items()}


def make_images(host: Host, archive: Path) -> None:
    """Two that were imported, one that was loaded, one that was committed, and a further name."""
    host.import_hello("1", "2")
    busybox = entry("bin/busybox", data=Path("/bin/busybox").read_bytes())
    base = tar(directory("bin"), busybox, symlink("bin/cat", "busybox"))
    words = tar(file("words", b"from a loaded image"))
    command = {"Cmd": ["/bin/cat", "/words"], "Env": ["PATH=/bin"]}
    archive.write_bytes(docker_archive([base, words], tags=["app:1", "team/app:1"], config=command))
    host.ctl("image", "load", "--input", str(archive))
    host.ctl("run", "--name", "changed", "hello:1", "sh", "-c", "echo committed > /words")
    host.ctl("commit", "--change", 'CMD ["cat", "/words"]', "changed", "made:1")
    host.ctl("rm", "changed")


def make_containers(host: Host) -> None:
    """One that runs on a network of its own and writes to a volume, one that has ended, and two to start again."""
    host.ctl("volume", "create", "--label", "of=users", "data")
    host.ctl("network", "create", "--subnet", "172.31.7.0/24", "own")
    host.ctl(
        "run", "--detach", "--name", "steady", "--restart", "always", "--network", "own",
        "--volume", "data:/data", "--env", "VERSION=steady", "hello:1",
    )  # fmt: skip
    host.ctl("exec", "steady", "sh", "-c", "echo kept > /data/file; echo changed > /changed")
    host.ctl(
        "run", "--name", "ended", "hello:1", "sh", "-c", "echo last words; exit 3", check=False
    )
    host.ctl("run", "--detach", "--name", "held", "--restart", "unless-stopped", "hello:1")
    host.ctl("stop", "held")


def make_services(host: Host) -> None:
    host.ctl("secret", "create", "password", "-", text=SECRET)
    host.ctl("config", "create", "settings", "-", text=CONFIG)
    host.create_hello(
        "--replicas", "2", "--secret", "password", "--config", "source=settings,target=/settings",
        "--label", "team=web", "--container-label", "tier=front", "--update-monitor", "100ms",
        "--rollback-monitor", "100ms",
    )  # fmt: skip


def update(host: Host, service: str, *words: str, ends: str = "completed") -> None:
    """Updates a service and waits for the end of the update; swarmctl would watch it for five more seconds."""
    host.ctl("service", *words, "--detach", service)

    def has_ended() -> bool:
        status = host.engine.get(f"/services/{service}").get("UpdateStatus", {})
        return status.get("State") == ends

    wait_for(f"the update to be {ends}", has_ended)


@pytest.fixture
def upgraded(former: Release) -> Iterator[Upgraded]:
    with lab(f"swarmd-f{os.getpid()}", ("m1", "m2", "w1")) as cluster:
        host = cluster["m1"]
        host.release = former
        cluster.start("m1")
        host.init()
        archive, saved_swarm = cluster.directory / "app.tar", cluster.directory / "swarm.saved"
        make_images(host, archive)
        make_containers(host)
        make_services(host)
        host.ctl("swarm", "snapshot", "save", str(saved_swarm))
        assert any(str(former.source) in line for _, line in host.processes()), "not the old code"
        images, containers = images_of(host), containers_of(host)
        services, tasks = host.engine.get("/services"), host.tasks("hello")
        with host.load(connections=2) as load:
            switch(host, TODAY)
            host.wait_networks()
        cluster.start("m2", "w1")
        yield Upgraded(
            cluster=cluster,
            archive=archive,
            saved_swarm=saved_swarm,
            images=images,
            containers=containers,
            services=services,
            tasks=tasks,
            failures=[*load.failures],
        )


def without_revision(service):
    """The leader records the outcome of a service's first revision, which is a write."""
    return {k: v for k, v in service.items() if k not in ("SwarmdRollout", "Version", "UpdatedAt")}


def without_empty(value: Any) -> Any:
    """JSON without empty and zero fields: release 0.1.0 sent some that Docker omits."""
    if isinstance(value, list):
        return [without_empty(item) for item in value]
    if isinstance(value, dict):
        return {key: without_empty(item) for key, item in value.items() if item}
    return value


def step_everything_is_there_and_goes_on(upgraded: Upgraded) -> None:
    assert upgraded.failures == []
    assert images_of(upgraded.host) == upgraded.images
    assert {"hello:1", "hello:2", "app:1", "team/app:1", "made:1"} <= upgraded.images.keys()
    assert containers_of(upgraded.host) == upgraded.containers
    services, before = upgraded.host.engine.get("/services"), without_empty(upgraded.services)
    assert [*map(without_revision, without_empty(services))] == [*map(without_revision, before)]
    assert without_empty(upgraded.host.tasks("hello")) == without_empty(upgraded.tasks)


def step_containers_are_used_as_before(upgraded: Upgraded) -> None:
    ctl = upgraded.host.ctl
    assert ctl("exec", "steady", "cat", "/data/file", "/changed").stdout == "kept\nchanged\n"
    assert ctl("logs", "ended").stdout == "last words\n"
    ctl("restart", "--time", "1", "steady")
    ctl("start", "held")
    files = ("--volume", "data:/data", "hello:1", "cat", "/data/file")
    assert ctl("run", "--rm", *files).stdout == "kept\n"
    page = ("wget", "-q", "-O", "-", "http://steady/")
    assert "version steady" in ctl("run", "--rm", "--network", "own", "hello:1", *page).stdout
    assert ctl("exec", "steady", "cat", "/changed").stdout == "changed\n"


def step_services_are_scaled_updated_and_rolled_back(upgraded: Upgraded) -> None:
    host = upgraded.host
    before = {task["ID"] for task in host.running("hello")}
    host.ctl("service", "scale", "--detach", "hello=3")
    host.wait_running("hello", least=3)
    tasks = host.running("hello")
    assert before < {task["ID"] for task in tasks}
    for task in tasks:
        container = task["Status"]["ContainerStatus"]["ContainerID"]
        shown = host.ctl("exec", container, "cat", "/run/secrets/password", "/settings").stdout
        assert shown == SECRET + CONFIG
    update(host, "hello", "update", "--image", "hello:2")
    # The former release reports the end of an update a moment before its rules leave out the last old task.
    wait_for("the new version to answer", lambda: "version 2" in host.page())
    update(host, "hello", "rollback", ends="rollback_completed")
    assert "version 1" in host.page()


def step_the_former_swarmctl_commands_the_swarmd_of_today(
    upgraded: Upgraded, former: Release
) -> None:
    host = upgraded.host
    host.release = former
    try:
        assert "steady" in host.ctl("ps").stdout
        assert "team/app" in host.ctl("image", "ls").stdout
        assert "hello" in host.ctl("service", "ps", "hello").stdout
        assert host.ctl("run", "--rm", "hello:1", "echo", "it runs").stdout == "it runs\n"
    finally:
        host.release = TODAY


def step_images_run_and_are_tagged_and_removed(upgraded: Upgraded) -> None:
    ctl = upgraded.host.ctl
    assert ctl("run", "--rm", "app:1").stdout == "from a loaded image"
    assert ctl("run", "--rm", "made:1").stdout == "committed\n"
    ctl("image", "tag", "made:1", "made:2")
    assert images_of(upgraded.host)["made:2"] == upgraded.images["made:1"]
    ctl("image", "rm", "made:1", "made:2")
    assert not {"made:1", "made:2"} & images_of(upgraded.host).keys()


def step_an_image_is_saved_and_pushed_once_it_is_loaded_again(
    upgraded: Upgraded, tmp_path: Path
) -> None:
    """The former release stored unpacked layers only, not the archives that registries have."""
    ctl, saved = upgraded.host.ctl, tmp_path / "saved.tar"
    ctl("image", "tag", "app:1", "127.0.0.1:5000/app:1")
    for words in (("save", "--output", str(saved), "app:1"), ("push", "127.0.0.1:5000/app:1")):
        refused = ctl("image", *words, check=False)
        assert refused.returncode == 1
        assert "earlier swarmd release that did not keep layer archives" in refused.stderr
        assert "load or pull it again" in refused.stderr
    ctl("image", "load", "--input", str(upgraded.archive))
    assert images_of(upgraded.host)["app:1"] == upgraded.images["app:1"]
    ctl("image", "save", "--output", str(saved), "app:1")
    upgraded.elsewhere.ctl("image", "load", "--input", str(saved))
    assert upgraded.elsewhere.ctl("run", "--rm", "app:1").stdout == "from a loaded image"


def step_a_saved_swarm_is_restored(upgraded: Upgraded) -> None:
    elsewhere = upgraded.elsewhere
    elsewhere.import_hello("1")
    elsewhere.ctl(
        "swarm",
        "snapshot",
        "restore",
        "--advertise-addr",
        elsewhere.address,
        str(upgraded.saved_swarm),
    )
    restored = elsewhere.engine.get("/services")[0]["Spec"]
    assert without_empty(restored) == without_empty(upgraded.services[0]["Spec"])
    elsewhere.ctl("node", "rm", "--force", "m1")
    elsewhere.wait_running("hello", least=2)
    container = elsewhere.running("hello")[0]["Status"]["ContainerStatus"]["ContainerID"]
    assert elsewhere.ctl("exec", container, "cat", "/run/secrets/password").stdout == SECRET


def step_containers_start_again_after_a_power_cut(upgraded: Upgraded) -> None:
    host = upgraded.host
    host.power_cut()
    host.start()

    def run_again() -> bool:
        """What the manager knows may still be from before."""
        tasks = [one for name, one in containers_of(host).items() if name.startswith("/hello.")]
        return sum(one["Status"] == "running" for one in tasks) >= 2

    wait_for("the service's containers", run_again)
    host.wait_running("hello", least=2)
    assert host.ctl("exec", "steady", "cat", "/data/file", "/changed").stdout == "kept\nchanged\n"


def go_back(upgraded: Upgraded, former: Release) -> None:
    """Takes the only manager back to the swarm that was saved before the upgrade, as ./install.sh advises."""
    host = upgraded.host
    host.ctl("swarm", "leave", "--force")
    switch(host, former)
    saved = str(upgraded.saved_swarm)
    host.ctl("swarm", "snapshot", "restore", "--advertise-addr", host.address, saved)
    host.ctl("node", "rm", "--force", upgraded.tasks[0]["NodeID"])
    host.wait_running("hello", least=2)
    host.wait_networks()


def step_the_former_release_starts_again(upgraded: Upgraded, former: Release) -> None:
    """It finds containers that today's supervisor runs."""
    host = upgraded.host
    assert host.engine.get("/swarm")["SwarmdFeatures"] == list(SUPPORTED)
    images, containers = images_of(host), containers_of(host)
    go_back(upgraded, former)
    assert images_of(host) == images
    for name in ("/steady", "/ended", "/held"):
        assert containers_of(host)[name] == containers[name]
    assert host.ctl("run", "--rm", "app:1").stdout == "from a loaded image"
    update(host, "hello", "update", "--image", "hello:2")
    # The former release reports the end of an update a moment before its rules leave out the last old task.
    wait_for("the new version to answer", lambda: "version 2" in host.page())


# ------------------------------------------------------------------ one swarm of both releases


def form_mixed(upgraded: Upgraded) -> Cluster:
    """The first manager is of the former release, another one and a worker are of today's."""
    cluster, first = upgraded.cluster, upgraded.host
    for name in ("m2", "w1"):
        cluster[name].ctl("swarm", "leave", "--force", check=False)
        cluster[name].import_hello("1")
    tokens = first.engine.get("/swarm")["JoinTokens"]
    cluster.join("m2", tokens["Manager"], through=first)
    cluster.join("w1", tokens["Worker"], through=first)
    wait_for("all nodes to be Ready", lambda: cluster.ready(first) == {"m1", "m2", "w1"})
    first.ctl(
        "service", "create", "--detach", "--name", "everywhere", "--mode", "global",
        "--publish", "8081:80", "--update-order", "start-first", "--update-monitor", "100ms", "hello:1",
    )  # fmt: skip
    first.wait_running("everywhere", least=3)
    first.wait_networks()
    return cluster


def check_rolling_update(cluster: Cluster, version: str, through: Host) -> None:
    """Updates a global service under load, through one manager: no request fails, and all nodes are Ready."""
    with cluster["w1"].load(8081, connections=2) as load:
        update(through, "everywhere", "update", "--env-add", f"VERSION={version}")
        through.wait_running("everywhere", least=3)
        through.wait_networks()
    assert load.failures == []
    assert cluster.ready(through) == {"m1", "m2", "w1"}
    assert len({task["NodeID"] for task in through.running("everywhere")}) == 3
    for host in cluster.hosts.values():
        assert f"version {version}" in host.page(8081)


def step_a_former_leader_has_nodes_of_today(mixed: Cluster) -> None:
    assert mixed.leader() == "m1"
    check_rolling_update(mixed, "2", through=mixed["m2"])


def step_a_former_leader_knows_no_images_and_todays_managers_ask_registries_at_once(
    mixed: Cluster,
) -> None:
    began = time.monotonic()
    refused = mixed["m2"].docker("pull", "none:1", check=False)
    assert refused.stderr.strip().endswith(
        "cannot reach registry 127.0.0.1:5000: Connection refused"
    )
    # Its cause: test_a_manager_of_a_former_release_is_not_asked_for_images in tests/worker/agent/test_session.py.
    assert time.monotonic() - began < 3


def step_a_stack_that_a_former_manager_does_not_understand_is_refused_with_the_reason(
    mixed: Cluster, tmp_path: Path
) -> None:
    file = tmp_path / "compose.yaml"
    file.write_text("services: {a: {image: 'hello:1'}, b: {image: 'hello:1', depends_on: [a]}}\n")
    deploy = ("stack", "deploy", "--resolve-image", "never", "-c", str(file), "shop")
    refused = mixed["m2"].ctl("-H", mixed["m1"].socket, *deploy, check=False)
    assert refused.returncode == 1
    assert "unknown label swarmd.depends-on" in refused.stderr
    assert "This manager runs an older release of swarmd" in refused.stderr
    mixed["m2"].ctl(*deploy)
    mixed["m2"].ctl("stack", "rm", "shop")


def step_a_manager_is_rolled_back_while_another_is_not_upgraded(
    mixed: Cluster, former: Release
) -> None:
    host = mixed["m2"]
    running = ("ps", "--quiet", "--filter", "name=everywhere")
    container = host.ctl(*running).stdout
    assert container
    for release in (former, TODAY):
        switch(host, release)
        wait_for("all nodes to be Ready", lambda: mixed.ready(host) == {"m1", "m2", "w1"})
        host.wait_networks()
        assert host.ctl(*running).stdout == container


def step_a_leader_of_today_has_a_former_follower(mixed: Cluster) -> None:
    """It ignores fields of a service that it does not know."""
    former, leader = mixed["m1"], mixed["m2"]
    if mixed.leader() != "m2":
        switch(former, former.release)  # a leader that stops hands over
    wait_for("the other to lead", lambda: mixed.leader() == "m2")
    leader.logins.mkdir(exist_ok=True)
    (leader.logins / "config.json").write_text(json.dumps(LOGGED_IN))
    leader.ctl(
        "service", "create", "--detach", "--with-registry-auth", *NOT_PULLED,
        "--mode", "global", "--name", "newer", "hello:1",
    )  # fmt: skip
    former.wait_running("newer", least=3)
    check_rolling_update(mixed, "3", through=former)


def step_a_leader_of_today_has_a_former_worker(mixed: Cluster) -> None:
    mixed["m2"].ctl("node", "demote", "m1")
    wait_for("the other to lead", lambda: mixed.leader(["m2"]) == "m2")
    check_rolling_update(mixed, "4", through=mixed["m2"])


def step_a_former_worker_runs_an_image_whose_digest_the_client_has_added(mixed: Cluster) -> None:
    """It knows the image by its tag."""
    leader = mixed["m2"]
    leader.docker(
        "service", "create", "--detach", "--name", "pinned", "--mode", "global", "hello:1"
    )
    spec = leader.engine.get("/services/pinned")["Spec"]["TaskTemplate"]["ContainerSpec"]
    assert spec["Image"].startswith("hello:1@sha256:")
    leader.wait_running("pinned", least=3)
    leader.ctl("service", "rm", "pinned")


def step_a_former_worker_gets_no_task_whose_port_it_would_not_publish(mixed: Cluster) -> None:
    leader = mixed["m2"]
    leader.ctl(
        "service", "create", "--detach", "--no-resolve-image", "--name", "private", "--constraint",
        "node.hostname==m1", "--container-label", "swarmd.run.publish=127.0.0.1:8090:80", "hello:1",
    )  # fmt: skip
    reason = "ports at a host address need a newer swarmd on 1 node"
    wait_for("the reason", lambda: reason in str(leader.tasks("private")))
    assert reason in leader.ctl("service", "ps", "--no-trunc", "private").stdout
    leader.ctl("service", "rm", "private")


@pytest.mark.exhaustive
def test_a_host_is_upgraded_and_rolled_back_and_then_joined_by_nodes_of_today(
    upgraded: Upgraded, former: Release, tmp_path: Path
) -> None:
    step_everything_is_there_and_goes_on(upgraded)
    step_containers_are_used_as_before(upgraded)
    step_services_are_scaled_updated_and_rolled_back(upgraded)
    step_the_former_swarmctl_commands_the_swarmd_of_today(upgraded, former)
    step_images_run_and_are_tagged_and_removed(upgraded)
    step_an_image_is_saved_and_pushed_once_it_is_loaded_again(upgraded, tmp_path)
    step_a_saved_swarm_is_restored(upgraded)
    step_containers_start_again_after_a_power_cut(upgraded)
    step_the_former_release_starts_again(upgraded, former)
    mixed = form_mixed(upgraded)
    step_a_former_leader_has_nodes_of_today(mixed)
    step_a_former_leader_knows_no_images_and_todays_managers_ask_registries_at_once(mixed)
    step_a_stack_that_a_former_manager_does_not_understand_is_refused_with_the_reason(
        mixed, tmp_path
    )
    step_a_manager_is_rolled_back_while_another_is_not_upgraded(mixed, former)
    step_a_leader_of_today_has_a_former_follower(mixed)
    step_a_leader_of_today_has_a_former_worker(mixed)
    step_a_former_worker_runs_an_image_whose_digest_the_client_has_added(mixed)
    step_a_former_worker_gets_no_task_whose_port_it_would_not_publish(mixed)
