"""Works on the phases of a backup that need the repository. A new leader repeats the phase that was interrupted."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Final

from common.aio.gather import first_error
from common.encoding.codec import encode
from common.errors import (
    ConflictError,
    StaleVersionError,
    SwarmdError,
    TooLargeError,
    UnavailableError,
)
from common.model.backup import (
    Backup,
    BackupPhase,
    BackupSpec,
    DumpBackup,
    ImageBackup,
    Retention,
    VolumeBackup,
)
from common.restic.client import Snapshot
from common.restic.errors import Failure, ResticError
from common.restic.manifest import (
    IMAGE_FILE,
    MANIFEST_FILE,
    MANIFEST_TAG,
    STATE_FILE,
    Manifest,
    after_tag,
    backup_tag,
    manifest_rank,
    pack_manifest,
)
from common.system.clock import Clock
from manager.data.backups import transitions
from manager.data.backups.catalog import for_each, loss_noted, reconciled, unknown_backups
from manager.data.backups.cleanup import Cleanup
from manager.data.backups.coverage import VOLUMES_MAX, covered_volumes
from manager.data.backups.dump_parts import WithReaders, dump_results
from manager.data.backups.dumps import planned_dumps
from manager.data.backups.environment import as_accepted
from manager.data.backups.exclusions import recorded_exclusions
from manager.data.backups.interfaces import ImageUnavailableError, OpenStorage, Sources, Storage
from manager.data.backups.parts import plan_parts
from manager.data.backups.records import failures_of, record_of, saved_by_nodes, snapshots_of
from manager.data.backups.retention import BACKUPS_MAX, last_copies
from manager.data.backups.schedule import require_config
from manager.store.changes import Change, Create, Delete, Update
from manager.store.decision import NewId
from manager.store.store import MAX_CHANGES_PER_ENTRY, Store

PHASE_SECONDS_MAX: Final = 12 * 3600.0
"""For each phase here. A restic command that makes no progress ends much earlier."""
RECORD_BYTES_MAX: Final = 3 * 1024 * 1024
"""Of the record of a backup, which has to fit into a Raft entry."""
_MAY_BE_FULL: Final = (Failure.FULL, Failure.SERVER_ERROR)
_IS_LOCAL: Final = "a directory must be on a filesystem that all nodes share"
log = logging.getLogger("swarmd.backups")


class Runner:
    """Exists while one manager leads."""

    def __init__(
        self,
        store: Store,
        sources: Sources,
        open_storage: OpenStorage,
        clock: Clock,
        new_id: NewId,
        with_readers: WithReaders,
    ) -> None:
        self._store, self._sources, self._open_storage = store, sources, open_storage
        self._clock, self._new_id = clock, new_id
        self._state, self._with_readers = store.state, with_readers
        self._opened: tuple[tuple[str, BackupSpec], Storage] | None = None
        """For one backup only: a storage that was unreachable could not say which environment it accepts."""
        self._own = ""
        """The backup whose phase RETENTION this leader has begun."""
        self._listed: tuple[str, Mapping[str, Sequence[Snapshot]]] = "", {}
        """The id of the last committed backup and the snapshots by series: each restic command takes half a second."""

    async def work(self, backup: Backup) -> None:
        """Runs the backup's present phase, and stores the next one.

        Raises:
            UnavailableError: the store is, so that the next leader has to continue.
            StaleVersionError: the user has changed something meanwhile; the phase has to be repeated.
        """
        steps = {
            BackupPhase.PREPARING: self._prepare,
            BackupPhase.COMMITTING: self._commit,
            BackupPhase.RETENTION: self._clean_up,
        }
        try:
            async with asyncio.timeout(PHASE_SECONDS_MAX):
                await steps[backup.phase](backup, await self._storage(backup))
        except (UnavailableError, StaleVersionError):
            raise
        except (SwarmdError, TimeoutError) as error:
            is_full = isinstance(error, ResticError) and error.failure in _MAY_BE_FULL
            reason = str(error) or f"the phase {backup.phase} timed out"
            await self._fail(backup, reason, cleans_up=is_full)
        except Exception:
            log.exception("unexpected error in a backup", extra={"backup": backup.id})
            await self._fail(backup, "unexpected internal error: see the leader's log")

    async def _storage(self, backup: Backup) -> Storage:
        config = require_config(self._state)
        spec = config.spec
        if self._opened is None or self._opened[0] != (backup.id, spec):
            self._opened = (backup.id, spec), await self._open_storage(self._state, spec)
        storage = self._opened[1]
        spec = as_accepted(self._state, spec, storage.environment)
        if spec != config.spec:
            await self._store.propose([Update(object=replace(config, spec=spec))])
            self._opened = (backup.id, spec), storage
        return storage

    async def _fail(self, backup: Backup, error: str, *, cleans_up: bool = False) -> None:
        now = self._clock.now()
        log.warning(
            "a backup failed in the phase %s: %s", backup.phase, error, extra={"backup": backup.id}
        )
        if backup.phase is BackupPhase.RETENTION:
            await self._end(backup, error)
        else:
            self._own = backup.id
            await self._advance(
                backup, lambda one: transitions.failed(one, error, now, cleans_up=cleans_up)
            )

    async def _advance(self, backup: Backup, successor: Callable[[Backup], Backup]) -> None:
        """Does nothing if the backup was cancelled meanwhile."""
        current = self._state.backups.get(backup.id)
        if current is not None and current.phase is backup.phase:
            await self._store.propose([Update(object=successor(current))])

    async def _end(self, backup: Backup, error: str) -> None:
        now = self._clock.now()
        await self._advance(
            backup,
            lambda one: replace(
                transitions.enter(one, BackupPhase.ENDED, now), retention_error=error
            ),
        )

    async def _propose_all(self, changes: Sequence[Change]) -> None:
        for start in range(0, len(changes), MAX_CHANGES_PER_ENTRY):
            await self._store.propose(changes[start : start + MAX_CHANGES_PER_ENTRY])

    # ------------------------------------------------------------------------------- PREPARING

    async def _prepare(self, backup: Backup, storage: Storage) -> None:
        """The state is captured first, so that the volumes contain every migration that it records as complete."""
        snapshots = await storage.repository().snapshots()
        present = {snapshot.id for snapshot in snapshots}
        if own := await self._read_catalog(backup, storage, snapshots):
            # This state was restored from a snapshot that was taken during the backup.
            await self._complete(backup, own)
            return
        await self._sources.settled()
        state_file, volumes = self._sources.state_file(), covered_volumes(self._state)
        self._check_size(volumes)
        excluded, dumps = recorded_exclusions(self._state), planned_dumps(self._state)
        earlier = {
            (image.name, image.digest, image.tags, image.id): image
            for one in self._state.backups.values()
            for image in one.images
            if one.is_restorable and image.snapshot_id in present
        }
        needed = await self._sources.images(earlier.values())

        async def save_image(image: ImageBackup) -> ImageBackup:
            saved = earlier.get((image.name, image.digest, image.tags, image.id))
            return image if image.error else saved or await self._save_image(storage, backup, image)

        try:
            async with asyncio.TaskGroup() as group:
                saving = group.create_task(_save(storage, backup, STATE_FILE, state_file))
                images = await for_each(needed, save_image)
        except ExceptionGroup as errors:
            raise first_error(errors) from None
        snapshot_id, size = saving.result()
        left = self._state.backup.parts_of(backup.id)
        await self._propose_all([Delete(table="backup_part", id=part.id) for part in left])
        now = self._clock.now()
        parts = plan_parts(self._state, backup.id, volumes, now, self._new_id)
        await self._propose_all([Create(object=one) for one in parts])
        await self._advance(
            backup,
            lambda one: replace(
                transitions.enter(one, BackupPhase.VOLUMES, now),
                state_snapshot_id=snapshot_id,
                state_bytes=size,
                volumes=tuple(volumes),
                images=tuple(images),
                excluded=excluded,
                dumps=tuple(dumps),
            ),
        )

    async def _read_catalog(
        self, backup: Backup, storage: Storage, snapshots: Sequence[Snapshot]
    ) -> Backup | None:
        """Updates the records by the snapshots of the state's repository; returns this backup if it is there."""
        found = await unknown_backups(
            self._state,
            self._state.backups.values(),
            storage.repository(),
            snapshots,
            backup.repository,
        )
        changes = reconciled(self._state, found, snapshots)
        for change in (*loss_noted(self._state, changes), *changes):
            await self._store.propose([change])
        return next((one for one in found if one.id == backup.id), None)

    def _check_size(self, volumes: Sequence[VolumeBackup]) -> None:
        if len(volumes) > VOLUMES_MAX:
            raise TooLargeError(
                f"a backup can have at most {VOLUMES_MAX} volumes, and services use {len(volumes)}",
                hint="exclude some with the label swarmd.backup=false",
            )
        count = sum(backup.is_restorable for backup in self._state.backups.values())
        if count >= BACKUPS_MAX and require_config(self._state).spec.retention == Retention():
            raise TooLargeError(
                f"the repository has {count} backups, and all are kept",
                hint="set a limit with `swarmctl backup configure --keep-daily N`",
            )
        if count >= BACKUPS_MAX and len(last_copies(self._state)) >= BACKUPS_MAX:
            raise TooLargeError(
                f"{BACKUPS_MAX} backups are kept as the last copy of a volume",
                hint="give some up with `swarmctl volume forget`; `swarmctl status` lists them",
            )

    async def _save_image(
        self, storage: Storage, backup: Backup, image: ImageBackup
    ) -> ImageBackup:
        try:
            snapshot_id, size = await _save(
                storage, backup, IMAGE_FILE, self._sources.image_file(image)
            )
        except ImageUnavailableError as error:
            return replace(image, error=str(error))
        return replace(image, snapshot_id=snapshot_id, size_bytes=size)

    # ------------------------------------------------------------------------------ COMMITTING

    async def _commit(self, backup: Backup, storage: Storage) -> None:
        reported = replace(
            backup,
            volumes=tuple(transitions.volume_results(self._state, backup)),
            dumps=tuple(dump_results(self._state, backup, self._with_readers)),
        )
        listed: dict[str, Sequence[Snapshot]] = {}
        errors: dict[str, ResticError] = {}

        async def list_snapshots(series: str) -> None:
            try:
                listed[series] = await storage.repository(series).snapshots()
            except ResticError as error:
                if not series or error.failure is Failure.UNREACHABLE:
                    raise
                errors[series] = error

        await for_each(["", *_saved_series(reported)], list_snapshots)
        present = {snapshot.id for snapshot in listed[""]}
        own = await self._read_catalog(backup, storage, listed[""])
        if own is None:  # else the previous leader has written the manifest
            if not present.issuperset(key for series, key in snapshots_of(backup) if not series):
                raise ConflictError(
                    "the snapshot of the state has disappeared from the repository", hint=_IS_LOCAL
                )
            own = await self._write_manifest(
                _confirmed(reported, listed, errors), storage, listed[""]
            )
        self._listed = backup.id, listed
        await self._complete(backup, own)

    async def _write_manifest(
        self, backup: Backup, storage: Storage, earlier: Sequence[Snapshot]
    ) -> Backup:
        cluster = self._state.cluster()
        manifest = Manifest(
            id=backup.id,
            swarm_id=cluster.id if cluster else "",
            started_at=backup.started_at,
            ended_at=self._clock.now(),
            calendar_offset_seconds=self._state.time.offset_seconds,
            is_scheduled=backup.is_scheduled,
            state_snapshot_id=backup.state_snapshot_id,
            state_bytes=backup.state_bytes,
            volumes=backup.volumes,
            images=backup.images,
            excluded=backup.excluded,
            dumps=backup.dumps,
            keys={series: storage.key(series) for series in _saved_series(backup)},
        )

        if len(encode(record_of(manifest, "", backup.repository))) > RECORD_BYTES_MAX:
            raise TooLargeError(
                f"the names, labels and errors of the volumes exceed {RECORD_BYTES_MAX} bytes"
            )

        async def content() -> AsyncGenerator[bytes, None]:
            yield pack_manifest(manifest)

        after = after_tag(
            manifest_rank(old.time, old.tags) for old in earlier if MANIFEST_TAG in old.tags
        )
        snapshot_id, _ = await _save(storage, backup, MANIFEST_FILE, content(), MANIFEST_TAG, after)
        return record_of(manifest, snapshot_id, backup.repository)

    async def _complete(self, backup: Backup, record: Backup) -> None:
        record = transitions.enter(record, BackupPhase.RETENTION, self._clock.now())
        self._own = backup.id
        await self._advance(backup, lambda one: replace(record, version=one.version))
        level = logging.WARNING if failures_of(record) else logging.INFO
        log.log(level, "a backup is %s", record.outcome, extra={"backup": backup.id})

    # ------------------------------------------------------------------------------- RETENTION

    async def _clean_up(self, backup: Backup, storage: Storage) -> None:
        (key, listed), self._listed = self._listed, ("", {})
        cleanup = Cleanup(self._store, storage, self._clock, listed if key == backup.id else {})
        if self._own != backup.id:
            await cleanup.release_locks(backup)
        await self._end(backup, await cleanup.run(backup))


