"""Parses manifests and indexes, of OCI and of Docker's schema 2, and selects a platform."""

import hashlib
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from typing_extensions import override

from common.errors import InvalidInputError, NotFoundError
from common.images.reference import is_digest

OCI_INDEX: Final = "application/vnd.oci.image.index.v1+json"
OCI_MANIFEST: Final = "application/vnd.oci.image.manifest.v1+json"
OCI_CONFIG: Final = "application/vnd.oci.image.config.v1+json"
OCI_LAYER_GZIP: Final = "application/vnd.oci.image.layer.v1.tar+gzip"
DOCKER_LIST: Final = "application/vnd.docker.distribution.manifest.list.v2+json"
DOCKER_MANIFEST: Final = "application/vnd.docker.distribution.manifest.v2+json"
DOCKER_CONFIG: Final = "application/vnd.docker.container.image.v1+json"
DOCKER_LAYER_GZIP: Final = "application/vnd.docker.image.rootfs.diff.tar.gzip"
INDEX_TYPES: Final = frozenset({OCI_INDEX, DOCKER_LIST})
MANIFEST_TYPES: Final = (OCI_MANIFEST, DOCKER_MANIFEST, OCI_INDEX, DOCKER_LIST)
"""What a registry is asked for."""
MANIFEST_BYTES_MAX: Final = 4 * 1024 * 1024
"""Of a manifest or an index: as much as registries must take."""
DESCRIPTORS_MAX: Final = 2_000
"""Of one index."""
JSON_VALUES_MAX: Final = 100_000
"""Of a config. Python's JSON parser holds up all threads, for a time that grows with this."""
MANIFEST_VALUES_MAX: Final = 30_000
"""The same of a manifest or index, which a pull parses several times."""
_SCHEMA_1: Final = "application/vnd.docker.distribution.manifest.v1"


@dataclass(frozen=True, slots=True, kw_only=True)
class Platform:
    """Operating system and architecture, by Go's names."""

    os: str = "linux"
    architecture: str
    variant: str = ""
    os_version: str = ""

    @override
    def __str__(self) -> str:
        return "/".join(filter(None, (self.os, self.architecture, self.variant)))


@dataclass(frozen=True, slots=True, kw_only=True)
class Descriptor:
    """A reference to a blob."""

    media_type: str
    digest: str
    size: int
    urls: tuple[str, ...] = ()
    """Where else it can be had; such places get no credentials."""
    platform: Platform | None = None
    annotations: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageManifest:
    """The manifest of an image for one platform."""

    media_type: str
    config: Descriptor
    layers: tuple[Descriptor, ...]
    """Lowest first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageIndex:
    """The manifests of an image for several platforms."""

    media_type: str
    manifests: tuple[Descriptor, ...]


def parse_manifest(data: bytes, media_type: str = "") -> ImageManifest | ImageIndex:
    """Parses a manifest or an index; ``media_type`` is that of the response, and may be missing or wrong.

    Raises:
        InvalidInputError: it is neither, or of a kind that is refused, in words that say what to do.
    """
    raw = _object(data)
    declared = media_type.partition(";")[0].strip().lower()
    inside = raw.get("mediaType") or ""
    if raw.get("schemaVersion") == 1 or declared.startswith(_SCHEMA_1):
        raise InvalidInputError(
            "unsupported manifest: Docker Image manifest version 2, schema 1",
            hint="push the image again with a current docker or skopeo",
        )
    if declared in MANIFEST_TYPES and inside and inside != declared:
        raise InvalidInputError(
            f"invalid manifest: served as {declared}, but its media type is {inside!r}"
        )
    kind = inside or (declared if declared in MANIFEST_TYPES else "")
    if kind in INDEX_TYPES or (not kind and "manifests" in raw):
        if "config" in raw or "layers" in raw:
            raise InvalidInputError("invalid manifest: an index must not have layers")
        listed = _descriptors(raw, "manifests", DESCRIPTORS_MAX)
        return ImageIndex(media_type=kind or OCI_INDEX, manifests=listed)
    if kind and kind not in MANIFEST_TYPES:
        raise InvalidInputError(f"unsupported manifest media type: {str(kind)[:100]!r}")
    if "manifests" in raw:
        raise InvalidInputError("invalid manifest: an image manifest must not list manifests")
    return ImageManifest(
        media_type=kind or OCI_MANIFEST,
        config=_descriptor(raw.get("config"), "config"),
        layers=_descriptors(raw, "layers", DESCRIPTORS_MAX),
    )


def check_json_size(data: bytes, what: str, values_max: int = JSON_VALUES_MAX) -> None:
    """Bounds the number of values in a JSON document without parsing it.

    Raises:
        InvalidInputError: there are too many.
    """
    if len(data) > values_max and sum(map(data.count, (b",", b"[", b"{"))) > values_max:
        raise InvalidInputError(f"{what} has more than {values_max} commas and brackets")


def digest_of(data: bytes) -> str:
    """The digest of some bytes."""
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def layout_path(digest: str) -> str:
    """The path of a blob in an OCI layout."""
    return f"blobs/{digest.replace(':', '/')}"


def manifest_of(config_json: bytes, layers: Sequence[Descriptor]) -> bytes:
    """Makes a manifest for a local image, in Docker's format, which every registry accepts."""
    config = {
        "mediaType": DOCKER_CONFIG,
        "size": len(config_json),
        "digest": digest_of(config_json),
    }
    listed = [
        {"mediaType": one.media_type, "size": one.size, "digest": one.digest} for one in layers
    ]
    return json.dumps(
        {"schemaVersion": 2, "mediaType": DOCKER_MANIFEST, "config": config, "layers": listed},
        indent=3,
    ).encode()


