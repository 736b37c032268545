"""A registry in memory, for those who pull and push."""

import gzip
import json
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import dataclass, field

from common.errors import NotFoundError, UnauthorizedError, UnavailableError
from common.images.oci import (
    DOCKER_CONFIG,
    DOCKER_LAYER_GZIP,
    DOCKER_LIST,
    DOCKER_MANIFEST,
    Descriptor,
)
from common.images.registry_auth import ANONYMOUS
from common.system.clock import Clock
from tests.support.archives import digest
from worker.api.transfers import Transfers
from worker.images.manifest import architecture
from worker.images.named_images import NamedImages
from worker.images.pull import Puller
from worker.images.pull_policy import ImageSupply
from worker.images.push import Pusher
from worker.images.registry.blob_push import PushedAs
from worker.images.registry.client import Manifest
from worker.images.store import ImageStore

PIECE_BYTES = 700


@dataclass
class FakeRegistries:
    """What is in it is told by ``add``; what goes wrong by the fields."""

    blobs: dict[str, bytes] = field(default_factory=dict)
    manifests: dict[str, tuple[str, bytes]] = field(default_factory=dict)
    """Tag or digest to media type and body."""
    breaks_after: dict[str, int] = field(default_factory=dict)
    """Digest of a blob to the bytes after which the connection breaks, once."""
    mirrored: dict[str, bytes] = field(default_factory=dict)
    """What a mirror says that a blob is."""
    is_away: bool = False
    asked: Counter[str] = field(default_factory=Counter)
    offsets: list[int] = field(default_factory=list)
    mounts: list[tuple[str, ...]] = field(default_factory=list)
    password: str = ""
    wrong_max: int = 2
    is_local: bool = False
    origin: str = ""

    def add_blob(self, data: bytes) -> dict:
        self.blobs[digest(data)] = data
        return {"digest": digest(data), "size": len(data)}

    def add(
        self,
        tag: str,
        layers: Sequence[bytes],
        *,
        pack: Callable[[bytes], bytes] = gzip.compress,
        config_type: str = DOCKER_CONFIG,
        **config: object,
    ) -> str:
        """An image for this machine; gives the digest of its manifest."""
        said = {
            "os": "linux",
            "architecture": architecture(),
            "config": {"Cmd": ["true"]},
            "rootfs": {"type": "layers", "diff_ids": [digest(layer) for layer in layers]},
            **config,
        }
        listed = [{"mediaType": DOCKER_LAYER_GZIP, **self.add_blob(pack(one))} for one in layers]
        body = {
            "schemaVersion": 2,
            "mediaType": DOCKER_MANIFEST,
            "config": {"mediaType": config_type, **self.add_blob(json.dumps(said).encode())},
            "layers": listed,
        }
        return self.add_manifest(tag, DOCKER_MANIFEST, json.dumps(body).encode())

    def add_index(self, tag: str, *manifests: tuple[str, dict]) -> str:
        """An index of manifests that are here, each with its platform."""
        listed = [
            {
                "mediaType": self.manifests[key][0],
                "digest": key,
                "size": len(self.manifests[key][1]),
                "platform": platform,
            }
            for key, platform in manifests
        ]
        body = {"schemaVersion": 2, "mediaType": DOCKER_LIST, "manifests": listed}
        return self.add_manifest(tag, DOCKER_LIST, json.dumps(body).encode())

    def add_manifest(self, tag: str, kind: str, body: bytes) -> str:
        self.manifests[tag] = self.manifests[digest(body)] = kind, body
        return digest(body)

    # ------------------------------------------------------------------ as a pull sees it

    async def resolve(self, name, credentials=ANONYMOUS) -> Descriptor:
        return (await self.manifest(name, credentials)).descriptor

    async def manifest(self, name, credentials=ANONYMOUS) -> Manifest:
        self.asked["manifest"] += 1
        if self.is_away:
            raise UnavailableError("cannot reach registry")
        if (name.digest or name.tag) not in self.manifests:
            raise NotFoundError(f"manifest for {name.familiar} not found: manifest unknown")
        kind, body = self.manifests[name.digest or name.tag]
        return Manifest(
            descriptor=Descriptor(media_type=kind, digest=digest(body), size=len(body)), body=body
        )

    async def blob(
        self, name, blob, credentials=ANONYMOUS, *, offset=0, mirrors=True
    ) -> AsyncGenerator[bytes, None]:
        self.asked[blob.digest] += 1
        self.offsets.append(offset)
        data = self.mirrored.get(blob.digest) if mirrors else None
        data = self.blobs[blob.digest] if data is None else data
        for start in range(offset, len(data), PIECE_BYTES):
            if start >= self.breaks_after.get(blob.digest, len(data)):
                del self.breaks_after[blob.digest]
                raise UnavailableError("the registry broke off the connection")
            yield data[start : start + PIECE_BYTES]

    async def tags(self, name, credentials=ANONYMOUS) -> list[str]:
        return [tag for tag in self.manifests if not tag.startswith("sha256:")]

    # -------------------------------------------------------------------- as a push sees it

    async def push_blob(
        self, name, blob, content, credentials=ANONYMOUS, *, mount_from=(), progress=lambda _: None
    ) -> PushedAs:
        self.asked["push"] += 1
        if blob.digest in self.blobs:
            return PushedAs.EXISTS
        if mount_from:
            self.mounts.append(tuple(mount_from))
            return PushedAs.MOUNTED
        self.blobs[blob.digest] = b"".join([piece async for piece in content(0)])
        progress(blob.size)
        return PushedAs.UPLOADED

    async def push_manifest(self, name, media_type, body, credentials=ANONYMOUS) -> Descriptor:
        if credentials.password != self.password:
            raise UnauthorizedError("unauthorized: authentication required")
        found = self.add_manifest(name.tag, media_type, body)
        return Descriptor(media_type=media_type, digest=found, size=len(body))

    # ------------------------------------------------------------------------- and a person

    async def log_in(self, credentials) -> str:
        if credentials.password != self.password:
            raise UnauthorizedError("unauthorized: incorrect username or password")
        return credentials.identity_token

    async def search(self, term, *, limit, credentials=ANONYMOUS) -> list[dict]:
        return [{"name": term, "star_count": 3, "is_official": True}][:limit]


def transfers(
    store: ImageStore, clock: Clock, registries: FakeRegistries | None = None
) -> Transfers:
    """The handlers of a node with this store and these registries."""
    registries = registries or FakeRegistries()
    puller = Puller(store, registries)
    supply = ImageSupply(store.catalog, registries, puller)
    images = NamedImages(store, registries, puller, supply)
    return Transfers(registries, Pusher(store, registries), images, clock)
