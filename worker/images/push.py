"""Pushes images: uploads the blobs that the registry lacks, then the manifest, unchanged."""

from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from common.aio.gather import gather_all
from common.errors import InvalidInputError, NotFoundError
from common.images.oci import Descriptor, ImageManifest, Platform
from common.images.reference import Reference
from common.images.registry_auth import ANONYMOUS, Credentials
from worker.images.platforms import check_provides
from worker.images.progress import (
    Message,
    ProgressCallback,
    layer_id,
    moved,
    no_progress,
    started,
    status,
)
from worker.images.registry.blob_push import PushedAs
from worker.images.spool import in_thread, pieces_of
from worker.images.store import Image, ImageStore

MOUNTS_MAX: Final = 3
"""Repositories that a registry is asked to take a layer from, before it is sent."""


class Registries(Protocol):
    """The registry client, as a push uses it (``worker.images.registry.client`` is it)."""

    async def push_blob(
        self,
        name: Reference,
        blob: Descriptor,
        content: Callable[[int], AsyncGenerator[bytes, None]],
        credentials: Credentials = ANONYMOUS,
        *,
        mount_from: Sequence[str] = (),
        progress: Callable[[int], None] = lambda _: None,
    ) -> PushedAs:
        """Brings a blob there, if it is not there yet; ``content`` gives its bytes from an offset on."""
        ...

    async def push_manifest(
        self, name: Reference, media_type: str, body: bytes, credentials: Credentials = ANONYMOUS
    ) -> Descriptor:
        """Gives a manifest its name there."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class _Push:
    """One image being pushed."""

    image: Image
    manifest: ImageManifest
    config_json: bytes = field(repr=False)
    name: Reference
    credentials: Credentials = field(repr=False)
    tell: ProgressCallback
    mounts: Mapping[str, Sequence[str]]
    """By the digest of a layer: other repositories of the registry that may have it."""


class Pusher:
    """Pushes images of the store."""

    def __init__(self, store: ImageStore, registries: Registries) -> None:
        self._store, self._catalog, self._registries = store, store.catalog, registries

    def names(
        self, name: Reference, *, all_tags: bool, platforms: Sequence[Platform] = ()
    ) -> Sequence[Reference]:
        """The tags to push: the one that is named, or all tags of the repository.

        Raises:
            NotFoundError: there is no such name here, in Docker's words, or its image is for none of ``platforms``.
            InvalidInputError: a digest is no name to push to.
        """
        if name.digest:
            raise InvalidInputError("cannot push a digest reference")
        if all_tags:
            found = [tag for it in self._catalog.all() for tag in it.tags if tag.name == name.name]
        else:
            found = [name.tagged()] if self._catalog.id_of(name) else []
        if not found:
            raise NotFoundError(
                f"An image does not exist locally with the tag: {name.familiar_name}"
            )
        for tag in found if platforms else ():
            check_provides(tag.familiar, self._catalog.inspect(tag.key).config, platforms)
        return sorted(found, key=str)

    async def push(
        self,
        names: Sequence[Reference],
        credentials: Credentials,
        tell: ProgressCallback = no_progress,
    ) -> None:
        """Pushes tags of one repository.

        Raises:
            NotFoundError: an image is not there any more.
            SwarmdError: the registry refuses, or cannot be reached.
        """
        repository = f"{names[0].domain}/{names[0].path}"
        tell(status(f"The push refers to repository [{repository}]"))
        for name in names:
            image = self._catalog.inspect(str(name))
            body, manifest = await self._catalog.manifest_of(image.id)
            push = _Push(
                image=image,
                manifest=manifest,
                config_json=await self._catalog.config_json(image.id),
                name=name,
                credentials=credentials,
                tell=tell,
                mounts=await in_thread(self._known_places, name, self._catalog.all()),
            )
            async with self._store.staging.sending({image.id: manifest}):
                await self._push(push, body)

    async def _push(self, push: _Push, body: bytes) -> None:
        for layer in push.manifest.layers:
            push.tell(started("Preparing", layer_id(layer.digest)))
        layers = {layer.digest: layer for layer in push.manifest.layers}
        await gather_all(
            [*(self._layer(push, layer) for layer in layers.values()), self._config(push)]
        )
        pushed = await self._registries.push_manifest(
            push.name, push.manifest.media_type, body, push.credentials
        )
        with suppress(NotFoundError):  # removed here meanwhile: the registry has it all the same
            await self._store.tagger.name(push.image.id, [push.name.with_digest(pushed.digest)])
        await self._store.tagger.note_pushed(push.name, pushed.digest)
        self._store.tell("push", push.name.familiar, push.name.familiar_name)
        tag = push.name.tag
        push.tell(status(f"{tag}: digest: {pushed.digest} size: {pushed.size}"))
        push.tell(_outcome(tag, pushed))

    async def _layer(self, push: _Push, layer: Descriptor) -> None:
        shown = layer_id(layer.digest)
        how = await self._registries.push_blob(
            push.name,
            layer,
            partial(pieces_of, self._store.content.blobs.path(layer.digest)),
            push.credentials,
            mount_from=push.mounts.get(layer.digest, ()),
            progress=lambda sent: push.tell(moved("Pushing", shown, sent, layer.size)),
        )
        match how:
            case PushedAs.EXISTS:
                push.tell(started("Layer already exists", shown))
            case PushedAs.MOUNTED:
                push.tell(started("Mounted from another repository", shown))
            case PushedAs.UPLOADED:
                push.tell(started("Pushed", shown))

    async def _config(self, push: _Push) -> None:
        async def content(offset: int) -> AsyncGenerator[bytes, None]:
            yield push.config_json[offset:]

        await self._registries.push_blob(push.name, push.manifest.config, content, push.credentials)

    def _known_places(self, name: Reference, images: Sequence[Image]) -> dict[str, list[str]]:
        """For each layer, other repositories of that registry that had an image with it. It blocks."""
        found: dict[str, list[str]] = {}
        for image in images:
            paths = [
                known.path
                for known in image.digests
                if known.domain == name.domain and known.path != name.path
            ][:MOUNTS_MAX]
            manifest = self._store.content.manifest(image.stored) if paths else None
            for layer in manifest.layers if manifest else ():
                both = dict.fromkeys((*found.get(layer.digest, ()), *paths))
                found[layer.digest] = list(both)[:MOUNTS_MAX]
        return found


def _outcome(tag: str, pushed: Descriptor) -> Message:
    """The final message with digest and size, for programs."""
    return {
        "progressDetail": {},
        "aux": {"Tag": tag, "Digest": pushed.digest, "Size": pushed.size},
    }
