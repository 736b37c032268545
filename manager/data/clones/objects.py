"""The release of a source as its clone gets it, and the networks, secrets and configs of a clone. Pure."""

import hashlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from common.encoding.codec import encode
from common.errors import ConflictError, InvalidInputError, TooLargeError
from common.model.clone import Capture, Clone
from common.model.config import Config
from common.model.network import Network
from common.model.secret import Secret
from common.model.service import Service, ServiceSpec
from common.model.stack import STACK_LABEL, Member
from common.services import clone_refusals
from common.services.clones import (
    Copies,
    Naming,
    cloned_network,
    cloned_payload,
    cloned_spec,
    default_network,
)
from common.services.jobs import Kind, kind_of, last_run
from common.services.revisions import current_revision
from common.specs import annotations, secret_and_config_spec
from manager.services.stacks.apply import ENTRY_BYTES
from manager.services.stacks.history import (
    has_run_to_end,
    history_of,
    objects_of,
    saved,
    services_of,
)
from manager.store.apply import holds_network
from manager.store.changes import Change, Create, Delete
from manager.store.decision import NewId
from manager.store.kinds import KIND_OF
from manager.store.state import State
from manager.volumes import migrations
from manager.volumes.inventory import Inventory

Object = Network | Secret | Config
OBJECTS_PER_ENTRY_MAX: Final = 50
REMOVED_BYTES_MAX: Final = 2 * 1024 * 1024
"""Of ``Capture.removed_originals``, which share a Raft entry with the specs and the volumes."""
_DEFAULT: Final = "default"
"""In ``Capture.object_ids``: the default network, if the source has none to copy."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceRelease:
    """The services that a clone gets, as its source has or had them."""

    state: State
    """It has their objects and volumes: the present state, or that of a backup."""
    members: tuple[Member, ...]
    completed: tuple[str, ...]
    """The names of the members that do not run again."""
    number: int
    is_earlier: bool = False
    removed_networks: tuple[Network, ...] = ()
    """The source's own networks that ``state`` lacks."""
    warnings: tuple[str, ...] = ()

    @property
    def specs(self) -> list[ServiceSpec]:
        """The specs of the members; raises ``InvalidInputError`` if one was too large to be saved."""
        return [_spec_of(member) for member in self.members]


class Captured(NamedTuple):
    """What a request learns of the source."""

    capture: Capture
    warnings: tuple[str, ...]


def owner_of(item: Object) -> str:
    """The stack of a network, secret or config; "" if it has none."""
    if isinstance(item, Secret) and item.spec.generated is not None:
        return item.spec.generated.stack
    return item.spec.labels.get(STACK_LABEL, "")


def all_objects(state: State) -> Iterator[Object]:
    """The networks, secrets and configs of the swarm, in the order of their removal."""
    for table in (state.networks, state.secrets, state.configs):
        yield from table.values()


def objects_of_stack(state: State, stack: str) -> list[Object]:
    """Those of one stack."""
    return [one for one in all_objects(state) if owner_of(one) == stack]


def source_digest(state: State, source: str) -> str:
    """It changes with each release of a stack, each revision of its services, and each run of a migration."""
    marks = [one.id for one in history_of(state, source)[-1:]]
    for service in sorted(services_of(state, source), key=lambda one: one.id):
        run = last_run(service) if kind_of(service) is Kind.MIGRATION else None
        marks.append(f"{service.id}.{current_revision(service).number}.{run and run.number}")
    return hashlib.sha256(" ".join(marks).encode()).hexdigest()[:32]


# ------------------------------------------------------------------------------------- the request


def release_of(state: State, source: str) -> SourceRelease:
    """What the source runs: of a service whose update has not succeeded, the last good revision."""
    members, history = saved(state, services_of(state, source)), history_of(state, source)
    return SourceRelease(
        state=state,
        members=members,
        completed=tuple(member.name for member in members if has_run_to_end(state, member)),
        number=history[-1].number if history else 0,
    )


def check_is_confined(state: State, source: str, release: SourceRelease) -> None:
    """Raises ``InvalidInputError`` if a copy of the release would not be confined."""
    specs, originals = release.specs, _originals(state, source, release)
    networks = (item.spec for item in originals if isinstance(item, Network))
    found = [text for spec in specs for text in clone_refusals.refusals(spec)]
    found += (text for spec in networks for text in clone_refusals.network_refusals(spec))
    clone_refusals.raise_refusals(source, found)


