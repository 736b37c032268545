"""The tags that were set in the swarm: decides how a node's report changes the stored ones. Pure.

The order of the Raft log decides which image is the newest, not the clocks of nodes. Only a report that comes late,
from a node that had no manager, is ordered by its age.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace
from heapq import nsmallest
from typing import Final

from common.errors import InvalidInputError
from common.images.reference import DEFAULT_DOMAIN, is_digest, is_rehearsal_tag, parse_reference
from common.model.image_tag import ImageTag
from common.model.node import Node, Role
from common.protocol.image_messages import TAG_CHANGES_PER_MESSAGE_MAX, TagChange
from manager.store.changes import Change, Create, Delete, Update

TAGS_MAX: Final = 10_000
TAGS_PER_WORKER_MAX: Final = 1_000
"""Beyond these limits the oldest tags are forgotten, those of workers first. A worker displaces none of a manager."""
REHEARSAL_SECONDS: Final = 12 * 3600.0
"""The longest rehearsal. After that, the tag that a killed client has left no longer protects its image."""
_HUB: Final = f"{DEFAULT_DOMAIN}/"

Tags = Mapping[str, ImageTag]


def overrides_registry(tag: ImageTag) -> bool:
    """Whether no registry is asked for a tag: a manager has set it, and only Docker Hub could have that name."""
    return tag.is_from_manager and not tag.is_released and tag.id.startswith(_HUB)


def rehearsed_digests(tags: Tags, now: float) -> set[str]:
    """The builds of rehearsals in progress. No service has them while the data is copied, or just before the deploy."""
    recent = (one for one in tags.values() if now - one.set_at < REHEARSAL_SECONDS)
    return {one.digest for one in recent if is_rehearsal_tag(one.id) and not one.is_released}


def check_changes(changes: Collection[TagChange]) -> None:
    """Refuses a report that no agent sends.

    Raises:
        InvalidInputError: it is too long, or has an invalid name or digest.
    """
    if len(changes) > TAG_CHANGES_PER_MESSAGE_MAX:
        raise InvalidInputError("a tag message is too long")
    for change in changes:
        name = parse_reference(change.name)
        if name.digest or name.key != change.name:
            raise InvalidInputError("a tag message has an invalid name")
        if change.digest and not is_digest(change.digest):
            raise InvalidInputError("a tag message has an invalid digest")


def tag_writes(tags: Tags, node: Node, changes: Collection[TagChange], now: float) -> list[Change]:
    """The writes for a node's report."""
    writes: list[Change] = []
    new: list[ImageTag] = []
    for change in {one.name: one for one in changes}.values():
        before = tags.get(change.name)
        after = _changed(before, node, change, now)
        if after is not None and before is None:
            new.append(after)
        elif (
            after is not None
            and not change.digest
            and after.is_released
            and is_rehearsal_tag(after.id)
        ):
            writes.append(Delete(table="image_tag", id=after.id))  # its name is never used again
        elif after is not None and after != before:
            writes.append(Update(object=after))
    if not new:
        return writes
    reported = {change.name for change in changes}
    evicted, room = _make_room(tags, node, len(new), reported)
    writes += [Delete(table="image_tag", id=tag.id) for tag in evicted]
    return [*writes, *(Create(object=tag) for tag in new[:room])]


def _changed(before: ImageTag | None, node: Node, change: TagChange, now: float) -> ImageTag | None:
    """The tag after one change."""
    if not change.digest:
        is_own = before is not None and before.node_id == node.id
        return replace(before, is_released=True) if before is not None and is_own else before
    age = change.age_seconds if 0.0 <= change.age_seconds <= now else now
    after = replace(
        before or ImageTag(id=change.name),
        digest=change.digest,
        node_id=node.id,
        is_from_manager=node.spec.role is Role.MANAGER,
        set_at=now - age,
        is_released=change.is_pushed,
        ignored_node_id="",
    )
    if before is None or _replaces(after, before, is_late=age > 0.0):
        return after
    is_newer = after.digest != before.digest and (not age or after.set_at > before.set_at)
    is_noted = is_newer and not after.is_from_manager and not before.ignored_node_id
    return replace(before, ignored_node_id=node.id) if is_noted else before


def _replaces(after: ImageTag, before: ImageTag, *, is_late: bool) -> bool:
    if after.is_from_manager and not before.is_from_manager:
        return True
    if before.is_from_manager and not after.is_from_manager and not before.is_released:
        return False
    return not is_late or after.node_id == before.node_id or after.set_at > before.set_at


def _make_room(
    tags: Tags, node: Node, count: int, spared: Collection[str]
) -> tuple[list[ImageTag], int]:
    """The tags to forget, and how many of ``count`` new ones fit then."""
    excess = len(tags) + count - TAGS_MAX
    candidates: Collection[ImageTag] = tags.values()
    if node.spec.role is not Role.MANAGER:
        candidates = [
            one for one in candidates if one.node_id == node.id and not one.is_from_manager
        ]
        excess = max(excess, len(candidates) + count - TAGS_PER_WORKER_MAX)
    if excess <= 0:
        return [], count
    evicted = nsmallest(
        min(excess, count),
        (one for one in candidates if one.id not in spared),
        key=lambda one: (one.is_from_manager, not one.is_released, one.set_at),
    )
    return evicted, max(count - excess, 0) + len(evicted)
