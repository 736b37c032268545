"""The images that services need: to run, to roll back, and for their next deploy."""

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from common.errors import InvalidInputError
from common.images.reference import Reference, id_prefix, parse_reference
from common.labels.table import PULL
from common.model.image_tag import ImageTag
from common.model.placement import Placement
from common.model.service import Outcome, Revision, Service
from common.protocol.image_messages import HeldImage
from common.services.revisions import (
    current_revision,
    last_good_revision,
    revision_of_task,
    revisions_of,
    spec_of,
)
from manager.images.catalog import digests_of
from manager.orchestrator.slots import is_wanted
from manager.orchestrator.spec_changes import image_of
from manager.store.state import State

SERVICES_PER_TURN: Final = 500
"""Services that are looked at before the event loop's other tasks run: some milliseconds."""
HISTORIES_PER_TURN: Final = 50
NAMES_CACHED_MAX: Final = 50_000
SHORT_ID_LENGTH: Final = 12
_ANYWHERE: Final = Placement()

CachedDigest = Callable[[str, int], str]
"""As ``LatePins.cached``."""


@dataclass(slots=True)
class Needs:
    """The images of all services at one moment."""

    placements: dict[str, list[Placement]] = field(default_factory=dict)
    """By image, as "docker.io/library/web@sha256:…": where the services that need it may run."""
    digests: set[str] = field(default_factory=set)
    """Those of ``placements``, and of workers' builds that wait for a deploy: these are not copied to other nodes."""
    names: set[str] = field(default_factory=set)
    """The tags and short image ids of revisions without a digest."""
    ids: set[str] = field(default_factory=set)
    """The images of those revisions that may be image ids, as the specs have them."""
    tagged_on: dict[str, set[str]] = field(default_factory=dict)
    """By digest, the nodes on which an image got a tag that was not pushed or removed. Only ``with_history``."""
    pulled_for: dict[str, Service] = field(default_factory=dict)
    """By image of a current revision: the service that was written last, so has the newest credentials."""

    def include(self, image: HeldImage) -> bool:
        """Whether a prune must leave an image."""
        short_id = image.id.partition(":")[2][:SHORT_ID_LENGTH]
        return not (
            self.digests.isdisjoint((image.id, *digests_of(image)))
            and self.names.isdisjoint((short_id, *image.names))
        )

    def is_last_copy(self, image: HeldImage, node_id: str, has: Callable[[str, str], bool]) -> bool:
        """Whether a tag depends on this node's image: it was set there, or on a node that no longer ``has`` it."""
        return any(
            origin == node_id or not has(origin, image.manifest)
            for origin in self.tagged_on.get(image.manifest, ())
        )

    def add(self, name: Reference, digest: str, placement: Placement) -> None:
        """Notes an image of the repository of ``name``."""
        self.digests.add(digest)
        known = self.placements.setdefault(f"{name.name}@{digest}", [])
        if not known or known[-1] is not placement:  # a service adds its image several times
            known.append(placement)


async def needs_of(state: State, cached: CachedDigest, *, with_history: bool = False) -> Needs:
    """Looks at all services; ``with_history``: at every revision and release that ``rollback --to`` can name."""
    needs, newest = Needs(), _newest_by_repository(state)
    for number, service in enumerate([*state.services.values()], 1):
        for revision in (
            revisions_of(service) if with_history else _needed_revisions(state, service)
        ):
            _add_revision(needs, service, revision, cached)
        image = pinned_image(state, service)
        if image and needs.pulled_for.get(image, service).version <= service.version:
            needs.pulled_for[image] = service
        if newest:
            _add_next_builds(needs, state, service, newest)
        if number % (HISTORIES_PER_TURN if with_history else SERVICES_PER_TURN) == 0:
            await asyncio.sleep(0)
    for name in [*state.stacks]:
        _add_releases(needs, state, name, with_history=with_history)
        await asyncio.sleep(0)
    for tag in state.image_tags.values() if with_history else ():
        if not tag.is_released:
            needs.tagged_on.setdefault(tag.digest, set()).add(tag.node_id)
    return needs


def pinned_image(state: State, service: Service) -> str:
    """The image of the current revision, as "docker.io/library/web@sha256:…", if a registry may have it; else ""."""
    name = _parsed(image_of(service.spec))
    if name is None or PULL.name in service.spec.labels:
        return ""
    digest = name.digest or current_revision(service).image.digest
    tag = state.image_tags.get(f"{name.name}:{name.tag}")
    is_unpushed = tag is not None and tag.digest == digest and not tag.is_released
    return f"{name.name}@{digest}" if digest and not is_unpushed else ""