def captured(state: State, clone: Clone, release: SourceRelease, new_id: NewId) -> Captured:
    """The source's members with the specs of the clone, and ids for the objects that these need.

    Raises:
        InvalidInputError: a name gets too long, or two get the same.
        ConflictError: a name is taken, or an object of an earlier release is gone.
        TooLargeError: too much of it is only in a backup.
    """
    naming, members, specs = Naming(clone.source, clone.name), release.members, release.specs
    originals = _originals(state, clone.source, release)
    ids = {one.id: new_id() for one in originals}
    networks = {one.id: one.spec.name for one in originals if isinstance(one, Network)}
    defaults = (
        ids[key] for key, name in networks.items() if naming.of(name) == naming.default_network
    )
    copies = Copies(
        default_network=next(defaults, "") or new_id(),
        networks={key: ids[key] for key in networks},
        secrets={one.spec.name: ids[one.id] for one in originals if isinstance(one, Secret)},
        configs={one.spec.name: ids[one.id] for one in originals if isinstance(one, Config)},
    )
    cloned = [cloned_spec(spec, naming, copies, strips=True) for spec in specs]
    used = {key for one in cloned for _, key, _ in objects_of(one.spec)}
    names: dict[type[Service | Object], list[str]] = {
        Service: [one.name for one in members],
        Network: [*networks.values()],
        Secret: [*copies.secrets],
        Config: [*copies.configs],
    }
    if copies.default_network in used - set(ids.values()):
        ids[_DEFAULT] = copies.default_network
        names[Network].append(_DEFAULT)
    for model, old in names.items():
        for name in naming.of_all(model.__name__.lower(), old).values():
            _check_name(state, clone, model, name)
    capture = Capture(
        members=tuple(
            _member(clone, member, one.spec) for member, one in zip(members, cloned, strict=True)
        ),
        object_ids=ids,
        completed=tuple(map(naming.of, release.completed)),
    )
    if release.is_earlier:
        capture = _as_earlier(state, capture, originals)
    return Captured(capture, tuple(text for one in cloned for text in one.warnings))


def _as_earlier(state: State, capture: Capture, originals: list[Object]) -> Capture:
    """Adds the originals that the swarm no longer has, not even under a new id."""
    ids, removed = dict(capture.object_ids), list[Object]()
    for item in originals:
        if item.id in state.table(type(item)):
            continue
        holder = state.name_holder(type(item), item.spec.name)
        if holder is not None and holder.spec == item.spec:
            ids[holder.id] = ids.pop(item.id)
        else:
            removed.append(item)
    if sum(len(encode(item)) for item in removed) > REMOVED_BYTES_MAX:
        raise TooLargeError(
            f"over {REMOVED_BYTES_MAX >> 20} MiB of the secrets and files of that time have been removed",
            hint="deploy these files again first",
        )
    return replace(
        capture,
        object_ids=ids,
        is_earlier=True,
        networks=tuple(item for item in removed if isinstance(item, Network)),
        secrets=tuple(item for item in removed if isinstance(item, Secret)),
        configs=tuple(item for item in removed if isinstance(item, Config)),
    )


def _spec_of(member: Member) -> ServiceSpec:
    if member.spec is None:
        raise InvalidInputError(
            f"service {member.name}: the specs of its stack are too large to copy"
        )
    return member.spec


def _originals(state: State, source: str, release: SourceRelease) -> list[Object]:
    """The stack's objects that are in use, and its generated secrets, which belong to its data.

    An external secret or config is shared, unless only a backup still has it.
    """
    used = {key: (kind, name) for spec in release.specs for kind, key, name in objects_of(spec)}
    own = (*objects_of_stack(release.state, source), *release.removed_networks)
    found = {item.id: item for item in own if item.id in used or is_generated(item)}
    for key, (kind, name) in used.items() if release.is_earlier else ():
        if kind != "network" and key not in state.secrets and key not in state.configs:
            item = release.state.secrets.get(key) or release.state.configs.get(key)
            if item is None:
                raise ConflictError(
                    f"the {kind} {name} of that time has been removed",
                    hint="create it again, or clone a backup with `--from`",
                )
            found[key] = item
    return [*found.values()]


