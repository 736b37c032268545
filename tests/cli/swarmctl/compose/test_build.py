"""What compose files have built, in which order, and with which request."""

import json

import pytest
from typing_extensions import override

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.compose.build import (
    BuildOptions,
    When,
    build_images,
    build_of,
    built_here,
    check_builds,
    with_images,
)
from cli.swarmctl.compose.mounts import with_deployed_image_labels
from cli.swarmctl.compose.service_spec import Placed
from cli.swarmctl.compose.stack import stack_of
from cli.swarmctl.errors import FailureError
from tests.cli.swarmctl.compose.conftest import Folder

SHOP = """
services:
  web: {build: {context: ., additional_contexts: {api: "service:api", base: "docker-image://base:1"}}}
  api: {build: ./api, image: "registry.example/api:1"}
  db: {image: db}
"""


def test_services_are_built_after_those_that_they_copy_from(folder: Folder) -> None:
    project = folder.load(SHOP)
    assert built_here(project, named_too=True) == ["api", "web"]
    assert {name: one["image"] for name, one in with_images(project).services.items()} == {
        "web": "shop-web",
        "api": "registry.example/api:1",
        "db": "db",
    }
    assert json.loads(str(build_of(project, "web").more["contexts"])) == {
        "api": "registry.example/api:1",
        "base": "base:1",
    }


def test_a_build_section_becomes_a_request(folder: Folder) -> None:
    (folder.path / "token").write_text("x")
    lines = """
build:
  context: app
  dockerfile: ../Dockerfile.web
  target: prod
  args: {A: 1, SET: null}
  labels: [a=b]
  tags: [web:2]
  extra_hosts: [a=10.0.0.1]
  network: host
  shm_size: 1k
  ulimits: {nofile: 5}
  no_cache: true
  secrets: [token, {source: other, target: id}]
"""
    indented = "".join(f"    {line}\n" for line in lines.split("\n"))
    text = f"services:\n  web:\n{indented}secrets: {{token: {{file: token}}, other: {{environment: SET}}}}\n"
    build = build_of(folder.load(text), "web", BuildOptions(pull=True, args={"A": "2"}))
    assert build.context == f"{folder.path}/app"
    assert build.dockerfile == f"{folder.path}/app/../Dockerfile.web"
    assert (build.tags, build.target, build.labels) == (["shop-web", "web:2"], "prod", {"a": "b"})
    assert build.args == {"A": "2", "SET": "value"}
    assert build.more == {
        "networkmode": "host",
        "shmsize": "1024",
        "nocache": "1",
        "pull": "1",
        "extrahosts": ["a:10.0.0.1"],
        "ulimits": '[{"Name": "nofile", "Soft": 5, "Hard": 5}]',
    }
    assert build.secrets.files == {"token": folder.path / "token"}
    assert build.secrets.texts == {"id": b"value"}


def test_a_folder_as_a_further_context_is_refused(folder: Folder) -> None:
    text = "services: {web: {build: {context: ., additional_contexts: {a: ./a}}}}\n"
    with pytest.raises(FailureError, match=r"web.build.additional_contexts.a: .* is not an image"):
        build_of(folder.load(text), "web")


class Node(Client):
    """A node with one image."""

    def __init__(self) -> None:
        super().__init__("unix:///nowhere", {})

    @override
    def get(self, path: str, /, **query: str) -> object:
        if path != "/images/shop-web/json":
            raise ApiError(404, "No such image")
        return {"Id": "sha256:1"}


def test_what_is_built_already_is_not_built_again(folder: Folder) -> None:
    project = folder.load("services: {web: {build: .}, api: {build: .}}\n")
    assert build_images(Node(), project, ["web"], When.MISSING) == {"web": "sha256:1"}
    assert build_images(Node(), project, ["web", "api"], When.NEVER) == {
        "web": "sha256:1",
        "api": "",
    }


def test_a_plan_refuses_a_missing_context_of_a_build_that_is_due(folder: Folder) -> None:
    project = folder.load("services: {web: {build: gone}, api: {build: gone, pull_policy: build}}")
    check_builds(Node(), project, ["web"])
    with pytest.raises(FailureError, match=r"services.api.build: context .* not found"):
        check_builds(Node(), project, ["api"])


def test_mounts_are_the_same_with_and_without_a_build(folder: Folder) -> None:
    text = "{services: {db: {build: ., volumes: ['data:/data']}}, volumes: {data: {}}}"
    project = with_images(folder.load(text))
    built, unbuilt = (
        stack_of(project, Placed(built={"db": one})).services["shop_db"] for one in ("sha256:1", "")
    )

    def mounts(spec):
        return spec["TaskTemplate"]["ContainerSpec"]["Mounts"]

    assert mounts(built) == mounts(unbuilt)
    mounts(built)[0]["VolumeOptions"]["Labels"]["com.docker.compose.image"] = "sha256:1"  # as 0.2.0
    assert mounts(with_deployed_image_labels(unbuilt, built)) == mounts(built) != mounts(unbuilt)


@pytest.mark.parametrize("everything", [True, False])
def test_services_with_a_built_image_change_with_it(
    folder: Folder,
    everything: bool,
) -> None:
    project = with_images(folder.load("services: {web: {build: ., pull_policy: always}}\n"))
    placed = Placed(node_id="n1", built={"web": "sha256:1"}, everything=everything)
    spec = stack_of(project, placed).services["shop_web"]
    task = spec["TaskTemplate"]
    assert task["ContainerSpec"]["Labels"]["com.docker.compose.image"] == "sha256:1"
    assert spec["Labels"].get("swarmd.pull") == ("never" if everything else None)
    assert task["Placement"] == ({"Constraints": ["node.id==n1"]} if everything else {})
