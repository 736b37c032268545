"""Stores blobs by digest (manifests, compressed layers), and downloads that can be resumed.

A blob that an image of the index needs is whole. All others count as downloads that may be resumed, within a
day: they are hashed again before anything relies on them.
"""

import hashlib
import os
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from common.errors import SystemFailureError
from common.images.oci import MANIFEST_BYTES_MAX, digest_of

PARTIAL_SECONDS_MAX: Final = 24 * 3600.0
"""How long a download that was broken off is kept."""
_SHA256: Final = "sha256:"


class Blobs:
    """The directories of blobs and downloads. Its methods block: call them in a thread."""

    def __init__(self, root: Path) -> None:
        self._whole, self._partial = root / "blobs", root / "partial"

    def open(self, needed: Collection[str], now: float) -> None:
        """Creates the directories; blobs that no image uses become resumable downloads."""
        for directory in (self._whole, self._partial):
            directory.mkdir(exist_ok=True)
        for digest in self.all():
            if digest not in needed:
                self.path(digest).replace(self.partial(digest))
        self.forget_downloads(now, keep=())

    def all(self) -> Iterator[str]:
        """Digests of all complete blobs."""
        with suppress(FileNotFoundError):
            yield from [_SHA256 + path.name for path in self._whole.iterdir()]

    def path(self, digest: str) -> Path:
        """The path of a complete blob."""
        return self._whole / digest.removeprefix(_SHA256)

    def partial(self, digest: str) -> Path:
        """The path of a blob's download."""
        return self._partial / digest.removeprefix(_SHA256)

    def size(self, digest: str) -> int | None:
        """Size of a complete blob; None if it is missing."""
        return _size(self.path(digest))

    def downloaded(self, digest: str) -> int | None:
        """Bytes downloaded so far; None if there is no download."""
        return _size(self.partial(digest))

    def read(self, digest: str) -> bytes:
        """A small blob.

        Raises:
            SystemFailureError: it is not what its name says.
        """
        data = self.path(digest).read_bytes()
        if digest_of(data) != digest:
            raise SystemFailureError(f"blob {digest} is corrupt on disk")
        return data

    def read_if_stored(self, digest: str) -> bytes:
        """As ``read``; b"" if there is no such blob, or none that is small."""
        size = self.size(digest)
        return self.read(digest) if size is not None and size <= MANIFEST_BYTES_MAX else b""

    def write(self, data: bytes) -> str:
        """Writes a small blob, also over a damaged one; returns its digest."""
        digest = digest_of(data)
        if self.size(digest) == len(data) and self.path(digest).read_bytes() == data:
            return digest  # it may be flushed, and its replacement would not be
        fresh = self.partial(f"{digest}.new")  # a download may have the name without it
        fresh.write_bytes(data)
        fresh.replace(self.path(digest))
        return digest

    def add(self, digest: str, file: Path) -> None:
        """Adds a file with a verified digest; keeps an existing blob of the same size."""
        stored = self.size(digest)
        if stored is not None and _size(file) in (None, stored):
            file.unlink(missing_ok=True)
        else:
            file.replace(self.path(digest))

    def remove(self, digests: Collection[str]) -> None:
        """Deletes complete blobs."""
        for digest in digests:
            self.path(digest).unlink(missing_ok=True)

    def forget_downloads(
        self, now: float, *, keep: Collection[str], seconds_max: float = PARTIAL_SECONDS_MAX
    ) -> int:
        """Removes downloads that were not resumed for so long; returns the bytes freed."""
        freed = 0
        for path in self._partial.iterdir():
            with suppress(FileNotFoundError):
                found = path.stat()
                if abs(now - found.st_mtime) >= seconds_max and _SHA256 + path.name not in keep:
                    path.unlink()
                    freed += found.st_size
        return freed

    def free_bytes(self) -> int:
        """Free space of the disk, without the part reserved for root."""
        disk = os.statvfs(self._whole)
        return disk.f_bavail * disk.f_frsize

    def bytes_on_disk(self) -> int:
        """Size of all blobs and downloads."""
        total = 0
        for directory in (self._whole, self._partial):
            with os.scandir(directory) as entries:
                for entry in entries:
                    with suppress(FileNotFoundError):
                        total += entry.stat().st_size
        return total


def digest_of_file(path: Path) -> str:
    """The digest of a blob on the disk."""
    with path.open("rb", buffering=0) as file:
        return f"{_SHA256}{hashlib.file_digest(file, hashlib.sha256).hexdigest()}"


def _size(path: Path) -> int | None:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return None
