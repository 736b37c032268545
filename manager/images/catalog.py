"""Which node has which images and layers: soft state of the leader, told by the agents of connected nodes."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from common.errors import InvalidInputError
from common.images.lookup import PLATFORM_CHARS_MAX
from common.images.reference import is_digest
from common.model.placement import Platform
from common.protocol.image_messages import (
    IMAGES_PER_MESSAGE_MAX,
    LAYER_KEY_BYTES,
    LAYERS_PER_MESSAGE_MAX,
    HeldImage,
    HeldImages,
    told_names,
    unpack_keys,
)
from manager.images.holders import HolderTable
from manager.images.layers import LayerTable

IMAGES_PER_NODE_MAX: Final = 2_000
LAYERS_PER_NODE_MAX: Final = 100_000
"""Noted of one node. What it has beyond that is not given to others."""
ID_LENGTH_MAX: Final = 100
NAME_LENGTH_MAX: Final = 500
CREATED_MAX: Final = 2.0**36
"""In the year 4147."""


class Catalog:
    """Images by name and by manifest, layers by key, and the nodes that have each."""

    def __init__(self) -> None:
        self.images: HolderTable[HeldImage] = HolderTable()
        self.layers = LayerTable()
        self._by_reference: dict[str, set[HeldImage]] = {}
        """By name, and by the digest of the manifest."""

    def take(self, node_id: str, told: HeldImages) -> Sequence[HeldImage]:
        """Notes what a node says of itself; gives the images that it had until now."""
        gone, removed = set(told.removed_images), list[HeldImage]()
        if gone:
            removed = [one for one in self.images.held(node_id) if one.id in gone]
            self.images.remove(node_id, removed)
            self._forget_references(removed)
        room = IMAGES_PER_NODE_MAX - self.images.held_count(node_id)
        self.images.add(node_id, map(self._known, told.images[:room]))
        self.layers.remove(node_id, unpack_keys(told.removed_layers))
        room = LAYERS_PER_NODE_MAX - self.layers.held_count(node_id)
        self.layers.add(node_id, unpack_keys(told.layers)[:room])
        return removed

    def _known(self, image: HeldImage) -> HeldImage:
        """An image as it is noted, so that it can be found. Most of them are on other nodes as well."""
        if image not in self.images:
            image = _noted(image)
            for reference in _references(image):
                self._by_reference.setdefault(reference, set()).add(image)
        return image

    def count_references(self) -> int:
        """The number of names and digests that nodes have images for."""
        return len(self._by_reference)

    def forget(self, node_id: str) -> None:
        """The node is no longer connected."""
        held = self.images.held(node_id)
        self.images.forget(node_id)
        self.layers.forget(node_id)
        self._forget_references(held)

    def _forget_references(self, images: Iterable[HeldImage]) -> None:
        for image in images:
            if self.images.count(image):
                continue
            for reference in _references(image):
                known = self._by_reference[reference]
                known.discard(image)
                if not known:
                    del self._by_reference[reference]

    def __contains__(self, reference: str) -> bool:
        """Whether a connected node has an image with this name or manifest."""
        return reference in self._by_reference

    def find(self, reference: str) -> Iterator[tuple[HeldImage, Sequence[str]]]:
        """The images with a name ("docker.io/library/web:1") or manifest ("sha256:…"), each with its nodes."""
        for image in self._by_reference.get(reference, ()):
            yield image, self.images.holders(image)

    def images_with(self, reference: str) -> Collection[HeldImage]:
        """What nodes say of the images with a name or manifest."""
        return self._by_reference.get(reference, ())

    def platforms(self, digest: str) -> tuple[Platform, ...]:
        """The platform of the image with this manifest, if the nodes that have it agree on one."""
        found = {one.platform for one in self.images_with(digest) if one.platform is not None}
        return tuple(found) if len(found) == 1 else ()

    def has(self, node_id: str, digest: str) -> bool:
        """Whether a connected node has the image with this manifest."""
        return any(self.images.has(node_id, image) for image in self._by_reference.get(digest, ()))


def check_size(told: HeldImages) -> None:
    """Refuses a message that is larger than any that an agent sends.

    Raises:
        InvalidInputError: it is.
    """
    images = len(told.images) + len(told.removed_images)
    keys_bytes = len(told.layers) + len(told.removed_layers)
    if images > IMAGES_PER_MESSAGE_MAX or keys_bytes > LAYERS_PER_MESSAGE_MAX * LAYER_KEY_BYTES:
        raise InvalidInputError("an image message is too long")


def _noted(image: HeldImage) -> HeldImage:
    """An image without what no honest agent says of it."""
    image_id = image.id[:ID_LENGTH_MAX]
    manifest = image.manifest if is_digest(image_id) and is_digest(image.manifest) else ""
    names = told_names([name for name in image.names if len(name) <= NAME_LENGTH_MAX])
    created = image.created if 0.0 <= image.created <= CREATED_MAX else 0.0
    platform = image.platform
    if platform and max(len(platform.os), len(platform.architecture)) > PLATFORM_CHARS_MAX:
        platform = None
    noted = replace(
        image, id=image_id, manifest=manifest, names=names, created=created, platform=platform
    )
    return image if noted == image else noted


def _references(image: HeldImage) -> Iterator[str]:
    """What an image is found by: its names and digests."""
    yield from dict.fromkeys([*image.names, *digests_of(image)])


def digests_of(image: HeldImage) -> Iterable[str]:
    """The digests of its manifest and of its indexes."""
    return filter(None, (image.manifest, *map(_digest_in, image.names)))


def _digest_in(name: str) -> str:
    _, at, digest = name.partition("@")
    return digest if at else ""
