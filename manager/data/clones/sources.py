"""Which data a clone gets, and on which nodes: from a standby, the volumes, a restore point or a backup. Pure."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from common.errors import ConflictError, NotFoundError
from common.features import PROTECTION, supports
from common.model.backup import Backup, VolumeBackup
from common.model.clone import Clone
from common.model.node import Availability, Node, is_shutting_down, node_name
from common.model.restore import LocalSource, RestoreSource
from common.model.rewind import RestorePoint
from common.model.service import Service
from common.model.stack import STACK_LABEL, StackPeriod
from common.model.standby import Standby, StandbyVolume
from common.model.volume import VolumeCopy, VolumeUser
from common.services.clones import Naming
from common.services.jobs import pending_run
from common.services.revisions import current_revision
from common.services.service_volumes import (
    NamedVolume,
    name_on_node,
    node_volumes_of_service,
    volumes_of_service,
)
from common.services.volume_labels import PIN, is_pinned
from common.text.wording import and_more
from manager.data.clones.objects import SourceRelease
from manager.data.restores.placement import can_restore
from manager.data.restores.requests import source_of
from manager.services.reachability import nodes_to_avoid
from manager.services.stacks.history import services_of
from manager.store.state import State
from manager.volumes.anonymous import current_anonymous_volumes
from manager.volumes.claims import (
    has_data,
    has_options,
    host_of,
    is_missing,
    is_node_lost,
    is_node_ready,
    pinned_volume,
    was_never_created,
)
from manager.volumes.groups import suits_all
from manager.volumes.histories import history_id
from manager.volumes.locks import is_locked, refuse_during_recovery, why_rewinding
from manager.volumes.losses import is_awaited
from manager.volumes.migrations import migrations_of
from manager.volumes.standbys import is_used_by_move, standbys_of

STANDBY_SECONDS_MAX: Final = 600.0
"""The age up to which the data of a standby counts as today's."""
_FROM_BACKUP: Final = "take the data from a backup with `swarmctl stack clone --from BACKUP`"


@dataclass(frozen=True, slots=True, kw_only=True)
class FromBackup:
    """A backup, and the means to read it."""

    backup: Backup
    key_of: Callable[[str], str]
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    release: SourceRelease | None = None
    """None: the clone gets the present one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FromPoint:
    """The restore points of one time, by the id of their standby."""

    points: Mapping[str, RestorePoint]
    period: StackPeriod | None
    release: SourceRelease | None = None


Origin = FromBackup | FromPoint


@dataclass(frozen=True, slots=True, kw_only=True)
class Planned:
    """One volume of the clone."""

    name: str
    node_id: str
    users: tuple[VolumeUser, ...]
    source: RestoreSource


@dataclass(slots=True)
class _Wanted:
    """One copy of the source, and its slots under the clone's names."""

    name: str
    users: list[VolumeUser] = field(default_factory=list)
    services: list[Service] = field(default_factory=list)


_Group = dict[str, _Wanted]
"""The copies that are or were on one node, by their names there."""


def plan(
    state: State, clone: Clone, origin: Origin | None, now: float
) -> tuple[list[Planned], list[str]]:
    """The volumes to copy, and warnings about the data that the clone does not get.

    Raises:
        ConflictError: the data is unavailable, or no node can take it.
        NotFoundError: the backup lacks a volume.
    """
    release = origin.release if origin else None
    then, services = release.state if release else state, _services(state, clone.source, release)
    naming, groups = Naming(clone.source, clone.name), defaultdict[str, _Group](dict)
    for service in services:
        for node_id, name, slot in _slots(then, service, origin):
            if _is_copied(pinned_volume(service, slot, name)):
                wanted = groups[node_id].setdefault(name, _Wanted(naming.of(name)))
                wanted.users.append(VolumeUser(service=naming.of(service.spec.name), slot=slot))
                wanted.services.append(service)
    copied = {name for group in groups.values() for name in group}
    naming.of_all("volume", copied)
    warnings = [text for one in services for text in _not_copied(then, one, copied, origin)]
    for service in services if clone.rehearsal else ():
        _check_has_its_data(state, service, copied)
    planned: list[Planned] = []
    for node_id, group in sorted(groups.items()):
        # The copies of several replicas have one name, so each needs a node of its own.
        taken = {key for key, other in groups.items() if key != node_id and other.keys() & group}
        taken |= {one.node_id for one in planned if one.source.volume in group}
        if origin is None:
            planned += _from_node(state, clone, node_id, group, taken, now)
        elif isinstance(origin, FromPoint):
            planned += _from_point(state, origin, node_id, group, planned)
        else:
            planned += _from_backup(state, origin, node_id, group, taken)
    if len(groups) > 1:
        warnings.insert(
            0,
            f"the volumes of stack {clone.source} are on {len(groups)} nodes: each node's are copied from "
            "one instant, but the nodes' instants differ",
        )
    return planned, list(dict.fromkeys(warnings))


