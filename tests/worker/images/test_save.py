"""Saved images come back as they were, on another node, with the manifests that registries know."""

import io
import json
import tarfile
from pathlib import Path

import pytest

from common.errors import ConflictError, NotFoundError
from common.events import EventLog
from common.images.reference import parse_reference
from common.system.clock import SystemClock
from tests.support.archives import chunks, docker_archive, file, tar
from tests.support.fake_registries import FakeRegistries
from tests.support.privileges import needs_root
from worker.images.content_store import ContentStore
from worker.images.manifest import own_platform
from worker.images.pull import Puller
from worker.images.save import save
from worker.images.store import ImageStore

pytestmark = needs_root

BASE, TOP = tar(file("base")), tar(file("top"))


async def store_in(root: Path) -> ImageStore:
    clock = SystemClock()
    store = ImageStore(
        str(root), clock, EventLog(clock), content=ContentStore(str(root), flush=lambda _path: None)
    )
    await store.open()
    return store


async def saved(store: ImageStore, *names: str) -> bytes:
    return b"".join([piece async for piece in await save(store, names)])


async def test_a_pulled_image_keeps_its_manifest_and_layers_byte_for_byte(tmp_path: Path) -> None:
    one, other = await store_in(tmp_path / "one"), await store_in(tmp_path / "other")
    registry = FakeRegistries()
    registry.add("1", [BASE, TOP])
    name = parse_reference("reg.example/web:1")
    pulled = await Puller(one, registry).pull(name, platform=own_platform())

    loaded = await other.load(chunks(await saved(one, "reg.example/web:1")))

    assert [(item.id, item.names) for item in loaded] == [(pulled.image_id, (name,))]
    assert await other.catalog.manifest_of(pulled.image_id) == await one.catalog.manifest_of(
        pulled.image_id
    )


async def test_each_saved_image_has_one_event(tmp_path: Path, monkeypatch) -> None:
    store, events = await store_in(tmp_path), []
    (image,) = await store.load(chunks(docker_archive([BASE], tags=["web:1", "web:2"])))
    monkeypatch.setattr(store, "tell", lambda *event: events.append(event))

    await saved(store, "web:1", "web:2")

    assert events == [("save", image.id, image.id)]


async def test_several_images_share_their_layers_in_the_archive(tmp_path: Path) -> None:
    store = await store_in(tmp_path)
    await store.load(chunks(docker_archive([BASE, TOP], tags=["web:1", "web:2"])))
    await store.load(chunks(docker_archive([BASE], tags=["base:1"])))

    archive = tarfile.open(fileobj=io.BytesIO(await saved(store, "web:2", "base")))  # noqa: SIM115

    names = archive.getnames()
    assert len(names) == len(set(names)) == 2 + 2 * 2 + 3  # layers, configs and manifests, lists
    listed = json.load(archive.extractfile("manifest.json"))
    assert [item["RepoTags"] for item in listed] == [["web:2"], ["base:1"]]
    index = json.load(archive.extractfile("index.json"))
    names = [item["annotations"]["io.containerd.image.name"] for item in index["manifests"]]
    assert names == ["docker.io/library/web:2", "docker.io/library/base:1"]


async def test_an_image_saved_by_its_id_has_no_name_there(tmp_path: Path) -> None:
    store = await store_in(tmp_path)
    image_id = (await store.load(chunks(docker_archive([BASE]))))[0].id

    archive = tarfile.open(fileobj=io.BytesIO(await saved(store, image_id)))  # noqa: SIM115

    assert json.load(archive.extractfile("manifest.json"))[0]["RepoTags"] is None


async def test_what_is_not_whole_is_refused_before_anything_is_sent(tmp_path: Path) -> None:
    store = await store_in(tmp_path)
    await store.load(chunks(docker_archive([BASE], tags=["old:1"])))
    with pytest.raises(NotFoundError, match="No such image: nothing:1"):
        await save(store, ["old:1", "nothing:1"])

    for path in (tmp_path / "blobs").iterdir():  # as a release without registries left it
        path.unlink()

    assert (await store_in(tmp_path)).catalog.resolve("old:1")
    with pytest.raises(ConflictError, match="did not keep layer archives"):
        await save(await store_in(tmp_path), ["old:1"])


async def test_an_image_that_is_removed_while_it_is_saved_is_saved_whole(tmp_path: Path) -> None:
    one, other = await store_in(tmp_path / "one"), await store_in(tmp_path / "other")
    image_id = (await one.load(chunks(docker_archive([BASE, TOP]))))[0].id
    pieces = await save(one, ["hello:1"])
    archive = await anext(pieces)

    await one.pruner.remove("hello:1", force=False, is_running=lambda _id: False)

    archive += b"".join([piece async for piece in pieces])
    assert [item.id for item in await other.load(chunks(archive))] == [image_id]
    assert list((tmp_path / "one/blobs").iterdir()) == []
