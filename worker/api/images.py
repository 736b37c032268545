"""Handlers of ``/images``."""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING

from aiohttp import web

from common.access.audit import audit_object, audit_outcome
from common.access.caller import needs_admin
from common.access.permissions import caller_of
from common.engine_api.http import (
    body_chunks,
    filters,
    flag,
    json_list_response,
    json_response,
    moment_of,
)
from common.errors import ForbiddenError, InvalidInputError, NotImplementedHereError, SwarmdError
from common.images.oci import parse_platform
from common.images.reference import Reference, parse_reference, reference_or_none
from common.system.clock import Clock
from common.system.lazy_import import LazyPackage
from worker.api.image_list import boolean_filter, manifests_of
from worker.api.policy import policy_of
from worker.api.progress import failure
from worker.api.render.image import render_history, render_image
from worker.api.render.redaction import redacted_image, redacted_step
from worker.api.transfers import Transfers, requested_platforms
from worker.build.threads import in_dockerfile_thread
from worker.containers.engine import LocalEngine
from worker.containers.record import ContainerState
from worker.images.manifest import own_platform
from worker.images.platforms import check_provides
from worker.images.removal import Removed
from worker.images.save import save
from worker.images.spool import in_thread
from worker.images.store import Image, ImageStore

if TYPE_CHECKING:
    import worker.build.changes
else:
    worker = LazyPackage("worker")

_ACTIVE = (ContainerState.RUNNING, ContainerState.PAUSED, ContainerState.RESTARTING)


class Images:
    """Handlers of ``/images``."""

    def __init__(self, images: ImageStore, engine: LocalEngine, transfers: Transfers) -> None:
        self._images, self._engine, self._transfers = images, engine, transfers

    async def inspect(self, request: web.Request) -> web.Response:
        """``GET /images/{name}/json``."""
        wants_manifests = flag(request, "manifests")
        if wants_manifests and request.query.get("platform"):
            raise InvalidInputError(
                "conflicting options: manifests and platform cannot both be set"
            )
        image = await self._image(request)
        shown = render_image(image)
        if policy_of(request).hides_values:
            shown = redacted_image(shown)
        if wants_manifests:
            shown["Manifests"] = (await in_thread(manifests_of, self._images, [image]))[image.id]
        return json_response(shown)

    async def history(self, request: web.Request) -> web.StreamResponse:
        """``GET /images/{name}/history``."""
        image = await self._image(request)
        sizes = [self._images.content.layer_size(layer) for layer in image.stored.layers]
        steps = await in_thread(render_history, image, sizes)
        hides = policy_of(request).hides_values
        return await json_list_response(request, steps, redacted_step if hides else dict)

    async def _image(self, request: web.Request, parameter: str = "platform") -> Image:
        name, platforms = request.match_info["name"], requested_platforms(request, parameter)
        confined = policy_of(request).images
        image = await confined.usable(name) if confined else self._images.catalog.listed(name)
        check_provides(name, image.config, platforms)
        return image

    async def create(self, request: web.Request) -> web.StreamResponse:
        """``POST /images/create``: a pull, or an import of the request's body."""
        if request.query.get("fromImage"):
            return await self._transfers.pull(request)
        source = request.query.get("fromSrc", "")
        if source != "-":
            raise NotImplementedHereError(
                "importing from a URL is not available",
                hint="pipe the archive to standard input instead",
            )
        platform = request.query.get("platform", "")
        changes = request.query.getall("changes", [])
        name = _named(request.query.get("repo", ""), request.query.get("tag", ""))
        if confined := policy_of(request).images:
            if name is None:
                raise needs_admin(caller_of(request), "an image without a tag")
            confined.check_write(name)
        image_id = await self._images.import_(
            body_chunks(request),
            name=name,
            platform=parse_platform(platform, own_platform()) if platform else None,
            settings=await in_dockerfile_thread(
                lambda: worker.build.changes.settings_after(changes)
            ),
            message=request.query.get("message", ""),
        )
        return _messages({"status": image_id})

    async def load(self, request: web.Request) -> web.Response:
        """``POST /images/load``: the images of an archive in the request's body.

        As with Docker, a client reads of a bad archive where it expects the progress.
        """
        platforms = requested_platforms(request)
        confined = policy_of(request).images
        chunks = (
            confined.checked_archive(body_chunks(request), platforms)
            if confined
            else body_chunks(request)
        )
        try:
            async with aclosing(chunks):
                loaded = await self._images.load(chunks, platforms)
        except ForbiddenError:
            raise
        except SwarmdError as error:
            audit_outcome(request, error)
            return _messages(failure(error))
        named = [f"Loaded image: {name.familiar}" for image in loaded for name in image.names]
        unnamed = [f"Loaded image ID: {image.id}" for image in loaded if not image.names]
        names = [name for image in loaded for name in image.names]
        audit_object(request, ",".join(name.familiar for name in names))
        warnings = [f"WARNING: {text}" for text in self._images.tagger.tag_warnings(names)]
        return _messages(*({"stream": f"{text}\n"} for text in (*warnings, *named, *unnamed)))

    async def save(self, request: web.Request) -> web.StreamResponse:
        """``GET /images/{name}/get`` and ``GET /images/get``: images as an archive."""
        names = [request.match_info["name"]] if "name" in request.match_info else []
        names += request.query.getall("names", [])
        if not names:
            raise InvalidInputError("no images to save", hint="use /images/get?names=x:1")
        if confined := policy_of(request).images:
            names = [exact for name in names for exact in await confined.to_save(name)]
        pieces = await save(self._images, names, requested_platforms(request))
        response = web.StreamResponse(headers={"Content-Type": "application/x-tar"})
        response.enable_chunked_encoding()
        await response.prepare(request)
        async with aclosing(pieces):
            async for piece in pieces:
                await response.write(piece)
        await response.write_eof()
        return response

    async def tag(self, request: web.Request) -> web.Response:
        """``POST /images/{name}/tag``."""
        name = _named(request.query.get("repo", ""), request.query.get("tag", ""))
        if name is None:
            raise InvalidInputError("invalid reference format")
        source = request.match_info["name"]
        if confined := policy_of(request).images:
            confined.check_write(name)
            source = (await confined.usable(source)).id
        await self._images.tagger.tag(source, name)
        if warnings := self._images.tagger.tag_warnings([name]):
            return json_response({"SwarmdWarnings": warnings}, status=201)
        return web.Response(status=201)

    async def remove(self, request: web.Request) -> web.Response:
        """``DELETE /images/{name}``."""
        given, confined = request.match_info["name"], policy_of(request).images
        names = confined.to_remove(given) if confined else [given]
        await self._image(request, "platforms")
        removed: list[Removed] = []
        for name in names:
            removed += await self._images.pruner.remove(
                name,
                force=flag(request, "force"),
                is_running=self._is_running,
                prunes_parents=not (confined or flag(request, "noprune")),
            )
        return json_response(_rendered(removed))

    def _is_running(self, container_id: str) -> bool:
        container = self._engine.get(container_id)
        return container is not None and container.state in _ACTIVE