def deployed_digests(state: State, name: Reference) -> list[str]:
    """The digests that services with this tag run now, the latest deploy first."""
    found: list[tuple[float, str]] = []
    for service in state.services.values():
        used = _parsed(image_of(service.spec))
        if used is not None and (used.tag, used.path, used.domain) == (
            name.tag,
            name.path,
            name.domain,
        ):
            revision = current_revision(service)
            found.append((revision.created_at, used.digest or revision.image.digest))
    return [digest for _, digest in sorted(found, reverse=True) if digest]


def _needed_revisions(state: State, service: Service) -> Iterator[Revision]:
    """The current revision, the last good one, and those that still have tasks."""
    *earlier, current = revisions_of(service)
    yield current
    if not earlier:
        return
    found = [last_good_revision(service)]
    if current.outcome is not Outcome.SUCCEEDED:
        tasks = {
            task.spec_version: task
            for task in state.tasks_of_service(service.id)
            if is_wanted(task)
        }
        found += [revision_of_task(service, task) for task in tasks.values()]
    numbers = {one.number for one in found if one is not None}
    yield from (one for one in earlier if one.number in numbers)


def _add_revision(needs: Needs, service: Service, revision: Revision, cached: CachedDigest) -> None:
    template = spec_of(service, revision).task_template
    image = template.container_spec.image if template.container_spec else ""
    name = _parsed(image)
    digest = (name.digest if name else "") or revision.image.digest
    if not digest:
        _add_names(needs, image)
        digest = cached(service.id, revision.version)
    if name is not None and digest:
        needs.add(name, digest, template.placement or _ANYWHERE)


def _add_names(needs: Needs, image: str) -> None:
    name = _parsed(image)
    needs.names.add(name.key if name else image)
    if id_prefix(image) is not None:
        needs.ids.add(image)
    needs.names.add((id_prefix(image) or image)[:SHORT_ID_LENGTH])


def _add_releases(needs: Needs, state: State, stack: str, *, with_history: bool) -> None:
    """A rollback or a rewind may create a removed service again, or go back further than the last good revision."""
    from manager.services.stacks.history import (  # noqa: PLC0415 - only with stacks
        history_of,
        last_good,
        numbered,
        previous_good,
        saved_spec,
    )

    history = history_of(state, stack)
    previous = history[-1].previous if history else 0
    targets = last_good(history), previous_good(history), numbered(history, previous)
    releases = history if with_history else {one.id: one for one in targets if one}.values()
    periods = state.periods_by_stack.of(stack)
    for members in (*(item.members for item in releases), *(item.members for item in periods)):
        for member in members:
            spec = saved_spec(state, member)
            name = _parsed(image_of(spec)) if spec else None
            if spec and name and (digest := name.digest or member.image.digest):
                needs.add(name, digest, spec.task_template.placement or _ANYWHERE)
            elif spec and with_history:
                _add_names(needs, image_of(spec))


def _add_next_builds(
    needs: Needs, state: State, service: Service, newest: dict[tuple[str, bool], ImageTag]
) -> None:
    """What the service's tag means now, and the newest builds of its repository: a deploy is likely to follow."""
    template = service.spec.task_template
    name = _parsed(template.container_spec.image) if template.container_spec else None
    if name is None:
        return
    own = state.image_tags.get(f"{name.name}:{name.tag}")
    for tag in (own, newest.get((name.name, True)), newest.get((name.name, False))):
        if tag is None or tag.is_released:
            continue
        if tag.is_from_manager:
            needs.add(name, tag.digest, template.placement or _ANYWHERE)
        else:
            needs.digests.add(tag.digest)


def _newest_by_repository(state: State) -> dict[tuple[str, bool], ImageTag]:
    """By repository, and by whether a manager has set the tag."""
    tags = sorted(state.image_tags.values(), key=lambda tag: tag.set_at)
    return {
        (tag.id.rpartition(":")[0], tag.is_from_manager): tag for tag in tags if not tag.is_released
    }


@lru_cache(maxsize=NAMES_CACHED_MAX)
def _parsed(image: str) -> Reference | None:
    """None: the service was created with an image id."""
    try:
        return parse_reference(image).tagged()
    except InvalidInputError:
        return None
