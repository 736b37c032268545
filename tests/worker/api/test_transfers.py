"""Pull, push, save, log in and search, as Docker's clients ask for them."""

import io
import json
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from common.images.registry_auth import Credentials, encode_credentials
from tests.support.archives import file, tar
from tests.support.local_node import Node, local_node
from tests.support.privileges import needs_root

LAYER = tar(file("etc/greeting", b"hello"))
NAME = "reg.example/team/web"


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with local_node(tmp_path) as made:
        yield made


def lines(text: str) -> list[dict]:
    return [json.loads(line) for line in text.splitlines()]


async def pull(node: Node, image: str = NAME, **query: str) -> tuple[int, list[dict]]:
    status, text = await node.send("POST", "/images/create", fromImage=image, **query)
    return status, lines(text)


@needs_root
async def test_a_pull_is_told_in_lines_and_the_image_is_shown_with_its_digest(node: Node) -> None:
    digest = node.registries.add("1.4", [LAYER])

    status, told = await pull(node, tag="1.4")

    assert (status, told[0]) == (200, {"status": "Pulling from team/web", "id": "1.4"})
    assert told[-1] == {"status": f"Status: Downloaded newer image for {NAME}:1.4"}
    shown = await node.get(f"/images/{NAME}:1.4/json")
    assert (shown["RepoTags"], shown["RepoDigests"]) == ([f"{NAME}:1.4"], [f"{NAME}@{digest}"])
    listed = await node.get("/images/json")
    assert listed[0]["RepoDigests"] == [f"{NAME}@{digest}"]


NAMED = {
    "a tag": {"tag": "1"},
    "a tag in the name": {"image": f"{NAME}:1"},
    "a digest as the tag": {"tag": "digest"},
    "a digest in the name": {"image": "digest"},
}


@pytest.mark.parametrize("case", NAMED)
@needs_root
async def test_an_image_is_named_by(node: Node, case: str) -> None:
    digest = node.registries.add("1", [LAYER])
    query = dict(NAMED[case])
    image = query.pop("image", NAME).replace("digest", f"{NAME}@{digest}")
    query = {key: value.replace("digest", digest) for key, value in query.items()}

    assert (await pull(node, image, **query))[0] == 200

    assert {name.familiar_name for name in node.images.catalog.all()[0].names} == {NAME}


@needs_root
async def test_without_a_tag_the_whole_repository_is_pulled(node: Node) -> None:
    node.registries.add("1", [LAYER])
    node.registries.add("2", [tar(file("other"))])

    await pull(node)

    tags = {tag.tag for image in node.images.catalog.all() for tag in image.tags}
    assert tags == {"1", "2"}


async def test_what_fails_at_once_is_an_answer_of_its_own(node: Node) -> None:
    status, told = await pull(node, tag="nothing")

    assert status == 404
    assert "manifest unknown" in told[0]["message"]


async def test_what_fails_later_is_the_last_line(node: Node) -> None:
    node.registries.add("1", [LAYER])
    for key in node.registries.blobs:
        node.registries.blobs[key] += b"!"

    status, told = await pull(node, tag="1")

    assert status == 200
    assert told[-1]["error"] == told[-1]["errorDetail"]["message"]
    assert "digest mismatch" in told[-1]["error"]


@needs_root
async def test_an_image_is_pushed_with_the_manifest_that_it_has_from_then_on(node: Node) -> None:
    await node.load(f"{NAME}:1", f"{NAME}:2")
    node.registries.password = "geheim"
    auth = encode_credentials(Credentials(username="a", password="geheim"))

    async with node.client.post(
        f"/images/{NAME}/push", params={"tag": "1"}, headers={"X-Registry-Auth": auth}
    ) as answer:
        told = lines(await answer.text())

    assert told[0] == {"status": f"The push refers to repository [{NAME}]"}
    aux = told[-1]["aux"]
    assert told[-2]["status"] == f"1: digest: {aux['Digest']} size: {aux['Size']}"
    shown = await node.get(f"/images/{NAME}:1/json")
    assert shown["RepoDigests"] == [f"{NAME}@{aux['Digest']}"]
    body, _ = await node.images.catalog.manifest_of(shown["Id"])
    assert node.registries.manifests["1"][1] == body


@needs_root
async def test_without_a_tag_all_are_pushed_and_layers_are_taken_from_elsewhere(node: Node) -> None:
    node.registries.add("1", [LAYER])
    await pull(node, tag="1")
    node.registries.blobs.clear()
    for tag in ("one", "two"):
        await node.send("POST", f"/images/{NAME}:1/tag", repo="reg.example/other", tag=tag)

    status, text = await node.send("POST", "/images/reg.example/other/push")

    assert (status, "Mounted from" in text) == (200, True)
    assert node.registries.mounts == [("team/web",), ("team/web",)]
    assert {"one", "two"} <= node.registries.manifests.keys()


@needs_root
async def test_what_cannot_be_pushed_is_said_at_once(node: Node) -> None:
    await node.load(f"{NAME}:1")
    node.registries.password = "geheim"

    missing = await node.send("POST", f"/images/{NAME}/push", tag="9")
    refused = await node.send("POST", f"/images/{NAME}/push", tag="1")

    assert missing == (404, '{"message":"An image does not exist locally with the tag: ' + NAME + '"}\n')  # fmt: skip
    assert lines(refused[1])[-1]["error"] == "unauthorized: authentication required"


@needs_root
async def test_images_are_saved_as_an_archive(node: Node) -> None:
    await node.load("web:1", "web:2")

    async with node.client.get("/images/get", params={"names": "web:1"}) as answer:
        several = tarfile.open(fileobj=io.BytesIO(await answer.read()))  # noqa: SIM115
    async with node.client.get("/images/web:2/get") as answer:
        one = tarfile.open(fileobj=io.BytesIO(await answer.read()))  # noqa: SIM115
    missing = await node.send("GET", "/images/nothing/get")

    assert json.load(several.extractfile("manifest.json"))[0]["RepoTags"] == ["web:1"]
    assert json.load(one.extractfile("manifest.json"))[0]["RepoTags"] == ["web:2"]
    assert missing == (404, '{"message":"No such image: nothing:latest"}\n')


async def test_credentials_are_tried(node: Node) -> None:
    node.registries.password = "geheim"
    good = {"username": "a", "password": "geheim", "serveraddress": "reg.example"}

    async with node.client.post("/auth", json=good) as answer:
        assert await answer.json() == {"Status": "Login Succeeded", "IdentityToken": ""}
    async with node.client.post("/auth", json=good | {"password": "other"}) as answer:
        assert answer.status == 401


async def test_a_registry_is_asked_what_a_name_is(node: Node) -> None:
    digest = node.registries.add("1", [LAYER])

    found = await node.get(f"/distribution/{NAME}:1/json")

    assert found["Descriptor"]["digest"] == digest
    assert [platform["os"] for platform in found["Platforms"]] == ["linux"]
    await node.get(f"/distribution/{NAME}:2/json", 404)


async def test_the_hub_is_searched(node: Node) -> None:
    assert (await node.get("/images/search", term="web"))[0]["name"] == "web"
    stars = json.dumps({"stars": ["4"]})
    assert await node.get("/images/search", term="web", filters=stars) == []
    await node.get("/images/search", 400, term="web", limit="101")
