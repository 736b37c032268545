"""Pushes, whatever becomes of the image here meanwhile."""

from pathlib import Path

from common.events import EventLog
from common.images.reference import parse_reference
from common.images.registry_auth import ANONYMOUS
from common.system.clock import SystemClock
from tests.support.archives import chunks, docker_archive, file, tar
from tests.support.fake_registries import FakeRegistries
from tests.support.privileges import needs_root
from worker.images.content_store import ContentStore
from worker.images.push import Pusher
from worker.images.store import ImageStore


class RemovingRegistries(FakeRegistries):
    """Somebody removes all images here once a push has begun."""

    store: ImageStore

    async def push_blob(self, *args, **more):
        await self.store.pruner.prune(lambda _image: True)
        return await super().push_blob(*args, **more)


@needs_root
async def test_an_image_that_is_removed_while_it_is_pushed_arrives_whole(tmp_path: Path) -> None:
    clock, registry = SystemClock(), RemovingRegistries()
    content = ContentStore(str(tmp_path), flush=lambda _path: None)
    store = registry.store = ImageStore(str(tmp_path), clock, EventLog(clock), content=content)
    await store.open()
    await store.load(chunks(docker_archive([tar(file("a")), tar(file("b"))], tags=["reg.example/web:1"])))  # fmt: skip
    name = parse_reference("reg.example/web:1")
    _, manifest = await store.catalog.manifest_of(store.catalog.inspect(str(name)).id)

    await Pusher(store, registry).push([name], ANONYMOUS)

    assert "1" in registry.manifests
    assert {layer.digest for layer in manifest.layers} < registry.blobs.keys()
    assert list((tmp_path / "blobs").iterdir()) == []
