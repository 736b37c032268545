"""Images on disk: layers and configs by digest, and one index of all images.

The index is the truth. Layers and configs come before it and go after it, so that a crash at any point leaves either
the old state or the new one, and some garbage that the next start removes.
"""

import hashlib
import itertools
import logging
import stat
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from common.encoding.codec import decode, encode
from common.errors import SwarmdError, SystemFailureError
from common.images.oci import ImageManifest, digest_of, parse_manifest
from common.images.reference import parse_reference
from common.system.files import replace_durably
from worker.images.archive import BadArchiveError
from worker.images.blobs import Blobs, digest_of_file
from worker.images.config import ImageConfig
from worker.images.inheritance import write_inherited
from worker.images.pending_tags import PendingTag
from worker.images.spool import in_thread
from worker.images.unpack import LIST_BYTES_MAX, mark_opaque
from worker.images.unpacker.process import LayerFile, UnpackedLayer, Unpackers
from worker.kernel.fs.directory_trees import remove_tree
from worker.kernel.fs.paths import sync_filesystem


@dataclass(frozen=True, slots=True, kw_only=True)
class Garbage:
    """Content that no image uses."""

    layers: frozenset[str]
    configs: frozenset[str]
    blobs: frozenset[str]


def garbage(
    *,
    layers_present: Collection[str],
    configs_present: Collection[str],
    images: Iterable[tuple[str, Collection[str]]],
    blobs_present: Iterable[str] = (),
    blobs_needed: Collection[str] = (),
    arriving: Collection[str] = (),
) -> Garbage:
    """Finds content that no image uses.

    ``arriving`` are layers and blobs of images that are being brought and are not recorded yet.
    """
    needed_layers, needed_configs = set(arriving), set()
    for image_id, layers in images:
        needed_configs.add(image_id)
        needed_layers.update(layers)
    return Garbage(
        layers=frozenset(layers_present) - needed_layers,
        configs=frozenset(configs_present) - needed_configs,
        blobs=frozenset(blobs_present).difference(blobs_needed, arriving),
    )


log = logging.getLogger("swarmd.images")

