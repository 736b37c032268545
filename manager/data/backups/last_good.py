"""The last good backup of the swarm and of each volume. Pure."""

from dataclasses import dataclass

from common.model.backup import BackupOutcome
from common.model.fields import Timestamp
from manager.data.backups.coverage import covered_volumes
from manager.data.backups.records import newest_first
from manager.store.state import State
from manager.volumes.histories import history_id
from manager.volumes.inventory import Inventory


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
    failures = {
        volume.series: (backup.started_at, volume.error)
        for backup in reversed(backups)
        for volume in backup.volumes
        if volume.error
    }
    volumes, inventory = [], Inventory(state)
    for volume in covered_volumes(state):
        copy = state.volumes.copy(volume.name, volume.node_id)
        saved = inventory.of(volume.name).newest_backup(history_id(copy))
        started_at = saved.backup.started_at if saved else 0.0
        failed_at, error = failures.get(volume.series, (0.0, ""))
        age = VolumeAge(
            name=volume.name,
            series=volume.series,
            node_name=volume.node_name,
            services=volume.services,
            backup_id=saved.backup.id if saved else "",
            backed_up_at=started_at,
            size_bytes=saved.volume.size_bytes if saved else 0,
            error=error if failed_at > started_at else "",
        )
        volumes.append(age)
    complete = next((one for one in backups if one.outcome is BackupOutcome.COMPLETE), None)
    return LastGood(
        swarm_at=complete.started_at if complete else 0.0,
        backup_id=complete.id if complete else "",
        volumes=volumes,
    )
