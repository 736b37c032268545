"""The manifests that the leader knows: a bounded cache, in which each has the digest that it is kept under."""

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from common.errors import InvalidInputError
from common.images.lookup import placement_platforms
from common.images.oci import ImageIndex, digest_of, parse_manifest
from common.model.placement import Platform
from common.protocol.image_messages import MANIFEST_BYTES_MAX

BYTES_MAX: Final = 64 * 1024 * 1024
"""Of all manifests together; those used longest ago go first."""
MANIFESTS_MAX: Final = 10_000
"""A small one takes several times its size in memory."""
SPARE: Final = 128
"""Manifests that are kept beyond those of the images on nodes. Each deploy adds one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """A manifest or an index, and what it names."""

    digest: str
    body: bytes
    manifests: frozenset[str] = frozenset()
    """Of an index."""
    blobs: frozenset[str] = frozenset()
    """The config and the layers of an image."""
    platforms: tuple[Platform, ...] = ()
    """Of an index."""


def read_manifest(digest: str, body: bytes) -> Manifest:
    """Reads a manifest or an index.

    Raises:
        InvalidInputError: it has another digest, or is neither.
    """
    if len(body) > MANIFEST_BYTES_MAX or digest_of(body) != digest:
        raise InvalidInputError(f"the received manifest does not match digest {digest}")
    parsed = parse_manifest(body)
    if isinstance(parsed, ImageIndex):
        listed = frozenset(one.digest for one in parsed.manifests)
        platforms = placement_platforms(one.platform for one in parsed.manifests)
        return Manifest(digest=digest, body=body, manifests=listed, platforms=platforms)
    blobs = frozenset(one.digest for one in (parsed.config, *parsed.layers))
    return Manifest(digest=digest, body=body, blobs=blobs)


class Manifests:
    """The cache. Its size follows the images on nodes, not the number of deploys."""

    def __init__(self, count_references: Callable[[], int]) -> None:
        self._count_references = count_references
        self._known: OrderedDict[str, Manifest] = OrderedDict()
        self._bytes = 0

    def get(self, digest: str) -> Manifest | None:
        """A manifest by its digest."""
        found = self._known.get(digest)
        if found is not None:
            self._known.move_to_end(digest)
        return found

    def add(self, manifest: Manifest) -> None:
        """Keeps a manifest."""
        if manifest.digest in self._known:
            return
        self._known[manifest.digest] = manifest
        self._bytes += len(manifest.body)
        count_max = min(MANIFESTS_MAX, SPARE + 2 * self._count_references())  # index and manifest
        while self._bytes > BYTES_MAX or len(self._known) > count_max:
            _, oldest = self._known.popitem(last=False)
            self._bytes -= len(oldest.body)
