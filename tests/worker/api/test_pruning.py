"""What ``docker image prune`` and ``docker system prune`` take away."""

import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from common.events import EventLog
from common.images.reference import parse_reference
from tests.support.api_client import Client, api_client
from tests.support.archives import chunks, docker_archive, file, tar
from tests.support.fake_clock import FakeClock
from tests.support.privileges import needs_root
from worker.api.images import Pruning
from worker.images.content_store import ContentStore
from worker.images.store import ImageStore

pytestmark = needs_root

SHARED, OWN = tar(file("a", bytes(100))), tar(file("b", bytes(30)))


@dataclass
class Node:
    client: Client
    images: ImageStore

    async def prune(
        self, filters: dict[str, list[str]] | None = None, kind: str = "images"
    ) -> tuple[int, Any]:
        query = {"filters": json.dumps(filters or {})}
        async with self.client.post(f"/{kind}/prune", params=query) as answer:
            return answer.status, await answer.json()

    async def load(self, tag: str, *layers: bytes, **labels: str) -> str:
        archive = docker_archive(layers, tags=(tag,), config={"Labels": labels})
        return (await self.images.load(chunks(archive)))[0].id

    def left(self) -> set[str]:
        return {name.familiar for image in self.images.catalog.all() for name in image.names}


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    clock = FakeClock()
    content = ContentStore(str(tmp_path), flush=lambda _path: None)
    images = ImageStore(str(tmp_path), clock, EventLog(clock), content=content)
    await images.open()
    pruning = Pruning(images, clock)
    table = [
        web.post("/images/prune", pruning.images),
    ]
    async with api_client(table) as client:
        yield Node(client, images)


async def test_only_nameless_images_go_unless_all_are_wanted(node: Node) -> None:
    nameless = await node.load("web:1", SHARED, OWN)
    newer = await node.load("web:2", SHARED)
    await node.images.tagger.tag(newer, parse_reference("web:1"))

    first = await node.prune()
    second = await node.prune({"dangling": ["false"]})

    assert first[1].pop("SpaceReclaimed") > 30  # its layer, and the same as registries take it
    assert first == (200, {"ImagesDeleted": [{"Deleted": nameless}]})
    assert second[1]["SpaceReclaimed"] > 100
    assert {"Deleted": newer} in second[1]["ImagesDeleted"]
    assert node.left() == set()


async def test_what_a_container_is_made_from_stays(node: Node) -> None:
    node.images.catalog.hold(await node.load("web:1", SHARED), "c1")

    assert await node.prune({"dangling": ["false"]}) == (
        200,
        {"ImagesDeleted": None, "SpaceReclaimed": 0},
    )


KEPT: dict[str, tuple[dict[str, list[str]], set[str]]] = {
    "by a label": ({"label": ["color=red"]}, {"blue:1"}),
    "without a label": ({"label!": ["color=red"]}, {"red:1"}),
    "made before a moment": ({"until": ["1"]}, set()),
    "made before there were images": ({"until": ["0"]}, {"red:1", "blue:1"}),
}


@pytest.mark.parametrize("case", KEPT)
async def test_filters_choose(node: Node, case: str) -> None:
    filters, left = KEPT[case]
    await node.load("red:1", SHARED, color="red")
    await node.load("blue:1", SHARED, color="blue")

    await node.prune({"dangling": ["false"], **filters})

    assert node.left() == left


async def test_what_is_no_filter(node: Node) -> None:
    assert (await node.prune({"dangling": ["maybe"]}))[0] == 400
    assert (await node.prune({"color": ["red"]}))[0] == 400
