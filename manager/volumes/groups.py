"""Volume groups: the copies on one node that are used together, and therefore stay and move together."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from common.model.node import Node
from common.model.service import Service
from common.model.volume import VolumeCopy, VolumeUser
from common.services.service_volumes import volumes_of_service
from manager.store.state import State
from manager.volumes.claims import LiveUser, has_options, live_users, suits


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeGroup:
    """Copies on one node that are connected by the slots that use them."""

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


def group_of(state: State, first: VolumeCopy) -> VolumeGroup:
    """The group that a copy belongs to."""
    found, queue, users = {first.name: first}, [first], []
    while queue:
        for user in live_users(state, queue.pop()):
            users.append(user)
            for copy in _copies_of(state, user, first.node_id):
                if copy.name not in found:
                    found[copy.name] = copy
                    queue.append(copy)
    copies = tuple(copy for _, copy in sorted(found.items()))
    return VolumeGroup(node_id=first.node_id, copies=copies, users=tuple(users))


def groups_on(state: State, node_id: str) -> Iterator[VolumeGroup]:
    """The groups on a node that existing services use."""
    seen: set[str] = set()
    for copy in state.volumes.on_node(node_id):
        if copy.users and copy.name not in seen and not has_options(copy):
            group = group_of(state, copy)
            seen.update(group.names)
            if group.users:
                yield group


def suits_all(services: Iterable[Service], node: Node) -> bool:
    """Whether the node satisfies the constraints of all these services."""
    return all(suits(service.spec.task_template, node) for service in services)


def services_of_groups(state: State, copies: Iterable[VolumeCopy]) -> list[Service]:
    """The services that would move with these copies."""
    return [service for copy in copies for service in group_of(state, copy).services]


def can_meet(state: State, service: Service, copies: Iterable[VolumeCopy]) -> bool:
    """Whether any node satisfies the constraints of a service and of all that use these copies."""
    services = [service, *services_of_groups(state, copies)]
    return any(suits_all(services, node) for node in state.nodes.values())


def _copies_of(state: State, user: LiveUser, node_id: str) -> Iterator[VolumeCopy]:
    slot = VolumeUser(service=user.service.spec.name, slot=user.slot)
    for volume in volumes_of_service(user.service, user.slot):
        copy = state.volumes.claimed(volume.name, slot)
        if copy is not None and copy.node_id == node_id and volume.is_pinned:
            yield copy
