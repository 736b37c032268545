"""The build cache: which step has given which layer, by a key of all that the step depends on.

Layers and blobs are in the image store, which keeps those that ``digests`` names. A record is a file of its own,
written without being flushed: one that is damaged, or whose layer the image store has discarded, is dropped.
"""

import hashlib
import os
import re
import threading
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from common.encoding.codec import decode, encode
from common.errors import InvalidInputError, SwarmdError
from common.images.oci import DOCKER_LAYER_GZIP, Descriptor
from common.system.clock import Clock
from common.text import numbers
from worker.build.interfaces import BuildOptions, CacheRecord
from worker.images.content_store import ContentStore

DEFAULT_SIZE: Final = "10%"
_PERCENT: Final = re.compile(r"(\d{1,2}|100)%")
ID_LENGTH: Final = 25


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """What a step has given."""

    key: str
    description: str
    created_at: float
    last_used_at: float
    use_count: int = 1
    diff_id: str = ""
    """"" where the step has changed no file."""
    size_bytes: int = 0
    blob: str = ""
    blob_size: int = 0
    parent: str = ""
    """Key of the step before."""

    @property
    def layer(self) -> Descriptor:
        """The layer, as registries know it."""
        return Descriptor(media_type=DOCKER_LAYER_GZIP, digest=self.blob, size=self.blob_size)


def cache_size(text: str, disk_bytes: int) -> int:
    """How many bytes the cache may have: "20GB", or "10%" of the disk.

    Raises:
        InvalidInputError: it is neither.
    """
    if share := _PERCENT.fullmatch(text):
        return disk_bytes * int(share[1]) // 100
    if (size := numbers.size_bytes(text, base=1000, ascii_only=False)) is not None:
        return size
    raise InvalidInputError(
        f"invalid build-cache-size {text!r}",
        hint="use a size such as 20GB, or a share of the disk such as 10%",
    )


def disk_bytes(path: Path) -> int:
    """The size of the disk that a path is on."""
    disk = os.statvfs(path)
    return disk.f_blocks * disk.f_frsize


def key_of(*parts: str | bytes) -> str:
    """A key of everything that a step depends on."""
    digest = hashlib.sha256()
    for part in parts:
        data = part.encode(errors="surrogateescape") if isinstance(part, str) else part
        digest.update(b"%d:" % len(data) + data)
    return digest.hexdigest()


def namespaced(key: str, options: BuildOptions) -> str:
    """The key in the cache namespace of a confined build; other builds use it as it is."""
    confinement = options.confinement
    return key_of("namespace", confinement.cache_namespace, key) if confinement else key


def is_stored(content: ContentStore, record: Record) -> bool:
    """Whether the image store has a record's layer and blob."""
    has_blob = not record.blob or content.blobs.size(record.blob) == record.blob_size
    return not record.diff_id or (has_blob and content.has_layer(record.diff_id))


class BuildCache:
    """The records of all steps. Its methods do not block, but for ``open`` and ``save``."""

    def __init__(self, root: Path, clock: Clock) -> None:
        self._root, self._clock = root / "steps", clock
        self._records: dict[str, Record] = {}
        self._in_use = Counter[Record]()
        self._changed: set[str] = set()
        """Keys whose files are not as their records, or should be gone."""
        self._saving = threading.Lock()

    def open(self) -> None:
        """Reads the records; damaged ones are removed.

        Raises:
            OSError: the disk failed.
        """
        self._root.mkdir(parents=True, exist_ok=True, mode=0o700)
        for leftover in self._root.parent.glob("*.new"):
            leftover.unlink()
        for path in list(self._root.iterdir()):
            try:
                record = decode(Record, path.read_bytes())
            except SwarmdError:
                record = None
            if record and record.key == path.name:
                self._records[record.key] = record
            else:
                path.unlink()

    def retain(self, is_stored: Callable[[Record], bool]) -> None:
        """Forgets the records whose layers are not stored."""
        self.remove({key[:ID_LENGTH] for key, one in self._records.items() if not is_stored(one)})

    def now(self) -> float:
        """The time of a new record."""
        return self._clock.now()

    def digests(self) -> frozenset[str]:
        """The layers and blobs that the image store has to keep: those of records, and of running builds."""
        records = (*self._records.values(), *self._in_use)
        return frozenset(
            digest for record in records for digest in (record.diff_id, record.blob) if digest
        )

    def find(self, key: str) -> Record | None:
        """A step's record."""
        record = self._records.get(key)
        if record is None:
            return None
        used = replace(record, last_used_at=self._clock.now(), use_count=record.use_count + 1)
        self._records[key] = used
        self._changed.add(key)
        return used

    def add(self, record: Record) -> None:
        """Adds what a step has given."""
        self._records[record.key] = record
        self._changed.add(record.key)

    @contextmanager
    def using(self, record: Record) -> Iterator[None]:
        """Keeps a record, and its layer even if another takes the record's place."""
        self._in_use[record] += 1
        try:
            yield
        finally:
            self._in_use[record] -= 1
            if not self._in_use[record]:
                del self._in_use[record]

    def save(self) -> None:
        """Writes what has changed. Blocks: call it in a thread.

        Raises:
            OSError: the disk failed.
        """
        with self._saving:
            while self._changed:
                key = self._changed.pop()
                record = self._records.get(key)
                if record is None:
                    (self._root / key).unlink(missing_ok=True)
                    continue
                fresh = self._root.parent / f"{key}.new"
                fresh.write_bytes(encode(record))
                fresh.replace(self._root / key)

    def remove(self, ids: Collection[str]) -> None:
        """Forgets records by their ids; the image store's next sweep removes their layers."""
        for key in [key for key in list(self._records) if key[:ID_LENGTH] in ids]:
            del self._records[key]
            self._changed.add(key)

    def listed(self, image_layers: Collection[str]) -> Sequence[CacheRecord]:
        """All records, for the API. A layer that several have counts once. May be called in a thread."""
        seen = set[str]()
        in_use = {record.key for record in list(self._in_use)}
        found = []
        for record in list(self._records.values()):
            is_first = record.diff_id not in seen
            found.append(self._shown(record, image_layers, in_use, is_first=is_first))
            seen.add(record.diff_id)
        return found

    def _shown(
        self,
        record: Record,
        image_layers: Collection[str],
        in_use: Collection[str],
        *,
        is_first: bool,
    ) -> CacheRecord:
        return CacheRecord(
            id=record.key[:ID_LENGTH],
            type="regular",
            description=record.description,
            size_bytes=record.size_bytes if is_first else 0,
            created_at=record.created_at,
            last_used_at=record.last_used_at,
            use_count=record.use_count,
            in_use=record.key in in_use,
            is_shared=record.diff_id in image_layers,
            parents=(record.parent[:ID_LENGTH],) if record.parent in self._records else (),
        )
