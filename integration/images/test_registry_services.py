"""Services whose images come from a registry, with the credentials of the service."""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from integration.support.cluster import Cluster, lab
from integration.support.debian_image import build
from integration.support.exhaustive import bound
from integration.support.host import Host, wait_for
from integration.support.image_layouts import Layout
from integration.support.links import inside
from integration.support.registries import Registry, User, running
from tests.support.archives import directory, entry, file, symlink, tar

HOSTS = ("m1", "w1", "w2")
REPLICAS = 6
PORT, NGINX_PORT = 8080, 8081
AT_ONCE_SECONDS = bound(15.0)
"""For a new task whose image is here: less than any timeout of a registry.

Its cause: test_an_image_by_its_digest_is_not_asked_for_again in tests/worker/images/test_pull_policy.py.
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with lab(f"swarmd-r{os.getpid()}", HOSTS) as made:
        made.start()
        made.form(HOSTS[:1], HOSTS[1:])
        yield made


@pytest.fixture(scope="module")
def registry(cluster: Cluster) -> Iterator[Registry]:
    """Where all hosts reach it, for one user."""
    place, switch = cluster.directory / "registry", cluster.switch
    made = Registry(place, switch.address, enter=inside(switch.namespace), user=User())
    with running(made) as started:
        for host in cluster.hosts.values():
            started.introduce(host)
        yield started


@pytest.fixture(scope="module")
def manager(cluster: Cluster, registry: Registry) -> Host:
    """The one host whose user has logged in."""
    assert registry.user is not None
    words = ("login", "--username", registry.user.name, "--password-stdin", registry.host)
    cluster["m1"].docker(*words, text=registry.user.password)
    return cluster["m1"]


@pytest.fixture(scope="module")
def layout(tmp_path_factory: pytest.TempPathFactory) -> Layout:
    """A web server in two versions."""
    made = Layout(tmp_path_factory.mktemp("layout") / "images")
    busybox = entry("bin/busybox", data=Path("/bin/busybox").read_bytes())
    base = tar(directory("bin"), busybox, symlink("bin/httpd", "busybox"), directory("www"))
    command = {"Cmd": ["httpd", "-f", "-p", "80", "-h", "/www"], "StopSignal": "SIGKILL"}
    for version in ("1", "2"):
        page = tar(file("www/index.html", f"version {version}".encode()))
        made.name(made.image([base, page], config=command), version)
    return made


def pinned(host: Host, service: str) -> str:
    """The image of a service, as its spec has it."""
    spec: dict[str, Any] = host.engine.get(f"/services/{service}")["Spec"]
    return str(spec["TaskTemplate"]["ContainerSpec"]["Image"])


def containers(host: Host, service: str) -> set[str]:
    return {task["Status"]["ContainerStatus"]["ContainerID"] for task in host.running(service)}


@pytest.fixture
def web(manager: Host, registry: Registry, layout: Layout) -> Iterator[str]:
    """The image of the service "web", by its tag; it may be updated."""
    registry.push(layout["1"], "team/web:latest")
    image = registry.name("team/web:latest")
    manager.docker(
        "service", "create", "--quiet", "--detach", "--with-registry-auth", "--name", "web",
        "--replicas", f"{REPLICAS}", "--publish", f"{PORT}:80", "--restart-delay", "100ms",
        "--update-parallelism", "3", "--update-monitor", "100ms", image,
    )  # fmt: skip
    manager.wait_running("web")
    yield image
    manager.docker("service", "rm", "web")


def step_every_node_gets_a_private_image(
    cluster: Cluster, manager: Host, registry: Registry, web: str
) -> None:
    digest = registry.digest("team/web:latest")
    assert pinned(manager, "web") == f"{web}@{digest}"
    for host in cluster.hosts.values():
        shown = host.docker("images", "--digests", "--format", "{{.Repository}} {{.Digest}}")
        assert f"{registry.name('team/web')} {digest}" in shown.stdout.splitlines()
        assert host.page(PORT) == "version 1"


def step_a_deploy_on_three_nodes_counts_as_one_pull_and_a_redeploy_as_none(
    cluster: Cluster, manager: Host, registry: Registry, web: str
) -> None:
    """Docker Hub's limit counts the GETs of manifests."""
    manager.docker("service", "update", "-qd", "--with-registry-auth", "--image", web, "web")
    manager.docker("pull", web)

    nodes = {host.address for host in cluster.hosts.values()}
    pulls = [
        one.client
        for one in registry.requests()
        if one.client in nodes and "/web/manifests/" in one.path
        if (one.method, one.status) == ("GET", 200)
    ]
    assert pulls == [manager.address]


