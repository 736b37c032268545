"""Which volumes a backup includes. Pure."""

from collections.abc import Iterator
from typing import Final

from common.model.backup import VolumeBackup
from common.model.service import Service
from common.model.task import may_run
from common.restic.layout import series_name
from common.services.backup_labels import is_backed_up
from common.services.service_volumes import (
    NamedVolume,
    mounts_volumes,
    volumes_of_task,
)
from manager.data.volumes.claims import (
    follows_volumes,
    has_data,
    has_had_container,
    has_options,
    host_of,
    is_missing,
    is_node_lost,
    name_of_node,
)
from manager.data.volumes.needs import NeedKind, needs_of_copy
from manager.data.volumes.node_volumes import node_volumes
from manager.store.state import State

VOLUMES_MAX: Final = 2_000
"""In one backup, so that its record fits into a Raft entry."""

_Place = tuple[str, str]
"""The name of a volume, and the id of its node."""


def covered_volumes(state: State) -> list[VolumeBackup]:
    """The volumes that a backup started now has to save, without results."""
    services: dict[_Place, set[str]] = {}
    for place, service in (*_from_copies(state), *_from_tasks(state), *_named_after_nodes(state)):
        services.setdefault(place, set()).add(service.spec.name)
    found = (_volume(state, *place, names) for place, names in sorted(services.items()))
    return [volume for volume in found if volume is not None]


def _is_included(service: Service, volume: NamedVolume) -> bool:
    if volume.options_digest or (service.job_status is not None and service.job_status.one_off):
        return False
    return is_backed_up(service.spec.labels, volume.labels)


def _from_copies(state: State) -> Iterator[tuple[_Place, Service]]:
    """Copies that services or rollbacks need. One that is unavailable counts only if a service would wait for it."""
    for copy in state.copies.values():
        is_unavailable = is_node_lost(state, copy.node_id) or is_missing(copy)
        for need in needs_of_copy(state, copy) if copy.is_created else ():
            is_current = need.kind is NeedKind.SERVICE
            is_used = has_data(copy) or bool(copy.users) or (is_current and not need.follows)
            is_left_out = is_unavailable and not (is_current and need.follows)
            if is_used and not is_left_out and _is_included(need.service, need.mount):
                yield (copy.name, copy.node_id), need.service


def _from_tasks(state: State) -> Iterator[tuple[_Place, Service]]:
    """Also finds volumes that their node has not reported: it is too old, or has only just created them."""
    for service in state.services.values():
        if not mounts_volumes(service.spec.task_template):
            continue
        for task in state.tasks_of_service(service.id):
            has_claims = not may_run(task) and follows_volumes(service)
            if has_claims or task.node_id not in state.nodes or not has_had_container(task):
                continue
            for volume in volumes_of_task(task):
                exists = may_run(task) or state.volumes.copy(volume.name, task.node_id)
                if exists and _is_included(service, volume):
                    yield (volume.name, task.node_id), service


def _named_after_nodes(state: State) -> Iterator[tuple[_Place, Service]]:
    for found in node_volumes(state):
        if _is_included(found.service, found.mount):
            yield (found.name, found.node_id), found.service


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
