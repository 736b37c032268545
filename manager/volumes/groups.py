"""Volume groups: the copies on one node that are used together, and therefore stay and move together."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from common.model.endpoint import PortConfig, PublishMode
from common.model.node import Node
from common.model.service import Service
from common.model.task import TaskSpec
from common.model.volume import VolumeCopy, VolumeUser
from common.network.host_ports import ports_at_of
from common.services.scaling import most_replicas
from common.services.service_volumes import NamedVolume, follows_volumes, volumes_of_service
from manager.store.indexes import group_key
from manager.store.state import State
from manager.volumes.claims import (
    LiveUser,
    claimed_slots,
    has_options,
    live_users,
    shares_volumes,
    suits,
    wants_one_copy,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeGroup:
    """Copies on one node that are connected by the slots that use them, or by the group of a protected stack."""

    node_id: str
    copies: tuple[VolumeCopy, ...]
    users: tuple[LiveUser, ...]
    """One for each slot and volume."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the volumes, sorted."""
        return tuple(copy.name for copy in self.copies)

    @property
    def services(self) -> list[Service]:
        """The services that use them."""
        return list({user.service.id: user.service for user in self.users}.values())

    @property
    def has_single_writer(self) -> bool:
        """Whether a user writes to one of them, and wants that one copy."""
        return any(user.wants_one_copy and user.volume.writes for user in self.users)


def group_of(state: State, first: VolumeCopy) -> VolumeGroup:
    """The group that a copy belongs to."""
    return _connected(state, first, joins_stacks=True)


def part_of(state: State, first: VolumeCopy) -> VolumeGroup:
    """The copies that slots connect with this one. Unlike the rest of its group, they can never be separated."""
    return _connected(state, first, joins_stacks=False)


def parts_of(state: State, group: VolumeGroup) -> Iterator[VolumeGroup]:
    """Each ``part_of`` one of its copies."""
    seen: set[str] = set()
    for copy in group.copies:
        if copy.name not in seen:
            part = part_of(state, copy)
            seen.update(part.names)
            yield part


def _connected(state: State, first: VolumeCopy, *, joins_stacks: bool) -> VolumeGroup:
    found, queue, users = {first.name: first}, [first], []
    slots: set[VolumeUser] = set()
    keys = {""}
    while queue:
        for user in live_users(state, present := queue.pop()):
            users.append(user)
            others = [] if user.claim in slots else [*_copies_of(state, user, first.node_id)]
            slots.add(user.claim)
            key = group_key_of(user, present) if joins_stacks else ""
            if key not in keys:
                keys.add(key)
                others += _copies_in_group(state, key, first.node_id)
            for copy in others:
                if copy.name not in found:
                    found[copy.name] = copy
                    queue.append(copy)
    copies = tuple(copy for _, copy in sorted(found.items()))
    return VolumeGroup(node_id=first.node_id, copies=copies, users=tuple(users))


def group_key_of(user: LiveUser, copy: VolumeCopy) -> str:
    """The group of a protected stack to which the slot ties its copy; "" if there is none.

    A copy that does not exist yet could be neither synced nor moved, and would hold up all others.
    """
    key = group_key(user.service)
    is_tied = key and _is_colocated(user.service, user.volume) and not user.is_scaled_away
    return key if is_tied and copy.is_created and not has_options(copy) else ""


def _copies_in_group(state: State, key: str, node_id: str) -> Iterator[VolumeCopy]:
    for service in state.services_by_group.of(key):
        copies = colocated_copies(state, service)
        yield from (copy for copy in copies if copy.node_id == node_id and copy.is_created)


def groups_on(state: State, node_id: str) -> Iterator[VolumeGroup]:
    """The groups on a node that existing services use."""
    seen: set[str] = set()
    for copy in state.volumes.on_node(node_id):
        if copy.users and copy.name not in seen and not has_options(copy):
            group = group_of(state, copy)
            seen.update(group.names)
            if group.users:
                yield group


def colocated_volumes(service: Service) -> list[NamedVolume]:
    """The volumes that a protected stack keeps on one node: those of which the whole service uses one copy."""
    volumes = volumes_of_service(service, 1) if follows_volumes(service) else ()
    return [volume for volume in volumes if _is_colocated(service, volume)]


def colocated_copies(state: State, service: Service) -> Iterator[VolumeCopy]:
    """The copies of those volumes that the service uses."""
    for volume in colocated_volumes(service):
        if (slot := min(claimed_slots(state, service, volume.name), default=None)) is not None:
            copy = state.volumes.claimed(
                volume.name, VolumeUser(service=service.spec.name, slot=slot)
            )
            if copy is not None and not has_options(copy):
                yield copy


def joined(groups: Sequence[VolumeGroup]) -> VolumeGroup:
    """Several groups as one, on the node of the first."""
    copies = sorted((copy for group in groups for copy in group.copies), key=lambda one: one.name)
    users = tuple(user for group in groups for user in group.users)
    return VolumeGroup(node_id=groups[0].node_id, copies=tuple(copies), users=users)


def _is_colocated(service: Service, volume: NamedVolume) -> bool:
    is_spread = volume.is_per_slot or volume.options_digest or not volume.is_pinned
    return not is_spread and wants_one_copy(service, volume)


def tasks_per_node_max(spec: TaskSpec, ports: Iterable[PortConfig]) -> int:
    """How many tasks of a service fit on one node by its limit and its host ports; 0: any number."""
    ports = (*ports, *ports_at_of(spec))
    if any(port.publish_mode is PublishMode.HOST and port.published_port for port in ports):
        return 1
    return 0 if spec.placement is None else spec.placement.max_replicas


def exceeded_node_limit(service: Service) -> int:
    """``tasks_per_node_max`` if the service can have more replicas than that; else 0."""
    spec = service.spec
    ports = spec.endpoint_spec.ports if spec.endpoint_spec else ()
    limit = tasks_per_node_max(spec.task_template, ports)
    return limit if limit < (most_replicas(spec) or 0) else 0


def why_replicas_wait(service: Service) -> str:
    """The reason and the advice if they share their volumes, but do not fit on one node; else ""."""
    if not (shares_volumes(service) and (limit := exceeded_node_limit(service))):
        return ""
    return (
        "replicas in a protected stack share one copy of a volume, and a host port or "
        f"max_replicas_per_node allows only {limit} on its node: scale to {limit}, or remove that "
        "limit (use a route or an ingress port)"
    )


def suits_all(services: Iterable[Service], node: Node) -> bool:
    """Whether the node satisfies the constraints of all these services."""
    return all(suits(service.spec.task_template, node) for service in services)


def services_of_groups(state: State, copies: Iterable[VolumeCopy]) -> list[Service]:
    """The services that would move with these copies."""
    return [service for copy in copies for service in group_of(state, copy).services]


def can_meet(state: State, service: Service, copies: Iterable[VolumeCopy]) -> bool:
    """Whether any node satisfies the constraints of a service and of all that use these copies."""
    services = [service, *(one for copy in copies for one in part_of(state, copy).services)]
    return any(suits_all(services, node) for node in state.nodes.values())


def _copies_of(state: State, user: LiveUser, node_id: str) -> Iterator[VolumeCopy]:
    slot = VolumeUser(service=user.service.spec.name, slot=user.slot)
    for volume in volumes_of_service(user.service, user.slot):
        copy = state.volumes.claimed(volume.name, slot)
        if copy is not None and copy.node_id == node_id and volume.is_pinned:
            yield copy
