"""Keeps a clone and the other stacks apart, whatever a client writes. It applies to administrators too. Pure.

The ``Clone`` record decides, not the specs, so no deploy or update undoes it.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from common.errors import ConflictError, InvalidInputError
from common.model.clone import Clone, ClonePhase
from common.model.config import Config
from common.model.container_spec import ContainerSpec, Mount, MountType
from common.model.network import Network, NetworkSpec
from common.model.secret import Secret
from common.model.service import Service, ServiceSpec
from common.model.stack import STACK_LABEL
from common.services import clone_refusals
from common.services.clones import Naming
from common.services.depends_on import known_dependencies
from common.services.jobs import stack_of
from common.services.service_volumes import volumes_of_service
from manager.store.changes import Change, Create, Update
from manager.store.state import State

_Named = Service | Secret | Config | Network


def confined(state: State, changes: Sequence[Change]) -> list[Change]:
    """The changes, with the new networks of clones made internal; raises as ``check_write``."""
    found: list[Change] = []
    for change in changes:
        if isinstance(change, Create) and isinstance(network := change.object, Network):
            spec = confined_network(state, network.spec)
            found.append(replace(change, object=replace(network, spec=spec)))
            continue
        if isinstance(change, Create | Update) and isinstance(new := change.object, _Named):
            old = state.table(type(new)).get(new.id)
            check_write(state, state.networks, old if isinstance(old, _Named) else None, new)
        found.append(change)
    return found


def confined_network(state: State, spec: NetworkSpec) -> NetworkSpec:
    """A new network as it is stored; refuses with ``InvalidInputError`` one of a clone that cannot be isolated."""
    clone = state.clone_named(spec.labels.get(STACK_LABEL, ""))
    if clone is None:
        return spec
    clone_refusals.raise_refusals(clone.source, clone_refusals.network_refusals(spec))
    return replace(spec, internal=spec.internal or not clone.allows_outbound)


def check_write(
    state: State, networks: Mapping[str, Network], old: _Named | None, new: _Named
) -> None:
    """Checks one object against the whole state; ``networks`` may include planned ones.

    Raises:
        InvalidInputError: with everything by which it would connect a clone to something else.
        ConflictError: it is a new service of a clone that is not ready.
    """
    stacks = {_stack_of(one) for one in (old, new) if one is not None}
    if len(stacks) > 1 and (name := next(filter(state.clone_named, sorted(stacks)), "")):
        raise InvalidInputError(
            f"{type(new).__name__.lower()} {new.spec.name} cannot move into or out of the clone {name}",
            hint=f"keep its label {STACK_LABEL}, or use another name",
        )
    if not isinstance(new, Service) or (isinstance(old, Service) and _is_same(old.spec, new.spec)):
        return
    clone = state.clone_named(stack_of(new))
    if clone is None:
        _check_outsider(state, networks, new)
    elif old is None and clone.phase is not ClonePhase.READY:
        raise ConflictError(
            f"the clone {clone.name} is not ready for services: its state is {clone.phase}",
            hint="wait for it, or create it again with `stack clone --replace`",
        )
    else:
        found = [f"service {new.spec.name} {one}" for one in _escapes(state, networks, clone, new)]
        found = [*clone_refusals.refusals(new.spec, clone.name), *found]
        clone_refusals.raise_refusals(clone.source, found)


def _stack_of(item: _Named) -> str:
    return stack_of(item) if isinstance(item, Service) else item.spec.labels.get(STACK_LABEL, "")


def _is_same(old: ServiceSpec, new: ServiceSpec) -> bool:
    """A service can always be scaled."""
    return replace(new, mode=old.mode) == old


def _escapes(
    state: State, networks: Mapping[str, Network], clone: Clone, service: Service
) -> Iterator[str]:
    """What a service of a clone uses that is not the clone's."""
    spec, naming = service.spec, Naming(clone.source, clone.name)
    targets = [one.target for one in spec.task_template.networks or spec.networks]
    for target in targets or ["bridge"]:
        network = networks.get(target)
        if target not in ("none", "host") and not (network and _is_isolated(network, clone)):
            name = network.spec.name if network else target
            yield f"joins the network {name}: use a network of the clone, such as {naming.default_network}"
    container = spec.task_template.container_spec or ContainerSpec()
    for mount in container.mounts:
        if mount.type is MountType.VOLUME and not _is_own_volume(state, naming, service, mount):
            yield f"mounts the volume {mount.source}: use a plain volume of the clone, named {clone.name}_NAME"
    options = (one.volume_options for one in container.mounts)
    labels = [container.labels, *(one.labels for one in options if one is not None)]
    if any(one.get(STACK_LABEL, clone.name) != clone.name for one in labels):
        yield f"gives a container or a volume another stack's label {STACK_LABEL}: remove it"
    for one in known_dependencies(spec.labels):
        other = state.service_named(one.service)
        if not (stack_of(other) == clone.name if other else naming.owns(one.service)):
            yield f"depends on {one.service} of another stack: remove that dependency"


def _is_isolated(network: Network, clone: Clone) -> bool:
    spec = network.spec
    is_own = spec.labels.get(STACK_LABEL) == clone.name and network.is_overlay
    return is_own and (spec.internal or clone.allows_outbound)


def _is_own_volume(state: State, naming: Naming, service: Service, mount: Mount) -> bool:
    """The prefix is not enough: that of the clone ``shop`` also fits the volumes of a stack ``shop_eu``."""
    if not mount.source:
        return True
    name = clone_refusals.volume_name(mount, service.spec)
    prefix, is_template, _ = name.partition("{{")
    known = {one.name for one in state.copies.values()} if is_template else {name}
    names = [one for one in known if one.startswith(prefix)]
    facts = [copy.facts for one in names for copy in state.volumes.named(one) if copy.facts]
    has_options = any(one.options_digest for one in facts)
    return (
        naming.owns(prefix)
        and (clone_refusals.is_in_memory(mount) or not has_options)
        and all(_stacks_with(state, one) <= {naming.name} for one in names)
    )


def _stacks_with(state: State, volume: str) -> set[str]:
    """The stacks that have created or mount a volume; "" for a service outside of stacks."""
    created = {one.facts.stack for one in state.volumes.named(volume) if one.facts} - {""}
    return created | set(map(stack_of, state.volumes.services_mounting(volume)))


def _check_outsider(state: State, networks: Mapping[str, Network], service: Service) -> None:
    """A service of another stack would bridge the clone's network, or lose its data with the clone."""
    spec = service.spec
    joined = (networks.get(one.target) for one in spec.task_template.networks or spec.networks)
    used = [(f"join the network {one.spec.name}", _stack_of(one)) for one in joined if one]
    for volume in volumes_of_service(service, 1):
        stacks = sorted(_stacks_with(state, volume.name))
        used += ((f"mount the volume {volume.name}", stack) for stack in stacks)
    for what, stack in used:
        if state.clone_named(stack) is not None:
            raise InvalidInputError(
                f"service {spec.name} cannot {what}, which belongs to the clone {stack}",
                hint="deploy the service in the clone, or use `swarmctl forward` or `exec`",
            )
