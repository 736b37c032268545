"""Results of container and volume requests that clients of Docker rely on."""

import json
import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.archives import docker_archive
from tests.support.local_node import LAYER, Node, local_node, until
from tests.support.privileges import needs_root
from worker.api.commit import settings_of_container
from worker.images.manifest import own_platform

pytestmark = needs_root

MAC = "02:00:00:00:00:42"
OWN = own_platform().architecture


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with local_node(tmp_path) as made:
        await made.load(Cmd=["serve"])
        yield made


async def post(node: Node, path: str, body: Any = None, **query: str) -> tuple[int, Any]:
    async with node.client.post(path, params=query, json=body) as answer:
        text = await answer.text()
        return answer.status, json.loads(text) if text.strip() else None


async def create(node: Node, name: str = "one", **config: Any) -> Any:
    """Creates a container; returns what inspect shows."""
    status, made = await post(node, "/containers/create", {"Image": "hello:1", **config}, name=name)
    assert status == 201, made
    return await node.get(f"/containers/{name}/json")


async def volumes(node: Node) -> list[str]:
    return [volume["Name"] for volume in (await node.get("/volumes"))["Volumes"]]


@pytest.mark.parametrize(
    ("mode", "endpoints", "joined"),
    [
        ("", ["a"], ["a"]),
        ("default", ["a", "b"], ["a", "b"]),
        ("", ["a", "bridge"], ["bridge", "a"]),
        ("default", ["default"], ["bridge"]),
        ("", ["none"], ["none"]),
        ("bridge", ["a"], ["bridge", "a"]),
    ],
)
async def test_without_a_network_mode_only_the_endpoints_are_joined(
    node: Node, mode: str, endpoints: list[str], joined: list[str]
) -> None:
    networking = {"EndpointsConfig": {name: {} for name in endpoints}}
    shown = await create(node, HostConfig={"NetworkMode": mode}, NetworkingConfig=networking)
    assert list(shown["NetworkSettings"]["Networks"]) == joined


async def test_an_image_whose_entrypoint_is_one_empty_word_has_none(node: Node) -> None:
    await node.load("reset:1", Entrypoint=[""], Cmd=["serve"])
    shown = await create(node, Image="reset:1")
    assert (shown["Path"], shown["Args"], shown["Config"]["Entrypoint"]) == ("serve", [], None)


async def test_relative_volumes_of_an_image_start_at_the_root(node: Node) -> None:
    paths: dict[str, Any] = {"data": {}, "./logs": {}, "/logs": {}}
    await node.load("db:1", Cmd=["serve"], WorkingDir="/app", Volumes=paths)
    shown = await create(node, Image="db:1")
    assert sorted(mount["Destination"] for mount in shown["Mounts"]) == ["/data", "/logs"]


COMMITTED: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    "the image's command": ({}, {"Entrypoint": ["init"], "Cmd": ["serve"]}),
    "other arguments": ({"Cmd": ["sh"]}, {"Entrypoint": ["init"], "Cmd": ["sh"]}),
    "another entrypoint": ({"Entrypoint": ["sh"]}, {"Entrypoint": ["sh"]}),
    "an empty word as entrypoint": ({"Entrypoint": [""], "Cmd": ["sh"]}, {"Cmd": ["sh"]}),
    "an empty entrypoint": ({"Entrypoint": [], "Cmd": ["sh"]}, {"Cmd": ["sh"]}),
    "an anonymous volume": (
        {"Volumes": {"/data": {}}},
        {"Entrypoint": ["init"], "Cmd": ["serve"], "Volumes": {"/data": {}}},
    ),
}


@pytest.mark.parametrize("name", COMMITTED)
async def test_a_commit_keeps_the_command_and_volumes_of_the_container(
    node: Node, name: str
) -> None:
    config, expected = COMMITTED[name]
    await node.load("app:1", Entrypoint=["init"], Cmd=["serve"])
    await create(node, Image="app:1", **config)
    settings = settings_of_container(
        node.engine.find("one"), node.images.catalog.inspect("app:1").config
    )
    assert settings == expected


async def test_inspect_shows_dockers_forms(node: Node) -> None:
    plain = await create(node, "db")
    host = {
        "Runtime": "runc",
        "Links": ["db:alias"],
        "Binds": ["/tmp/:/a/:ro", "data:/b"],
        "Tmpfs": {"/t": ""},
        "Annotations": {"a": "b"},
    }
    networking = {"EndpointsConfig": {"bridge": {"MacAddress": MAC}}}
    shown = await create(node, WorkingDir="/w/", HostConfig=host, NetworkingConfig=networking)

    assert "MacAddress" not in plain["Config"]
    assert (shown["Config"]["MacAddress"], shown["Config"]["WorkingDir"]) == (MAC, "/w")
    assert (shown["HostConfig"]["Runtime"], shown["HostConfig"]["Links"]) == (
        "runc",
        ["/db:/one/alias"],
    )
    assert [(one["Destination"], one["Mode"]) for one in shown["Mounts"]] == [
        ("/a", "ro"),
        ("/b", "z"),
    ]
    (listed,) = await node.get("/containers/json", all="1", filters='{"name": ["one"]}')
    assert listed["HostConfig"]["Annotations"] == {"a": "b"}


