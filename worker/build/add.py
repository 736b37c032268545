"""What ADD takes besides files of the context: URLs, git repositories, and archives, whose files it copies."""

import asyncio
import email.utils
import os
import posixpath
import re
import stat
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote, urlsplit

from common.errors import InvalidInputError
from common.system.descriptors import closing_fd
from worker.build.context.download import download, without_password
from worker.build.context.git import git_archive, git_source
from worker.build.selection import Source, find_sources
from worker.build.threads import Check, in_build_thread
from worker.build.trees import with_tree
from worker.images.archive import BadArchiveError
from worker.images.blobs import digest_of_file
from worker.images.compression import DECOMPRESSION_ERRORS, plain
from worker.images.content_store import Workspace
from worker.images.store import ImageStore
from worker.images.unpacker.process import LayerFile, Unpackers, unpackers_max
from worker.kernel.fs.paths import open_in_root

if TYPE_CHECKING:
    from worker.images.registry.address_filter import AddressFilter

_URL: Final = re.compile(r"https?://.+", re.DOTALL)
_CHECKSUM: Final = re.compile(r"sha256:[0-9a-f]{64}")
_DAMAGED: Final[tuple[type[Exception], ...]] = (*DECOMPRESSION_ERRORS, BadArchiveError)
_TAR_HEADER_BYTES: Final = 512
_TAR_MAGIC: Final = slice(257, 262)


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """Files from one place."""

    lower: tuple[str, ...] = ()
    """The layers that have them, topmost first; or one directory."""
    paths: tuple[str, ...]
    keeps_owners: bool = False
    diff_ids: tuple[str, ...] = ()
    """Of the layers of a stage or an image."""
    checksum: str = ""
    """Of the file at the address ``paths``, which is not downloaded yet: the cache may have the step."""
    is_archive: bool = False
    """The files are those of an archive."""


def is_remote(path: str) -> bool:
    """Whether ADD fetches it."""
    return _URL.fullmatch(path) is not None or git_source(path) is not None


def check_checksum(text: str, paths: Sequence[str]) -> None:
    """Refuses what cannot be a checksum, or has no file that it could be of.

    Raises:
        InvalidInputError: it is so.
    """
    if not _CHECKSUM.fullmatch(text):
        raise InvalidInputError(f"invalid checksum {text!r}", hint="sha256: and 64 digits")
    if len(paths) != 1 or not _URL.fullmatch(paths[0]) or git_source(paths[0]):
        raise InvalidInputError("checksum can't be specified for files that are not downloaded")


class Additions:
    """Fetches and unpacks. What it makes is below directories of the caller."""

    def __init__(self, images: ImageStore) -> None:
        self._images = images
        self._unpackers = asyncio.Semaphore(unpackers_max())

    async def fetched(
        self,
        address: str,
        place: Path,
        address_filter: "AddressFilter | None",
        *,
        checksum: str = "",
    ) -> Part:
        """A file by its URL, with the name that it has there; or the files of a git repository.

        Raises:
            InvalidInputError: there is nothing, or it is something else than the checksum says.
            UnavailableError: the server does not answer.
        """
        source = git_source(address)
        if source is not None:
            archive = await git_archive(source, place / "repository", address_filter)
            return Part(lower=(str(await self._unpacked(archive, place)),), paths=("",))
        name = posixpath.basename(unquote(urlsplit(address).path)) or "download"
        if name in (".", "..") or "\0" in name or "/" in name:
            raise InvalidInputError(
                f"cannot determine filename for source {without_password(address)}"
            )
        directory = place / "files"
        await in_build_thread(lambda _: directory.mkdir())
        found = await download(address, directory / name, address_filter)
        if checksum:
            digest = await in_build_thread(lambda _: digest_of_file(found.path))
            if digest != checksum:
                raise InvalidInputError(f"digest mismatch: got {digest}, expected {checksum}")

        def finish(_check: Check) -> None:
            found.path.chmod(0o600)
            moment = email.utils.parsedate_tz(found.last_modified)
            seconds = email.utils.mktime_tz(moment) if moment else 0
            os.utime(found.path, (max(seconds, 0), max(seconds, 0)))

        await in_build_thread(finish)
        return Part(lower=(str(directory),), paths=(_escaped(name),))

    async def unpacked(self, part: Part, place: Path, *, must: bool = False) -> list[Part]:
        """The same files, but archives among those that are named are replaced by what is in them.

        ``must`` is for files that are archives by the user's word.

        Raises:
            InvalidInputError: an archive is damaged, dangerous or too large.
        """

        def look(root: int) -> list[Source | Part]:
            """The archives, and a part for each run of other files between them."""
            found: list[Source | Part] = []
            for is_archive, run in groupby(
                find_sources(root, part.paths, parents=False),
                lambda one: not one.is_directory and (must or _is_archive(root, one)),
            ):
                if is_archive:
                    found += run
                else:
                    names = tuple(_escaped(os.fsdecode(one.path)) for one in run)
                    found.append(replace(part, paths=names))
            return found

        sources = await in_build_thread(lambda _: with_tree(part.lower, look, place=place))
        if not any(isinstance(source, Source) for source in sources):
            return [part]
        parts = []
        for number, source in enumerate(sources):
            if isinstance(source, Part):
                parts.append(source)
                continue
            root = os.open(part.lower[0], os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
            with closing_fd(root):
                held = open_in_root(root, source.path, os.O_RDONLY | os.O_CLOEXEC)
            target = place / f"archive{number}"
            await in_build_thread(lambda _, made=target: made.mkdir())  # type: ignore[misc]
            with closing_fd(held):
                files = await self._unpacked(Path(f"/proc/self/fd/{held}"), target)
            parts.append(Part(lower=(str(files),), paths=("",), keeps_owners=True, is_archive=True))
        return parts

    async def _unpacked(self, archive: Path, place: Path) -> Path:
        size = (await in_build_thread(lambda _: archive.stat())).st_size
        source = LayerFile(path=archive, size=size, is_layer=False)
        async with Unpackers(self._images.limits, self._unpackers) as unpackers:
            return await Workspace(place, unpackers).unpack_files(source)


def _is_archive(root: int, source: Source) -> bool:
    """Whether a file is a tar archive, compressed or not."""
    held = open_in_root(root, source.path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    with os.fdopen(held, "rb") as file:
        if not stat.S_ISREG(os.fstat(held).st_mode):
            return False
        try:
            return plain(file).read(_TAR_HEADER_BYTES)[_TAR_MAGIC] == b"ustar"
        except _DAMAGED:
            return False


def _escaped(name: str) -> str:
    """A name that no wildcard is in."""
    return re.sub(r"([*?\[\\])", r"\\\1", name)
