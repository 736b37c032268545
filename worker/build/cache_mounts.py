"""The directories of ``RUN --mount=type=cache``, which outlive builds."""

import os
from collections.abc import AsyncIterator, Collection, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from common.aio.key_locks import KeyLocks
from common.system.boot_mark import BootMark
from common.system.clock import Clock
from common.system.descriptors import closing_fd
from common.system.lazy_import import LazyPackage
from worker.build.cache import ID_LENGTH, key_of
from worker.build.interfaces import CacheRecord
from worker.build.threads import Check, in_build_thread
from worker.kernel.fs.directory_trees import remove_tree, tree_size

if TYPE_CHECKING:
    import worker.build.copy_files
    import worker.build.selection
    import worker.build.trees
else:
    worker = LazyPackage("worker")

COPIES_MAX: Final = 16
"""Of one cache with ``sharing=private``, for commands that run at the same time."""
_FILES: Final = "files"
_NAME: Final = "name"
_SIZE: Final = "size"
_UNFLUSHED: Final = "unflushed"
"""Exists from a command's start until the next flush. A power failure meanwhile may empty any of the cache's files."""


class CacheMounts:
    """A directory for each cache, by its id."""

    def __init__(self, root: Path, clock: Clock) -> None:
        self._root, self._clock = root / "mounts", clock
        self._locks, self._making = KeyLocks(), KeyLocks()
        self._users: dict[str, int] = {}
        self._unflushed: set[str] = set()

    def open(self) -> None:
        """Makes the directory of all caches, and removes those that are incomplete or that a reboot caught unflushed.

        Raises:
            OSError: the disk failed.
        """
        self._root.mkdir(parents=True, exist_ok=True, mode=0o700)
        boot = BootMark(self._root.parent)
        is_same_boot = boot.is_current()
        for place in list(self._root.iterdir()):
            is_unflushed = (place / _UNFLUSHED).exists()
            if (is_unflushed and not is_same_boot) or not (place / _NAME).exists():
                _remove(place, lambda: None)
            elif is_unflushed:
                self._unflushed.add(place.name)
        if not is_same_boot:
            boot.renew()

    @contextmanager
    def flushing(self) -> Iterator[bool]:
        """Says whether idle caches need a flush. They count as flushed if the context ends without an error."""
        idle = self._unflushed - self._users.keys()
        self._unflushed -= idle
        yield bool(idle)
        for key in idle - self._unflushed:
            (self._root / key / _UNFLUSHED).unlink(missing_ok=True)

    @asynccontextmanager
    async def mounted(
        self, options: Mapping[str, str], target: str, first: Sequence[str], first_key: str
    ) -> AsyncIterator[Path]:
        """The directory of a cache for one command: with ``sharing=locked`` for it alone.

        ``first`` are the layers whose files a new one begins with, and ``first_key`` identifies them. As with BuildKit,
        mounts with different initial files, owners or modes get separate caches.

        Raises:
            SystemFailureError: the disk failed.
        """
        name = options.get("id") or target
        start = [f"{one}={options[one]}" for one in ("uid", "gid", "mode") if options.get(one)]
        key = key_of(name, first_key, options.get("source", ""), *start)[:32]
        sharing = options.get("sharing", "shared")
        if sharing == "locked":
            async with self._locks.one(key), self._used(key, name, options, first) as place:
                yield place
            return
        if sharing == "private":
            free = (
                f"{key}.{copy}" for copy in range(COPIES_MAX) if f"{key}.{copy}" not in self._users
            )
            key = next(free, f"{key}.{COPIES_MAX}")
        async with self._used(key, name, options, first) as place:
            yield place

    @asynccontextmanager
    async def _used(
        self, key: str, name: str, options: Mapping[str, str], first: Sequence[str]
    ) -> AsyncIterator[Path]:
        self._users[key] = self._users.get(key, 0) + 1
        self._unflushed.add(key)
        try:
            place = self._root / key
            async with self._making.one(key):
                await in_build_thread(lambda check: _make(place, name, options, first, check))
            yield place / _FILES
        finally:
            self._users[key] -= 1
            if not self._users[key]:
                del self._users[key]

    async def listed(self, *, measured_within_seconds: float = 0.0) -> Sequence[CacheRecord]:
        """All caches, for the API. The size of one may be as old as is said: measuring looks at every file."""
        since = self._clock.now() - measured_within_seconds
        return await in_build_thread(lambda check: self._listed(since, check))

    def _listed(self, since: float, check: Check) -> Sequence[CacheRecord]:
        found = []
        for place in sorted(self._root.iterdir()):
            check()
            with suppress(FileNotFoundError):  # it is being made, or removed
                status = (place / _NAME).stat()
                found.append(
                    CacheRecord(
                        id=place.name[:ID_LENGTH],
                        type="exec.cachemount",
                        description=f"cached mount {(place / _NAME).read_text(errors='replace')}",
                        size_bytes=_size(place, since),
                        created_at=status.st_ctime,
                        last_used_at=status.st_mtime,
                        use_count=1,
                        in_use=place.name in self._users,
                        is_shared=False,
                    )
                )
        return found

    async def remove(self, ids: Collection[str]) -> None:
        """Removes caches that no command uses.

        Raises:
            SystemFailureError: the disk failed.
        """
        places = await in_build_thread(lambda _: list(self._root.iterdir()))
        for place in places:
            if place.name[:ID_LENGTH] in ids:
                async with self._making.one(place.name):
                    if place.name not in self._users:
                        await in_build_thread(partial(_remove, place))


def _remove(place: Path, _check: Check) -> None:
    (place / _NAME).unlink(missing_ok=True)  # what is left of it is none
    remove_tree(str(place))


def _size(place: Path, since: float) -> int:
    """As it was measured since a moment, or is measured now."""
    known = place / _SIZE
    if known.exists() and known.stat().st_mtime >= since:
        with suppress(ValueError):  # a power failure has damaged it
            return int(known.read_bytes())
    size = max(tree_size(str(place / _FILES)), 0)
    known.write_text(str(size))
    return size


def _make(
    place: Path, name: str, options: Mapping[str, str], first: Sequence[str], check: Check
) -> None:
    files = place / _FILES
    if not (place / _NAME).exists():
        remove_tree(str(place))  # a crash has left a part of it
        files.mkdir(parents=True)
        (place / _UNFLUSHED).touch()
        if first:
            _fill(files, options.get("source", ""), first, check, place)
        uid, gid = int(options.get("uid", "0")), int(options.get("gid", "0"))
        os.chown(files, uid, gid)
        files.chmod(int(options.get("mode") or "755", 8))
        (place / _NAME).write_bytes(name.encode())
    (place / _UNFLUSHED).touch()
    os.utime(place / _NAME)


def _fill(files: Path, source: str, first: Sequence[str], check: Check, place: Path) -> None:
    target = os.open(files, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)

    def work(root: int) -> None:
        rules = worker.build.copy_files.CopyRules(target="/", is_directory=True)
        sources = worker.build.selection.find_sources(root, [source], parents=False)
        worker.build.copy_files.Copier(target, rules, check).copy(root, sources)

    with closing_fd(target):
        worker.build.trees.with_tree(first, work, place=place)
