"""Makes the layer of a build step out of its upper directory: the archive's digest, and the compressed blob."""

import hashlib
import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from common.images.oci import DOCKER_LAYER_GZIP, Descriptor
from worker.build.copy_files import remove_entry
from worker.build.mount_points import LowerLayers
from worker.containerfs.layer import LayerRules, pack_layer
from worker.images.compression import gzip_compressor

BATCH_BYTES: Final = 512 * 1024
"""Digests and compression take so much at a time, without Python's lock."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LayerArchive:
    """The archive of a layer."""

    diff_id: str
    """Digest of the uncompressed archive."""
    size_bytes: int
    """Of its regular files."""
    blob: Descriptor
    left_out: tuple[str, ...] = ()
    """A sentence for each file that no image can hold."""


def make_archive(
    upper: Path,
    blob: Path,
    lower: LowerLayers,
    *,
    epoch: int | None = None,
    check: Callable[[], None] = lambda: None,
) -> LayerArchive:
    """Packs an upper directory; removes from it what no image can hold. ``blob`` is a new file.

    Args:
        upper: the directory, which nobody changes meanwhile.
        blob: the compressed archive.
        lower: the layers below it.
        epoch: no file is younger afterwards (``SOURCE_DATE_EPOCH``), neither in the archive nor in the directory.
        check: called for each directory and batch; what it raises ends the work.

    Raises:
        InvalidInputError: the layer exceeds the limits of an image.
        SystemFailureError: the kernel keeps a renamed directory in a way of its own.
        OSError: the disk failed.
    """
    left_out = []

    def leave_out(directory: int, name: bytes, reason: str) -> None:
        remove_entry(directory, name)
        if reason:
            left_out.append(reason)

    rules = LayerRules(
        exists_below=lambda path: lower.find(path) is not None,
        leave_out=leave_out,
        epoch=epoch,
        check=check,
    )
    root = os.open(upper, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        with blob.open("xb", buffering=0) as file:
            out = _Output(file, check)
            size = pack_layer(root, out.write, rules)
            diff_id, packed = out.finish()
    finally:
        os.close(root)
    return LayerArchive(diff_id=diff_id, size_bytes=size, blob=packed, left_out=tuple(left_out))


class _Output:
    """Digests and compresses what is written."""

    def __init__(self, file: IO[bytes], check: Callable[[], None]) -> None:
        self._file, self._check = file, check
        self._plain, self._packed = hashlib.sha256(), hashlib.sha256()
        self._compressor = gzip_compressor()
        self._pieces: list[bytes] = []
        self._waiting = self._size = 0

    def write(self, data: bytes) -> None:
        self._pieces.append(data)
        self._waiting += len(data)
        if self._waiting >= BATCH_BYTES:
            self._flush()

    def _flush(self) -> None:
        self._check()
        batch = b"".join(self._pieces)
        self._pieces, self._waiting = [], 0
        self._plain.update(batch)
        self._store(self._compressor.compress(batch))

    def _store(self, data: bytes) -> None:
        self._packed.update(data)
        self._size += len(data)
        left = memoryview(data)
        while left:
            left = left[self._file.write(left) :]

    def finish(self) -> tuple[str, Descriptor]:
        self._flush()
        self._store(self._compressor.flush())
        digest = f"sha256:{self._packed.hexdigest()}"
        blob = Descriptor(media_type=DOCKER_LAYER_GZIP, digest=digest, size=self._size)
        return f"sha256:{self._plain.hexdigest()}", blob