def _services(state: State, stack: str, release: SourceRelease | None) -> list[Service]:
    if release is None:
        return sorted(services_of(state, stack), key=lambda service: service.spec.name)
    pairs = zip(release.members, release.specs, strict=True)
    return [Service(id=member.service_id, spec=spec) for member, spec in pairs]


def _slots(state: State, service: Service, origin: Origin | None) -> Iterator[tuple[str, str, int]]:
    if isinstance(origin, FromPoint):
        return _in_points(state, service, origin)
    return _saved(state, service, origin.backup) if origin else _claimed(state, service)


def _is_copied(volume: NamedVolume | None) -> bool:
    return volume is not None and not volume.options_digest


def _claimed(state: State, service: Service) -> Iterator[tuple[str, str, int]]:
    """The node, the volume and the slot of each claim, whether the slot has a task or not."""
    for copy in state.volumes.of_service(service.spec.name):
        if not (has_options(copy) or was_never_created(state, copy)):
            slots = (user.slot for user in copy.users if user.service == service.spec.name)
            yield from ((copy.node_id, copy.name, slot) for slot in slots)


def _saved(state: State, service: Service, backup: Backup) -> Iterator[tuple[str, str, int]]:
    """Like ``_claimed``, at the time of the backup. A volume that has got data since is in it without a node."""
    found = [
        (saved.node_id, saved.name, user.slot)
        for saved in backup.volumes
        for user in saved.users
        if user.service == service.spec.name
    ]
    yield from found
    for node_id, name, slot in _claimed(state, service):
        copy = state.volumes.copy(name, node_id)
        if copy and (has_data(copy) or is_missing(copy)) and all(name != one[1] for one in found):
            yield "", name, slot


def _not_copied(
    state: State, service: Service, copied: Collection[str], origin: Origin | None
) -> Iterator[str]:
    """Warns of the data that the service has and its clone lacks. Data that it waits for is an error."""
    name = service.spec.name
    for anonymous in current_anonymous_volumes(state, service):
        yield f"the anonymous volume at {anonymous.path} of service {name} is not copied: it starts empty"
    left = [volume.name for volume in node_volumes_of_service(service)]
    for volume in volumes_of_service(service, 1):
        copies = [one for one in state.volumes.named(volume.name) if not has_options(one)]
        for copy in copies if origin is None and _is_copied(volume) else ():
            if is_awaited(state, copy) or (is_missing(copy) and copy.name not in copied):
                _check_is_readable(state, copy)
        if volume.name not in copied and any(map(has_data, copies)):
            left.append(volume.name)
    why = f"no replica of service {name} has claimed it"
    if isinstance(origin, FromPoint):
        why = "the restore point does not have it"
    for one in left:
        yield f"volume {one} is not copied, since {why}: it starts empty"


def _check_has_its_data(state: State, service: Service, copied: Collection[str]) -> None:
    """A migration would pass on an empty database. A cache, or data that several nodes have of their own, is none."""
    volumes = [*volumes_of_service(service, 1), *node_volumes_of_service(service)]
    for volume in volumes if is_pinned(service.spec.labels) else ():
        if not (volume.writes and volume.is_pinned and _is_copied(volume)) or volume.name in copied:
            continue
        found = (
            state.volumes.copy(name_on_node(volume.name, node), node.id)
            for node in state.nodes.values()
        )
        copies = [
            one for one in found if one and has_data(one) and not (one.stale or has_options(one))
        ]
        if len(copies) == 1:
            raise ConflictError(
                f"service {service.spec.name} would be rehearsed on an empty volume {copies[0].name}: only "
                "the volumes that replicas have claimed are copied",
                hint="run it as a replicated service with a plain volume name; if the volume is a cache, "
                f"first deploy it with the label {PIN}=false",
            )


