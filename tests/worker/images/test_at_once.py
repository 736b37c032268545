"""Images stay whole while they are pulled, loaded, saved, removed and pruned at once, and some of it is cancelled."""

import asyncio
import random
from collections.abc import Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any

from common.errors import NotFoundError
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

ROUNDS, AT_ONCE, IMAGES = 15, 6, 3
CANCELLED, CANCELLED_WITHIN_SECONDS = 0.3, 0.2
CHANCE = random.Random(1)
SHARED = [tar(file(f"shared{n}", CHANCE.randbytes(100_000))) for n in range(IMAGES)]
LAYERS = [[*SHARED[: n + 1], tar(file(f"own{n}"))] for n in range(IMAGES)]


class Users:
    """Each does something with one of few images, which have layers in common."""

    def __init__(self, store: ImageStore) -> None:
        self.store, registry = store, FakeRegistries()
        for number, layers in enumerate(LAYERS):
            registry.add(str(number), layers)
        self.puller = Puller(store, registry)

    def does_something(self) -> Coroutine[Any, Any, object]:
        number = CHANCE.randrange(IMAGES)
        name = CHANCE.choice([f"reg.example/web:{number}", f"loaded:{number}"])
        match CHANCE.choice(["pull", "load", "import", "save", "remove", "prune"]):
            case "pull":
                pulled = parse_reference(f"reg.example/web:{number}")
                return self.puller.pull(pulled, platform=own_platform())
            case "load":
                return self.store.load(chunks(docker_archive(LAYERS[number], tags=[f"loaded:{number}"])))  # fmt: skip
            case "import":
                return self.store.import_(chunks(SHARED[number]), name=None)
            case "save":
                return self._save_and_load(name)
            case "remove":
                return self.store.pruner.remove(name, force=True, is_running=lambda _id: False)
        return self.store.pruner.prune(lambda image: not image.tags)

    async def _save_and_load(self, name: str) -> None:
        archive = b"".join([piece async for piece in await save(self.store, [name])])
        await self.store.load(chunks(archive))

    async def come_and_go(self) -> None:
        doing = asyncio.ensure_future(self.does_something())
        if CHANCE.random() < CANCELLED:
            await asyncio.wait((doing,), timeout=CHANCE.uniform(0, CANCELLED_WITHIN_SECONDS))
            doing.cancel()
        with suppress(NotFoundError, asyncio.CancelledError):
            await doing


async def store_in(root: Path) -> ImageStore:
    clock, content = SystemClock(), ContentStore(str(root), flush=lambda _path: None)
    store = ImageStore(str(root), clock, EventLog(clock), content=content)
    await store.open()
    return store


def check_whole(store: ImageStore) -> None:
    for image in store.catalog.all():
        assert store.content.manifest(image.stored) is not None, image.names
        assert all(Path(layer).is_dir() for layer in store.catalog.resolve(image.id).layers), (
            image.names
        )


@needs_root
async def test_images_stay_whole_whatever_is_done_at_once(tmp_path: Path) -> None:
    store = await store_in(tmp_path)
    users = Users(store)

    for _ in range(ROUNDS):
        await asyncio.gather(*(users.come_and_go() for _ in range(AT_ONCE)))
        check_whole(store)

    again = await store_in(tmp_path)
    assert [(image.id, image.names) for image in again.catalog.all()] == [
        (image.id, image.names) for image in store.catalog.all()
    ]
    await again.pruner.prune(lambda _image: True)
    kinds = ("layers", "configs", "blobs", "partial", "tmp")
    assert [path for kind in kinds for path in (tmp_path / kind).iterdir()] == []
