"""Gives each phase of a backup to the runner while this manager leads. Without backups it loads nothing else."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Never

from common.errors import StaleVersionError
from common.model.backup import Backup, BackupPhase
from manager.store.store import Store
from manager.store.watch import Watch, WatchLaggedError

Work = Callable[[Backup], Awaitable[None]]
"""``Runner.work``."""


async def drive_backups(store: Store, new_work: Callable[[], Work]) -> Never:
    """Runs until cancelled. The work on a phase is cancelled when the backup leaves that phase."""
    work: Work | None = None
    async with store.watch(Backup) as watch:
        while True:
            backup = store.state.backup.active()
            if backup is None or backup.phase is BackupPhase.VOLUMES:
                await _changed(watch)
                continue
            work = work or new_work()
            async with asyncio.TaskGroup() as group:
                task = group.create_task(_attempt(work, backup))
                while (now := store.state.backups.get(backup.id)) and now.phase is backup.phase:
                    await _changed(watch)
                task.cancel()


async def _attempt(work: Work, backup: Backup) -> None:
    while True:
        with suppress(StaleVersionError):
            return await work(backup)


async def _changed(watch: Watch) -> None:
    with suppress(WatchLaggedError):
        await watch.take()
