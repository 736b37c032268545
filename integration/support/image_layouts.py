"""Images as OCI layouts, of layers given as tar archives: what a builder hands to a registry."""

import gzip
import hashlib
import json
import platform
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import zstandard

from common.images.oci import OCI_CONFIG, OCI_INDEX, OCI_MANIFEST
from worker.images.manifest import ARCHITECTURES

Descriptor = dict[str, Any]
_LAYER = "application/vnd.oci.image.layer.v1.tar"
_IN_TOTO = "application/vnd.in-toto+json"
_REF_NAME = "org.opencontainers.image.ref.name"
GZIP_LEVEL = 6
OWN = ARCHITECTURES.get(platform.machine(), platform.machine())
"""This machine's architecture, in Go's words."""
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def compressed(data: bytes, compression: str) -> bytes:
    """By "gzip", "zstd", or not at all by ""; the same bytes each time."""
    if compression == "gzip":
        return gzip.compress(data, GZIP_LEVEL, mtime=0)
    return zstandard.ZstdCompressor().compress(data) if compression == "zstd" else data


def _compress_all(layers: Sequence[bytes], compression: str) -> list[bytes]:
    with ThreadPoolExecutor() as pool:  # zlib lets other threads run
        return list(pool.map(lambda layer: compressed(layer, compression), layers))


class Layout:
    """A directory of blobs with an index of names."""

    def __init__(self, directory: Path) -> None:
        """A new one, or one that is there already."""
        self.directory = directory
        self._names: list[Descriptor] = []
        (directory / "blobs/sha256").mkdir(parents=True, exist_ok=True)
        (directory / "oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')

    def __getitem__(self, name: str) -> str:
        """Where skopeo finds an image of it: "oci:" and this."""
        return f"{self.directory}:{name}"

    def image(
        self,
        layers: Sequence[bytes],
        *,
        config: Mapping[str, Any] | None = None,
        architecture: str = OWN,
        compression: str = "gzip",
    ) -> Descriptor:
        """Writes an image of these layers, lowest first; ``config`` is what containers of it are given."""
        diff_ids = [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in layers]
        whole = {
            "architecture": architecture,
            "os": "linux",
            "created": "2026-01-01T00:00:00Z",
            "config": {"Env": [f"PATH={PATH}"], **(config or {})},
            "rootfs": {"type": "layers", "diff_ids": diff_ids},
            "history": [{"created_by": f"layer {place}"} for place, _ in enumerate(layers, 1)],
        }
        kind = f"{_LAYER}+{compression}" if compression else _LAYER
        manifest = {
            "schemaVersion": 2,
            "mediaType": OCI_MANIFEST,
            "config": self._json(whole, OCI_CONFIG),
            "layers": [self._blob(layer, kind) for layer in _compress_all(layers, compression)],
        }
        runs_on = {"os": "linux", "architecture": architecture}
        return {**self._json(manifest, OCI_MANIFEST), "platform": runs_on}

    def attestation(self, image: Descriptor) -> Descriptor:
        """Writes what buildx adds to each image: a manifest for no platform, with a statement in place of layers."""
        unknown = {"architecture": "unknown", "os": "unknown"}
        statement = {"_type": "https://in-toto.io/Statement/v0.1", "subject": []}
        manifest = {
            "schemaVersion": 2,
            "mediaType": OCI_MANIFEST,
            "config": self._json({**unknown, "rootfs": {"type": "layers", "diff_ids": []}}, OCI_CONFIG),
            "layers": [self._json(statement, _IN_TOTO)],
        }  # fmt: skip
        annotations = {
            "vnd.docker.reference.digest": image["digest"],
            "vnd.docker.reference.type": "attestation-manifest",
        }
        written = self._json(manifest, OCI_MANIFEST)
        return {**written, "annotations": annotations, "platform": unknown}

    def index(self, *manifests: Descriptor) -> Descriptor:
        """Writes an index of several."""
        whole = {"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": list(manifests)}
        return self._json(whole, OCI_INDEX)

    def name(self, descriptor: Descriptor, name: str) -> str:
        """Gives a manifest or an index a name; gives back where skopeo finds it."""
        self._names.append({**descriptor, "annotations": {_REF_NAME: name}})
        index = {"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": self._names}
        (self.directory / "index.json").write_text(json.dumps(index))
        return self[name]

    def _json(self, value: object, kind: str) -> Descriptor:
        return self._blob(json.dumps(value).encode(), kind)

    def _blob(self, data: bytes, kind: str) -> Descriptor:
        digest = hashlib.sha256(data).hexdigest()
        (self.directory / "blobs/sha256" / digest).write_bytes(data)
        return {"mediaType": kind, "digest": f"sha256:{digest}", "size": len(data)}
