"""Images as nodes tell of them, and their manifests."""

import json
from collections.abc import Sequence

from common.images.oci import (
    DOCKER_CONFIG,
    DOCKER_LAYER_GZIP,
    DOCKER_LIST,
    DOCKER_MANIFEST,
    digest_of,
)
from common.images.reference import parse_reference
from common.protocol.image_messages import HeldImage


def blob_digest(text: str) -> str:
    return digest_of(text.encode())


def manifest_body(*layers: str, config: str = "config", size: int = 100) -> bytes:
    """The manifest of an image; its layers are named by any words."""
    listed = [
        {"mediaType": DOCKER_LAYER_GZIP, "digest": blob_digest(layer), "size": size}
        for layer in layers
    ]
    described = {"mediaType": DOCKER_CONFIG, "digest": blob_digest(config), "size": 10}
    body = {
        "schemaVersion": 2,
        "mediaType": DOCKER_MANIFEST,
        "config": described,
        "layers": listed,
    }
    return json.dumps(body).encode()


def index_body(*manifests: bytes, architectures: Sequence[str] = ("amd64", "arm64")) -> bytes:
    """The index of some manifests, each for another architecture."""
    listed = [
        {
            "mediaType": DOCKER_MANIFEST,
            "digest": digest_of(one),
            "size": len(one),
            "platform": {"os": "linux", "architecture": architecture},
        }
        for one, architecture in zip(manifests, architectures, strict=False)
    ]
    return json.dumps({"schemaVersion": 2, "mediaType": DOCKER_LIST, "manifests": listed}).encode()


def made(name: str, content: str = "") -> HeldImage:
    """An image that was loaded or built on its node."""
    return _held([name], content or name, is_local=True)


def pulled(name: str, content: str = "", *, is_local: bool = False) -> HeldImage:
    """An image that came from a registry; or from another node, if no registry has it."""
    manifest = digest_of(manifest_body(content or name))
    by_digest = str(parse_reference(name).with_digest(manifest))
    return _held([name, by_digest], content or name, is_local=is_local)


def _held(names: Sequence[str], content: str, *, is_local: bool) -> HeldImage:
    return HeldImage(
        id=blob_digest(f"config of {content}"),
        manifest=digest_of(manifest_body(content)),
        names=tuple(str(parse_reference(name)) for name in names),
        size=100,
        is_local=is_local,
    )