@pytest.mark.parametrize(
    ("platform", "status"),
    [
        ("", 201),
        ("linux/arm", 201),
        ("arm", 201),
        ("linux/arm/v7", 201),
        ("linux/arm/v5", 404),
        ("linux/s390x", 404),
        ("windows/arm", 404),
        ("linux/a b", 400),
    ],
)
async def test_the_platform_of_the_image_is_checked(node: Node, platform: str, status: int) -> None:
    archive = docker_archive([LAYER], tags=("arm:1",), config={"Cmd": ["x"]})
    assert (await node.send("POST", "/images/load", archive))[0] == 200
    node.images.catalog.inspect("arm:1").config.raw.update(architecture="arm", variant="v6")  # type: ignore[attr-defined]

    found, answer = await post(node, "/containers/create", {"Image": "arm:1"}, platform=platform)

    assert found == status, answer
    is_warned = "platform (linux/arm/v6) does not match" in str(answer)
    assert is_warned == (not platform and OWN != "arm")


@pytest.mark.parametrize(
    "host", [{"PidMode": "container:x"}, {"VolumesFrom": ["x"]}, {"Links": ["x"]}]
)
async def test_a_missing_container_is_not_reported_like_a_missing_image(
    node: Node, host: Any
) -> None:
    answer = await post(node, "/containers/create", {"Image": "hello:1", "HostConfig": host})
    assert answer == (400, {"message": "No such container: x"})


async def test_upgrade_needs_no_connection_header(node: Node) -> None:
    await create(node)
    async with node.client.post("/containers/one/attach", headers={"Upgrade": "tcp"}) as answer:
        assert answer.status == 101


async def test_a_healthcheck_runs_in_the_configured_shell(node: Node) -> None:
    await create(node, Shell=["bash", "-ec"], Healthcheck={"Test": ["CMD-SHELL", "x"]})
    await post(node, "/containers/one/start")
    await node.clock.advance(1)
    await until(lambda: node.runtime.probes)
    assert node.runtime.probes[0] == ("bash", "-ec", "x")


async def test_an_unknown_user_is_refused_at_exec_create(node: Node) -> None:
    path = f"/containers/{await node.run()}/exec"
    answer = await post(node, path, {"Cmd": ["x"], "User": "unknown"})
    assert answer == (400, {"message": "unable to find user unknown"})


@pytest.mark.parametrize(
    "order", [("one", "two", "three"), ("three", "two", "one"), ("one", "three", "two")]
)
async def test_rm_v_of_the_last_user_removes_an_anonymous_volume(
    node: Node, order: tuple[str, ...]
) -> None:
    await create(node, Volumes={"/a": {}}, HostConfig={"Binds": ["named:/b"]})
    await create(node, "two", HostConfig={"VolumesFrom": ["one"]})
    await create(node, "three", HostConfig={"VolumesFrom": ["two:ro"]})
    await node.send("DELETE", f"/containers/{order[0]}")
    await node.send("DELETE", f"/containers/{order[1]}", v="1")
    assert len(await volumes(node)) == 2

    await node.send("DELETE", f"/containers/{order[2]}", v="1")

    assert await volumes(node) == ["named"]


async def test_rm_v_keeps_an_anonymous_volume_that_was_mounted_by_its_name(node: Node) -> None:
    name = (await create(node, Volumes={"/a": {}}))["Mounts"][0]["Name"]
    await node.send("DELETE", "/containers/one")
    await create(node, "two", HostConfig={"Binds": [f"{name}:/a"]})
    await create(node, "three", HostConfig={"VolumesFrom": ["two"]})
    for container in ("two", "three"):
        await node.send("DELETE", f"/containers/{container}", v="1")
    assert await volumes(node) == [name]


async def test_a_volume_whose_directory_was_deleted_is_removed(node: Node) -> None:
    _, volume = await post(node, "/volumes/create", {"Name": "data"})
    shutil.rmtree(Path(volume["Mountpoint"]).parent)
    assert await node.send("DELETE", "/volumes/data", force="1") == (204, "")
    assert await volumes(node) == []


async def test_an_invalid_dangling_filter_is_refused(node: Node) -> None:
    answer = await node.get("/volumes", status=400, filters='{"dangling": ["maybe"]}')
    assert "invalid filter 'dangling'" in answer["message"]


async def test_a_tmpfs_replaces_an_anonymous_volume_at_its_path(node: Node) -> None:
    shown = await create(node, Volumes={"/t": {}}, HostConfig={"Tmpfs": {"/t": "size=1m"}})

    assert (shown["Mounts"], shown["HostConfig"]["Tmpfs"]) == ([], {"/t": "size=1m"})
    assert await volumes(node) == []


async def test_inspect_shows_custom_masked_and_read_only_paths(node: Node) -> None:
    host = {"MaskedPaths": [], "ReadonlyPaths": ["/proc/bus"]}
    assert host.items() <= (await create(node, HostConfig=host))["HostConfig"].items()


async def test_an_image_is_found_by_its_id_but_not_by_its_id_as_a_tag(node: Node) -> None:
    full = (await node.get("/images/hello:1/json"))["Id"]
    digits = full.removeprefix("sha256:")
    expected = {
        full: 201,
        digits: 201,
        digits[:12]: 201,
        f"hello:{digits}": 404,
        f"hello:{digits[:12]}": 404,
    }
    for image, status in expected.items():
        assert (await post(node, "/containers/create", {"Image": image}))[0] == status, image


async def test_a_restart_policy_conflicts_with_auto_removal(node: Node) -> None:
    await create(node, HostConfig={"AutoRemove": True})
    policy = {"RestartPolicy": {"Name": "always"}}
    assert (await post(node, "/containers/one/update", policy))[0] == 409


async def test_links_follow_renamed_containers(node: Node) -> None:
    await create(node, "db")
    await create(node, HostConfig={"Links": ["db:alias"]})

    await post(node, "/containers/one/rename", name="web")
    await post(node, "/containers/db/rename", name="store")

    assert (await node.get("/containers/web/json"))["HostConfig"]["Links"] == ["/store:/web/alias"]