def step_a_node_without_credentials_cannot(manager: Host, registry: Registry, layout: Layout) -> None:  # fmt: skip
    registry.push(layout["1"], "team/closed:1")
    image = registry.name("team/closed:1")
    asked = len(registry.requests())
    manager.docker("service", "create", "--quiet", "--detach", "--name", "closed", image)

    def errors() -> list[str]:
        return [error for task in manager.tasks("closed") if (error := task["Status"].get("Err"))]

    denied = f"pull access denied for {registry.name('team/closed')}"
    assert denied in wait_for("a task to be refused", errors)[0]
    assert not manager.running("closed")
    refused = [request for request in registry.requests()[asked:] if request.client != manager.address]  # fmt: skip
    assert not [request for request in refused if request.is_blob]
    manager.docker("service", "rm", "closed")


def step_an_update_to_the_same_tag_finds_what_it_is_now(
    cluster: Cluster, manager: Host, registry: Registry, layout: Layout
) -> None:
    digest = registry.push(layout["2"], "team/web:latest")
    image = registry.name("team/web:latest")
    manager.docker("service", "update", "--quiet", "--with-registry-auth", "--image", image, "web")
    assert pinned(manager, "web") == f"{image}@{digest}"
    manager.wait_running("web")
    assert {task["Spec"]["ContainerSpec"]["Image"] for task in manager.running("web")} == {
        f"{image}@{digest}"
    }
    for host in cluster.hosts.values():
        wait_for("the new version", lambda host=host: host.page(PORT, check=False) == "version 2")


def step_a_silent_registry_disturbs_no_service(manager: Host, registry: Registry) -> None:
    before, page = containers(manager, "web"), manager.page(PORT)
    with registry.silent():
        manager.docker("service", "scale", "--detach", f"web={REPLICAS + 1}")
        manager.wait_running("web", seconds=AT_ONCE_SECONDS, least=REPLICAS + 1)
        assert before < containers(manager, "web")
        assert manager.page(PORT) == page


def test_a_service_with_a_private_image_is_deployed_updated_and_scaled(
    cluster: Cluster, manager: Host, registry: Registry, layout: Layout, web: str
) -> None:
    step_every_node_gets_a_private_image(cluster, manager, registry, web)
    step_a_deploy_on_three_nodes_counts_as_one_pull_and_a_redeploy_as_none(
        cluster, manager, registry, web
    )
    step_a_node_without_credentials_cannot(manager, registry, layout)
    step_an_update_to_the_same_tag_finds_what_it_is_now(cluster, manager, registry, layout)
    step_a_silent_registry_disturbs_no_service(manager, registry)


def test_a_deploy_that_starts_no_task_leaves_its_image_on_two_nodes(
    cluster: Cluster, manager: Host, registry: Registry, layout: Layout, tmp_path: Path
) -> None:
    """The daemons have no credentials but those of the deploy."""
    busybox = entry("bin/true", data=Path("/bin/busybox").read_bytes())
    layout.name(layout.image([tar(directory("bin"), busybox)], config={"Cmd": ["true"]}), "job")
    digest = registry.push(layout["job"], "team/job:1")
    image, stack = f"{registry.name('team/job:1')}@{digest}", tmp_path / "compose.yaml"
    stack.write_text(
        json.dumps({"services": {"idle": {"image": image, "deploy": {"replicas": 0}}}})
    )
    job = ("--mode", "replicated-job", "--label", "swarmd.schedule=0 3 1 1 *", image)

    def holders() -> int:
        shown = (one.docker("images", "-a", "--digests").stdout for one in cluster.hosts.values())
        return sum(digest in text for text in shown)

    for words in (
        ("service", "create", "--name", "denied", *job),
        ("stack", "deploy", "-c", str(stack), "idle"),
    ):
        refused = manager.ctl(*words, check=False)
        assert (refused.returncode, "cannot fetch its image" in refused.stderr) == (1, True)
    manager.ctl("service", "scale", "idle_idle=0")
    manager.ctl("service", "create", "--with-registry-auth", "--name", "nightly", *job)
    assert holders() >= 1
    with registry.silent():
        wait_for("a second copy", lambda: holders() == 2)
        manager.ctl("service", "trigger", "nightly")
    manager.ctl("stack", "deploy", "-c", str(stack), "idle")
    manager.ctl("service", "rm", "denied", "nightly", "idle_idle")


def test_nginx_of_debian_serves_on_every_node(
    cluster: Cluster, manager: Host, registry: Registry, tmp_path: Path
) -> None:
    digest = registry.push(build(tmp_path / "nginx"), "library/nginx:1")
    image = registry.name("library/nginx:1")
    manager.ctl(
        "service", "create", "--detach", "--with-registry-auth", "--name", "nginx", "--mode", "global",
        "--publish", f"{NGINX_PORT}:80", image,
    )  # fmt: skip
    manager.wait_running("nginx", least=len(HOSTS))
    for host in cluster.hosts.values():
        assert "Welcome to nginx!" in host.page(NGINX_PORT)
        listed = json.loads(
            host.docker("image", "inspect", f"{registry.name('library/nginx')}@{digest}").stdout
        )
        assert len(listed[0]["RootFS"]["Layers"]) == 4
    manager.ctl("service", "rm", "nginx")
