"""How the reports of nodes change the stored tags."""

from dataclasses import replace

import pytest

from common.errors import InvalidInputError
from common.model.image_tag import ImageTag
from common.protocol.image_messages import TAG_CHANGES_PER_MESSAGE_MAX, TagChange
from manager.images.tags import (
    REHEARSAL_SECONDS,
    TAGS_MAX,
    TAGS_PER_WORKER_MAX,
    check_changes,
    rehearsed_digests,
    tag_writes,
)
from manager.store.changes import Create, Delete, Update
from tests.support.image_agents import node_of
from tests.support.known_images import blob_digest

NAME, NOW = "docker.io/library/app:1", 1000.0
OLD, NEW = blob_digest("old"), blob_digest("new")
BUILT = TagChange(name=NAME, digest=NEW)


def stored(node: str, set_at: float = NOW - 10, name: str = NAME, **fields: bool) -> ImageTag:
    is_manager = node.startswith("m")
    return ImageTag(
        id=name, digest=OLD, node_id=node, is_from_manager=is_manager, set_at=set_at, **fields
    )


def late(seconds: float) -> TagChange:
    return replace(BUILT, age_seconds=seconds)


CASES = {
    "the newest build of a manager": (stored("m1"), "m2", BUILT, NEW),
    "also if the last leader's clock was ahead": (stored("m1", NOW + 3600), "m2", BUILT, NEW),
    "the newest build of a worker": (stored("w1"), "w2", BUILT, NEW),
    "a worker does not override a manager": (stored("m1"), "w1", BUILT, OLD),
    "unless the manager has released it": (stored("m1", is_released=True), "w1", BUILT, NEW),
    "a manager overrides a worker, however late": (stored("w1"), "m1", late(500), NEW),
    "a late report of an older build": (stored("m1"), "m2", late(11), OLD),
    "a late report of a newer build": (stored("m1"), "m2", late(9), NEW),
    "a node's own reports are in order": (stored("m1"), "m1", late(500), NEW),
    "an age that is no number is old": (stored("w1"), "w2", late(float("nan")), OLD),
    "so is one in the future": (stored("w1"), "w2", late(-1e9), OLD),
}


@pytest.mark.parametrize(("before", "node", "change", "digest"), CASES.values(), ids=CASES)
def test_what_a_tag_means(before: ImageTag, node: str, change: TagChange, digest: str) -> None:
    writes = tag_writes({NAME: before}, node_of(node), [change], NOW)
    assert (writes[0].object if writes else before).digest == digest


def test_only_the_node_that_set_a_tag_releases_it() -> None:
    tags, removal = {NAME: stored("m1")}, [TagChange(name=NAME)]
    assert tag_writes(tags, node_of("m2"), removal, NOW) == []
    assert tag_writes({}, node_of("m1"), removal, NOW) == []
    released = Update(object=stored("m1", is_released=True))
    assert tag_writes(tags, node_of("m1"), removal, NOW) == [released]


def test_a_worker_displaces_only_its_own_oldest_tag() -> None:
    tags = {f"w:{n}": stored("w1", n + 1, f"w:{n}") for n in range(TAGS_PER_WORKER_MAX)}
    tags |= {"other:1": stored("w2", 0, "other:1")}
    deleted, created = tag_writes(tags, node_of("w1"), [BUILT], NOW)
    assert deleted == Delete(table="image_tag", id="w:0")
    assert isinstance(created, Create)


def test_a_full_table_takes_new_tags_of_managers_only() -> None:
    tags = {f"m:{n}": stored("m1", n, f"m:{n}") for n in range(TAGS_MAX - 1)}
    tags |= {"w:1": stored("w2", NOW, "w:1")}
    assert tag_writes(tags, node_of("w1"), [BUILT], NOW) == []
    deleted, _ = tag_writes(tags, node_of("m1"), [BUILT], NOW)
    assert deleted == Delete(table="image_tag", id="w:1")


@pytest.mark.parametrize(
    "changes",
    [
        [BUILT] * (TAG_CHANGES_PER_MESSAGE_MAX + 1),
        [replace(BUILT, name="app:1")],
        [replace(BUILT, name="x" * 100_000)],
        [replace(BUILT, name=f"docker.io/library/app@{NEW}")],
        [replace(BUILT, digest="../etc")],
    ],
)
def test_an_invalid_report_is_refused(changes: list[TagChange]) -> None:
    with pytest.raises(InvalidInputError):
        check_changes(changes)


def test_the_tag_of_a_rehearsal_protects_its_image_for_a_time_and_leaves_no_record() -> None:
    name = f"{NAME}-rehearsal-{'a' * 16}"
    tags = {name: stored("m1", NOW, name), NAME: replace(stored("m1"), digest=NEW)}
    assert rehearsed_digests(tags, NOW + REHEARSAL_SECONDS - 1) == {OLD}
    assert rehearsed_digests(tags, NOW + REHEARSAL_SECONDS) == set()
    removal = [TagChange(name=name, digest="")]
    assert tag_writes(tags, node_of("m2"), removal, NOW) == []
    assert tag_writes(tags, node_of("m1"), removal, NOW) == [Delete(table="image_tag", id=name)]
