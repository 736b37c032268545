"""Which images the garbage collector removes from a real store, and which it must never remove."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from common.errors import UnavailableError
from common.events import EventLog
from common.images.reference import parse_reference
from common.protocol.image_messages import HeldImage
from common.system.ages import Ages
from tests.support.archives import chunks, docker_archive, file, tar
from tests.support.privileges import needs_root
from tests.support.stepped_clock import YEAR, SteppedClock
from worker.images.collector import REHEARSAL_TAG_SECONDS, CollectorDependencies, ImageCollector
from worker.images.content_store import ContentStore
from worker.images.gc_policy import AGE_SECONDS_MIN, DiskUsage, GcPolicy, has_local_tag
from worker.images.service_use import ServiceUse
from worker.images.store import ImageStore
from worker.kernel.fs.reserve import Reserve

pytestmark = needs_root

DAY = 24 * 3600
IMAGE_BYTES = 100
DIGEST = "@sha256:" + "1" * 64


class Node:
    """An image store on a disk of 10,000 bytes, on which each image takes 2 %."""

    def __init__(self, root: Path) -> None:
        self.clock, self.root = SteppedClock(), root
        content = ContentStore(str(root), flush=lambda _: None)
        self.store = ImageStore(str(root), self.clock, EventLog(self.clock), content=content)
        self.other_bytes = self.cache_bytes = 0
        self.needed: set[str] | None = set()
        self.has_leader, self.requests = True, 0
        self.ids: dict[str, str] = {}
        self.restart()

    def restart(self) -> None:
        self.use = ServiceUse(self.root / "service-use", self.clock)
        deps = CollectorDependencies(
            find_needed=self.find_needed,
            is_in_use=lambda image: "task" in image.container_ids,
            expire_cache=self.expire_cache,
            disk_usage=self.disk_usage,
            reserve=Reserve(self.root),
            ages=Ages(self.root / "ages", self.clock),
            clock=self.clock,
        )
        self.collector = ImageCollector(self.store, self.use, GcPolicy(age_seconds_max=DAY), deps)

    def disk_usage(self) -> DiskUsage:
        used = self.other_bytes + self.cache_bytes + 2 * IMAGE_BYTES * len(self.left())
        return DiskUsage(used_bytes=used, available_bytes=10_000 - used)

    async def expire_cache(self, _unused_seconds: float, wanted_bytes: int | None) -> int:
        freed = min(self.cache_bytes, wanted_bytes or 0)
        self.cache_bytes -= freed
        return freed

    async def find_needed(self, images: Sequence[HeldImage]) -> list[str] | None:
        self.requests += 1
        await self.meanwhile()
        if not self.has_leader:
            raise UnavailableError("no leader")
        return None if self.needed is None else [one.id for one in images if one.id in self.needed]

    async def meanwhile(self) -> None:
        """Runs while the leader is being asked."""

    async def add(self, name: str, *tags: str, for_service: bool = True) -> str:
        layer = tar(file("data", name.encode().ljust(IMAGE_BYTES)))
        (image,) = await self.store.load(chunks(docker_archive([layer], tags=tags)))
        await self.store.tagger.forget_pending(self.store.tagger.pending_tags)
        self.ids[name] = image.id
        if for_service:
            self.collector.note_supplied(image.id)
        self.clock.skip(1)
        return image.id

    def left(self) -> list[str]:
        return [name for name, key in self.ids.items() if self.store.catalog.has(key)]

    async def collect_after(self, seconds: float) -> str:
        self.clock.skip(seconds)
        return await self.collector.collect()


@pytest.fixture
async def node(tmp_path: Path) -> Node:
    made = Node(tmp_path)
    await made.store.open()
    return made


async def test_a_full_disk_goes_from_85_down_to_80_percent_oldest_first(node: Node) -> None:
    for name in "abcde":
        await node.add(name)
    node.collector.note_supplied(node.ids["a"])
    node.other_bytes = 7_499
    assert await node.collect_after(AGE_SECONDS_MIN) == ""
    assert (node.left(), node.requests) == ([*"abcde"], 0)

    node.other_bytes = 7_500
    assert await node.collect_after(0) == ""
    assert node.left() == ["a", "e"]
    assert len([*(node.root / "layers").iterdir()]) == 2


async def test_a_full_disk_spares_new_images_shrinks_the_cache_and_warns(node: Node) -> None:
    await node.add("new")
    node.other_bytes, node.cache_bytes = 9_000, 500
    assert "cannot reduce disk usage to 80%" in await node.collect_after(60)
    assert (node.left(), node.cache_bytes) == (["new"], 0)


async def test_only_unused_images_of_services_expire(node: Node) -> None:
    await node.add("old")
    await node.add("of the user", for_service=False)
    await node.add("tagged", "app:1")
    pushed = await node.add("pushed", "registry.example/app:1")
    await node.store.tagger.name(pushed, [parse_reference(f"registry.example/app{DIGEST}")])
    node.needed = {await node.add("revision")}
    node.store.catalog.hold(await node.add("container"), "c1")
    base = node.store.catalog.inspect(await node.add("base of a build"))
    await node.collect_after(DAY - 100)
    assert len(node.left()) == 7

    async with node.store.staging.arrival(base.stored.layers):
        await node.collect_after(100)

    assert node.left() == ["of the user", "tagged", "revision", "container", "base of a build"]
    assert "registry.example/app:1" in node.store.tagger.pending_tags


async def test_the_age_counts_from_the_last_use(node: Node) -> None:
    node.store.catalog.hold(await node.add("app", for_service=False), "task")
    await node.collect_after(100 * DAY)
    node.store.catalog.release("task")
    node.restart()
    await node.use.load()
    await node.collect_after(DAY - 1)
    assert node.left() == ["app"]
    await node.collect_after(1)
    assert node.left() == []


async def test_a_build_that_runs_only_on_other_nodes_expires_too(node: Node) -> None:
    node.needed = {await node.add("app", for_service=False)}
    await node.collect_after(0)
    node.needed = set()
    await node.collect_after(DAY)
    assert node.left() == []


@pytest.mark.parametrize(
    ("has_leader", "reason"), [(False, "no leader"), (True, "earlier release")]
)
async def test_nothing_is_removed_without_an_answer(
    node: Node, has_leader: bool, reason: str
) -> None:
    await node.add("old")
    node.other_bytes, node.has_leader, node.needed = 9_000, has_leader, None
    assert reason in await node.collect_after(2 * DAY)
    assert node.left() == ["old"]


async def test_an_image_that_is_used_while_the_leader_answers_is_kept(node: Node) -> None:
    tagged, run, supplied, _ = [await node.add(name) for name in "abcd"]

    async def meanwhile() -> None:
        await node.store.tagger.tag(tagged, parse_reference("mine:1"))
        node.store.catalog.hold(run, "c1")
        node.collector.note_supplied(supplied)

    node.meanwhile = meanwhile
    await node.collect_after(DAY)
    assert node.left() == [*"abc"]


async def test_a_new_node_logs_nothing_about_its_missing_record(node: Node, caplog) -> None:
    await node.use.load()
    assert (node.use.used_at, caplog.messages) == ({}, [])


async def test_a_damaged_record_keeps_all_images(node: Node) -> None:
    await node.add("app")
    await node.collect_after(0)
    (node.root / "service-use").write_bytes(b"\xc1")
    node.restart()
    await node.use.load()
    await node.collect_after(2 * DAY)
    assert node.left() == ["app"]


async def test_a_second_tag_in_the_repository_keeps_an_image_until_it_is_pushed(node: Node) -> None:
    pulled, tagger = await node.add("pulled"), node.store.tagger
    await tagger.name(pulled, map(parse_reference, ("app:1", f"app{DIGEST}")))
    await tagger.tag("app:1", name := parse_reference("app:before-upgrade"))
    await tagger.forget_pending(tagger.pending_tags)
    await node.collect_after(2 * DAY)
    assert node.left() == ["pulled"]

    await tagger.note_pushed(name, DIGEST[1:])
    await tagger.forget_pending(tagger.pending_tags)
    await node.collect_after(2 * DAY)
    assert node.left() == []


TAGS = {
    "no name": ([], False, False),
    "built": (["app:1"], False, True),
    "pulled": (["app:1", f"app{DIGEST}"], False, False),
    "pulled, then given another name": (["mine:1", f"app{DIGEST}"], False, True),
    "a task's copy from another node": ([f"app{DIGEST}"], True, False),
    "pulled by name from another node": (["app:1", f"app{DIGEST}"], True, True),
}


@pytest.mark.parametrize(("names", "is_local", "expected"), TAGS.values(), ids=TAGS)
def test_tags_that_no_registry_has(names: list[str], is_local: bool, expected: bool) -> None:
    assert has_local_tag([*map(parse_reference, names)], (), is_local=is_local) is expected


def test_an_unpushed_tag_is_local_even_in_the_repository_of_a_pull() -> None:
    tag, pulled, moved = map(parse_reference, ("app:2", f"app{DIGEST}", "app:3"))
    assert has_local_tag([tag, pulled], [tag.key], is_local=False)
    assert not has_local_tag([tag, pulled], [moved.key], is_local=False)


async def test_the_tag_of_a_rehearsal_expires_and_its_image_stays(node: Node) -> None:
    left = await node.add("left", f"app:1-rehearsal-{'a' * 16}")
    other = await node.add("other", "app:1-rehearsal-2")
    node.needed = {left}
    await node.collect_after(REHEARSAL_TAG_SECONDS - 10)
    assert node.store.catalog.inspect(left).tags
    await node.collect_after(10)
    assert [len(node.store.catalog.inspect(one).tags) for one in (left, other)] == [0, 1]


@pytest.mark.parametrize("error", [YEAR, -YEAR])
async def test_a_step_of_the_clock_neither_hastens_nor_delays_an_expiry(
    node: Node, error: float
) -> None:
    await node.add("app")
    rehearsed = await node.add("rehearsed", f"app:1-rehearsal-{'a' * 16}")
    node.clock.error = error
    await node.collect_after(DAY - 10)
    assert node.left() == ["app", "rehearsed"]
    node.clock.reboot()
    node.restart()
    await node.use.load()
    await node.collect_after(10)
    assert node.left() == ["rehearsed"]
    assert node.store.catalog.inspect(rehearsed).tags