def _why_unsuitable(state: State, node: Node, group: _Group) -> str:
    """Why the clone cannot have these volumes, and their tasks, on a node; "" if it can."""
    services = (service for wanted in group.values() for service in wanted.services)
    unsuited = sorted({one.spec.name for one in services if not suits_all((one,), node)})
    reasons = {
        "is not ready": not is_node_ready(state, node.id) or is_shutting_down(node),
        "is drained": node.spec.availability is Availability.DRAIN,
        "runs a release that cannot clone volumes": not supports(node, PROTECTION),
        "has a full or failed disk": bool(node.description.disk_fault),
        f"does not satisfy the constraints of {and_more(unsuited)}": bool(unsuited),
    }
    return next(
        (f"node {node_name(node)} {why}" for why, applies in reasons.items() if applies), ""
    )


def _avoided(state: State, group: _Group) -> Collection[str]:
    services = (service for wanted in group.values() for service in wanted.services)
    return nodes_to_avoid(state, services).keys()


def _local_source(name: str, history: str, data_at: float, local: LocalSource) -> RestoreSource:
    return RestoreSource(
        backup_id="",
        volume=name,
        series="",
        snapshot_id="",
        history_id=history,
        data_at=data_at,
        local=local,
    )


def _planned(wanted: _Wanted, node_id: str, source: RestoreSource) -> Planned:
    return Planned(name=wanted.name, node_id=node_id, users=tuple(wanted.users), source=source)


# ---------------------------------------------------------------------------------- the present data


def _from_node(
    state: State, clone: Clone, node_id: str, group: _Group, taken: Collection[str], now: float
) -> Iterator[Planned]:
    copies = [copy for copy in state.volumes.on_node(node_id) if copy.name in group]
    for copy in copies:
        _check_is_readable(state, copy)
    is_source_usable = not _why_unsuitable(state, state.nodes[node_id], group)
    unable = _avoided(state, group) if is_source_usable else ()
    usable = (
        one
        for one in standbys_of(state, copies[0])
        if one.target_id not in taken
        and one.target_id not in unable
        and _is_whole(state, one, copies)
        and _is_recent(state, one, clone.source, now)
        and state.nodes[one.target_id].spec.availability is Availability.ACTIVE
        and not _why_unsuitable(state, state.nodes[one.target_id], group)
    )
    # The source's node confirms its data before the copy is deleted, which an earlier release cannot.
    standby = next(usable, None) if supports(state.nodes[node_id], PROTECTION) else None
    if standby is None and (why := _why_unsuitable(state, state.nodes[node_id], group)):
        raise ConflictError(
            f"cannot copy volume {and_more(sorted(group))}: {why}", hint=f"or {_FROM_BACKUP}"
        )
    local = LocalSource(
        volumes={copy.name: copy.facts.created_at for copy in copies if copy.facts},
        standby_id=standby.id if standby else "",
    )
    for copy in copies:
        history = history_id(copy) if has_data(copy) else ""
        source = _local_source(copy.name, history, standby.data_at if standby else now, local)
        yield _planned(group[copy.name], standby.target_id if standby else node_id, source)


def _check_is_readable(state: State, copy: VolumeCopy) -> None:
    where = f"volume {copy.name} on node {host_of(state, copy)}"
    if is_node_lost(state, copy.node_id) or is_missing(copy):
        why = "missing" if is_missing(copy) else "unavailable: the node is down"
        raise ConflictError(f"{where} is {why}", hint=_FROM_BACKUP)
    refuse_during_recovery(state, copy.name)
    reasons = {
        "is being moved": bool(copy.move_id),
        "is being restored": any(is_locked(state, one) for one in state.restore.named(copy.name)),
        "is being rewound": bool(why_rewinding(state, (copy.name,))),
        "is being created": copy.facts is None,
    }
    if why := next((why for why, applies in reasons.items() if applies), ""):
        raise ConflictError(f"{where} {why}", hint="try again afterwards")


def _is_whole(state: State, standby: Standby, copies: Sequence[VolumeCopy]) -> bool:
    """Whether it is healthy, and has all these copies."""
    is_healthy = standby.is_complete and not (standby.failures or standby.target.is_damaged)
    is_free = not (standby.activation or standby.rewind or is_used_by_move(state, standby))
    has_all = all(
        standby.source_id == copy.node_id and standby in standbys_of(state, copy) for copy in copies
    )
    return is_healthy and is_free and has_all and not standby.needs_repair


