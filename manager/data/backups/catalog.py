"""Compares the records in the store with the manifests in the repository, which are authoritative."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final, TypeVar

from common.aio.gather import gather_all
from common.errors import ConflictError
from common.model.backup import Backup, BackupOutcome
from common.restic.client import Snapshot
from common.restic.manifest import MANIFEST_FILE, MANIFEST_TAG, parse_manifest
from common.restic.storage import public_location
from manager.data.backups.interfaces import OpenStorage, Repository
from manager.data.backups.records import record_of
from manager.data.backups.schedule import require_config
from manager.data.restores.queries import is_restoring
from manager.store.changes import Change, Create, Update
from manager.store.state import State

COMMANDS_AT_ONCE_MAX: Final = 4
"""restic processes that a manager runs at the same time."""
LOST: Final = "its manifest is no longer in the repository"
T = TypeVar("T")
R = TypeVar("R")


async def for_each(items: Iterable[T], work: Callable[[T], Awaitable[R]]) -> list[R]:
    """Runs restic commands for all items, some at a time. The first error cancels the rest."""
    places = asyncio.Semaphore(COMMANDS_AT_ONCE_MAX)

    async def one(item: T) -> R:
        async with places:
            return await work(item)

    return await gather_all(map(one, items))


async def unknown_backups(
    state: State,
    records: Iterable[Backup],
    repository: Repository,
    snapshots: Iterable[Snapshot],
    location: str,
) -> list[Backup]:
    """The records for manifests that are not among ``records``, as after a restore or the loss of a leader.

    Raises:
        ConflictError: the repository belongs to another swarm.
        InvalidInputError: a manifest cannot be read.
    """
    cluster = state.cluster()
    known = {one.snapshot_id for one in records if one.is_expired or one.is_restorable}

    async def read(snapshot: Snapshot) -> Backup:
        manifest = parse_manifest(await repository.read_file(snapshot.id, MANIFEST_FILE))
        if cluster is None or manifest.swarm_id != cluster.id:
            raise ConflictError(
                f"repository {public_location(location)} contains backups of another swarm ({manifest.swarm_id})",
                hint="use another path, or restore that swarm with `swarmctl backup restore --swarm`",
            )
        return record_of(manifest, snapshot.id, location)

    unknown = (one for one in snapshots if MANIFEST_TAG in one.tags and one.id not in known)
    return [*{backup.id: backup for backup in await for_each(unknown, read)}.values()]


async def later_backups(
    state: State, reference: str, open_storage: OpenStorage
) -> AsyncIterator[Backup]:
    """The records to create before ``reference`` is looked up; raises as ``unknown_backups``.

    A state that was rolled back lacks the records of later backups, so ``latest`` would be an old one.
    """
    is_known = any(key.startswith(reference) for key in state.backups)
    if is_known or is_restoring(state) or state.backup.active() is not None:
        return
    config = require_config(state)
    repository = (await open_storage(state, config.spec)).repository()
    known, snapshots = [*state.backups.values()], await repository.snapshots()
    for one in await unknown_backups(state, known, repository, snapshots, config.spec.repository):
        if one.id not in state.backups and state.backup.config() == config:
            yield one


def reconciled(
    state: State, found: Iterable[Backup], snapshots: Sequence[Snapshot]
) -> list[Change]:
    """Adds the records of ``unknown_backups``, and fails those whose manifest has disappeared."""
    present = {snapshot.id for snapshot in snapshots}
    changes: dict[str, Change] = {
        backup.id: Update(object=replace(backup, outcome=BackupOutcome.FAILED, error=LOST))
        for backup in state.backups.values()
        if backup.is_restorable and backup.snapshot_id not in present
    }
    for backup in found:
        old = state.backups.get(backup.id)
        if old is None:
            changes[backup.id] = Create(object=backup)
        elif (
            not old.is_active
            and not old.is_expired
            and (not old.is_restorable or backup.id in changes)
        ):
            changes[backup.id] = Update(object=replace(backup, version=old.version))
    return [*changes.values()]


def loss_noted(state: State, changes: Iterable[Change]) -> list[Change]:
    """Records as damage that ``reconciled`` has failed a backup: otherwise the next complete one would hide it."""
    config = state.backup.config()
    for change in changes:
        lost = change.object if isinstance(change, Update) else None
        if config is not None and isinstance(lost, Backup) and lost.error == LOST:
            error = f"backup {lost.id[:12]} is lost: {LOST}"
            return [Update(object=replace(config, check_error=config.check_error or error))]
    return []
