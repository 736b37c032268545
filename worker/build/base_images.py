"""Finds the images that a build starts from or copies from, and pulls those that are not here."""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, Protocol

from common.errors import NotFoundError, SwarmdError
from common.images.oci import Platform, fits
from common.images.reference import Reference, id_prefix, parse_reference
from common.images.registry_auth import ANONYMOUS, Credentials
from worker.build.cache import key_of
from worker.build.interfaces import BuildOptions, BuiltImage, ClientSecrets
from worker.build.stage_state import DEFAULT_PATH
from worker.build.trees import EMPTY, Layer, Tree
from worker.images.manifest import own_platform
from worker.images.progress import Message
from worker.images.pull import Pulled
from worker.images.store import Image, ImageStore


class Puller(Protocol):
    """Brings images from other nodes and registries (``worker.images.named_images.NamedImages`` is it)."""

    async def pull(
        self,
        name: Reference,
        *,
        platform: Platform,
        credentials: Credentials = ANONYMOUS,
        tell: Callable[[Message], None],
    ) -> Pulled:
        """Pulls an image, and tags it with its name."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class BaseImage:
    """An image to build on."""

    tree: Tree
    settings: Mapping[str, Any]
    raw: Mapping[str, Any]

    def platform(self, default: Platform) -> Platform:
        """The platform that its config names; one without an architecture has the default."""
        return _platform(self.raw, default)


SCRATCH_IMAGE: Final = BaseImage(
    tree=EMPTY, settings={"Env": [f"PATH={DEFAULT_PATH}"], "WorkingDir": "/"}, raw={}
)


class BaseImages:
    """The images of the node, and those of registries."""

    def __init__(self, store: ImageStore, puller: Puller) -> None:
        self._store, self._puller = store, puller

    async def find(
        self,
        text: str,
        options: BuildOptions,
        secrets: ClientSecrets,
        *,
        platform: Platform | None = None,
        tell: Callable[[Message], None],
    ) -> BaseImage:
        """An image by its name or id. Nodes and registries are asked if it is not here, or with ``--pull``.

        Raises:
            NotFoundError: there is none, neither here nor in its registry.
            SwarmdError: the registry cannot be reached, or refuses.
        """
        if text in options.inputs:
            raw = json.loads(options.inputs[text].config)
            return BaseImage(tree=tree_of(options.inputs[text]), settings=raw["config"], raw=raw)
        if text == "scratch":
            return SCRATCH_IMAGE
        wanted = platform or own_platform()
        is_id = id_prefix(text) is not None and not self._store.catalog.has_name(text)
        confined = options.confinement.images if options.confinement else None
        found = confined.stored_base(text) if confined else self._stored(text)
        pull = confined.pull_base if confined else self._puller.pull
        if found is None or (
            not is_id
            and (options.pulls or fits(wanted, _platform(found.config.raw, wanted)) is None)
        ):
            name = parse_reference(text)
            credentials = options.credentials.get(name.domain) or await secrets.credentials(
                name.domain
            )
            try:
                pulled = await pull(
                    name, platform=wanted, credentials=credentials or ANONYMOUS, tell=tell
                )
            except SwarmdError as error:
                if name.familiar_name not in error.message:
                    error.message = f"image {name.tagged().familiar}: {error.message}"
                if found and fits(wanted, stored := _platform(found.config.raw, wanted)) is None:
                    error.hint = f"the image on this node is for {stored}: build with --platform {stored} to use it"
                raise
            found = self._store.catalog.inspect(pulled.image_id)
        return self._base(found)

    def _stored(self, text: str) -> Image | None:
        try:
            return self._store.catalog.inspect(text)
        except NotFoundError:
            return None

    def _base(self, image: Image) -> BaseImage:
        manifest = self._store.content.manifest(image.stored)
        blobs = manifest.layers if manifest else [None] * len(image.stored.layers)
        layers = tuple(
            Layer(diff_id=diff_id, blob=blob)
            for diff_id, blob in zip(image.stored.layers, blobs, strict=True)
        )
        return BaseImage(
            tree=Tree(key=key_of("layers", *image.stored.layers), layers=layers),
            settings=image.config.settings,
            raw=image.config.raw,
        )


def tree_of(built: BuiltImage) -> Tree:
    """The files of a build's result, with the key that they have as a stored image."""
    layers = tuple(Layer(diff_id=diff_id, blob=blob) for diff_id, blob in built.layers)
    return Tree(key=key_of("layers", *(layer.diff_id for layer in layers)), layers=layers)


def _platform(raw: Mapping[str, Any], default: Platform) -> Platform:
    if not raw.get("architecture"):
        return default
    return Platform(
        os=str(raw.get("os") or default.os),
        architecture=str(raw["architecture"]),
        variant=str(raw.get("variant") or ""),
    )
