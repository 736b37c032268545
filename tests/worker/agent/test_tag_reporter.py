"""Tags that are set on a node reach the leader before their client returns, or as soon as there is one."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from common.events import EventLog
from common.ids import id_source
from common.images.reference import parse_reference
from common.protocol.channel import LocalChannel, local_channel
from common.protocol.image_messages import (
    PROTOCOL_OF_IMAGES,
    PROTOCOL_OF_TAGS,
    ChangeTags,
    HeldImages,
    ImagesReported,
    TagChange,
    TagsChanged,
)
from tests.support.archives import chunks, docker_archive, file, tar
from tests.support.fake_clock import FakeClock, settle
from tests.support.fake_registries import FakeRegistries
from tests.support.privileges import needs_root
from worker.agent.image_requests import ImageRequests
from worker.agent.tag_reporter import ALONE_SECONDS_MAX, TagReporter
from worker.images.content_store import ContentStore
from worker.images.held import HeldContent
from worker.images.pending_tags import PENDING_MAX
from worker.images.prune_guard import needed_ids
from worker.images.pull import Puller
from worker.images.store import ImageStore

pytestmark = needs_root

NAME = "docker.io/library/app:1"


class Node:
    def __init__(self, root: Path, clock: FakeClock) -> None:
        self.clock = clock
        content = ContentStore(str(root), flush=lambda _path: None)
        self.store = store = ImageStore(str(root), clock, EventLog(clock), content=content)
        held = HeldContent(store, Puller(store, FakeRegistries()).readable, lambda _: None)
        self.tags = TagReporter(store.tagger, clock)
        self.requests = ImageRequests(held, clock, id_source(random.Random(1)), self.tags)
        store.writer.on_change, store.tagger.share_tags = (
            self.requests.changed.ring,
            self.requests.share_tags,
        )
        store.pruner.find_needed = lambda found: needed_ids(
            found, self.requests.find_needed, lambda _: False
        )

    async def load(self) -> str:
        [loaded] = await self.store.load(chunks(docker_archive([tar(file("a"))], tags=["app:1"])))
        return self.store.catalog.inspect(loaded.id).stored.manifest

    @asynccontextmanager
    async def session(self, protocol: int = PROTOCOL_OF_TAGS) -> AsyncIterator[LocalChannel]:
        manager, ours = local_channel()
        async with asyncio.TaskGroup() as group:
            serving = group.create_task(self.requests.serve(ours, protocol))
            await settle()
            yield manager
            serving.cancel()

    async def store_tags(self, manager: LocalChannel) -> tuple[TagChange, ...]:
        """Answers the next report of tags."""
        while not isinstance(message := await manager.receive(), ChangeTags):
            assert isinstance(message, HeldImages)
        self.requests.handle(TagsChanged(request_id=message.request_id, is_stored=True))
        return message.changes


@pytest.fixture
async def node(tmp_path: Path) -> Node:
    """A node that has had no manager for long."""
    made = Node(tmp_path, FakeClock())
    await made.store.open()
    made.clock.skip(ALONE_SECONDS_MAX)
    return made


async def test_a_load_returns_once_its_tag_is_stored(node: Node) -> None:
    async with node.session() as manager:
        assert await manager.receive() == ImagesReported()
        node.clock.skip(1)
        loading = asyncio.ensure_future(node.load())
        assert (await manager.receive()).layers
        (image,) = (await manager.receive()).images
        assert not loading.done()
        assert await node.store_tags(manager) == (TagChange(name=NAME, digest=image.manifest),)
        await loading
    assert (node.store.tagger.pending_tags, node.tags.fault, node.tags.warning([NAME])) == (
        {},
        "",
        "",
    )


@pytest.mark.parametrize("step", [0, -600, 600])
async def test_a_tag_that_was_set_without_a_leader_is_reported_with_its_age_after_a_restart(
    node: Node, tmp_path: Path, step
) -> None:
    digest = await node.load()
    assert NAME in node.tags.fault
    assert (node.tags.warning([NAME]), node.tags.warning([f"{NAME}0"])) == (node.tags.fault, "")
    node.clock.skip(60)
    node.clock.now = lambda: node.clock.monotonic() + step
    restarted = Node(tmp_path, node.clock)
    await restarted.store.open()
    async with restarted.session() as manager:
        changes = await restarted.store_tags(manager)
        assert changes == (TagChange(name=NAME, digest=digest, age_seconds=60.0),)
        assert await manager.receive() == ImagesReported()
    assert restarted.store.tagger.pending_tags == {}


async def test_a_full_list_of_pending_tags_is_reported(node: Node) -> None:
    digest = await node.load()
    assert "set earlier tags again" not in node.tags.fault
    await node.store.tagger.note_tags((f"{NAME}.{patch}" for patch in range(PENDING_MAX)), digest)
    assert "set earlier tags again" in node.tags.fault


async def test_pushes_and_removals_are_noted(node: Node) -> None:
    digest = await node.load()
    await node.store.tagger.tag("app:1", parse_reference("app:2"))
    await node.store.tagger.note_pushed(parse_reference("app:2"), digest)
    for name in ("app:1", "app:2"):
        await node.store.pruner.remove(name, force=False, is_running=lambda _: False)
    noted = {
        name[-1]: (one.digest, one.is_pushed)
        for name, one in node.store.tagger.pending_tags.items()
    }
    assert noted == {"1": ("", False), "2": (digest, True)}


async def test_a_leader_of_the_previous_release_is_not_waited_for(node: Node) -> None:
    async with node.session(PROTOCOL_OF_IMAGES):
        await node.load()
        assert node.tags.fault == ""
        assert (await node.store.pruner.prune(lambda _: True)).removed


async def test_without_a_leader_a_prune_leaves_images_that_no_registry_has(node: Node) -> None:
    await node.load()
    assert (await node.store.pruner.prune(lambda _: True)).removed == ()
