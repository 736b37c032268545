"""Queries of the node's images, and which containers use them."""

import asyncio
import logging
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from common.errors import ConflictError, SystemFailureError
from common.images.oci import ImageManifest
from common.images.reference import Reference, reference_or_none
from worker.images.config import ImageConfig, ResolvedImage
from worker.images.content_store import ContentStore, Index, StoredImage
from worker.images.lookup import Lookup
from worker.images.platforms import platform_of
from worker.images.spool import in_thread

log = logging.getLogger("swarmd.images")


@dataclass(frozen=True, slots=True, kw_only=True)
class Image:
    """An image as it is listed and inspected."""

    stored: StoredImage
    config: ImageConfig
    names: tuple[Reference, ...]
    containers: int
    """How many containers are made from it."""
    container_ids: tuple[str, ...] = ()

    @property
    def tags(self) -> tuple[Reference, ...]:
        """The names with a tag; an image without any is "dangling"."""
        return tuple(name for name in self.names if name.tag)

    @property
    def digests(self) -> tuple[Reference, ...]:
        """The names by which registries have it: a repository, and the digest of its manifest there."""
        return tuple(name for name in self.names if name.digest)

    @property
    def id(self) -> str:
        """Digest of its config."""
        return self.stored.id

    @property
    def created(self) -> float:
        """When it was built; if its config does not say, when it came to this node."""
        return self.config.created if self.config.raw.get("created") else self.stored.added_at


class ImageCatalog:
    """The index and the configs in memory. Only ``IndexWriter`` changes them."""

    def __init__(self, content: ContentStore) -> None:
        self._content = content
        self.lookup = Lookup(Index())
        self._configs: dict[str, ImageConfig] = {}
        self._held: dict[str, set[str]] = {}  # image id -> ids of its containers
        self._image_of: dict[str, str] = {}  # container id -> image id
        self.lock = asyncio.Lock()
        """Held to change the index, to sweep, and to read files that a sweep could delete."""

    @property
    def index(self) -> Index:
        """All images and their names; another object after each change."""
        return self.lookup.index

    def set_index(self, index: Index) -> None:
        """Answers queries from ``index``. The configs of its images must have been added."""
        self.lookup = Lookup(index, self.lookup)

    def add_configs(self, configs: Mapping[str, ImageConfig]) -> None:
        """Caches configs by image id."""
        self._configs.update(configs)

    def trim_configs(self) -> None:
        """Drops the configs of images that have left the index."""
        self._configs = {key: self._configs[key] for key in self.index.images}

    def resolve(self, reference: str) -> ResolvedImage:
        """Finds an image by name:tag, name@digest or id.

        Raises:
            NotFoundError: "No such image: x:1".
        """
        stored = self.lookup.find(reference, for_container=True)
        config = self._configs[stored.id]
        return ResolvedImage(
            id=stored.id,
            layers=self._content.lower_directories(stored.layers),
            architecture=platform_of(config).architecture,
            entrypoint=config.entrypoint,
            cmd=config.cmd,
            env=config.env,
            working_dir=config.working_dir,
            user=config.user,
            stop_signal=config.stop_signal,
            volumes=config.volumes,
            healthcheck=config.healthcheck,
            labels=config.labels,
            exposed_ports=config.exposed_ports,
        )

    def all(self) -> Sequence[Image]:
        """All images, the newest first."""
        newest_first = sorted(self.lookup.listed.values(), key=lambda one: (-one.added_at, one.id))
        return list(map(self._view, newest_first))

    def inspect(self, reference: str) -> Image:
        """One image; by its full id also one that was removed and is kept for its containers.

        Raises:
            NotFoundError: "No such image: x:1".
        """
        return self._view(self.lookup.find(reference, for_container=True))

    def listed(self, reference: str) -> Image:
        """One image, as a user may name it.

        Raises:
            NotFoundError: "No such image: x:1".
        """
        return self._view(self.lookup.find(reference))

    def _view(self, stored: StoredImage) -> Image:
        return Image(
            stored=stored,
            config=self._configs[stored.id],
            names=self.lookup.references_of(stored.id),
            containers=len(self.containers_of(stored.id)),
            container_ids=tuple(self.containers_of(stored.id)),
        )

    async def manifest_of(self, image_id: str) -> tuple[bytes, ImageManifest]:
        """An image's manifest, as it is and as it reads; all that it names is here.

        Raises:
            NotFoundError: "No such image: x:1".
            ConflictError: only its unpacked layers are here.
        """
        async with self.lock:  # else it could be removed between two reads
            stored = self.lookup.find(image_id)
            found = await in_thread(self._content.manifest, stored)
            if found is not None:
                return await in_thread(self._content.blobs.read, stored.manifest), found
        raise ConflictError(
            f"image {stored.id[7:19]} was stored by an earlier swarmd release that did not keep layer archives",
            hint=(
                "load or pull it again, or `swarmctl create` a container from it, "
                "then `export` and `import` that container"
            ),
        )

    async def stored_manifest(self, name: Reference) -> bytes:
        """The manifest or index with this digest, if an image has it from this repository; else b""."""
        if not self.lookup.has_manifest(name):
            return b""
        try:
            return await in_thread(self._content.blobs.read_if_stored, name.digest)
        except SystemFailureError as error:
            log.warning("cannot read a stored manifest, downloading it again: %s", error)
            return b""

    async def config_json(self, image_id: str) -> bytes:
        """An image's config as it was digested.

        Raises:
            NotFoundError: "No such image: x:1".
        """
        async with self.lock:
            return await in_thread(self._content.config_json, self.lookup.find(image_id).id)

    def has(self, image_id: str) -> bool:
        """Whether an image is here, by its full id."""
        return image_id in self.lookup.listed

    def is_manifest(self, digest: str) -> bool:
        """Whether this is the digest of an image's manifest or index."""
        return digest in self.lookup.manifests

    def has_name(self, text: str) -> bool:
        """Whether this is an image's name, and not (the beginning of) an id."""
        name = reference_or_none(text)
        return name is not None and bool(self.id_of(name))

    def id_of(self, name: Reference) -> str:
        """The image that has exactly this name; "" where none has."""
        return self.index.names.get(name.key, "")

    def containers_of(self, image_id: str) -> Collection[str]:
        """The ids of the containers that hold an image."""
        return self._held.get(image_id, ())

    def hold(self, image_id: str, container_id: str) -> None:
        """Keeps an image from being removed while a container is made from it."""
        self.release(container_id)
        self._image_of[container_id] = image_id
        self._held.setdefault(image_id, set()).add(container_id)

    def release(self, container_id: str) -> None:
        """Ends what ``hold`` began."""
        image_id = self._image_of.pop(container_id, "")
        if image_id:
            self._held[image_id].remove(container_id)
            if not self._held[image_id]:
                del self._held[image_id]