def _is_recent(state: State, standby: Standby, stack: str, now: float) -> bool:
    """A rehearsal on data from before the last deploy would try a migration that production will not run."""
    if standby.has_last_writes:
        return True
    services, record = state.services_labelled(f"{STACK_LABEL}={stack}"), state.stacks.get(stack)
    moments = [now - STANDBY_SECONDS_MAX, *(current_revision(one).created_at for one in services)]
    moments += (
        state.releases[key].updated_at for key in (record.release_ids[-1:] if record else ())
    )
    for migration in migrations_of(state, [one.spec.name for one in services]):
        runs = migration.job_status.runs if migration.job_status else ()
        moments += (now,) if pending_run(migration) else (run.ended_at for run in runs)
    return standby.data_at > max(moments)


# ----------------------------------------------------------------------------------- restore points


def _point_volumes(
    state: State, origin: FromPoint
) -> Iterator[tuple[Standby, RestorePoint, list[StandbyVolume]]]:
    for key, point in origin.points.items():
        standby = state.standbys.get(key)
        if standby is None or standby.rewind:
            raise ConflictError(
                "the standby with the restore point is being rewound, or has ended",
                hint="try again",
            )
        yield standby, point, [item for item in standby.volumes if item.name not in point.lacks]


def _in_points(state: State, service: Service, origin: FromPoint) -> Iterator[tuple[str, str, int]]:
    """Like ``_claimed``. A service that has been renamed since gets the slots of its successor."""
    for standby, _, volumes in _point_volumes(state, origin):
        for volume in volumes:
            copy = state.volumes.copy(volume.name, standby.source_id)
            users = copy.users if copy else ()
            slots = {user.slot for user in users if user.service == service.spec.name}
            if not slots and state.service_named(service.spec.name) is None:
                slots = {user.slot for user in users}
            yield from ((standby.source_id, volume.name, slot) for slot in sorted(slots))


def _from_point(
    state: State, origin: FromPoint, node_id: str, group: _Group, planned: Sequence[Planned]
) -> Iterator[Planned]:
    """Only the standby's node has the point, so the clone's tasks run there."""
    for standby, point, saved in _point_volumes(state, origin):
        volumes = [volume for volume in saved if volume.name in group]
        if standby.source_id != node_id or not volumes:
            continue
        node, own = (
            state.nodes[standby.target_id],
            {item.name: group[item.name] for item in volumes},
        )
        why = _why_unsuitable(state, node, own)
        if any(other.node_id == node.id and other.source.volume in own for other in planned):
            why = f"node {node_name(node)} has the restore points of several replicas"
        if why:
            raise ConflictError(
                f"cannot copy volume {and_more(sorted(own))}: {why}", hint=_FROM_BACKUP
            )
        created = {volume.name: volume.created_at for volume in volumes}
        local = LocalSource(volumes=created, standby_id=standby.id, point_id=point.id)
        for volume in volumes:
            source = _local_source(volume.name, volume.history.id, point.began_at, local)
            yield _planned(own[volume.name], node.id, source)


# ------------------------------------------------------------------------------------------ backups


def _from_backup(
    state: State, backup: FromBackup, node_id: str, group: _Group, taken: Collection[str]
) -> Iterator[Planned]:
    record = backup.backup
    saved = [_in_backup(record, name, node_id) for name in sorted(group)]
    nodes = [
        node
        for node in state.nodes.values()
        if can_restore(node) and not _why_unsuitable(state, node, group)
        if node.id not in taken
    ]
    if not nodes:
        raise ConflictError(
            f"no node can take volume {and_more(sorted(group))} of node {saved[0].node_name}",
            hint="it must be active, run swarmd 0.4.0 or later with restic, satisfy the constraints of "
            "the services, and get no other copy of that name",
        )
    names = [wanted.name for wanted in group.values()]
    present = {copy.node_id for name in names for copy in state.volumes.named(name) if copy.users}
    unable = _avoided(state, group)
    node = min(
        nodes,
        key=lambda node: (node.id in unable, node.id not in present, node.id != node_id, node.id),
    )
    for one in saved:
        source = source_of(state, record, one, backup.key_of(one.series))
        yield _planned(group[one.name], node.id, source)


def _in_backup(backup: Backup, name: str, node_id: str) -> VolumeBackup:
    saved = next(
        (one for one in backup.volumes if (one.name, one.node_id) == (name, node_id)), None
    )
    if saved is None or saved.error:
        raise NotFoundError(
            f"volume {name} is missing from backup {backup.id}{f': {saved.error}' if saved else ''}",
            hint="`swarmctl backup ls` lists the other backups",
        )
    return saved
