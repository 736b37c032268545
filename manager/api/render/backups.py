"""Backups and their settings as JSON."""

from typing import Any

from common.model.backup import (
    Backup,
    BackupConfig,
    BackupOutcome,
    BackupPart,
    BackupPhase,
    VolumeBackup,
)
from common.model.engine_json import render
from common.restic.storage import public_location
from manager.cluster.clock.display import shown_date
from manager.data.backups.dump_parts import dump_results
from manager.data.backups.dumps import planned_dumps
from manager.data.backups.exclusions import excluded_mounts
from manager.data.backups.last_good import last_good
from manager.data.backups.records import failures_of, newest_first, saved_by_nodes, size_of
from manager.data.backups.transitions import volume_results
from manager.store.state import State
from manager.volumes.claims import name_of_node

Json = dict[str, Any]


def config(state: State, found: BackupConfig) -> Json:
    """The settings, and the mounts that backups leave out."""
    spec = found.spec
    password, env = map(state.secrets.get, (spec.password_secret_id, spec.env_secret_id))
    return {
        "Repository": public_location(spec.repository),
        "PasswordSecret": password.spec.name if password else "",
        "EnvSecret": env.spec.name if env else "",
        "Schedule": spec.schedule,
        "Timezone": spec.timezone,
        "Retention": render(spec.retention),
        "NextRunAt": shown_date(0.0 if found.is_paused else found.next_run_at),
        "Paused": found.is_paused,
        "CheckedAt": shown_date(found.checked_at),
        "CheckError": found.check_error,
        "Excluded": render(excluded_mounts(state)),
    }


def summary(backup: Backup) -> Json:
    """An item of the list."""
    return {
        "ID": backup.id,
        "StartedAt": shown_date(backup.started_at),
        "EndedAt": shown_date(backup.ended_at),
        "Scheduled": backup.is_scheduled,
        "Outcome": backup.outcome.value,
        "Phase": backup.phase.value,
        "Error": next(iter(failures_of(backup)), ""),
        "SizeBytes": size_of(backup),
        "AddedBytes": sum(one.added_bytes for one in saved_by_nodes(backup)),
        "Removed": list(backup.removed),
        "VolumeCount": len(backup.volumes),
        "ImageCount": len(backup.images),
    }


def details(state: State, backup: Backup) -> Json:
    """A backup with its volumes and images, and the progress of the nodes while it runs."""
    has_parts = (
        backup.outcome is BackupOutcome.RUNNING and backup.phase is not BackupPhase.PREPARING
    )
    parts = state.backup.parts_of(backup.id) if has_parts else ()
    volumes = volume_results(state, backup) if has_parts else backup.volumes
    return summary(backup) | {
        "Repository": public_location(backup.repository),
        "SnapshotID": backup.snapshot_id,
        "StateSnapshotID": backup.state_snapshot_id,
        "Failures": failures_of(backup),
        "RetentionError": backup.retention_error,
        "Volumes": [_volume(backup, volume) for volume in volumes],
        "Dumps": render(dump_results(state, backup) if has_parts else backup.dumps),
        "Images": render(backup.images),
        "Excluded": render(backup.excluded),
        "Parts": [_part(state, part) for part in parts],
    }


def status(state: State) -> Json:
    """The last good backup of the swarm and of each volume."""
    found, good, active = state.backup.config(), last_good(state), state.backup.active()
    if found is None or good is None:
        return {"Enabled": False, "Volumes": []}
    outcomes = (
        one.outcome for one in newest_first(state) if one.outcome is not BackupOutcome.RUNNING
    )
    return {
        "Enabled": True,
        "Schedule": found.spec.schedule,
        "NextRunAt": shown_date(0.0 if found.is_paused else found.next_run_at),
        "Running": active.id if active else "",
        "LastOutcome": next(outcomes, ""),
        "LastGoodAt": shown_date(good.swarm_at),
        "LastGoodID": good.backup_id,
        "Volumes": [{"BackupID": "", "Error": ""} | render(volume) for volume in good.volumes],
        "Dumps": _last_dumps(state),
    }


def _last_dumps(state: State) -> list[Json]:
    """The newest dump of each replica that has or should have one, and why a later backup lacks it."""
    never = {"BackupID": "", "BackedUpAt": shown_date(0.0), "NodeName": "", "Error": ""}
    found = {(one.service, one.slot): never for one in planned_dumps(state)}
    for backup in reversed(newest_first(state)):
        saved = never | {"BackupID": backup.id, "BackedUpAt": shown_date(backup.started_at)}
        for dump in backup.dumps if backup.is_restorable else ():
            key = dump.service, dump.slot
            if dump.error:
                found[key] = found.get(key, never) | {"Error": dump.error}
            else:
                found[key] = saved | {"NodeName": dump.node_name}
    return [{"Service": name, "Slot": slot} | found[name, slot] for name, slot in sorted(found)]


def _volume(backup: Backup, volume: VolumeBackup) -> Json:
    return {
        **render(volume),
        "History": volume.history.id if volume.history else "",
        "DataAt": shown_date(volume.data_at or backup.started_at) if volume.snapshot_id else "",
    }


def _part(state: State, part: BackupPart) -> Json:
    return {
        "ID": part.id,
        "Node": name_of_node(state, part.node_id),
        "Volumes": [volume.name for volume in part.volumes],
        "Phase": part.phase.value,
        "BytesDone": part.progress.bytes_done,
        "BytesTotal": part.progress.bytes_total,
    }
