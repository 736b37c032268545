"""Which volumes a backup includes. Pure."""

from collections.abc import Mapping
from typing import Final

from common.labels.table import BACKUP
from common.model.backup import VolumeBackup
from common.model.service import Service
from common.restic.layout import series_name
from common.services.backup_labels import dump_command, is_backed_up
from common.services.service_volumes import NamedVolume
from manager.store.state import State
from manager.volumes.claims import clone_of, has_options, host_of, name_of_node
from manager.volumes.inventory import Place, needed_volumes

VOLUMES_MAX: Final = 2_000
"""In one backup, so that its record fits into a Raft entry."""


def covered_volumes(state: State) -> list[VolumeBackup]:
    """The volumes that a backup started now has to save, without results."""
    services: dict[Place, set[str]] = {}
    for place, need in needed_volumes(state):
        if _is_included(need.service, need.mount) and not is_left_out(
            state, need.service, need.mount.labels
        ):
            services.setdefault(place, set()).add(need.service.spec.name)
    found = (_volume(state, *place, names) for place, names in sorted(services.items()))
    return [volume for volume in found if volume is not None]


def is_left_out(state: State, service: Service, mount_labels: Mapping[str, str]) -> bool:
    """Whether the service is in a clone, and neither a label nor the protection of its stack asks for backups."""
    clone = clone_of(state, service)
    is_labelled = any(BACKUP.name in labels for labels in (service.spec.labels, mount_labels))
    is_asked = is_labelled or service.protection is not None or dump_command(service.spec.labels)
    return clone is not None and (clone.rehearsal is not None or not is_asked)


def _is_included(service: Service, volume: NamedVolume) -> bool:
    if volume.options_digest or (service.job_status is not None and service.job_status.one_off):
        return False
    return is_backed_up(service.spec.labels, volume.labels)


def _volume(state: State, name: str, node_id: str, services: set[str]) -> VolumeBackup | None:
    copy = state.volumes.copy(name, node_id)
    if copy is not None and (copy.stale or has_options(copy)):
        return None
    users = copy.users if copy else ()
    return VolumeBackup(
        name=name,
        series=series_name(name, f"{users[0].service}.{users[0].slot}" if users else node_id),
        node_id=node_id,
        node_name=host_of(state, copy) if copy else name_of_node(state, node_id),
        users=users,
        services=tuple(sorted(services)),
    )