async def _save(
    storage: Storage, backup: Backup, name: str, data: AsyncGenerator[bytes, None], *tags: str
) -> tuple[str, int]:
    """Writes a file into the state's repository; returns its snapshot and its size."""
    repository, size = storage.repository(), 0

    async def counted() -> AsyncGenerator[bytes, None]:
        nonlocal size
        async for piece in data:
            size += len(piece)
            yield piece

    async with aclosing(data), aclosing(counted()) as stream:
        summary = await repository.backup_stream(name, stream, tags=(*tags, backup_tag(backup.id)))
    return await repository.full_id(summary.snapshot_id), size


def _saved_series(backup: Backup) -> list[str]:
    return sorted({one.series for one in saved_by_nodes(backup) if not one.error})


def _confirmed(
    backup: Backup, listed: Mapping[str, Sequence[Snapshot]], failures: Mapping[str, ResticError]
) -> Backup:
    """The report of a node counts only if the leader finds its snapshots, written for this backup."""

    def doubt(series: str, *reported: str) -> str:
        found = {one.id for one in listed.get(series, ()) if backup_tag(backup.id) in one.tags}
        if found.issuperset(reported):
            return ""
        failure = failures.get(series)
        if failure is None or failure.failure is Failure.NO_REPOSITORY:
            hint = f" ({_IS_LOCAL})" if backup.repository.startswith("/") else ""
            return f"the leader cannot find the snapshot that its node reported{hint}"
        return f"the leader cannot confirm its snapshot: {failure}"

    def volume(one: VolumeBackup) -> VolumeBackup:
        ids = filter(None, (one.snapshot_id, one.dump_snapshot_id))
        error = one.error or doubt(one.series, *ids)
        return replace(one, snapshot_id="", dump_snapshot_id="", error=error) if error else one

    def dump(one: DumpBackup) -> DumpBackup:
        error = one.error or doubt(one.series, one.snapshot_id)
        return replace(one, snapshot_id="", error=error) if error else one

    return replace(
        backup, volumes=tuple(map(volume, backup.volumes)), dumps=tuple(map(dump, backup.dumps))
    )