def _named(repository: str, tag: str) -> Reference | None:
    if not repository:
        return None
    name = parse_reference(repository)
    return parse_reference(f"{name.name}:{tag}") if tag and not name.digest else name


def _messages(*messages: Mapping[str, str]) -> web.Response:
    lines = "".join(json.dumps(message) + "\r\n" for message in messages)
    return web.Response(body=lines.encode(), content_type="application/json")


PRUNE_FILTERS = ("dangling", "label", "label!", "until")


class Pruning:
    """Handler that prunes images."""

    def __init__(
        self, images: ImageStore, clock: Clock, used: Callable[[], Iterable[str]] = tuple
    ) -> None:
        """``used`` gives the image names that containers were created with."""
        self._images, self._clock, self._used = images, clock, used

    async def images(self, request: web.Request) -> web.Response:
        """``POST /images/prune``: images without a tag; with ``dangling=false`` all that no container is made from."""
        wanted = filters(request, *PRUNE_FILTERS)
        only_untagged = boolean_filter(wanted, "dangling") is not False
        until = [moment_of(text, now=self._clock.now()) for text in wanted.get("until")]
        pruned = await self._images.pruner.prune(
            lambda image: (
                not (only_untagged and image.tags)
                and all(image.config.created < limit for limit in until)
                and wanted.accepts_labels(image.config.labels)
            ),
            _keys(self._used()),
        )
        removed = _rendered(pruned.removed)
        return json_response(
            {"ImagesDeleted": removed or None, "SpaceReclaimed": pruned.bytes_freed}
        )


def _rendered(removed: Sequence[Removed]) -> list[dict[str, str]]:
    return [
        {"Untagged": item.untagged} if item.untagged else {"Deleted": item.deleted}
        for item in removed
    ]


def _keys(images: Iterable[str]) -> set[str]:
    """The keys of image names; ``web:1@sha256:…`` uses both the tag and the digest."""
    texts = {text for image in images for text in (image, image.partition("@")[0])}
    return {name.key for name in map(reference_or_none, texts) if name}