_SHA256 = "sha256:"
_FILES = "fs"
_SIZE = "size"
_IMPLICIT = "implicit"
"""A layer's implicit directories, separated by NUL. Layers that release 0.1.0 unpacked lack this file."""
_INHERITED = "inherited"
"""Holds one directory for each chain of layers that ends with this one: see ``worker.images.inheritance``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredImage:
    """An image in the index."""

    id: str
    layers: tuple[str, ...]
    """Diff ids, lowest first."""
    size_bytes: int
    added_at: float
    tagged_at: float = 0.0
    manifest: str = ""
    """Digest of its manifest; "" where a release without registries has stored it."""
    parent: str = ""
    """The image of the container that it was committed from."""
    is_local: bool = False
    """It came from another node of the swarm, and no registry has it."""
    is_removed: bool = False
    """It was removed by force, and is kept only for its stopped containers."""
    unpushed_tags: tuple[str, ...] = ()
    """Keys of the names that ``image tag`` has set and no push has sent. They may have moved to other images since."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Index:
    """All images and their names."""

    images: Mapping[str, StoredImage] = field(default_factory=dict)
    names: Mapping[str, str] = field(default_factory=dict)
    """Full reference ("docker.io/library/web:1") to image id."""
    pending_tags: Mapping[str, PendingTag] = field(default_factory=dict)

    def only(self, image_ids: Collection[str]) -> "Index":
        """The index with these images alone."""
        return Index(
            images={key: image for key, image in self.images.items() if key in image_ids},
            names={name: key for name, key in self.names.items() if key in image_ids},
            pending_tags=self.pending_tags,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class NewImage:
    """An image to be added to the index."""

    config: ImageConfig
    config_json: bytes
    manifest: bytes = b""
    """As a registry has it."""
    parent: str = ""
    """As of ``StoredImage``."""
    is_local: bool | None = None
    """As of ``StoredImage``; None: it was made or loaded here, which changes nothing for one that is here."""


class Workspace:
    """A directory where layers are prepared; nothing in it counts yet. Unpackers see one directory in it alone."""

    def __init__(self, path: Path, unpackers: Unpackers) -> None:
        self.path, self._unpackers = path, unpackers
        self._seen = path / "unpackers"
        """What is in it may be anything by any name: it is looked at only once it is out of it."""
        self.layers: dict[str, Path] = {}
        """Diff id to the place of a layer that was unpacked here."""
        self.blobs: dict[str, Path] = {}
        """Digest to the place of a blob that was made here."""
        self._places = itertools.count()

    async def unpack(
        self,
        source: LayerFile,
        *,
        expected: str = "",
        makes_blob: bool = False,
        progress: Callable[[int], None] = lambda _: None,
    ) -> UnpackedLayer:
        """Extracts a layer; ``expected`` is its diff id, or "" if it is unknown.

        Raises:
            InvalidInputError: damaged, dangerous, too large, or not the layer that was expected.
            SystemFailureError: the disk failed.
        """
        name = f"layer{next(self._places)}"
        await in_thread(partial(self._seen.mkdir, exist_ok=True))
        async with self._unpackers.one(self._seen) as unpacker:
            found = await unpacker.unpack(
                source,
                name,
                blob=f"{name}.blob" if makes_blob else "",
                marked_end=not expected and source.is_layer,
                progress=progress,
            )
        if expected and found.diff_id != expected:
            raise BadArchiveError(
                f"invalid archive: layer digest mismatch: got {found.diff_id}, the image config expects {expected}"
            )
        self.layers[found.diff_id] = await in_thread(self._take_layer, name, found)
        if found.blob:
            self.blobs[found.blob] = await in_thread(self._take_blob, f"{name}.blob", found.blob)
        return found

    async def unpack_files(self, source: LayerFile) -> Path:
        """Extracts an archive that is no layer; gives the directory of its files.

        Raises:
            As ``unpack``.
        """
        found = await self.unpack(source)
        return self.layers.pop(found.diff_id) / _FILES

    @staticmethod
    def size_of_files(directory: Path) -> int:
        """The bytes of the files in a directory that ``unpack_files`` gave."""
        return int((directory.parent / _SIZE).read_text())

    def _take_layer(self, name: str, found: UnpackedLayer) -> Path:
        place = self.path / name
        place.mkdir()
        (self._seen / name).rename(place / _FILES)
        if not stat.S_ISDIR((place / _FILES).lstat().st_mode):
            raise SystemFailureError("the unpacker did not return a directory")
        for kind in ("opaque", _IMPLICIT):
            listed = (self._seen / f"{name}.{kind}").rename(place / kind).lstat()
            if not stat.S_ISREG(listed.st_mode) or listed.st_size > LIST_BYTES_MAX:
                raise SystemFailureError("the unpacker returned an invalid list of directories")
        mark_opaque(str(place / _FILES), _paths_in(place / "opaque"))
        (place / "opaque").unlink()
        (place / _SIZE).write_text(str(found.size_bytes))
        return place

    def _take_blob(self, name: str, digest: str) -> Path:
        place = self.path / name
        (self._seen / name).rename(place)
        if not stat.S_ISREG(place.lstat().st_mode) or digest_of_file(place) != digest:
            raise SystemFailureError("the unpacker did not return the blob that it reported")
        return place


class ContentStore:
    """The directory of all images. Its methods block: call them in a thread."""

    def __init__(self, root: str, *, flush: Callable[[str], None] = sync_filesystem) -> None:
        self._root, self._flush = Path(root), flush
        self._layers, self._configs = self._root / "layers", self._root / "configs"
        self._tmp, self._index = self._root / "tmp", self._root / "index"
        self.blobs = Blobs(self._root)
        self._manifests: dict[str, ImageManifest] = {}
        self._inherited: dict[str, tuple[Path, bool]] = {}
        """By chain id: the layer of inherited directories, and whether it has any."""

    def open(self, now: float, kept: frozenset[str] = frozenset()) -> Index:
        """Creates missing directories, removes leftovers of a crash, and reads the index.

        ``kept`` are layers and blobs that are needed besides those of images.

        Raises:
            SystemFailureError: the index cannot be read.
        """
        for directory in (self._layers, self._configs, self._tmp, self.empty_layer):
            directory.mkdir(parents=True, exist_ok=True)
        for leftover in self._tmp.iterdir():
            remove_tree(str(leftover))
        index = self._read_index()
        whole = {key for key, image in index.images.items() if self._is_whole(image)}
        for lost in index.images.keys() - whole:
            log.error("dropping an image with a missing layer or config", extra={"image": lost})
        index = index.only(whole)
        self.blobs.open(self.needed_blobs(index) | kept, now)
        self._inherited = {
            path.name: (path, any(path.iterdir()))
            for path in self._layers.glob(f"*/{_INHERITED}/*")
        }
        self.sweep(index, kept)
        return index

    def manifest(self, image: StoredImage) -> ImageManifest | None:
        """An image's manifest, if it and all its blobs are stored."""
        found = self._parsed(image.manifest)
        if found is None or any(self.blobs.size(one.digest) != one.size for one in found.layers):
            return None
        return found

    def _parsed(self, digest: str) -> ImageManifest | None:
        if digest and digest not in self._manifests:
            try:
                found = parse_manifest(self.blobs.read(digest))
            except (FileNotFoundError, SwarmdError) as error:
                log.warning("cannot use a manifest: %s", error, extra={"manifest": digest})
                return None
            if isinstance(found, ImageManifest):
                self._manifests[digest] = found
        return self._manifests.get(digest)

    def needed_blobs(self, index: Index) -> frozenset[str]:
        """Digests of all blobs in use: manifests, their layers, and indexes that names refer to."""
        needed = {digest for name in index.names if (digest := parse_reference(name).digest)}
        for image in index.images.values():
            found = self._parsed(image.manifest)
            if found is not None:
                needed |= {image.manifest, *(layer.digest for layer in found.layers)}
        self._manifests = {key: one for key, one in self._manifests.items() if key in needed}
        return frozenset(needed)

    @property
    def empty_layer(self) -> Path:
        """An empty directory, for images without layers."""
        return self._root / "empty"

    def _read_index(self) -> Index:
        try:
            return decode(Index, self._index.read_bytes())
        except FileNotFoundError:
            return Index()
        except SwarmdError as error:
            raise SystemFailureError(
                f"the image index {self._index} is corrupt: {error}",
                hint="move the file elsewhere to start without images",
            ) from error

    def _is_whole(self, image: StoredImage) -> bool:
        try:
            config = self.config_json(image.id)
        except FileNotFoundError:
            return False
        return digest_of(config) == image.id and all(map(self.has_layer, image.layers))

    def new_directory(self) -> Path:
        """A temporary directory; ``open`` removes it after a crash."""
        return Path(tempfile.mkdtemp(dir=self._tmp))

    def has_layer(self, diff_id: str) -> bool:
        """Whether a layer is stored."""
        return (self._layers / _hex(diff_id)).is_dir()

    def has_current_layer(self, diff_id: str) -> bool:
        """Whether a layer is stored with its list of implicit directories; if not, a new image unpacks it again."""
        return (self._layers / _hex(diff_id) / _IMPLICIT).exists()

    def lower_directories(self, diff_ids: Sequence[str]) -> tuple[str, ...]:
        """The directories that overlayfs needs for a chain of layers, topmost first. It does not block."""
        paths = [self.layer_path(diff_id) for diff_id in diff_ids]
        chains = [*enumerate(_chain_ids(diff_ids), 1)] if self._inherited else []
        for count, chain_id in reversed(chains):
            if known := self._inherited.get(chain_id):
                paths[count:count] = [str(known[0])] if known[1] else []
                break
        distinct = dict.fromkeys(reversed(paths))  # a layer that comes twice counts at the top
        return tuple(distinct) or (str(self.empty_layer),)

    def _inherit(self, diff_ids: Sequence[str], workspace: Workspace) -> None:
        """Creates the layer of inherited directories, above the last layer that has implicit ones."""
        lists = [self._layers / _hex(diff_id) / _IMPLICIT for diff_id in diff_ids]
        while lists and not (lists[-1].exists() and lists[-1].stat().st_size):
            lists.pop()
        if len(lists) <= 1 or not all(path.exists() for path in lists[1:]):
            return
        chain = diff_ids[: len(lists)]
        *_, chain_id = _chain_ids(chain)
        if chain_id not in self._inherited:
            made, place = workspace.path / _INHERITED, lists[-1].with_name(_INHERITED) / chain_id
            made.mkdir()
            made.chmod(0o755)
            layers = [self.layer_path(diff_id) for diff_id in chain]
            write_inherited(layers, lambda index: _paths_in(lists[index]), made)
            place.parent.mkdir(exist_ok=True)
            made.rename(place)
            self._inherited[chain_id] = place, any(place.iterdir())

    def layer_path(self, diff_id: str) -> str:
        """The directory of a layer's files."""
        return str(self._layers / _hex(diff_id) / _FILES)

    def layer_size(self, diff_id: str) -> int:
        """Size of a layer's regular files."""
        return int((self._layers / _hex(diff_id) / _SIZE).read_text())

    def layer_sizes(self, diff_ids: Iterable[str]) -> dict[str, int]:
        """The same for several layers; 0 for one that has been removed meanwhile."""
        sizes = dict.fromkeys(diff_ids, 0)
        for diff_id in sizes:
            with suppress(FileNotFoundError):
                sizes[diff_id] = self.layer_size(diff_id)
        return sizes

    def config_json(self, image_id: str) -> bytes:
        """An image's config, byte for byte."""
        return self.config_path(image_id).read_bytes()

    def config_path(self, image_id: str) -> Path:
        """The file of an image's config."""
        return self._configs / _hex(image_id)

    def adopt_layer(self, diff_id: str, place: Path) -> None:
        """Moves an extracted layer into the store; it is garbage until an image of the index uses it."""
        place.chmod(0o755)
        try:
            place.rename(self._layers / _hex(diff_id))
        except OSError:
            if not self.has_layer(diff_id):  # else another archive brought it, perhaps just now
                raise
            if not self.has_current_layer(diff_id):
                (place / _IMPLICIT).rename(self._layers / _hex(diff_id) / _IMPLICIT)

    def adopt_files(self, diff_id: str, files: Path, size_bytes: int) -> None:
        """Moves a directory of files into the store as a layer; removes it if the layer is there already."""
        place = files.with_name(f"{files.name}.layer")
        place.mkdir()
        files.rename(place / _FILES)
        (place / _SIZE).write_text(str(size_bytes))
        (place / _IMPLICIT).touch()
        self.adopt_layer(diff_id, place)
        remove_tree(str(place))  # it is still there if another had brought the layer

    def publish(self, workspace: Workspace, images: Mapping[str, NewImage]) -> None:
        """Moves the layers and configs of new images into the store, and flushes them."""
        for diff_id, place in workspace.layers.items():
            self.adopt_layer(diff_id, place)
        for digest, place in workspace.blobs.items():
            self.blobs.add(digest, place)
        for image_id, image in images.items():
            assert image_id == digest_of(image.config_json)  # noqa: S101 - our own mistake
            self._inherit(image.config.diff_ids, workspace)
            if image.manifest:
                self.blobs.write(image.manifest)
            if not self.config_path(image_id).exists():
                fresh = workspace.path / "config"
                fresh.write_bytes(image.config_json)
                fresh.rename(self.config_path(image_id))
        self._flush(str(workspace.path))

    def write_index(self, index: Index) -> None:
        """Replaces the index durably."""
        replace_durably(self._index, encode(index))

    def sweep(self, index: Index, arriving: frozenset[str] = frozenset()) -> int:
        """Deletes content that no image uses, except what is ``arriving``; returns the bytes freed."""
        found = garbage(
            layers_present=[_SHA256 + path.name for path in self._layers.iterdir()],
            configs_present=[_SHA256 + path.name for path in self._configs.iterdir()],
            images=[(image.id, image.layers) for image in index.images.values()],
            blobs_present=self.blobs.all(),
            blobs_needed=self.needed_blobs(index),
            arriving=arriving,
        )
        freed = sum(self.blobs.size(digest) or 0 for digest in found.blobs)
        for image_id in found.configs:
            self.config_path(image_id).unlink(missing_ok=True)
        self._sweep_inherited(index, arriving)
        for diff_id in found.layers:
            with suppress(FileNotFoundError):  # a crash left a part of it
                freed += self.layer_size(diff_id)
            trash = self.new_directory()
            (self._layers / _hex(diff_id)).rename(trash / "layer")
            remove_tree(str(trash))
        self.blobs.remove(found.blobs)
        return freed

    def _sweep_inherited(self, index: Index, arriving: frozenset[str]) -> None:
        unused = dict(self._inherited)
        for image in index.images.values() if unused else ():
            for chain_id in _chain_ids(image.layers):
                unused.pop(chain_id, None)
        for chain_id, (path, _) in unused.items():
            if _SHA256 + path.parents[1].name not in arriving:  # else a build may have it mounted
                del self._inherited[chain_id]
                trash = self.new_directory()
                path.rename(trash / _INHERITED)
                remove_tree(str(trash))


def _chain_ids(diff_ids: Iterable[str]) -> Iterator[str]:
    """For each layer, an id of it together with all layers below it."""
    chain = hashlib.sha256()
    for diff_id in diff_ids:
        chain.update(diff_id.encode())
        yield chain.hexdigest()


def _paths_in(file: Path) -> Iterator[bytes]:
    """The paths in a list that an unpacker wrote."""
    data, start = file.read_bytes(), 0
    while start < len(data):
        end = data.find(b"\0", start)
        end = len(data) if end < 0 else end
        yield data[start:end]
        start = end + 1


def _hex(digest: str) -> str:
    return digest.removeprefix(_SHA256)
