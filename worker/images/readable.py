"""Blobs that other nodes can read here: those of stored images, and those that are being pulled right now."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final, Self

from common.errors import UnavailableError
from worker.images.blobs import Blobs
from worker.images.spool import in_thread
from worker.images.unpacker.process import DownloadProgress

BEGIN_SECONDS_MAX: Final = 0.5
"""How long a reader waits for a download to begin: others may know of it a moment earlier, or it is begun anew."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadableBlob:
    """An open blob; a context manager that closes it."""

    size: int
    read_at: Callable[[int, int], Awaitable[bytes]]
    """Reads at most so many bytes from an offset."""
    progress: DownloadProgress | None = None
    """None: all of it is there."""
    close: Callable[[], None] = lambda: None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def available(self, offset: int, seconds_max: float) -> int:
        """How many bytes there are; waits for some beyond ``offset``, but not for long.

        Raises:
            UnavailableError: the download was broken off.
        """
        progress = self.progress
        if progress is None:
            return self.size
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds_max):
                await progress.beyond(offset)
        if progress.has_stopped and progress.available <= offset:
            raise UnavailableError("the download of this blob was interrupted")
        return progress.available


@dataclass(slots=True)
class Pull:
    """The blobs of one pull that others can read before its image is stored."""

    _blobs: "ReadableBlobs"
    downloads: dict[str, DownloadProgress] = field(default_factory=dict)
    configs: dict[str, bytes] = field(default_factory=dict)
    """These are in memory, b"" until they are here; all others are files."""
    verified: set[str] = field(default_factory=set)
    """Those that are complete, and have the right digest."""

    def add_download(self, digest: str, progress: DownloadProgress) -> None:
        """A layer is being downloaded; a former attempt at it counts no more."""
        former = self.downloads.get(digest)
        if former is not None:
            former.stop()
        self.downloads[digest] = progress
        self._blobs.has_begun()

    def add_whole(self, digest: str, size: int) -> None:
        """A layer is here already, from a former pull that was broken off."""
        self.add_download(digest, DownloadProgress(size, size))
        self.add_verified(digest)

    def add_verified(self, digest: str) -> None:
        """A layer is complete."""
        self.verified.add(digest)
        self._blobs.on_change()

    def expect_config(self, digest: str, size: int) -> None:
        """The image's config is being fetched."""
        self.configs[digest] = b""
        self.add_download(digest, DownloadProgress(size))

    def add_config(self, digest: str, data: bytes) -> None:
        """The image's config is here."""
        self.configs[digest] = data
        self.downloads[digest].reach(len(data))
        self.add_verified(digest)


class ReadableBlobs:
    """Finds blobs by their digests."""

    def __init__(
        self,
        blobs: Blobs,
        config_path: Callable[[str], Path],
        is_manifest: Callable[[str], bool],
    ) -> None:
        """``config_path`` gives the file of a stored config. What ``is_manifest`` is not read: the managers give it."""
        self._blobs, self._config_path, self._is_manifest = blobs, config_path, is_manifest
        self._pulls: list[Pull] = []
        self._begun = asyncio.Event()
        """Set, and replaced, when a download begins: readers wait for theirs."""
        self.on_change: Callable[[], None] = lambda: None
        """Called when a pull has more or fewer complete blobs."""

    @contextmanager
    def pull(self) -> Iterator[Pull]:
        """What is pulled within this context can be read by others."""
        pull = Pull(self)
        self._pulls.append(pull)
        try:
            yield pull
        finally:
            self._pulls.remove(pull)
            for progress in pull.downloads.values():
                if progress.available < progress.size:
                    progress.stop()
            if pull.verified:
                self.on_change()

    def has_begun(self) -> None:
        """Lets the readers that wait for a download look again."""
        self._begun.set()
        self._begun = asyncio.Event()

    def verified(self) -> frozenset[str]:
        """Complete blobs of pulls that are not over."""
        return frozenset().union(*(pull.verified for pull in self._pulls))

    def has(self, digest: str) -> bool:
        """Whether all of a blob is here."""
        return digest in self.verified() or any(path.exists() for path in self._paths(digest))

    async def open(self, digest: str) -> ReadableBlob | None:
        """A blob, also one whose download is about to begin; None: it is not here."""
        found = self._open(digest)
        with suppress(TimeoutError):
            async with asyncio.timeout(BEGIN_SECONDS_MAX):
                while found is None:
                    await self._begun.wait()
                    found = self._open(digest)
        return found

    def _open(self, digest: str) -> ReadableBlob | None:
        for pull in self._pulls:
            progress = pull.downloads.get(digest)
            if progress is None:
                continue
            if digest in pull.configs:
                return _in_memory(pull.configs, digest, progress)
            found = _on_disk(self._blobs.partial(digest), progress)
            if found is not None:  # else it was wrong, or is in the store since just now
                return found
        for path in self._paths(digest):
            found = _on_disk(path, None)
            if found is not None:
                return found
        return None

    def _paths(self, digest: str) -> Sequence[Path]:
        if self._is_manifest(digest):  # who knows the layers could call them an image of its own
            return ()
        return self._blobs.path(digest), self._config_path(digest)


def _in_memory(
    configs: Mapping[str, bytes], digest: str, progress: DownloadProgress
) -> ReadableBlob:
    async def read_at(offset: int, count: int) -> bytes:
        return configs[digest][offset : offset + count]

    return ReadableBlob(size=progress.size, read_at=read_at, progress=progress)


def _on_disk(path: Path, progress: DownloadProgress | None) -> ReadableBlob | None:
    # Opened in the event loop, which takes no time: a thread would open it for a caller that was cancelled.
    try:
        file: IO[bytes] = path.open("rb", buffering=0)
    except FileNotFoundError:
        return None

    async def read_at(offset: int, count: int) -> bytes:
        if _is_cached(file.fileno(), offset, count):
            return os.pread(file.fileno(), count, offset)
        return await in_thread(os.pread, file.fileno(), count, offset)

    size = progress.size if progress is not None else os.fstat(file.fileno()).st_size
    return ReadableBlob(size=size, read_at=read_at, progress=progress, close=file.close)


def _is_cached(descriptor: int, offset: int, count: int) -> bool:
    """Whether the kernel has these bytes in memory, as far as the first and the last tell: no thread is needed then."""
    if not hasattr(os, "RWF_NOWAIT"):  # Python was built with an old C library
        return False
    try:
        return all(
            os.preadv(descriptor, [bytearray(1)], place, os.RWF_NOWAIT)
            for place in (offset, offset + count - 1)
        )
    except OSError:
        return False
