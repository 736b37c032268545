"""What the managers are told of this node's images."""

from pathlib import Path

import pytest

from common.errors import UnavailableError
from common.events import EventLog
from common.images.oci import ImageManifest, parse_manifest
from common.images.reference import parse_reference
from common.model.placement import Platform
from common.protocol.image_messages import HeldImage, layer_key
from common.system.clock import SystemClock
from tests.support.archives import chunks, docker_archive, file, tar
from tests.support.fake_registries import FakeRegistries
from tests.support.local_node import until
from tests.support.privileges import needs_root
from worker.images.content_store import ContentStore
from worker.images.held import HeldContent
from worker.images.manifest import own_platform
from worker.images.pull import Puller
from worker.images.store import ImageStore

pytestmark = needs_root

BASE, TOP = tar(file("base")), tar(file("top", bytes(2000)))


class Node:
    def __init__(self, root: Path) -> None:
        clock = SystemClock()
        content = ContentStore(str(root), flush=lambda _path: None)
        self.store = ImageStore(str(root), clock, EventLog(clock), content=content)
        self.registry = FakeRegistries()
        self.puller = Puller(self.store, self.registry)
        self.held = HeldContent(self.store, self.puller.readable, lambda _: None)

    async def pull(self) -> str:
        pulled = await self.puller.pull(
            parse_reference("reg.example/web:1"), platform=own_platform()
        )
        return pulled.image_id

    def keys(self, tag: str = "1") -> list[int]:
        """Of the config and the layers, as the image's manifest has them."""
        manifest = parse_manifest(self.registry.manifests[tag][1])
        assert isinstance(manifest, ImageManifest)
        return [layer_key(one.digest) for one in (manifest.config, *manifest.layers)]


@pytest.fixture
async def node(tmp_path: Path) -> Node:
    made = Node(tmp_path)
    await made.store.open()
    return made


async def test_an_image_of_a_registry(node: Node) -> None:
    known = node.registry.add("1", [BASE, TOP])
    image_id = await node.pull()

    held = await node.held.held()

    assert held.images == {
        image_id: HeldImage(
            id=image_id,
            manifest=known,
            names=("reg.example/web:1", f"reg.example/web@{known}"),
            size=node.store.catalog.inspect(image_id).stored.size_bytes,
            platform=Platform(os="linux", architecture=own_platform().architecture),
        )
    }
    assert held.layers == set(node.keys())
    assert await node.held.manifest(known) == node.registry.manifests["1"][1]


async def test_an_image_that_was_loaded_is_local(node: Node) -> None:
    await node.store.load(chunks(docker_archive([BASE], tags=["hello:1"])))

    (image,) = (await node.held.held()).images.values()

    assert (image.is_local, image.names) == (True, ("docker.io/library/hello:1",))
    assert image.manifest


async def test_one_without_its_compressed_layers_can_not_be_given(node: Node) -> None:
    known = node.registry.add("1", [BASE])
    image_id = await node.pull()
    for key in list(node.store.content.blobs.all()):
        if key != known:
            node.store.content.blobs.path(key).unlink()

    held = await node.held.held()

    assert (held.images[image_id].manifest, held.layers) == ("", frozenset())


async def test_a_layer_is_told_as_soon_as_it_is_verified(node: Node) -> None:
    node.registry.add("1", [BASE, TOP])
    config, base, top = node.keys()
    told = []

    async def blob(name, blob, credentials, *, offset=0, mirrors=True):
        if layer_key(blob.digest) == top:  # it comes once the others are known
            await until(lambda: len(node.puller.readable.verified()) == 2)
            told.append(await node.held.held())
        async for piece in blob_of(name, blob, credentials, offset=offset, mirrors=mirrors):
            yield piece

    blob_of, node.registry.blob = node.registry.blob, blob
    await node.pull()

    assert (told[0].images, told[0].layers) == ({}, {config, base})
    assert (await node.held.held()).layers == {config, base, top}


async def test_the_layers_of_a_pull_that_failed_are_not_told(node: Node) -> None:
    node.registry.add("1", [BASE, TOP])
    node.registry.breaks_after = {next(iter(node.registry.blobs)): 0}

    with pytest.raises(UnavailableError, match="broke off"):
        await node.pull()

    assert (await node.held.held()).layers == frozenset()


@pytest.mark.parametrize("asked", ["", "../index", "sha256:../../index", "sha256:" + "0" * 64])
async def test_nothing_but_stored_manifests_is_given(node: Node, asked: str) -> None:
    assert await node.held.manifest(asked) == b""
