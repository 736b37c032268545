"""Keeps the files of the last builds, so that a build from the same archive unpacks nothing.

They are part of the build cache: its listing, its limit and its pruning include them.
"""

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Hashable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from common.system.clock import Clock
from worker.build.cache import ID_LENGTH, key_of
from worker.build.interfaces import CacheRecord
from worker.images.spool import in_thread
from worker.kernel.fs.directory_trees import remove_tree

if TYPE_CHECKING:
    from worker.build.context.files import Prepared

DIRECTORIES_MAX: Final = 8
BYTES_MAX: Final = 512 * 1024 * 1024
"""Of all of them; larger ones go when their build ends."""


@dataclass(slots=True, kw_only=True)
class _Kept:
    place: Path
    prepared: "Prepared"
    created_at: float
    last_used_at: float = 0.0
    use_count: int = 0
    users: int = 0

    @property
    def id(self) -> str:
        return key_of(str(self.place))[:ID_LENGTH]


class KeptFiles:
    """Directories by the archives that they came from; the least recently used go first."""

    def __init__(
        self, clock: Clock, after_use: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """``after_use`` enforces the limit of the whole cache, once a build no longer needs its files."""
        self._clock, self._after_use = clock, after_use
        self._kept: OrderedDict[Hashable, _Kept] = OrderedDict()

    def __contains__(self, key: Hashable) -> bool:
        return key in self._kept

    def has_place(self, place: Path) -> bool:
        """Whether a directory is one of them."""
        return any(one.place == place for one in self._kept.values())

    def add(self, key: Hashable, place: Path, prepared: "Prepared") -> None:
        """Keeps a directory, unless another build has brought the same files meanwhile."""
        self._kept.setdefault(
            key, _Kept(place=place, prepared=prepared, created_at=self._clock.now())
        )

    @asynccontextmanager
    async def used(self, key: Hashable) -> AsyncIterator["Prepared"]:
        """The files while a build reads them; afterwards there are no more than may be kept."""
        kept = self._kept[key]
        kept.users += 1
        kept.use_count += 1
        kept.last_used_at = self._clock.now()
        self._kept.move_to_end(key)
        try:
            yield kept.prepared
        finally:
            kept.users -= 1
            await asyncio.shield(self._release())

    async def _release(self) -> None:
        await self.shrink(DIRECTORIES_MAX, BYTES_MAX)
        if self._after_use is not None:
            await self._after_use()

    def listed(self) -> Sequence[CacheRecord]:
        """All directories, for the API."""
        return [
            CacheRecord(
                id=one.id,
                type="source.local",
                description="local source for context",
                size_bytes=one.prepared.size_bytes,
                created_at=one.created_at,
                last_used_at=one.last_used_at,
                use_count=one.use_count,
                in_use=one.users > 0,
                is_shared=False,
            )
            for one in self._kept.values()
        ]

    async def remove(self, ids: Collection[str]) -> None:
        """Removes directories that no build uses."""
        for key, one in list(self._kept.items()):
            if one.id in ids and not one.users and self._kept.pop(key, None) is not None:
                await in_thread(remove_tree, str(one.place))

    async def shrink(self, count: int, size: int) -> None:
        """Removes the oldest that are not in use until no more than so many, and so many bytes, are left."""
        left = sum(one.prepared.size_bytes for one in self._kept.values())
        for key, one in list(self._kept.items()):
            if len(self._kept) <= count and left <= size:
                return
            if not one.users and self._kept.pop(key, None) is not None:
                left -= one.prepared.size_bytes
                await in_thread(remove_tree, str(one.place))
