"""Filters, platforms and removal in the image endpoints give Docker's results."""

import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from common.engine_api.image_patterns import name_selector
from common.errors import InvalidInputError
from common.images.reference import parse_reference
from common.model.container_spec import ContainerSpec
from tests.support.archives import chunks, digest, docker_archive, file, tar
from tests.support.local_node import Node, local_node
from tests.support.privileges import needs_root
from worker.api.image_list import PART_BYTES
from worker.containers.record import ContainerConfig
from worker.images.manifest import architecture
from worker.images.store import Commit

LAYER, OTHER = tar(file("a", bytes(100))), tar(file("b", bytes(30)))
SPARC = json.dumps({"os": "linux", "architecture": "sparc64"})
AMD = json.dumps({"os": "linux", "architecture": "amd64"})


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with local_node(tmp_path) as made:
        yield made


async def tags(node: Node, **filters: list[str]) -> list[list[str]]:
    return [one["RepoTags"] for one in await node.get("/images/json", filters=json.dumps(filters))]


async def create(node: Node, image: str) -> str:
    spec = ContainerSpec(image=image, command=("serve",))
    return (await node.engine.create(ContainerConfig(name="one", spec=spec))).id


def archive_of(**config: object) -> bytes:
    """An archive with the image "odd:1", which has no layers."""
    listed = [{"Config": "c", "RepoTags": config.pop("tags", ["odd:1"]), "Layers": []}]
    data = json.dumps({"os": "linux", "rootfs": {"diff_ids": []}, **config}).encode()
    return tar(file("c", data), file("manifest.json", json.dumps(listed).encode()))


@needs_root
async def test_a_list_by_name_has_only_the_matching_names(node: Node) -> None:
    await node.load("web:1", "web:2", "team/db:1")

    assert await tags(node, reference=["web"]) == [["web:1", "web:2"]]
    assert await tags(node, reference=["web:2", "*/db"]) == [["web:2", "team/db:1"]]
    assert await tags(node, reference=["db"]) == []
    assert [one["RepoTags"] for one in await node.get("/images/json", filter="*:1")] == [["web:1"]]


PATTERNS = {
    "w*": True, "*": True, "*e*:1*": True, "w?b": True, "[u-x]eb": True, "[^w]eb": False, r"\web": True,
    "we": False, "*/web": False, "w*b*b": False, "w.b": False,
}  # fmt: skip


@pytest.mark.parametrize("pattern", PATTERNS)
def test_a_pattern_matches_as_in_go(pattern: str) -> None:
    assert bool(name_selector([pattern])([parse_reference("web:1.2")])) is PATTERNS[pattern]


def test_a_pattern_with_many_stars_does_not_backtrack() -> None:
    assert name_selector(["*a" * 60 + "*b"])([parse_reference("a" * 200)]) == ()


async def test_times_are_those_of_the_builds(node: Node) -> None:
    for year in (2022, 2020, 2021):
        await node.images.load(
            chunks(archive_of(tags=[f"y:{year}"], created=f"{year}-01-01T00:00:00Z"))
        )

    assert await tags(node) == [["y:2022"], ["y:2021"], ["y:2020"]]
    assert await tags(node, until=["2021-06-01T00:00:00Z"]) == [["y:2021"], ["y:2020"]]
    assert await tags(node, before=["y:2021"]) == [["y:2020"]]
    assert await tags(node, since=["y:2021"]) == [["y:2022"]]


BAD_FILTERS = [
    ("json", {"dangling": ["maybe"]}),
    ("json", {"dangling": ["true", "false"]}),
    ("json", {"until": ["yesterday"]}),
    ("json", {"reference": ["[a"]}),
    ("json", {"reference": ["[z-a]"]}),
    ("json", {"reference": [str(number) for number in range(201)]}),
    ("search", {"is-official": ["maybe"]}),
    ("search", {"stars": ["²"]}),
]


async def test_bad_filter_values_are_refused(node: Node) -> None:
    for endpoint, wanted in BAD_FILTERS:
        answer = await node.get(f"/images/{endpoint}", 400, filters=json.dumps(wanted))
        assert "invalid" in answer["message"]


