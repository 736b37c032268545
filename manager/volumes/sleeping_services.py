"""What sleeping services use on each node. They have no container to hold their volumes and image. Pure."""

from common.model.service import Service, SleepingSlot
from common.model.volume import VolumeCopy
from common.protocol.volume_messages import SleepingService
from common.services.scaling import sleeping_nodes, sleeping_slots
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.needs import NeedKind, needs_of_copy


def sleeping_services_on(state: State, node_id: str) -> tuple[SleepingService, ...]:
    """The services that fell asleep on the node, and those whose volumes have come to it since."""
    if not state.services_by_sleeping_node.keys():
        return ()
    volumes: dict[str, list[str]] = {
        one.id: [] for one in state.services_by_sleeping_node.of(node_id)
    }
    for copy in state.volumes.on_node(node_id):
        for need in needs_of_copy(state, copy):
            if need.kind is NeedKind.SERVICE and _wakes_with(need.service, copy):
                volumes.setdefault(need.service.id, []).append(copy.name)
    return tuple(
        _sleeping_service(state.services[key], node_id, names)
        for key, names in sorted(volumes.items())
    )


def nodes_of_changed_sleeping_service(changed: Changed) -> set[str]:
    """Where a service has fallen asleep, or has its containers again. Not the wake itself, which must be fast."""
    before, after = _slots(changed.old), _slots(changed.new)
    return set() if before == after else {slot.node_id for slot in (*before, *after)}


def _slots(item: object) -> tuple[SleepingSlot, ...]:
    return sleeping_slots(item) if isinstance(item, Service) else ()


def _wakes_with(service: Service, copy: VolumeCopy) -> bool:
    """By its claims; without one, as with a cache, by where it ran."""
    claiming = {user.slot for user in copy.users if user.service == service.spec.name}
    if claiming:
        return any(slot.number in claiming for slot in sleeping_slots(service))
    return copy.node_id in sleeping_nodes(service)


def _sleeping_service(service: Service, node_id: str, volumes: list[str]) -> SleepingService:
    images = (slot.image for slot in sleeping_slots(service) if slot.node_id == node_id)
    return SleepingService(
        service_id=service.id,
        name=service.spec.name,
        image=next(images, ""),
        volumes=tuple(sorted(volumes)),
    )
