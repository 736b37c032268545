"""What other nodes can get of this node's images, as the managers are told."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from common.images.lookup import placement_platforms
from common.images.reference import is_digest
from common.protocol.image_messages import HeldImage, layer_key, told_names
from common.system.limit_log import log_limit
from worker.images.content_store import Index
from worker.images.pending_tags import PendingTags
from worker.images.platforms import platform_of
from worker.images.readable import ReadableBlobs
from worker.images.spool import in_thread
from worker.images.store import Image, ImageStore


@dataclass(frozen=True, slots=True, kw_only=True)
class Held:
    """The images and layers of this node."""

    images: Mapping[str, HeldImage] = field(default_factory=dict)
    """By id."""
    layers: frozenset[int] = frozenset()
    """Keys (``layer_key``)."""
    pending_tags: PendingTags = field(default_factory=dict)


class HeldContent:
    """Implements ``worker.agent.image_requests.NodeImages``."""

    def __init__(
        self,
        store: ImageStore,
        blobs: ReadableBlobs,
        keep: Callable[[Sequence[str], Mapping[str, str]], None],
    ) -> None:
        """``keep`` gets the images that this node is to have even if none of its tasks needs them."""
        self._store, self._blobs, self.keep = store, blobs, keep
        self._stored: tuple[Index | None, Held] = None, Held()
        """What is in the store, and the index from which that was found."""

    async def held(self) -> Held:
        """All that other nodes can get here: stored images, and each layer of a pull once it is verified."""
        # First these: a pull that ends meanwhile is in the store, and nothing is missing for a moment.
        verified = frozenset(map(layer_key, self._blobs.verified()))
        index, stored = self._stored
        if index is None or index is not self._store.catalog.index:
            index, images = self._store.catalog.index, self._store.catalog.all()
            stored = await in_thread(self._held, images)
            self._stored = index, stored
        return Held(
            images=stored.images, layers=stored.layers | verified, pending_tags=index.pending_tags
        )

    def _held(self, images: Sequence[Image]) -> Held:
        manifests = {image.id: self._store.content.manifest(image.stored) for image in images}
        layers: set[int] = set()
        for image_id, manifest in manifests.items():
            if manifest is not None:
                layers.add(layer_key(image_id))  # the config, which is a blob like others
                layers.update(layer_key(layer.digest) for layer in manifest.layers)
        return Held(
            images={
                image.id: held_image(image, is_whole=manifests[image.id] is not None)
                for image in images
            },
            layers=frozenset(layers),
        )

    async def manifest(self, digest: str) -> bytes:
        """A stored manifest or index; b"" if it is not here."""
        if not is_digest(digest):
            return b""
        return await in_thread(self._store.content.blobs.read_if_stored, digest)


def held_image(image: Image, *, is_whole: bool = True) -> HeldImage:
    """An image as the managers are told of it; ``is_whole``: the archives of its layers are here."""
    names = [*map(str, image.names)]
    if len(told := told_names(names)) < len(names):
        log_limit(len(told), len(names), f"names of image {image.id} are reported to managers")
    return HeldImage(
        id=image.id,
        manifest=image.stored.manifest if is_whole else "",
        names=told,
        size=image.stored.size_bytes,
        is_local=image.stored.is_local or not image.digests,
        created=image.config.created,
        platform=next(iter(placement_platforms([platform_of(image.config)])), None),
    )