@needs_root
async def test_shared_sizes_and_manifests_are_given_on_request(node: Node) -> None:
    await node.images.load(chunks(docker_archive([LAYER], tags=["one"])))
    await node.images.load(chunks(docker_archive([LAYER, OTHER], tags=["two"])))

    listed = await node.get("/images/json", **{"shared-size": "1", "manifests": "1"})
    shown = await node.get("/images/two/json", manifests="1")

    assert [one["SharedSize"] for one in listed] == [100, 100]
    (manifest,) = shown["Manifests"]
    assert [manifest] in [one["Manifests"] for one in listed]
    assert (manifest["ID"], manifest["ImageData"]["Size"]) == (
        shown["SwarmdManifest"],
        {"Unpacked": 130},
    )


ENDPOINTS = [
    ("GET", "/images/reg.example/web:1/json", "platform"),
    ("GET", "/images/reg.example/web:1/history", "platform"),
    ("GET", "/images/reg.example/web:1/get", "platform"),
    ("POST", "/images/reg.example/web:1/push", "platform"),
    ("DELETE", "/images/reg.example/web:1", "platforms"),
]


@needs_root
async def test_a_wrong_or_invalid_platform_is_refused(node: Node) -> None:
    await node.load("reg.example/web:1")
    for method, path, key in ENDPOINTS:
        for value, expected in {SPARC: 404, "linux": 400, '{"os": "linux"}': 400, AMD: 200}.items():
            async with node.client.request(method, path, params={key: value}) as answer:
                await answer.read()
                assert answer.status == expected, (path, value)


@needs_root
async def test_a_load_takes_only_the_platform_that_is_named(node: Node) -> None:
    _, refused = await node.send("POST", "/images/load", docker_archive([LAYER]), platform=SPARC)
    _, windows = await node.send("POST", "/images/load", archive_of(os="windows"))
    assert "does not provide the specified platform (linux/sparc64)" in refused
    assert "cannot be used on this platform" in windows
    assert node.images.catalog.all() == []

    await node.send("POST", "/images/load", docker_archive([LAYER]), platform=AMD)
    assert await tags(node) == [["hello:1"]]


@needs_root
async def test_a_pull_refuses_another_platform_than_the_one_named(node: Node) -> None:
    node.registries.add("1", [LAYER])

    async def pull(platform: str) -> str:
        query = {"fromImage": "reg.example/web:1", "platform": platform}
        return (await node.send("POST", "/images/create", **query))[1]

    assert "unknown operating system or architecture" in await pull("foobar")
    assert "does not provide the specified platform" in await pull("linux/sparc64")
    assert node.images.catalog.all() == []
    assert "Downloaded newer image" in await pull(architecture())
    assert "does not provide the specified platform" in await pull("linux/sparc64")


@needs_root
async def test_a_digest_in_the_name_wins_over_the_tag(node: Node) -> None:
    wanted = node.registries.add("1", [LAYER])
    node.registries.add("2", [OTHER])

    _, text = await node.send(
        "POST", "/images/create", fromImage=f"reg.example/web@{wanted}", tag="2", message="x"
    )

    assert [image.config.diff_ids for image in node.images.catalog.all()] == [(digest(LAYER),)]
    assert "Warning: a pull ignores message" in text


@needs_root
async def test_an_empty_archive_is_imported_for_the_platform_that_is_named(node: Node) -> None:
    async def import_(platform: str) -> tuple[int, str]:
        return await node.send("POST", "/images/create", fromSrc="-", repo="x", platform=platform)

    refused = {
        "  ": "is an invalid OS component",
        "macos": "operating system is not supported",
        "nintendo64": "unknown operating system or architecture",
    }
    for platform, reason in refused.items():
        status, text = await import_(platform)
        assert (status, reason in text) == (400, True)
    assert (await import_("LINUX/sparc64"))[0] == 200
    assert (await node.get("/images/x/json"))["Architecture"] == "sparc64"


@needs_root
async def test_the_digest_algorithm_is_no_name(node: Node) -> None:
    await node.load()

    status, text = await node.send("POST", "/images/hello:1/tag", repo="sha256", tag="sometag")

    assert (status, "ambiguous tag" in text) == (400, True)


