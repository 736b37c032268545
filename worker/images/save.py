"""Writes images to an archive (``docker save``): an OCI layout with Docker's manifest.json.

The archive is made as it is sent: the sizes of all files are known, and layers are copied as they are.
"""

import asyncio
import json
import tarfile
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from common.images.oci import OCI_INDEX, ImageManifest, Platform, digest_of, layout_path
from common.images.reference import Reference, id_prefix, parse_reference
from worker.images.platforms import check_provides
from worker.images.spool import pieces_of
from worker.images.store import Image, ImageStore

_END: Final = bytes(2 * tarfile.BLOCKSIZE)
_NAME: Final = "io.containerd.image.name"
_TAG: Final = "org.opencontainers.image.ref.name"


@dataclass(slots=True, kw_only=True)
class _Saved:
    """An image of the archive, with the names that were asked for."""

    body: bytes
    manifest: ImageManifest
    config_json: bytes
    tags: dict[str, Reference] = field(default_factory=dict)


async def save(
    store: ImageStore, names: Sequence[str], platforms: Sequence[Platform] = ()
) -> AsyncGenerator[bytes, None]:
    """The archive of these images, piece by piece. All that can be wrong with them is found before the first.

    Raises:
        NotFoundError: "No such image: x:1", or it is for none of these ``platforms``.
        ConflictError: only the unpacked layers of one are here.
    """
    images: dict[str, _Saved] = {}
    for name in names:
        await asyncio.sleep(0)  # a repository's name is looked for in all images
        for image, tags in _images_of(store, name):
            check_provides(name, image.config, platforms)
            if image.id not in images:
                body, manifest = await store.catalog.manifest_of(image.id)
                config_json = await store.catalog.config_json(image.id)
                images[image.id] = _Saved(body=body, manifest=manifest, config_json=config_json)
            images[image.id].tags |= {str(tag): tag for tag in tags}
    return _archive(store, images)


def _images_of(store: ImageStore, reference: str) -> Sequence[tuple[Image, Sequence[Reference]]]:
    """Images with the names that go with them: none with an id, and all tags of a repository that is named alone."""
    if id_prefix(reference) is None or store.catalog.has_name(reference):
        name = parse_reference(reference)
        if not name.tag and not name.digest:
            same = [
                (image, [tag for tag in image.tags if tag.familiar_name == name.familiar_name])
                for image in store.catalog.all()
            ]
            if found := [(image, tags) for image, tags in same if tags]:
                return found
        image = store.catalog.inspect(reference)
        return [(image, [tag for tag in image.tags if tag.key == name.key])]
    return [(store.catalog.inspect(reference), [])]


async def _archive(store: ImageStore, images: Mapping[str, _Saved]) -> AsyncGenerator[bytes, None]:
    async with store.staging.sending({key: image.manifest for key, image in images.items()}):
        for image_id in images:  # first: a client that breaks off has a part of the copy
            store.tell("save", image_id, image_id)
        async for piece in _layers(store, images.values()):
            yield piece
    for image_id, image in images.items():
        yield _small(layout_path(image_id), image.config_json)
        yield _small(layout_path(digest_of(image.body)), image.body)
    yield _small("oci-layout", _json({"imageLayoutVersion": "1.0.0"}))
    yield _small("index.json", _json(_index(images.values())))
    yield _small("manifest.json", _json([_docker(key, image) for key, image in images.items()]))
    yield _END


async def _layers(store: ImageStore, images: Iterable[_Saved]) -> AsyncGenerator[bytes, None]:
    sent: set[str] = set()
    for image in images:
        for layer in image.manifest.layers:
            if layer.digest not in sent:
                sent.add(layer.digest)
                yield _header(layout_path(layer.digest), layer.size)
                async for piece in pieces_of(store.content.blobs.path(layer.digest)):
                    yield piece
                yield bytes(-layer.size % tarfile.BLOCKSIZE)


def _index(images: Iterable[_Saved]) -> dict[str, Any]:
    """One entry for each name: an OCI layout has no other place for them."""
    listed = []
    for image in images:
        entry = {
            "mediaType": image.manifest.media_type,
            "digest": digest_of(image.body),
            "size": len(image.body),
        }
        named = [{_NAME: str(tag), _TAG: tag.tag} for tag in image.tags.values()]
        listed += [{**entry, "annotations": names} for names in named] or [entry]
    return {"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": listed}


def _docker(image_id: str, image: _Saved) -> dict[str, Any]:
    return {
        "Config": layout_path(image_id),
        "RepoTags": [tag.familiar for tag in image.tags.values()] or None,
        "Layers": [layout_path(layer.digest) for layer in image.manifest.layers],
    }


def _json(value: object) -> bytes:
    return json.dumps(value).encode()


def _header(name: str, size: int) -> bytes:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = size, 0o644
    return entry.tobuf(tarfile.PAX_FORMAT)


def _small(name: str, data: bytes) -> bytes:
    return _header(name, len(data)) + data + bytes(-len(data) % tarfile.BLOCKSIZE)
