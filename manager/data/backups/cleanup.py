"""Applies the retention policy: marks records as expired, removes their snapshots, and then deletes the records."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from common.model.backup import Backup, BackupOutcome, Retention
from common.restic.errors import Failure, ResticError
from common.system.clock import Clock
from manager.data.backups.catalog import for_each
from manager.data.backups.interfaces import Storage
from manager.data.backups.records import saved_by_nodes
from manager.data.backups.retention import Garbage, Snapshot, adopted, expiring, series_to_clean
from manager.data.backups.schedule import require_config
from manager.data.restores.queries import is_restoring
from manager.store.changes import Delete, Update
from manager.store.store import Store

CLOCK_SKEW_SECONDS: Final = 60.0
STEP_DOWN_SECONDS: Final = 10.0
"""The time in which a former leader that is still alive stops its restic."""


class Cleanup:
    """The phase RETENTION of one backup."""

    def __init__(
        self, store: Store, storage: Storage, clock: Clock, listed: Mapping[str, Sequence[Snapshot]]
    ) -> None:
        """``listed`` has the snapshots of the series that were just listed; what it lacks is removed next time."""
        self._listed = listed
        self._store, self._state, self._storage, self._clock = store, store.state, storage, clock

    async def run(self, backup: Backup) -> str:
        """Returns what went wrong; the next backup then tries again."""
        state = self._state
        await self._expire(backup)
        if is_restoring(state):
            return ""
        garbage = Garbage(state.backups.values(), state.time, self._clock.now())
        # A failed upload leaves data without a snapshot.
        has_failed = backup.outcome is BackupOutcome.FAILED
        spoiled = {one.series for one in saved_by_nodes(backup) if has_failed or one.error}

        async def clean(series: str) -> str:
            return await self._clean(series, garbage, prunes=has_failed or series in spoiled)

        if error := await clean(""):  # manifests first: none may name a snapshot that is gone
            return error
        names = series_to_clean(state)
        errors = dict(zip(names, await for_each(names, clean), strict=True))
        for old in [one for one in state.backups.values() if one.is_expired]:
            if not any(errors.get(one.series) for one in saved_by_nodes(old)):
                await self._store.propose([Delete(table="backup", id=old.id)])
        return next(filter(None, errors.values()), "")

    async def _expire(self, backup: Backup) -> None:
        """The record of the running backup names each one that expires."""
        state = self._state
        for old in [*state.backups.values()]:
            if (after := adopted(state, old)) != old:
                await self._store.propose([Update(object=after)])
        for old in expiring(state, require_config(state).spec):
            changes, own = [Update(object=replace(old, is_expired=True))], state.backups[backup.id]
            if old.is_restorable:
                changes.append(Update(object=replace(own, removed=(*own.removed, old.id))))
            if not is_restoring(state):
                await self._store.propose(changes)

    async def _clean(self, series: str, garbage: Garbage, *, prunes: bool) -> str:
        repository = self._storage.repository(series)
        try:
            ids = garbage.among(series, self._listed.get(series) or await repository.snapshots())
            if ids or prunes:
                await repository.forget(ids, prune=True)
        except ResticError as error:
            if error.failure is Failure.UNREACHABLE:
                raise
            keeps_all = require_config(self._state).spec.retention == Retention()
            if keeps_all and error.failure is Failure.DENIED:
                return ""  # append-only storage keeps the first passes too
            return "" if series and error.failure is Failure.NO_REPOSITORY else str(error)
        return ""

    async def release_locks(self, backup: Backup) -> None:
        """Removes the exclusive locks of a leader that died in this phase: they would block backups for 30 minutes."""
        earliest = backup.phase_at - CLOCK_SKEW_SECONDS
        latest = self._clock.now() + CLOCK_SKEW_SECONDS
        time, nodes = self._state.time, self._state.nodes.values()
        offsets = {node.description.hostname: time.offset_of(node.id) for node in nodes}

        async def is_left(series: str) -> bool:
            locks = await self._storage.repository(series).locks()
            return bool(locks) and all(
                lock.is_exclusive
                and lock.hostname in offsets
                and earliest <= lock.time - offsets[lock.hostname] <= latest
                for lock in locks
            )

        async def release(series: str) -> None:
            try:
                if await is_left(series):
                    await self._clock.sleep(STEP_DOWN_SECONDS)
                    if await is_left(series):
                        await self._storage.repository(series).unlock(remove_all=True)
            except ResticError as error:
                if error.failure is not Failure.NO_REPOSITORY:
                    raise

        await for_each(["", *series_to_clean(self._state)], release)