@needs_root
async def test_an_image_of_a_stopped_container_is_removed_by_force_and_the_container_still_starts(
    node: Node,
) -> None:
    image_id = await node.load()
    container_id = await create(node, "hello:1")
    assert (await node.send("DELETE", f"/images/{image_id}"))[0] == 409

    _, text = await node.send("DELETE", f"/images/{image_id}", force="1")

    assert json.loads(text) == [{"Untagged": "hello:1"}, {"Deleted": image_id}]
    assert await tags(node) == []
    await node.get(f"/images/{image_id}/json", 404)
    async with node.client.post(
        "/containers/create", json={"Image": image_id, "Cmd": ["serve"]}
    ) as answer:
        assert answer.status == 404
    await node.send("POST", "/images/prune")
    await node.engine.start(container_id)
    assert (await node.get(f"/containers/{container_id}/json"))["State"]["Running"]
    assert Path(node.images.catalog.resolve(image_id).layers[0]).exists()

    await node.send("DELETE", f"/containers/{container_id}", force="1")
    await node.send("POST", "/images/prune")
    assert list((node.root / "images/layers").iterdir()) == []


@needs_root
async def test_a_removed_image_can_be_loaded_again(node: Node) -> None:
    image_id = await node.load()
    await create(node, "hello:1")
    await node.send("DELETE", f"/images/{image_id}", force="1")

    assert await node.load() == image_id
    assert await tags(node) == [["hello:1"]]


@pytest.mark.parametrize(
    ("used", "is_needed", "left"),
    [
        ("id", False, ["web:z"]),
        ("web:b", False, ["web:b"]),
        ("web:b", True, ["web:a", "web:b", "web:z"]),
    ],
)
@needs_root
async def test_a_prune_takes_spare_tags_unless_a_service_needs_the_image(
    node: Node, used: str, is_needed: bool, left: list[str]
) -> None:
    image_id = await node.load("web:a", "web:b", "web:z")
    await create(node, image_id if used == "id" else used)

    async def find_needed(images):
        return [image.id for image in images if is_needed]

    node.images.pruner.find_needed = find_needed
    await node.send("POST", "/images/prune", filters=json.dumps({"dangling": ["false"]}))

    assert await tags(node) == [left]


@pytest.mark.parametrize(
    ("noprune", "is_needed", "left"), [("0", False, 0), ("1", False, 1), ("0", True, 1)]
)
@needs_root
async def test_a_parent_without_a_name_is_hidden_and_goes_with_its_child(
    node: Node, noprune: str, is_needed: bool, left: int
) -> None:
    parent = await node.load()
    commit = Commit(parent_id=parent, settings={}, name=parse_reference("hello:1"))
    await node.images.commit(chunks(OTHER), commit)
    assert [len(await node.get("/images/json", all=every)) for every in "01"] == [1, 2]

    async def find_needed(images):
        return [image.id for image in images if is_needed]

    node.images.pruner.find_needed = find_needed
    await node.send("DELETE", "/images/hello:1", noprune=noprune)

    assert len(node.images.catalog.all()) == left


TOO_LARGE = {
    "more than 5000 tags": {"tags": [f"a:{number}" for number in range(5001)]},
    "more than 100000 commas and brackets": {"history": [{}] * 60_000},
}


@pytest.mark.parametrize("reason", TOO_LARGE)
async def test_an_archive_that_would_hold_up_the_daemon_is_refused(node: Node, reason: str) -> None:
    with pytest.raises(InvalidInputError, match=reason):
        await node.images.load(chunks(archive_of(**TOO_LARGE[reason]), 65536))


async def test_a_list_with_large_labels_is_sent_in_parts(node: Node) -> None:
    labels = {"text": "x" * PART_BYTES}
    for tag in ("one:1", "two:1"):
        await node.images.load(
            chunks(archive_of(tags=[tag], author=tag, config={"Labels": labels}), 65536)
        )

    listed, used = await node.get("/images/json"), await node.get("/system/df", type="image")

    assert [one["Labels"] for one in (*listed, *used["Images"])] == [labels] * 4
