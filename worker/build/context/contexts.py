"""Prepares the files of a build, from an archive, a URL or a git repository.

```
 the request's body ─────────────┐
 a URL: an archive ──────────────┼─▶ a tar archive ─▶ the unpacker of images (confined, bounded) ─▶ Files
 a git repository ─▶ git archive ┘
 a URL: a text ─▶ the Dockerfile, without other files
```

They lie in the image store's temporary directory, which a start of swarmd empties. Those of the last archives are kept.
"""

import asyncio
import copy
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final, Self

from common.aio.gather import run_alongside
from common.errors import SystemFailureError
from common.system.clock import SystemClock
from worker.build.context.download import Downloaded, download
from worker.build.context.files import DOCKERFILE, TEXT_BYTES_MAX, Files, Prepared, take_named
from worker.build.context.git import git_archive, git_source
from worker.build.context.kept import KeptFiles
from worker.build.context.synced import SyncedFiles
from worker.images.blobs import digest_of_file
from worker.images.compression import MAGIC_BYTES, is_compressed
from worker.images.content_store import Workspace
from worker.images.pull import FREE_BYTES_MIN
from worker.images.spool import in_thread, spool
from worker.images.store import ImageStore
from worker.images.unpacker.process import LayerFile, Unpackers, unpackers_max
from worker.kernel.fs.directory_trees import remove_tree

if TYPE_CHECKING:
    from worker.images.registry.address_filter import AddressFilter

DISK_LOOK_SECONDS: Final = 0.2
_TAR_MAGIC: Final = b"ustar"
_TAR_MAGIC_AT: Final = 257


class Contexts:
    """Prepares the files of builds."""

    def __init__(
        self,
        images: ImageStore,
        kept: KeptFiles | None = None,
        *,
        spared_bytes: int = FREE_BYTES_MIN,
    ) -> None:
        """``spared_bytes`` of the disk stay free."""
        self._images, self._spared_bytes = images, spared_bytes
        self._unpackers = asyncio.Semaphore(unpackers_max())
        self._kept = kept or KeptFiles(SystemClock())
        self._owner = ""
        self._filter: AddressFilter | None = None

    def confined(self, credential_id: str, address_filter: "AddressFilter") -> Self:
        """The same for one credential: it reuses only its own archives, and its downloads are filtered."""
        other = copy.copy(self)
        other._owner, other._filter = credential_id, address_filter  # noqa: SLF001 - of this class
        return other

    def free_bytes(self) -> int:
        """How much room the disk has."""
        return self._images.content.blobs.free_bytes()

    @asynccontextmanager
    async def synced(self) -> AsyncIterator[SyncedFiles]:
        """An empty directory for the files that a BuildKit client sends; removed when the build ends.

        Raises:
            SystemFailureError: the disk failed, or is nearly full.
        """
        async with self._place() as place:
            root = place / "files"
            await in_thread(root.mkdir)
            yield SyncedFiles(root)

    @asynccontextmanager
    async def sent(
        self, chunks: AsyncIterator[bytes], dockerfile: str = DOCKERFILE
    ) -> AsyncIterator[Prepared]:
        """The files of an archive, compressed or not; one that was sent before is not unpacked again.

        Raises:
            InvalidInputError: damaged, dangerous or too large.
            SystemFailureError: the disk failed.
        """
        async with AsyncExitStack() as stack:
            async with self._place() as place:
                path = place / "archive"
                size = await spool(chunks, path, bytes_max=self._images.limits.archive_bytes)
                key = await in_thread(digest_of_file, path), dockerfile, self._owner
                if key not in self._kept:
                    found = await self._unpacked(place, path, size, dockerfile, is_filtered=True)
                    self._kept.add(key, place, found)
                prepared = await stack.enter_async_context(self._kept.used(key))
            yield prepared

    @asynccontextmanager
    async def remote(self, address: str, dockerfile: str = DOCKERFILE) -> AsyncIterator[Prepared]:
        """The files at an address without those that their ignore file excludes, or a Dockerfile alone.

        Raises:
            InvalidInputError: there is nothing, or it is damaged, dangerous or too large.
            UnavailableError: the server does not answer.
            SystemFailureError: the disk failed, or git is not installed.
        """
        async with self._place() as place:
            source = git_source(address)
            if source is not None:
                path = await git_archive(source, place / "repository", self._filter)
                size = (await in_thread(path.stat)).st_size
                yield await self._unpacked(place, path, size, dockerfile)
                return
            found = await download(address, place / "archive", self._filter)
            text = await in_thread(_dockerfile, found)
            if text is None:
                yield await self._unpacked(place, found.path, found.size, dockerfile)
                return
            empty = place / "empty"
            empty.mkdir()
            yield Prepared(files=Files(empty), dockerfile=dockerfile, text=text)

    @asynccontextmanager
    async def _place(self) -> AsyncIterator[Path]:
        """A temporary directory, removed in the end unless it is kept."""
        place = await in_thread(self._images.content.new_directory)
        try:
            async with run_alongside(self._watch_disk()):
                yield place
        finally:
            if not self._kept.has_place(place):
                await asyncio.shield(in_thread(remove_tree, str(place)))

    async def _watch_disk(self) -> None:
        """A small archive can hold much: the node needs room for other things than builds."""
        while self.free_bytes() >= self._spared_bytes:  # noqa: ASYNC110 - the kernel does not tell
            await asyncio.sleep(DISK_LOOK_SECONDS)
        raise SystemFailureError(
            f"no space left on device: the build's files would leave less than {self._spared_bytes >> 20} MiB free",
            hint="free up space with swarmctl system prune",
        )

    async def _unpacked(
        self, place: Path, path: Path, size: int, dockerfile: str, *, is_filtered: bool = False
    ) -> Prepared:
        """The unpacker ends before the build begins."""
        source = LayerFile(path=path, size=size, is_layer=False)
        async with Unpackers(self._images.limits, self._unpackers) as unpackers:
            root = await Workspace(place, unpackers).unpack_files(source)
        await in_thread(path.unlink)
        files = Files(root)
        named = await in_thread(take_named, root, place / "named")
        return Prepared(
            files=files,
            dockerfile=await files.apply_ignore_file(dockerfile, is_filtered=is_filtered),
            size_bytes=Workspace.size_of_files(root),
            named=named,
        )


def _dockerfile(found: Downloaded) -> str | None:
    """The text of what was downloaded; None: it is an archive."""
    with found.path.open("rb") as file:
        head = file.read(_TAR_MAGIC_AT + len(_TAR_MAGIC))
        if is_compressed(head[:MAGIC_BYTES]) or head[_TAR_MAGIC_AT:] == _TAR_MAGIC:
            return None
        if found.size > TEXT_BYTES_MAX or b"\0" in head:
            return None
        return (head + file.read()).decode("utf-8", "replace")
