"""Registry credentials of a service and the digest of its image."""

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import lru_cache
from typing import Final

from aiohttp import web

from common.access.permissions import caller_of
from common.cache import BoundedCache
from common.engine_api.application import requested_version
from common.errors import ConflictError, InvalidInputError, UnavailableError
from common.features import ROLLOUTS, is_enabled
from common.images.lookup import ImageLookup, unresolved_warning
from common.images.reference import is_image_reference, parse_reference
from common.images.registry_auth import AUTH_HEADER, decode_credentials
from common.labels.table import PULL
from common.model.image_tag import ImageTag
from common.model.service import PinnedImage, Service, ServiceSpec
from common.model.task import with_registry_auth
from common.services.revisions import current_revision
from common.system.clock import Clock
from manager.api.interfaces import LocalEngine, RunningManager
from manager.images.tags import overrides_registry
from manager.orchestrator.spec_changes import auth_of, image_of
from manager.store.state import State

VERSION_OF_CLIENTS_THAT_RESOLVE: Final = (1, 30)
"""From this version on clients resolve digests by ``GET /distribution/{name}/json``, and warn themselves."""
CREATE_SECONDS_MAX: Final = 5.0
UNRESOLVED_SECONDS: Final = 2.0
"""How long further new services do not ask a registry that has just failed; their first tasks do."""
UNRESOLVED_MAX: Final = 1024
_PINNED_LATER: Final = (
    "Its first task resolves the tag for all tasks, to a cached image if necessary."
)

Pinned = tuple[PinnedImage, list[str]]


async def with_registry_facts(
    spec: ServiceSpec, request: web.Request, engine: LocalEngine, before: Service | None = None
) -> tuple[ServiceSpec, list[str]]:
    """Adds registry credentials to a spec and, for old clients, the digest of a new image.

    Args:
        spec: as the request's body says it.
        request: ``X-Registry-Auth``, ``registryAuthFrom`` and the API's version are read.
        engine: this node's.
        before: the service that is updated.

    Returns:
        The spec and the warnings for the client.

    Raises:
        InvalidInputError: the credentials cannot be read, or there are no earlier ones to keep.
    """
    spec = with_auth(spec, request.headers.get(AUTH_HEADER, ""), request, before)
    image, auth = image_of(spec), auth_of(spec)
    is_new = before is None or image != image_of(before.spec)
    if requested_version(request) >= VERSION_OF_CLIENTS_THAT_RESOLVE or not is_new or "@" in image:
        return spec, []
    try:
        found = await engine.resolve_image(image, auth)
    except UnavailableError:
        found = ImageLookup()
    if not found.digest:
        return spec, [_no_digest(image)]
    pinned = f"{parse_reference(image).tagged().familiar}@{found.digest}"
    return _with_image(spec, pinned), [found.warning] if found.warning else []


class ImagePinning:
    """Resolves the tag of a spec's image for a new revision. Each method also returns the warnings for the client."""

    def __init__(self, engine: LocalEngine, clock: Clock) -> None:
        self._engine, self._clock = engine, clock
        self._unresolved = BoundedCache[tuple[str, str], tuple[float, str]](UNRESOLVED_MAX)
        """By image and credentials: until when new services skip the lookup, and the warning."""

    async def for_create(self, spec: ServiceSpec, manager: RunningManager, state: State) -> Pinned:
        """For a new service. It waits only briefly: without a digest, the first task pins the image."""
        key = image_of(spec), auth_of(spec)
        name = _tag_to_pin(spec, state)
        if name is None:
            return PinnedImage(), []
        tag, known = state.image_tags.get(name), manager.images()
        if tag is None:
            until, warning = self._unresolved.get(key, (0.0, ""))
            if warning and self._clock.monotonic() < until:
                return PinnedImage(), [warning]
        elif _is_undisputed(tag) and known and known.is_settled and tag.digest in known.catalog:
            return PinnedImage(digest=tag.digest, platforms=known.catalog.platforms(tag.digest)), []
        found = await self._look_up_briefly(*key)
        if found.digest or found.is_missing or not found.warning:
            return _pinned(found)
        if tag is None and (in_use := _last_pinned(state.services.values(), name)) is not None:
            return in_use, [_falls_back(found, in_use)]
        warning = f"{found.warning}\n{_PINNED_LATER}"
        self._unresolved[key] = self._clock.monotonic() + UNRESOLVED_SECONDS, warning
        return PinnedImage(), [warning]

    async def _look_up_briefly(self, image: str, auth: str) -> ImageLookup:
        try:
            async with asyncio.timeout(CREATE_SECONDS_MAX):
                return await self._engine.resolve_image(image, auth)
        except TimeoutError:
            reason = f"no response within {CREATE_SECONDS_MAX:g} seconds"
        except UnavailableError as error:
            reason = error.message
        return ImageLookup(warning=unresolved_warning(image, reason))

    async def for_update(self, spec: ServiceSpec, state: State, before: Service) -> Pinned:
        """For an update. It waits for a slow registry; without an answer, an unchanged tag keeps its digest.

        Raises:
            UnavailableError: the leader cannot be asked.
            ConflictError: the service's tag is ambiguous, or its newest image is lost.
        """
        name = _tag_to_pin(spec, state)
        if name is None:
            return PinnedImage(), []
        found = await self._engine.resolve_image(image_of(spec), auth_of(spec))
        if not found.warning or (found.digest and not found.is_cached):
            return _pinned(found)
        if found.is_conflict and _tag_key(image_of(before.spec)) == name:
            raise ConflictError(found.warning)
        in_use = None if found.is_conflict else _last_pinned([before], name)
        if in_use is None or (found.digest and name in state.image_tags):
            return _pinned(found)
        return in_use, [_falls_back(found, in_use)]


