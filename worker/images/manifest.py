"""Reads the table of contents of an archive of images: Docker's manifest.json, or an OCI layout's index.json."""

import io
import json
import os
import platform
import posixpath
import tarfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import IO, Any, cast

from common.errors import InvalidInputError
from common.images.oci import (
    JSON_VALUES_MAX,
    Platform,
    check_json_size,
    digest_of,
    fits,
    layout_path,
)
from common.images.reference import Reference, is_digest, parse_reference
from worker.images.archive import BadArchiveError, Meter, Window, entries
from worker.images.config import ImageConfig, parse_config
from worker.images.entry import safe_path
from worker.images.limits import Limits
from worker.images.platforms import check_linux, platform_of, provides

_LINKS_MAX = 8
_LIST_VALUES_MAX = 150_000
"""Of manifest.json, which names every layer of every image."""
_NESTED_INDEXES_MAX = 4
_INDEX_TYPES = frozenset(
    {
        "application/vnd.oci.image.index.v1+json",
        "application/vnd.docker.distribution.manifest.list.v2+json",
    }
)
_NAME_ANNOTATIONS = ("io.containerd.image.name", "org.opencontainers.image.ref.name")
ARCHITECTURES = {
    "x86_64": "amd64",
    "aarch64": "arm64",
    "armv7l": "arm",
    "armv6l": "arm",
    "i686": "386",
}
"""What Go calls the machines that Python knows by other names."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Blob:
    """A file of the archive, by offset and size."""

    offset: int
    size: int

    def open(self, archive: IO[bytes]) -> IO[bytes]:
        """The blob as a file of its own."""
        return cast("IO[bytes]", io.BufferedReader(Window(archive, self.offset, self.size)))


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchivedImage:
    """One image of an archive."""

    id: str
    config: ImageConfig
    config_json: bytes
    layers: tuple[Blob, ...]
    """Lowest first, as many as the config has diff ids."""
    names: tuple[Reference, ...]
    manifest: bytes = b""
    """As a registry had it, where the archive has one."""


def architecture() -> str:
    """This host's architecture, by Go's name."""
    machine = platform.machine()
    return ARCHITECTURES.get(machine, machine)


def own_platform() -> Platform:
    """This host's platform."""
    variants = {"armv7l": "v7", "armv6l": "v6"}
    return Platform(
        os="linux", architecture=architecture(), variant=variants.get(platform.machine(), "")
    )


def read_images(
    file: IO[bytes], limits: Limits, platforms: Sequence[Platform] = ()
) -> list[ArchivedImage]:
    """Lists the images of an uncompressed archive, without reading their layers; with ``platforms`` only theirs.

    Raises:
        BadArchiveError: damaged, or neither of the two layouts.
    """
    contents = _Contents(file, limits, platforms)
    if contents.has("manifest.json"):
        found = _from_docker(contents)
        if not any(provides(one.config, platforms) for one in found) and contents.has("index.json"):
            found = _from_oci(contents)  # manifest.json lists only one platform of each image
    elif contents.has("index.json"):
        found = _from_oci(contents)
    else:
        raise BadArchiveError(
            "invalid archive: it has neither manifest.json nor index.json",
            hint="create it with docker save, or use import for a root file system",
        )
    if len(found) > limits.images:
        raise BadArchiveError(f"the archive contains more than {limits.images} images")
    found = [image for image in found if provides(image.config, platforms)]
    if not found:
        wanted = ", ".join(map(str, platforms))
        raise BadArchiveError(
            f"the archive does not provide the specified platform ({wanted})"
            if wanted
            else "invalid archive: it contains no image for this platform"
        )
    for image in found:
        check_linux(platform_of(image.config))
    return found


