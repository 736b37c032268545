"""Handlers of ``/images``."""

import json
from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing

from aiohttp import web

from common.clock import Clock
from common.engine_api.filters import Filters
from common.engine_api.http import filters, flag, json_list_response, json_response, moment_of
from common.engine_api.image_patterns import is_named
from common.errors import InvalidInputError, NotImplementedHereError, SwarmdError
from common.image_reference import Reference, parse_reference
from worker.api.progress import failure
from worker.api.render.image import render_history, render_image, render_image_summary
from worker.api.transfers import Transfers
from worker.build.changes import settings_after
from worker.containers.engine import LocalEngine
from worker.containers.record import ContainerState
from worker.images.save import save
from worker.images.store import Image, ImageStore

FILTERS = ("before", "dangling", "label", "reference", "since", "until")
_TRUE = frozenset({"1", "true"})


class Images:
    """Handlers of ``/images``."""

    def __init__(self, images: ImageStore, engine: LocalEngine, transfers: Transfers) -> None:
        self._images, self._engine, self._transfers = images, engine, transfers

    async def list(self, request: web.Request) -> web.StreamResponse:
        """``GET /images/json``."""
        wanted = filters(request, *FILTERS)
        if wanted.get("until"):
            raise NotImplementedHereError("the filter until is not available yet")
        bounds = {
            name: [self._images.inspect(value).stored.added_at for value in wanted.get(name)]
            for name in ("before", "since")
        }
        found = [image for image in self._images.all() if shows(wanted, image, bounds)]
        return await json_list_response(request, found, render_image_summary)

    async def inspect(self, request: web.Request) -> web.Response:
        """``GET /images/{name}/json``."""
        return json_response(render_image(self._images.inspect(request.match_info["name"])))

    async def history(self, request: web.Request) -> web.Response:
        """``GET /images/{name}/history``."""
        image = self._images.inspect(request.match_info["name"])
        return json_response(render_history(image, self._images.layer_sizes(image.id)))

    async def create(self, request: web.Request) -> web.StreamResponse:
        """``POST /images/create``: a pull, or an import of the request's body."""
        if request.query.get("fromImage"):
            return await self._transfers.pull(request)
        source = request.query.get("fromSrc", "")
        if source != "-":
            raise NotImplementedHereError(
                "importing from a URL is not available", hint="pipe it in"
            )
        image_id = await self._images.import_(
            _body(request),
            name=_named(request.query.get("repo", ""), request.query.get("tag", "")),
            settings=settings_after(request.query.getall("changes", [])),
            message=request.query.get("message", ""),
        )
        return _messages({"status": image_id})

    async def load(self, request: web.Request) -> web.Response:
        """``POST /images/load``: the images of an archive in the request's body.

        As with Docker, a client reads of a bad archive where it expects the progress.
        """
        try:
            loaded = await self._images.load(_body(request))
        except SwarmdError as error:
            return _messages(failure(error))
        named = [f"Loaded image: {name.familiar}" for image in loaded for name in image.names]
        unnamed = [f"Loaded image ID: {image.id}" for image in loaded if not image.names]
        names = [name for image in loaded for name in image.names]
        warnings = [f"WARNING: {text}" for text in self._images.tag_warnings(names)]
        return _messages(*({"stream": f"{text}\n"} for text in (*warnings, *named, *unnamed)))

    async def save(self, request: web.Request) -> web.StreamResponse:
        """``GET /images/{name}/get`` and ``GET /images/get``: images as an archive."""
        names = [request.match_info["name"]] if "name" in request.match_info else []
        names += request.query.getall("names", [])
        if not names:
            raise InvalidInputError("no images to save", hint="name some: /images/get?names=x:1")
        pieces = await save(self._images, names)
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
        await self._images.tag(request.match_info["name"], name)
        if warnings := self._images.tag_warnings([name]):
            return json_response({"SwarmdWarnings": warnings}, status=201)
        return web.Response(status=201)

    async def remove(self, request: web.Request) -> web.Response:
        """``DELETE /images/{name}``."""
        removed = await self._images.remove(
            request.match_info["name"], force=flag(request, "force"), is_running=self._is_running
        )
        return json_response(
            [
                {"Untagged": item.untagged} if item.untagged else {"Deleted": item.deleted}
                for item in removed
            ]
        )

    def _is_running(self, container_id: str) -> bool:
        container = self._engine.get(container_id)
        return container is not None and container.state is ContainerState.RUNNING


def shows(wanted: Filters, image: Image, bounds: Mapping[str, list[float]]) -> bool:
    """Whether an image matches the filters. ``bounds`` are the times for ``before`` and ``since``."""
    return (
        wanted.accepts("dangling", lambda value: (value in _TRUE) == (not image.tags))
        and wanted.accepts_labels(image.config.labels)
        and wanted.accepts("reference", lambda pattern: is_named(pattern, image.names))
        and all(image.stored.added_at < moment for moment in bounds["before"])
        and all(image.stored.added_at > moment for moment in bounds["since"])
    )


def _named(repository: str, tag: str) -> Reference | None:
    if not repository:
        return None
    return parse_reference(f"{repository}:{tag}" if tag else repository)


async def _body(request: web.Request) -> AsyncIterator[bytes]:
    async for chunk in request.content.iter_any():
        yield chunk


def _messages(*messages: Mapping[str, str]) -> web.Response:
    lines = "".join(json.dumps(message) + "\r\n" for message in messages)
    return web.Response(body=lines.encode(), content_type="application/json")


PRUNE_FILTERS = ("dangling", "label", "label!", "until")
_TRUE_WORDS = frozenset({"1", "true", "True", "t", "T"})
_FALSE_WORDS = frozenset({"0", "false", "False", "f", "F"})


class Pruning:
    """Handler that prunes images."""

    def __init__(self, images: ImageStore, clock: Clock) -> None:
        self._images, self._clock = images, clock

    async def images(self, request: web.Request) -> web.Response:
        """``POST /images/prune``: images without a tag; with ``dangling=false`` all that no container is made from."""
        wanted = filters(request, *PRUNE_FILTERS)
        only_untagged = _only_untagged(wanted)
        until = [moment_of(text, now=self._clock.now()) for text in wanted.get("until")]
        pruned = await self._images.prune(
            lambda image: (
                not (only_untagged and image.tags)
                and all(image.config.created < limit for limit in until)
                and wanted.accepts_labels(image.config.labels)
            )
        )
        removed = [
            {"Untagged": item.untagged} if item.untagged else {"Deleted": item.deleted}
            for item in pruned.removed
        ]
        return json_response(
            {"ImagesDeleted": removed or None, "SpaceReclaimed": pruned.bytes_freed}
        )


def _only_untagged(wanted: Filters) -> bool:
    values = wanted.get("dangling")
    if len(values) > 1 or not values <= _TRUE_WORDS | _FALSE_WORDS:
        raise InvalidInputError("invalid filter 'dangling'", hint="use true or false")
    return values <= _TRUE_WORDS