def with_newest_tag(image: PinnedImage, spec: ServiceSpec, state: State) -> PinnedImage:
    """Corrects a digest that was read from an outdated state, by a manager that has lost its leadership."""
    tag = state.image_tags.get(_tag_to_pin(spec, state) or "")
    if tag is None or not overrides_registry(tag) or image.digest in ("", tag.digest):
        return image
    return PinnedImage(digest=tag.digest)


def moved_tag_warnings(service: Service, state: State) -> list[str]:
    """For an update that keeps the image: the docker CLI sends the same request with and without ``--image``."""
    tag = state.image_tags.get(_tag_to_pin(service.spec, state) or "")
    if tag is None or tag.is_released or current_revision(service).image.digest in ("", tag.digest):
        return []
    image, name = image_of(service.spec), service.spec.name
    warning = (
        f"{image} now refers to a different image than the one that service {name} runs. An "
        "update of only replicas, labels, placement or update settings does not deploy it: run "
        f"`service update --image {image} {name}`"
    )
    return [warning]


def _is_undisputed(tag: ImageTag) -> bool:
    return overrides_registry(tag) and not tag.ignored_node_id


def _tag_to_pin(spec: ServiceSpec, state: State) -> str | None:
    if PULL.name in spec.labels or not is_enabled(state.cluster(), ROLLOUTS):
        return None
    return _tag_key(image_of(spec))


@lru_cache(maxsize=UNRESOLVED_MAX)
def _tag_key(image: str) -> str | None:
    """The full name of a tag; None for a digest or an image id."""
    if "@" in image or image.startswith("sha256:") or not is_image_reference(image):
        return None
    return parse_reference(image).key


def _pinned(found: ImageLookup) -> Pinned:
    missing = found.warning if found.is_missing else ""
    image = PinnedImage(digest=found.digest, platforms=found.platforms, missing=missing)
    return image, [found.warning] if found.warning else []


def _last_pinned(services: Iterable[Service], name: str) -> PinnedImage | None:
    """The image that the latest current revision with this tag has pinned."""
    revisions = (
        service.revisions[-1]
        for service in services
        if service.revisions
        and service.revisions[-1].image.digest
        and _tag_key(image_of(service.spec)) == name
    )
    latest = max(revisions, key=lambda revision: revision.created_at, default=None)
    return None if latest is None else replace(latest.image, is_late=False)


def _falls_back(found: ImageLookup, image: PinnedImage) -> str:
    if found.digest:
        return found.warning.replace(found.digest, image.digest)
    return f"{found.warning}\nUsing the image that this tag was last deployed with: {image.digest}"


def with_auth(
    spec: ServiceSpec, header: str, request: web.Request, before: Service | None
) -> ServiceSpec:
    """The spec with the credentials in a value of ``X-Registry-Auth``; without one, with those that it may keep."""
    auth = _sent_auth(header)
    if auth is None:
        auth = "" if before is None else _kept_auth(request, before, spec)
    template = with_registry_auth(spec.task_template, auth)
    return spec if template is spec.task_template else replace(spec, task_template=template)


def _sent_auth(header: str) -> str | None:
    """The credentials in a request; "": explicitly none; None: not specified."""
    if not header:
        return None
    return header if decode_credentials(header) else ""


def _kept_auth(request: web.Request, service: Service, spec: ServiceSpec) -> str:
    """The credentials that the service keeps.

    They may be an administrator's, so the role ``deploy`` can neither send them to another registry nor use them for
    another repository.
    """
    source = _source_of_auth(request.query, service)
    if caller_of(request).is_confined:
        before, after = (parse_reference(image_of(one)).name for one in (source, spec))
        if before != after:
            return ""
    return auth_of(source)


def _source_of_auth(query: Mapping[str, str], service: Service) -> ServiceSpec:
    match query.get("registryAuthFrom", ""):
        case "" | "spec":
            return service.spec
        case "previous-spec" if service.previous_spec is not None:
            return service.previous_spec
        case "previous-spec":
            raise InvalidInputError("service does not have a previous spec")
        case _:
            raise InvalidInputError("unsupported registryAuthFrom value")


def _with_image(spec: ServiceSpec, image: str) -> ServiceSpec:
    template = spec.task_template
    if template.container_spec is None:
        return spec
    container = replace(template.container_spec, image=image)
    return replace(spec, task_template=replace(template, container_spec=container))


def _no_digest(image: str) -> str:
    return (
        f"image {image} could not be accessed on a registry to record\n"
        f"its digest. Each node will access {image} independently,\n"
        "possibly leading to different nodes running different\nversions of the image.\n"
    )