class _Contents:
    """The files of an archive by name."""

    def __init__(self, file: IO[bytes], limits: Limits, platforms: Sequence[Platform]) -> None:
        self._file, self.limits = file, limits
        self.platforms = platforms or [own_platform()]
        """Those to select from an index."""
        self._json_bytes = self._names = 0
        self._blobs: dict[bytes, Blob] = {}
        self._links: dict[bytes, bytes] = {}
        meter = Meter(file, bytes_max=limits.archive_bytes, hashed=False)
        for member in entries(meter, entries_max=limits.archive_entries):
            self._add(member)
        meter.check_end(marked=True)

    def _add(self, member: tarfile.TarInfo) -> None:
        path = safe_path(member.name)
        if member.issparse():
            raise BadArchiveError(f"invalid archive: {member.name!r} is a sparse file")
        if member.isreg():
            self._blobs[path] = Blob(offset=member.offset_data, size=member.size)
        elif member.issym():
            parent, _, _ = os.fsdecode(path).rpartition("/")
            target = posixpath.normpath(posixpath.join(parent, member.linkname))
            self._links[path] = safe_path(target)
        elif member.islnk():
            self._links[path] = safe_path(member.linkname)
        elif not member.isdir():
            raise BadArchiveError(
                f"invalid archive: {member.name!r} is a device node or of an unknown type"
            )

    def has(self, name: str) -> bool:
        return self._find(name) is not None

    def _find(self, name: str) -> Blob | None:
        path = safe_path(name)
        for _ in range(_LINKS_MAX):
            if path in self._blobs:
                return self._blobs[path]
            if path not in self._links:
                return None
            path = self._links[path]
        return None

    def blob(self, name: object) -> Blob:
        found = self._find(name) if isinstance(name, str) else None
        if found is None:
            raise BadArchiveError(f"invalid archive: {name!r} is missing")
        return found

    def read(self, name: object) -> bytes:
        blob = self.blob(name)
        if blob.size > self.limits.json_bytes:
            raise BadArchiveError(f"{name!r} is larger than {self.limits.json_bytes} bytes")
        self._json_bytes += blob.size
        if self._json_bytes > self.limits.archive_json_bytes:
            raise BadArchiveError(
                f"the archive's manifests and configs exceed {self.limits.archive_json_bytes} bytes"
            )
        data = blob.open(self._file).read(blob.size)
        values_max = _LIST_VALUES_MAX if name == "manifest.json" else JSON_VALUES_MAX
        check_json_size(data, f"invalid archive: {name!r}", values_max)
        return data

    def names(self, texts: Sequence[object]) -> tuple[Reference, ...]:
        self._names += len(texts)
        if self._names > self.limits.names:
            raise BadArchiveError(f"the archive has more than {self.limits.names} tags")
        return tuple(map(_name, texts))

    def json(self, name: object) -> Any:  # noqa: ANN401
        return _json(self.read(name), str(name))

    def digested(self, descriptor: object) -> tuple[bytes, str]:
        """The blob of an OCI descriptor, checked against its digest."""
        digest = descriptor.get("digest") if isinstance(descriptor, dict) else None
        if not isinstance(digest, str) or not is_digest(digest):
            raise BadArchiveError(f"invalid archive: {digest!r} is not a sha256 digest")
        data = self.read(layout_path(digest))
        if digest_of(data) != digest:
            raise BadArchiveError(f"invalid archive: digest mismatch for {digest}")
        return data, digest


def _json(data: bytes, what: str) -> Any:  # noqa: ANN401
    try:
        return json.loads(data)
    except (ValueError, RecursionError) as error:
        raise BadArchiveError(f"invalid archive: {what} is not JSON ({error})") from error


def _image(
    config_json: bytes,
    layers: tuple[Blob, ...],
    names: tuple[Reference, ...],
    limits: Limits,
    manifest: bytes,
) -> ArchivedImage:
    config = parse_config(config_json, layers_max=limits.layers)
    if len(config.diff_ids) != len(layers):
        raise BadArchiveError(
            f"invalid archive: the config lists {len(config.diff_ids)} layers, but the manifest lists {len(layers)}"
        )
    image_id = digest_of(config_json)
    return ArchivedImage(
        id=image_id,
        config=config,
        config_json=config_json,
        layers=layers,
        names=names,
        manifest=manifest,
    )


def _name(text: object) -> Reference:
    try:
        return parse_reference(str(text)).tagged()
    except InvalidInputError as error:
        raise BadArchiveError(
            f"invalid archive: invalid image name {str(text)[:300]!r}: {error.message}"
        ) from error


# --------------------------------------------------------------------------------- docker save