def is_generated(item: Object) -> bool:
    """Whether it is a generated secret, which ``stack rm`` keeps."""
    return isinstance(item, Secret) and item.spec.generated is not None


def _check_name(state: State, clone: Clone, model: type[Service | Object], name: str) -> None:
    noun = model.__name__.lower()
    limit = (
        secret_and_config_spec if model in (Secret, Config) else annotations
    ).NAME_MAX_CHARACTERS
    if len(name) > limit:
        raise InvalidInputError(
            f"the {noun} name {name} would be longer than {limit} characters",
            hint=f"shorten the name of the {noun if clone.rehearsal else 'clone'}",
        )
    holder = state.name_holder(model, name)
    if holder is None:
        return
    stack = holder.spec.labels.get(STACK_LABEL) if isinstance(holder, Service) else owner_of(holder)
    if not (clone.replaces_id and stack == clone.name):
        raise ConflictError(
            f"{noun} {name} already exists", hint="remove it, or choose another name"
        )


def _member(clone: Clone, member: Member, spec: ServiceSpec) -> Member:
    """It has no service yet: nothing may take the source's for it."""
    guard = member.volume_guard
    return replace(
        member,
        name=spec.name,
        service_id="",
        spec=spec,
        image=replace(member.image, is_late=False),
        volume_guard=guard and replace(guard, stacks=(clone.name,), granted=()),
        file_settings=None,
    )


# ------------------------------------------------------------------------------------- the leader


def lacking_migrations(state: State, clone: Clone) -> set[str]:
    """The clone's names of the source's migrations that are newer than the data of a backup or a standby."""
    inventory, naming, found = Inventory(state), Naming(clone.source, clone.name), set()
    for volume in state.restore.volumes_of(clone.restore_id):
        source = volume.source
        if source is None or (source.local and not source.local.standby_id):
            continue
        data, data_at = inventory.of(source.volume), source.data_at
        users = [one.spec.name for one in state.volumes.services_mounting(source.volume)]
        for service in migrations.migrations_of(state, users):
            if migrations.lacks_migration(data, source.history_id, data_at, service):
                found.add(naming.of(service.spec.name))
    return found


def creations(state: State, clone: Clone, ids: Mapping[str, str]) -> list[Change]:
    """One entry of the copies that do not exist yet.

    Raises:
        ConflictError: an original is gone, or another object has taken the name of its copy.
    """
    removed = clone.capture.removed_originals if clone.capture else ()
    present = {item.id: item for item in (*removed, *all_objects(state))}
    missing = [(old, new) for old, new in ids.items() if new not in present]
    changes: list[Change] = []
    size = 0
    for old, new in missing[:OBJECTS_PER_ENTRY_MAX]:
        if old != _DEFAULT and old not in present:
            raise ConflictError(f"a network, secret or config of stack {clone.source} was removed")
        copy = _copy(clone, present.get(old), new)
        _check_name(state, clone, type(copy), copy.spec.name)
        changes.append(Create(object=copy))
        if (size := size + len(encode(copy))) >= ENTRY_BYTES:
            break
    return changes


def _copy(clone: Clone, original: Object | None, key: str) -> Object:
    naming, is_open = Naming(clone.source, clone.name), clone.allows_outbound
    match original:
        case None:
            return Network(id=key, spec=default_network(naming, allows_outbound=is_open))
        case Network(spec=spec):
            return Network(id=key, spec=cloned_network(spec, naming, allows_outbound=is_open))
        case Secret():
            return Secret(id=key, spec=cloned_payload(original.spec, naming))
        case Config():
            return Config(id=key, spec=cloned_payload(original.spec, naming))


def deletions(found: list[Service] | list[Object]) -> tuple[Change, ...]:
    """One entry. The store refuses it if one of them has changed, and so perhaps its stack."""
    return tuple(
        Delete(table=KIND_OF[type(one)].table, id=one.id, basis=one.version)
        for one in found[:OBJECTS_PER_ENTRY_MAX]
    )


def is_in_use(state: State, item: Object) -> bool:
    """Whether the store would refuse its deletion."""
    match item:
        case Network():
            attached = any(map(holds_network, state.attachment_tasks_on(item.id)))
            return attached or bool(state.services_using_network(item.id))
        case Secret():
            return bool(state.services_using_secret(item.id))
        case Config():
            return bool(state.services_using_config(item.id))
