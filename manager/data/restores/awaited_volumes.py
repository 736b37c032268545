"""The volumes that a restored swarm waits for: those in the backup, and those of its services that the backup lacks."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from common.model.restore import VolumeRestore
from common.model.service import Service
from common.model.task import TaskState, may_run
from common.model.volume import VolumeCopy, VolumeUser
from common.restic.manifest import Manifest
from common.services.jobs import is_of_run, last_run
from common.services.service_volumes import slot_of_volume, volumes_of_service
from common.services.volume_labels import is_pinned
from manager.data.restores.requests import source_of
from manager.data.restores.spare_copies import spare_copies
from manager.store.decision import NewId
from manager.store.state import State
from manager.volumes.claims import (
    has_data,
    has_options,
    is_missing,
    live_users,
    suits,
    tasks_mounting,
)
from manager.volumes.histories import is_same_copy, with_standby_of
from manager.volumes.losses import is_awaited
from manager.volumes.node_volumes import NodeVolume, node_volumes

_NOT_INCLUDED: Final = "the backup does not include it"


def awaited_volumes(
    state: State, manifest: Manifest, restore_id: str, new_id: NewId
) -> list[VolumeRestore]:
    """One for each copy, with the groups that have to go to one node. ``state`` is that of the backup."""
    found = [
        replace(_with_tasks(state, volume), id=new_id(), restore_id=restore_id)
        for volume in _with_node_volumes(state, _of_copies(state, manifest))
    ]
    return _grouped(found, spare_copies(state, found))


def _of_copies(state: State, manifest: Manifest) -> Iterator[VolumeRestore]:
    covered: set[str] = set()
    for saved in manifest.volumes:
        current = (copy for copy in state.volumes.named(saved.name) if not copy.stale)
        same = [one for one in current if is_same_copy(saved, one.name, one.node_id, one.users)]
        same.sort(key=lambda one: one.node_id != saved.node_id)
        copy = next((one for one in same if one.id not in covered), None)
        covered.update((copy.id,) if copy else ())
        node_id, users = (copy.node_id, copy.users) if copy else (saved.node_id, saved.users)
        volume = _volume(state, saved.name, node_id, users)
        volume = with_standby_of(volume, copy) if copy else volume
        key = manifest.keys.get(saved.series, "")
        if saved.error or not (key and saved.snapshot_id):
            why = saved.error or "the manifest has no snapshot or no key for it"
            earlier = f"swarmctl backup restore --volume {saved.name} --replace BACKUP"
            error = f"the backup lacks it ({why}); `{earlier}` takes it from an earlier one"
            yield replace(volume, error=error)
        else:
            yield replace(volume, source=source_of(state, manifest, saved, key))
    for copy in state.copies.values():
        if copy.id not in covered and _is_missed(state, copy):
            error = (
                "it had driver options, so create it on the new nodes first"
                if has_options(copy)
                else _NOT_INCLUDED
            )
            volume = _volume(state, copy.name, copy.node_id, copy.users)
            yield replace(with_standby_of(volume, copy), error=error)


def _volume(state: State, name: str, node_id: str, users: Sequence[VolumeUser]) -> VolumeRestore:
    """Its services are those that have claimed it, or that could run with it."""
    node = state.nodes.get(node_id)
    mounting = state.volumes.services_mounting(name)
    names = {
        one.spec.name for one in mounting if node is None or suits(one.spec.task_template, node)
    }
    services = tuple(sorted(names.union(user.service for user in users)))
    return VolumeRestore(
        id="", restore_id="", name=name, lost_node_id=node_id, users=tuple(users), services=services
    )


def _is_missed(state: State, copy: VolumeCopy) -> bool:
    """Whether a service would start on an empty volume in place of this copy. Caches and clones may."""
    if copy.stale or copy.clone_id or not copy.is_created:
        return False
    if any(live_users(state, copy)) or is_awaited(state, copy):
        return True
    node, services = state.nodes.get(copy.node_id), state.volumes.services_mounting(copy.name)
    if node is None or not (has_data(copy) or has_options(copy) or is_missing(copy)):
        return False
    is_claimed_elsewhere = {
        user.service for one in state.volumes.named(copy.name) for user in one.users
    }
    return any(
        one.spec.name not in is_claimed_elsewhere
        and suits(one.spec.task_template, node)
        and _needs_data(one, copy.name)
        for one in services
    )


def _needs_data(service: Service, name: str) -> bool:
    volumes = volumes_of_service(service, slot_of_volume(service, name) or 1)
    return is_pinned(service.spec.labels) and any(
        one.name == name and one.is_pinned and not one.options_digest for one in volumes
    )


def _with_node_volumes(state: State, volumes: Iterable[VolumeRestore]) -> Iterable[VolumeRestore]:
    """Marks the volumes that are named after their node, and adds those that the backup lacks."""
    found = list(volumes)
    places = {(one.name, one.lost_node_id): index for index, one in enumerate(found)}
    for one in node_volumes(state):
        if (place := (one.name, one.node_id)) not in places:
            if not _is_missed_node_volume(state, one):
                continue
            places[place] = len(found)
            found.append(replace(_volume(state, *place, ()), error=_NOT_INCLUDED))
        volume = found[places[place]]
        services = tuple(sorted({*volume.services, one.service.spec.name}))
        found[places[place]] = replace(volume, name_template=one.mount.name, services=services)
    return found


def _is_missed_node_volume(state: State, found: NodeVolume) -> bool:
    copy, mount = state.volumes.copy(found.name, found.node_id), found.mount
    is_needed = is_pinned(found.service.spec.labels) and mount.is_pinned
    return (
        is_needed
        and not mount.options_digest
        and copy is not None
        and has_data(copy)
        and not copy.clone_id
    )


def _with_tasks(state: State, volume: VolumeRestore) -> VolumeRestore:
    """Adds what the tasks of the new swarm have to take over from those that used the volume."""
    residents, completed = set(), {}
    for task in tasks_mounting(state, volume.lost_node_id, (volume.name,)):
        service = state.services.get(task.service_id)
        if service is None:
            continue
        if task.slot and volume.name_template and may_run(task):
            residents.add((task.service_name, task.slot))
        is_done = task.status.state is TaskState.COMPLETE and is_of_run(task, last_run(service))
        if is_done and not task.slot:
            completed[service.id] = task.run
    slots = tuple(VolumeUser(service=name, slot=slot) for name, slot in sorted(residents))
    return replace(volume, residents=slots, completed_jobs=completed)


def _grouped(volumes: Sequence[VolumeRestore], spare: Collection[str]) -> list[VolumeRestore]:
    """Volumes of one node are connected by the slots, or else the services, that use them.

    A copy that may find no node must not hold a claimed one back. So only a claim connects a ``spare`` copy, and a
    service connects unclaimed volumes that exist on several nodes only with each other.
    """
    parents: dict[object, object] = {}

    def root(key: object) -> object:
        while (parent := parents.setdefault(key, key)) != key:
            parents[key] = key = parents.setdefault(parent, parent)
        return key

    copies = Counter(one.name_template or one.name for one in volumes)
    for volume in volumes:
        is_per_node = not volume.users and copies[volume.name_template or volume.name] > 1
        for link in volume.users if volume.id in spare else _links(volume, is_per_node=is_per_node):
            parents[root((volume.lost_node_id, link))] = root(volume.id)
    return [replace(volume, group=str(root(volume.id))) for volume in volumes]


def _links(volume: VolumeRestore, *, is_per_node: bool) -> Iterable[VolumeUser | tuple[str, bool]]:
    slots = *volume.users, *volume.residents
    claiming = {user.service for user in slots}
    return *slots, *((name, is_per_node) for name in volume.services if name not in claiming)
