"""Renders images for ``docker images`` and ``docker image inspect``."""

from collections.abc import Iterator, Sequence
from typing import Any

from common.images.oci import ImageManifest, Platform
from common.model.engine_json import from_rfc3339, rfc3339
from worker.images.platforms import platform_of
from worker.images.store import Image


def render_image_summary(image: Image) -> dict[str, Any]:
    """An item of ``GET /images/json``."""
    return {
        "Id": image.id,
        "ParentId": image.stored.parent,
        "RepoTags": [name.familiar for name in image.tags],
        "RepoDigests": [name.familiar for name in image.digests],
        "Created": int(image.config.created),
        "Size": image.stored.size_bytes,
        "SharedSize": -1,
        "Labels": image.config.labels,
        "Containers": -1,
    }


def render_image(image: Image) -> dict[str, Any]:
    """``GET /images/{name}/json``."""
    raw = image.config.raw
    return {
        "Id": image.id,
        "RepoTags": [name.familiar for name in image.tags],
        "RepoDigests": [name.familiar for name in image.digests],
        "Parent": image.stored.parent,
        "Comment": raw.get("comment") or "",
        "Created": rfc3339(image.config.created),
        "DockerVersion": raw.get("docker_version") or "",
        "Author": raw.get("author") or "",
        "Config": dict(image.config.settings),
        "Architecture": raw.get("architecture") or "",
        **({"Variant": raw["variant"]} if raw.get("variant") else {}),
        "Os": raw.get("os") or "",
        "Size": image.stored.size_bytes,
        "GraphDriver": {"Name": "overlay2", "Data": None},
        "RootFS": {"Type": "layers", "Layers": list(image.config.diff_ids)},
        "Metadata": {"LastTagTime": rfc3339(image.stored.tagged_at)},
        "SwarmdManifest": image.stored.manifest,
    }


def render_manifests(
    image: Image, manifest: ImageManifest | None, manifest_bytes: int
) -> list[dict[str, Any]]:
    """The field ``Manifests``: a node stores one platform of an image."""
    if manifest is None:
        return []
    content = manifest_bytes + manifest.config.size + sum(layer.size for layer in manifest.layers)
    platform, digest = render_platform(platform_of(image.config)), image.stored.manifest
    descriptor = {"mediaType": manifest.media_type, "digest": digest, "size": manifest_bytes}
    return [
        {
            "ID": digest,
            "Descriptor": {**descriptor, "platform": platform},
            "Available": True,
            "Size": {"Content": content, "Total": content + image.stored.size_bytes},
            "Kind": "image",
            "ImageData": {
                "Platform": platform,
                "Containers": list(image.container_ids),
                "Size": {"Unpacked": image.stored.size_bytes},
            },
        }
    ]


def render_platform(platform: Platform) -> dict[str, str]:
    """An OCI platform."""
    shown = {"architecture": platform.architecture, "os": platform.os, "variant": platform.variant}
    return {key: value for key, value in shown.items() if value}


def render_history(image: Image, layer_sizes: Sequence[int]) -> list[dict[str, Any]]:
    """``GET /images/{name}/history``: the steps that made it, the latest first."""
    sizes = iter(layer_sizes)
    steps = [_step(item, sizes) for item in _history(image)]
    steps.reverse()
    for place, step in enumerate(steps):
        step["Id"] = image.id if place == 0 else "<missing>"
        step["Tags"] = [name.familiar for name in image.tags] if place == 0 else None
    return steps


def _history(image: Image) -> list[dict[str, Any]]:
    listed = image.config.raw.get("history")
    steps = listed if isinstance(listed, list) and listed else [{}] * len(image.config.diff_ids)
    return [item for item in steps if isinstance(item, dict)]


def _step(item: dict[str, Any], sizes: Iterator[int]) -> dict[str, Any]:
    return {
        "Created": int(_moment(item.get("created"))),
        "CreatedBy": str(item.get("created_by") or ""),
        "Size": 0 if item.get("empty_layer") else next(sizes, 0),
        "Comment": str(item.get("comment") or ""),
    }


def _moment(text: object) -> float:
    try:
        return from_rfc3339(str(text or ""))
    except ValueError:
        return 0.0
