"""The records of backups in the store, and their relation to the manifests in the repository. Pure."""

from collections.abc import Iterator

from common.errors import InvalidInputError, NotFoundError
from common.model.backup import Backup, BackupPhase, DumpBackup, VolumeBackup
from common.restic.manifest import Manifest
from manager.store.state import State

LATEST = "latest"


def newest_first(state: State) -> list[Backup]:
    """The backups that have not expired."""
    backups = (backup for backup in state.backups.values() if not backup.is_expired)
    return sorted(backups, key=lambda backup: (backup.started_at, backup.id), reverse=True)


def find_backup(state: State, reference: str) -> Backup:
    """Finds a backup by id or unique id prefix; "latest" is the newest one that can be restored.

    Raises:
        NotFoundError: there is none.
        InvalidInputError: several ids begin so.
    """
    backups = newest_first(state)
    if reference == LATEST:
        found = [backup for backup in backups if backup.is_restorable][:1]
    else:
        found = [backup for backup in backups if reference and backup.id.startswith(reference)]
    if not found:
        raise NotFoundError(
            f"backup {reference[:100]} not found", hint="`swarmctl backup ls` lists the backups"
        )
    if len(found) > 1:
        raise InvalidInputError(f"backup {reference} is ambiguous ({len(found)} matches found)")
    return found[0]


def record_of(manifest: Manifest, snapshot_id: str, repository: str) -> Backup:
    """The record of a backup whose manifest is in that restic snapshot."""
    return Backup(
        id=manifest.id,
        repository=repository,
        started_at=manifest.started_at,
        is_scheduled=manifest.is_scheduled,
        phase=BackupPhase.ENDED,
        phase_at=manifest.ended_at,
        outcome=manifest.outcome,
        ended_at=manifest.ended_at,
        snapshot_id=snapshot_id,
        state_snapshot_id=manifest.state_snapshot_id,
        state_bytes=manifest.state_bytes,
        volumes=manifest.volumes,
        images=manifest.images,
        excluded=manifest.excluded,
        dumps=manifest.dumps,
    )


def snapshots_of(backup: Backup) -> Iterator[tuple[str, str]]:
    """The restic snapshots of a backup, each after its series; "" is the repository of the state."""
    in_state = (backup.snapshot_id, backup.state_snapshot_id)
    named = [("", key) for key in (*in_state, *(image.snapshot_id for image in backup.images))]
    for volume in backup.volumes:
        named += (volume.series, volume.snapshot_id), (volume.series, volume.dump_snapshot_id)
    named += ((dump.series, dump.snapshot_id) for dump in backup.dumps)
    return (pair for pair in named if pair[1])


def saved_by_nodes(backup: Backup) -> list[VolumeBackup | DumpBackup]:
    """Its volumes and dumps: everything that has a series."""
    return [*backup.volumes, *backup.dumps]


def size_of(backup: Backup) -> int:
    """The bytes of its state, volumes, dumps and images."""
    volumes = sum(one.size_bytes for one in saved_by_nodes(backup))
    return backup.state_bytes + volumes + sum(one.size_bytes for one in backup.images)


def failures_of(backup: Backup) -> list[str]:
    """What a backup lacks, and why."""
    volumes = (f"volume {one.name}: {one.error}" for one in backup.volumes if one.error)
    dumps = (f"{one.shown_name}: {one.error}" for one in backup.dumps if one.error)
    images = (f"image {one.id or one.name}: {one.error}" for one in backup.images if one.error)
    return [*filter(None, (backup.error,)), *volumes, *dumps, *images]
