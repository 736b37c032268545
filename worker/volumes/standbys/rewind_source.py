"""The source's part of a rewind: locks the volumes, stages the target's journal, and replays it in place.

1. The lock is durable before the volumes are compared with the present, so they stay as the journal expects them.
2. Renaming ``staged`` to ``journal`` begins the replay. From then on it is finished, with or without an order.
3. Deleting the volume lock ends it. The empty journal stays while the order does, and shows that it was applied.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from common.aio.isolated_task import run_whole
from common.encoding.codec import encode
from common.errors import ConflictError, SwarmdError
from common.protocol.byte_stream import ByteStream
from common.system.files import replace_durably, sync_directory
from worker.kernel.fs.directory_trees import remove_tree
from worker.volumes.local import LocalVolumes
from worker.volumes.peers.messages import SourceStatus, send
from worker.volumes.records import on_disk
from worker.volumes.standby_directory import RECORD, StandbyDirectory, read_generation, rounds_of
from worker.volumes.standby_store import VOLUME_LOCK
from worker.volumes.standbys.session import run_job

IDLE_SECONDS_MAX: Final = 5.0
"""A task may report its end just before it releases its volumes."""
_POLL_SECONDS: Final = 0.1
Compare = Callable[[Mapping[str, str]], Awaitable[list[str]]]
"""Returns the volumes that do not have these digests."""
_log = logging.getLogger(__name__)


class RewindSource:
    """One order. Each method can be repeated, and raises ``SwarmdError``."""

    def __init__(self, key: str, volumes: LocalVolumes) -> None:
        self._key, self._volumes, self._store = key, volumes, volumes.standbys
        self._directory = StandbyDirectory(self._store.rewind_path(key))
        self._volume_lock = self._directory.path / VOLUME_LOCK

    async def is_staged(self) -> bool:
        """Whether the journal is complete, and its replay has not begun."""
        return await on_disk(self._directory.staged.exists)

    async def is_damaged(self) -> bool:
        """Whether a volume has differed from the point after the replay."""
        return await on_disk(self._directory.damaged.exists)

    async def stage(
        self,
        stream: ByteStream,
        created: Mapping[str, float],
        digests: Mapping[str, tuple[str, str]],
        compare: Compare,
    ) -> None:
        """Receives the journal for the volumes with these creation times. The volume lock outlasts a failure."""
        self._store.rewinds.setdefault(self._key, {})
        async with self._store.lock(self._key):
            if await self.is_staged():
                return
            await self._take(created)
            if changed := await compare({name: pair[0] for name, pair in digests.items()}):
                raise ConflictError(
                    f"volume {changed[0]} has changed since its writers were stopped",
                    hint="stop the process that writes to it, then try again",
                )
            await run_whole(on_disk(remove_tree, str(self._directory.incoming)))
            await send(stream, SourceStatus())
            await run_job("receive", self._directory, stream, digests=digests)

    async def _take(self, created: Mapping[str, float]) -> None:
        volumes = self._volumes

        def is_busy(name: str) -> bool:
            is_read = volumes.running(name) or volumes.is_being_backed_up(name)
            return bool(is_read) or volumes.is_being_written(name)

        self._store.rewinds[self._key] = {}
        for _ in range(int(IDLE_SECONDS_MAX / _POLL_SECONDS)):
            await volumes.changed.until(lambda: not any(map(is_busy, created)), _POLL_SECONDS)
        if name := next(filter(is_busy, created), ""):
            raise ConflictError(
                f"volume {name} is in use", hint="stop the containers that use it, then try again"
            )
        self._store.rewinds[self._key] = created
        await run_whole(on_disk(replace_durably, self._volume_lock, encode(created)))

    async def apply(self, compare: Compare | None) -> None:
        """Replays the journal once, and releases the volumes. ``compare`` brings the indexes up to date."""
        async with self._store.lock(self._key):
            await run_whole(on_disk(self._directory.commit_staged))
            journal, is_locked = self._directory.journal, bool(self._store.rewinds.get(self._key))
            is_begun, rounds = await on_disk(journal.exists), await on_disk(rounds_of, journal)
            if not is_begun or (rounds and not is_locked):
                raise ConflictError("the staged changes of the rewind are missing or damaged")
            if is_locked:
                await self._replay()
                if compare:
                    await self._verify(compare)
                await self._release()

    async def _replay(self) -> None:
        def path_of(name: str, created_at: float) -> str | None:
            volume = self._volumes.find(name)
            if volume is None and self._volumes.is_missing(name):
                raise ConflictError(f"volume {name} is missing")
            return self._volumes.path(name) if volume and volume.created_at == created_at else None

        locked = self._store.rewinds[self._key]
        await self._volumes.contents(locked)
        await run_job(
            "apply", self._directory, paths={name: path_of(name, locked[name]) for name in locked}
        )
        _log.info("rewound the volumes %s", ", ".join(locked))

    async def _verify(self, compare: Compare) -> None:
        """A retry would change nothing, so the rewind ends all the same."""
        try:
            rewound = await on_disk(read_generation, self._directory.journal / RECORD)
            digests = rewound.digests if rewound else {}
            changed = await compare({name: digest.hex() for name, digest in digests.items()})
        except SwarmdError as error:
            _log.warning("cannot verify the rewound volumes: %s", error)
            return
        for name in changed:
            _log.error("volume %s differs from its restore point after the rewind", name)
        if changed:
            await run_whole(on_disk(self._directory.damaged.touch))

    async def _release(self) -> None:
        def delete_volume_lock() -> None:
            if self._directory.path.exists():
                self._volume_lock.unlink(missing_ok=True)
                sync_directory(self._directory.path)

        await run_whole(on_disk(delete_volume_lock))
        self._store.rewinds[self._key] = {}
        self._volumes.changed.notify()

    async def remove(self) -> bool:
        """Follows the end of the order. Returns False, and logs why, if it has failed."""
        directory = self._directory
        try:
            async with self._store.lock(self._key):
                if await on_disk(directory.journal.exists) and self._store.rewinds.get(self._key):
                    await self._replay()
                await run_whole(on_disk(directory.discard_staged, None))
                await self._release()
                await run_whole(on_disk(remove_tree, str(directory.path)))
                del self._store.rewinds[self._key]
                self._volumes.changed.notify()
        except SwarmdError as error:
            _log.warning("cannot finish rewind %s: %s", self._key, error)
            return False
        return True