def _object(data: bytes) -> dict[str, Any]:
    if len(data) > MANIFEST_BYTES_MAX:
        raise InvalidInputError(f"invalid manifest: larger than {MANIFEST_BYTES_MAX} bytes")
    check_json_size(data, "invalid manifest: it", MANIFEST_VALUES_MAX)
    try:
        raw = json.loads(data)
    except (ValueError, RecursionError):
        raise InvalidInputError("invalid manifest: not JSON") from None
    if not isinstance(raw, dict):
        raise InvalidInputError("invalid manifest: not an object")
    return raw


def _descriptors(raw: Mapping[str, Any], key: str, count_max: int) -> tuple[Descriptor, ...]:
    listed = raw.get(key)
    if not isinstance(listed, list):
        raise InvalidInputError(f"invalid manifest: {key} is not a list")
    if len(listed) > count_max:
        raise InvalidInputError(f"invalid manifest: more than {count_max} {key}")
    return tuple(_descriptor(item, f"{key}[{place}]") for place, item in enumerate(listed))


def _descriptor(raw: object, where: str) -> Descriptor:
    if not isinstance(raw, dict):
        raise InvalidInputError(f"invalid manifest: {where} is not a descriptor")
    digest, size = raw.get("digest"), raw.get("size")
    if not isinstance(digest, str) or not is_digest(digest):
        raise InvalidInputError(
            f"invalid manifest: {where} has the digest {str(digest)[:100]!r}, which is not a sha256 digest"
        )
    if type(size) is not int or size < 0:
        raise InvalidInputError(f"invalid manifest: {where} has no size")
    urls, annotations = raw.get("urls") or [], raw.get("annotations") or {}
    return Descriptor(
        media_type=str(raw.get("mediaType") or ""),
        digest=digest,
        size=size,
        urls=tuple(str(url) for url in urls) if isinstance(urls, list) else (),
        platform=_platform(raw.get("platform")),
        annotations={str(key): str(value) for key, value in annotations.items()}
        if isinstance(annotations, dict)
        else {},
    )


def _platform(raw: object) -> Platform | None:
    if not isinstance(raw, dict):
        return None
    return Platform(
        os=str(raw.get("os") or ""),
        architecture=str(raw.get("architecture") or ""),
        variant=str(raw.get("variant") or ""),
        os_version=str(raw.get("os.version") or ""),
    )


# ------------------------------------------------------------------------------------ platforms

