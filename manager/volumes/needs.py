"""Who needs a volume: current services, and the revisions and releases that a rollback can return to."""

from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum

from common.model.node import Node
from common.model.service import Service
from common.model.stack import STACK_LABEL, Release
from common.model.volume import VolumeCopy
from common.releases.latest import pending_release
from common.services.kept_volumes import (
    NAMED_AFTER_NODE,
    earlier_services,
    kept_volume_keys,
    release_volume_keys,
    released_services,
)
from common.services.scaling import sleeping_slots
from common.services.service_volumes import (
    NamedVolume,
    follows_volumes,
    is_volume_name,
    name_on_node,
    node_volumes_of_service,
    slot_keys,
    slot_of_volume,
    volumes_of_service,
)
from manager.store.state import State
from manager.store.watch import Changed


class NeedKind(StrEnum):
    """Why a service needs a volume."""

    SERVICE = "service"
    """Its current spec mounts it, whether it has tasks or not."""
    REVISION = "revision"
    RELEASE = "release"


@dataclass(frozen=True, slots=True)
class Need:
    """A service that mounts a volume, or would after a rollback."""

    kind: NeedKind
    service: Service
    """With the spec that has the mount."""
    mount: NamedVolume

    @property
    def follows(self) -> bool:
        """Whether its slots claim a copy, instead of using the one on whichever node they run."""
        is_named_after_node = not is_volume_name(self.mount.name)
        return follows_volumes(self.service) and self.mount.is_pinned and not is_named_after_node


def needs_of(state: State, name: str, node_id: str = "") -> list[Need]:
    """One for each service, by its newest spec with the volume. A node also resolves names that depend on it."""
    found: dict[str, Need] = {}
    for kind, service in _candidates(state, (name, *slot_keys(name), NAMED_AFTER_NODE), found):
        if service.spec.name not in found and (
            mount := _mount(service, name, state.nodes.get(node_id))
        ):
            found[service.spec.name] = Need(kind, service, mount)
    return [need for _, need in sorted(found.items())]


def needs_of_copy(state: State, copy: VolumeCopy) -> list[Need]:
    """The needs that this copy serves: not those of services that have, or would share, a claim on another one."""
    if copy.stale:
        return []
    own, needs = {user.service for user in copy.users}, needs_of(state, copy.name, copy.node_id)
    served = [need for need in needs if need.service.spec.name in own or not need.follows]
    if len(served) == len(needs):
        return needs
    claiming = {user.service for one in state.volumes.named(copy.name) for user in one.users}
    if claiming and not own:
        return served
    return [need for need in needs if need in served or need.service.spec.name not in claiming]


def copies_with_changed_needs(state: State, changed: Changed) -> Iterator[VolumeCopy]:
    """The copies whose needs a change of a service or a release may affect."""
    keys = set(_changed_keys(state, changed)) if state.copies else set()
    for key in keys:
        yield from state.volumes.named(key)
    if templates := {key for key in keys if not is_volume_name(key)}:
        for copy in state.copies.values():
            if not templates.isdisjoint((NAMED_AFTER_NODE, *slot_keys(copy.name))):
                yield copy


def _changed_keys(state: State, changed: Changed) -> Iterator[str]:
    old, new = changed.old, changed.new
    if isinstance(old, Service) and isinstance(new, Service) and _has_same_needs(old, new):
        return
    for item in (old, new):
        if isinstance(item, Release):
            yield from release_volume_keys(item)
        elif isinstance(item, Service):
            yield from kept_volume_keys(item)
            stack = state.stacks.get(item.spec.labels.get(STACK_LABEL, ""))
            if stack and (old is None or new is None) and _service_count(state, stack.id) <= 1:
                for key in stack.release_ids:
                    yield from release_volume_keys(state.releases[key])


def _has_same_needs(old: Service, new: Service) -> bool:
    return old.spec is new.spec and sleeping_slots(old) == sleeping_slots(new)


def _candidates(
    state: State, keys: Iterable[str], found: Container[str]
) -> Iterator[tuple[NeedKind, Service]]:
    """Skips the earlier specs of the services in ``found``, which the caller extends meanwhile."""
    services: dict[str, Service] = {}
    releases: dict[str, Release] = {}
    for key in keys:
        services.update((one.id, one) for one in state.services_by_kept_volume.of(key))
        releases.update((one.id, one) for one in state.releases_by_volume.of(key))
    for service in services.values():
        yield NeedKind.SERVICE, service
        if service.spec.name not in found:
            yield from ((NeedKind.REVISION, one) for one in earlier_services(service))
    for release in sorted(releases.values(), key=lambda one: -one.number):
        if not _is_removed(state, release.stack):
            yield from ((NeedKind.RELEASE, one) for one in released_services(release, found))


def _service_count(state: State, stack: str) -> int:
    return len(state.services_labelled(f"{STACK_LABEL}={stack}"))


def _is_removed(state: State, name: str) -> bool:
    """The releases of a stack outlast its services for a minute. A deploy or a rollback may be between two sets."""
    return not (_service_count(state, name) or pending_release(state, name))


def _mount(service: Service, name: str, node: Node | None) -> NamedVolume | None:
    for volume in volumes_of_service(service, slot_of_volume(service, name) or 1):
        if volume.name == name:
            return volume
    templates = node_volumes_of_service(service)
    return next((one for one in templates if node and name_on_node(one.name, node) == name), None)
