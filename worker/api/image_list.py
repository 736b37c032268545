"""``GET /images/json``: which images and names a request selects, and their sizes."""

import asyncio
import json
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from math import inf
from typing import TYPE_CHECKING, Any

from aiohttp import web

from common.engine_api.filters import Filters
from common.engine_api.http import filters, flag, moment_of
from common.engine_api.image_patterns import name_selector
from common.errors import InvalidInputError
from common.system.clock import Clock
from worker.api.policy import policy_of
from worker.api.render.image import render_image_summary, render_manifests
from worker.images.store import Image, ImageStore

if TYPE_CHECKING:
    from worker.images.catalog import ImageCatalog
    from worker.images.confined import ConfinedImages

FILTERS = ("before", "dangling", "label", "reference", "since", "until")
PART_BYTES = 256 * 1024
_BOOLEANS = {
    **dict.fromkeys(("1", "true", "True", "t", "T"), True),
    **dict.fromkeys(("0", "false", "False", "f", "F"), False),
}


class ImageList:
    """The handler."""

    def __init__(self, images: ImageStore, clock: Clock) -> None:
        self._images, self._clock = images, clock

    async def list(self, request: web.Request) -> web.StreamResponse:
        """``GET /images/json``. ``RepoDigests`` are always given, as in Docker, so ``digests`` changes nothing."""
        selection, every = self._selection(request), self._catalog(request).all()
        found = await asyncio.to_thread(selection.apply, every)
        more: dict[str, dict[str, Any]] = {image.id: {} for image in found}
        if flag(request, "shared-size"):
            sizes = await asyncio.to_thread(self._images.content.layer_sizes, layer_users(every))
            for image_id, size in shared_sizes(every, sizes).items():
                more.get(image_id, {})["SharedSize"] = size
        if flag(request, "manifests"):
            for image_id, listed in (
                await asyncio.to_thread(manifests_of, self._images, found)
            ).items():
                more[image_id]["Manifests"] = listed
        return await large_json_response(
            request, [render_image_summary(image) | more[image.id] for image in found]
        )

    def _catalog(self, request: web.Request) -> "ImageCatalog | ConfinedImages":
        return policy_of(request).images or self._images.catalog

    def _selection(self, request: web.Request) -> "_Selection":
        wanted = filters(request, *FILTERS)
        if pattern := request.query.get("filter"):  # API versions before 1.41
            wanted = Filters({**wanted.values, "reference": wanted.get("reference") | {pattern}})
        before = [moment_of(text, now=self._clock.now()) for text in wanted.get("until")]
        before += [self._catalog(request).listed(name).created for name in wanted.get("before")]
        since = [self._catalog(request).listed(name).created for name in wanted.get("since")]
        return _Selection(
            wanted=wanted,
            is_dangling=boolean_filter(wanted, "dangling"),
            before=min(before, default=inf),
            since=max(since, default=-inf),
            shows_parents=flag(request, "all"),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class _Selection:
    """The filters of a request."""

    wanted: Filters
    is_dangling: bool | None
    before: float
    since: float
    shows_parents: bool
    """Also images without a name that others were committed from."""

    def apply(self, images: Sequence[Image]) -> Sequence[Image]:
        """The matching images, newest first, each with only its matching names: scripts remove what is listed."""
        parents = set() if self.shows_parents else {image.stored.parent for image in images}
        found = [
            image
            for image in images
            if (image.names or image.id not in parents)
            and self.is_dangling in (None, not image.tags)
            and self.since < image.created < self.before
            and self.wanted.accepts_labels(image.config.labels)
        ]
        if patterns := self.wanted.get("reference"):
            select = name_selector(patterns)
            found = [replace(one, names=names) for one in found if (names := select(one.names))]
        return sorted(found, key=lambda image: -image.created)


async def large_json_response(request: web.Request, value: object) -> web.StreamResponse:
    """Sends JSON with lists in parts of bounded size: the labels of each image may take megabytes."""
    response = web.StreamResponse(headers={"Content-Type": "application/json"})
    response.enable_chunked_encoding()
    await response.prepare(request)
    batch = bytearray()
    for piece in _json_pieces(value):
        batch += piece.encode()
        if len(batch) >= PART_BYTES:
            await response.write(bytes(batch))
            batch.clear()
            await asyncio.sleep(0)
    await response.write_eof(bytes(batch + b"\n"))
    return response


def _json_pieces(value: object) -> Iterator[str]:
    """One piece for each item of a list."""
    if isinstance(value, dict):
        yield "{"
        for place, (key, item) in enumerate(value.items()):
            yield f"{',' if place else ''}{json.dumps(key)}:"
            yield from _json_pieces(item)
        yield "}"
    elif isinstance(value, list):
        yield "["
        for place, item in enumerate(value):
            yield f"{',' if place else ''}{json.dumps(item, separators=(',', ':'))}"
        yield "]"
    else:
        yield json.dumps(value)


def boolean_filter(wanted: Filters, name: str) -> bool | None:
    """The value of a filter that is true or false; None if it is absent.

    Raises:
        InvalidInputError: it is neither, or both.
    """
    given = wanted.get(name)
    values = {_BOOLEANS.get(text) for text in given}
    if None in values or len(values) > 1:
        shown = " ".join(sorted(given))[:100]
        raise InvalidInputError(f"invalid filter '{name}=[{shown}]'", hint="use true or false")
    return next(iter(values), None)


def layer_users(images: Sequence[Image]) -> Counter[str]:
    """How many of these images have each layer."""
    return Counter(layer for image in images for layer in set(image.stored.layers))


def shared_sizes(images: Sequence[Image], sizes: dict[str, int]) -> dict[str, int]:
    """For each image, the bytes in layers that another image has too."""
    users = layer_users(images)
    return {
        image.id: sum(sizes[layer] for layer in set(image.stored.layers) if users[layer] > 1)
        for image in images
    }


def manifests_of(store: ImageStore, images: Sequence[Image]) -> dict[str, list[dict[str, Any]]]:
    """The field ``Manifests`` of each image. It blocks."""
    content = store.content
    return {
        image.id: render_manifests(
            image, content.manifest(image.stored), content.blobs.size(image.stored.manifest) or 0
        )
        for image in images
    }