_OTHER_NAMES: Final = {"x86_64": "amd64", "x86-64": "amd64", "aarch64": "arm64", "i386": "386"}
_ARM_NAMES: Final = {"armhf": ["arm", "v7"], "armel": ["arm", "v6"]}
_SYSTEMS: Final = re.compile(
    r"aix|android|darwin|dragonfly|freebsd|hurd|illumos|ios|js|linux|macos|nacl|netbsd|openbsd|plan9|solaris|windows|zos"
)
_ARCHITECTURES: Final = re.compile(
    r"386|amd64(p32)?|arm(64)?(be)?|armhf|armel|loong64|mips(64(p32)?)?(le)?|ppc(64(le)?)?|riscv(64)?|s390x?|sparc(64)?|wasm"
)
_PLATFORM_PART: Final = re.compile(r"[a-z0-9][a-z0-9_.-]{0,63}")
_NUMBER: Final = re.compile(r"[0-9]{1,9}")
_PARTS_MAX: Final = 3
_DEFAULT_VARIANTS: Final = {"arm64": "v8", "arm": "v7", "amd64": "v1"}


def parse_platform(text: str, own: Platform) -> Platform:
    """Parses ``linux/arm/v7``, ``linux/arm64`` or ``arm64``; missing parts are this host's.

    Raises:
        InvalidInputError: it is none.
    """
    parts = text.strip().lower().split("/")
    hint = "use a platform such as linux/amd64 or linux/arm/v7"
    if not _PLATFORM_PART.fullmatch(parts[0]):
        raise InvalidInputError(
            f"{text!r}: invalid platform: {parts[0]!r} is an invalid OS component", hint=hint
        )
    if len(parts) > _PARTS_MAX or not all(map(_PLATFORM_PART.fullmatch, parts)):
        raise InvalidInputError(f"{text!r}: invalid platform", hint=hint)
    if len(parts) == 1:
        if _SYSTEMS.fullmatch(parts[0]):
            return Platform(os=parts[0], architecture=own.architecture, variant=own.variant)
        if not _ARCHITECTURES.fullmatch(_OTHER_NAMES.get(parts[0], parts[0])):
            raise InvalidInputError(
                f"{text!r}: invalid platform: unknown operating system or architecture", hint=hint
            )
        parts = [own.os, parts[0]]
    parts[1:] = _ARM_NAMES.get(parts[1], parts[1:])
    architecture = _OTHER_NAMES.get(parts[1], parts[1])
    return Platform(os=parts[0], architecture=architecture, variant="".join(parts[2:]))


def parse_oci_platform(text: str) -> Platform:
    """Parses a platform in JSON: ``{"os": "linux", "architecture": "arm", "variant": "v7"}``.

    Raises:
        InvalidInputError: it is none.
    """
    try:
        found = _platform(json.loads(text))
    except (ValueError, RecursionError):
        found = None
    if found is None:
        raise InvalidInputError("failed to parse platform: not a JSON object")
    if not found.os or not found.architecture:
        raise InvalidInputError("invalid platform: both OS and Architecture must be provided")
    return parse_platform(str(found), found)


def fits(wanted: Platform, offered: Platform) -> int | None:
    """How well an image of one platform runs where another is wanted: the lower the better, None: not at all.

    An arm v7 runs v6 and v5 too; an x86-64 v3 runs v1 and v2.
    """
    if (wanted.os, wanted.architecture) != (
        offered.os,
        _OTHER_NAMES.get(offered.architecture, offered.architecture),
    ):
        return None
    default = _DEFAULT_VARIANTS.get(wanted.architecture, "")
    want, have = wanted.variant or default, offered.variant or default
    if want == have:
        return 0
    if want[:1] == have[:1] == "v" and _NUMBER.fullmatch(want[1:]) and _NUMBER.fullmatch(have[1:]):
        distance = int(want[1:]) - int(have[1:])
        return distance if distance > 0 else None
    return None


def choose(index: ImageIndex, wanted: Platform, name: str) -> Descriptor:
    """Selects the manifest of an index for a platform; skips attestations (``unknown/unknown``).

    Raises:
        NotFoundError: there is none, in Docker's words.
    """
    offered = [(item, item.platform) for item in index.manifests]
    rated = [
        (0 if platform is None else fits(wanted, platform), item) for item, platform in offered
    ]
    fitting: Sequence[tuple[int, Descriptor]] = [
        (rate, item) for rate, item in rated if rate is not None
    ]
    if not fitting:
        raise NotFoundError(
            f"no matching manifest for {wanted} in the manifest list entries: {name}"
        )
    return min(fitting, key=lambda pair: pair[0])[1]
