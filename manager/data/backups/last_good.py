"""The last good backup of the swarm and of each volume. Pure."""

from dataclasses import dataclass

from common.model.backup import BackupOutcome
from common.model.fields import Timestamp
from manager.data.backups.coverage import covered_volumes
from manager.data.backups.records import newest_first
from manager.store.state import State


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeAge:
    """A volume that backups include, and the newest backup that has it."""

    name: str
    series: str
    node_name: str
    services: tuple[str, ...]
    backup_id: str = ""
    backed_up_at: Timestamp = 0.0
    """When that backup started; 0.0: there is none."""
    size_bytes: int = 0
    error: str = ""
    """Why a newer backup lacks it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LastGood:
    """How old the data is that could be restored."""

    swarm_at: Timestamp
    """When the last complete backup started; 0.0: there is none."""
    backup_id: str
    """The id of that backup."""
    volumes: list[VolumeAge]


def last_good(state: State) -> LastGood | None:
    """None while backups are turned off."""
    if state.backup.config() is None:
        return None
    backups = [backup for backup in newest_first(state) if backup.is_restorable]
    covered = covered_volumes(state)
    open_series = {volume.series for volume in covered}
    saved: dict[str, tuple[str, float, int]] = {}
    errors: dict[str, str] = {}
    for backup in backups:
        for volume in backup.volumes if open_series else ():
            if volume.series in open_series and volume.error:
                errors.setdefault(volume.series, volume.error)
            elif volume.series in open_series:
                open_series.remove(volume.series)
                saved[volume.series] = backup.id, backup.started_at, volume.size_bytes
    volumes = []
    for volume in covered:
        backup_id, started_at, size = saved.get(volume.series, ("", 0.0, 0))
        age = VolumeAge(
            name=volume.name,
            series=volume.series,
            node_name=volume.node_name,
            services=volume.services,
            backup_id=backup_id,
            backed_up_at=started_at,
            size_bytes=size,
            error=errors.get(volume.series, ""),
        )
        volumes.append(age)
    complete = next((one for one in backups if one.outcome is BackupOutcome.COMPLETE), None)
    return LastGood(
        swarm_at=complete.started_at if complete else 0.0,
        backup_id=complete.id if complete else "",
        volumes=volumes,
    )