def _from_docker(contents: _Contents) -> list[ArchivedImage]:
    listed = contents.json("manifest.json")
    if not isinstance(listed, list) or not all(isinstance(item, dict) for item in listed):
        raise BadArchiveError("invalid archive: manifest.json is not a list of objects")
    manifests = _manifests_by_config(contents)
    images = listed[: contents.limits.images + 1]
    return [_docker_image(contents, item, manifests) for item in images]


def _manifests_by_config(contents: _Contents) -> Mapping[str, bytes]:
    """Manifests of the archive's OCI layout, if it has a complete one, by config digest."""
    found = {}
    with suppress(BadArchiveError):
        if contents.has("index.json"):
            descriptors = _descriptors(contents.json("index.json"), "manifests")
            for descriptor in descriptors[: contents.limits.images]:
                manifest = _platform_manifest(contents, descriptor)
                config = manifest[0].get("config") if manifest else None
                if manifest and isinstance(config, dict):
                    found[str(config.get("digest"))] = manifest[1]
    return found


def _docker_image(
    contents: _Contents, item: Mapping[str, Any], manifests: Mapping[str, bytes]
) -> ArchivedImage:
    config_json = contents.read(item.get("Config"))
    layers, tags = item.get("Layers") or [], item.get("RepoTags") or []
    if not isinstance(layers, list) or not isinstance(tags, list):
        raise BadArchiveError("invalid archive: manifest.json lists no layers")
    return _image(
        config_json,
        tuple(contents.blob(name) for name in layers[: contents.limits.layers + 1]),
        contents.names(tags),
        contents.limits,
        manifests.get(digest_of(config_json), b""),
    )


# ---------------------------------------------------------------------------------- OCI layout


def _from_oci(contents: _Contents) -> list[ArchivedImage]:
    index = contents.json("index.json")
    images = []
    for descriptor in _descriptors(index, "manifests")[: contents.limits.images + 1]:
        manifest = _platform_manifest(contents, descriptor)
        if manifest is not None:
            images.append(_oci_image(contents, manifest, contents.names(_oci_names(descriptor))))
    return images


def _descriptors(value: object, key: str) -> list[dict[str, Any]]:
    found = value.get(key) if isinstance(value, dict) else None
    if not isinstance(found, list) or not all(isinstance(item, dict) for item in found):
        raise BadArchiveError(f"invalid archive: {key} is not a list of descriptors")
    return found


def _platform_manifest(
    contents: _Contents, descriptor: dict[str, Any]
) -> tuple[dict[str, Any], bytes] | None:
    """The manifest for the wanted platform, through nested indexes; parsed, and as bytes."""
    for _ in range(_NESTED_INDEXES_MAX):
        data, digest = contents.digested(descriptor)
        value = _json(data, digest)
        if not isinstance(value, dict):
            raise BadArchiveError(f"invalid archive: {digest} is not an object")
        if value.get("mediaType", descriptor.get("mediaType")) not in _INDEX_TYPES:
            return value, data
        fitting = [
            item for item in _descriptors(value, "manifests") if _fits(item, contents.platforms)
        ]
        if not fitting:
            return None
        descriptor = fitting[0]
    raise BadArchiveError("invalid archive: image indexes are nested too deeply")


def _fits(descriptor: dict[str, Any], platforms: Sequence[Platform]) -> bool:
    listed = descriptor.get("platform")
    if not isinstance(listed, dict):
        return True
    offered = Platform(
        os=str(listed.get("os")),
        architecture=str(listed.get("architecture")),
        variant=str(listed.get("variant") or ""),
    )
    return any(fits(wanted, offered) is not None for wanted in platforms)


def _oci_image(
    contents: _Contents, found: tuple[dict[str, Any], bytes], names: tuple[Reference, ...]
) -> ArchivedImage:
    manifest, data = found
    config_json, _ = contents.digested(manifest.get("config"))
    layers = _descriptors(manifest, "layers")[: contents.limits.layers + 1]
    blobs = tuple(contents.blob(layout_path(str(layer.get("digest")))) for layer in layers)
    return _image(config_json, blobs, names, contents.limits, data)


def _oci_names(descriptor: dict[str, Any]) -> tuple[object, ...]:
    annotations = descriptor.get("annotations")
    for key in _NAME_ANNOTATIONS if isinstance(annotations, dict) else ():
        text = annotations.get(key) if isinstance(annotations, dict) else None
        if text:
            return (text,)
    return ()
