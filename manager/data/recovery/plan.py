"""Plans the recovery of a node: the source and the target of each volume. Nothing changes until it is started."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from common.errors import ConflictError, InvalidInputError
from common.model.backup import Backup
from common.model.node import Node, is_down, node_name
from common.model.recovery import RecoveredGroup, RecoveredVolume, Recovery, SourceKind
from common.model.standby import Standby
from common.model.task import Task
from common.model.volume import VolumeCopy
from common.services.disconnect import is_leased
from common.services.jobs import pending_run
from common.text.wording import and_more, named
from manager.cluster.clock.display import shown_date_seconds
from manager.data.recovery.activation import is_installed
from manager.data.recovery.sources import (
    Sources,
    check_sources,
    grouped,
    in_backup,
    in_standby,
    newest_moment,
    standby_among,
)
from manager.data.recovery.targets import Targets
from manager.orchestrator.grantors import will_be_locked
from manager.store.state import State
from manager.volumes.claims import (
    CLAIMS_PER_TASK_MAX,
    has_data,
    has_disappeared,
    host_of,
    is_left_by_move,
    is_node_lost,
    is_outdated,
    live_users,
    name_of_node,
    same_directory,
    volumes_over_limit,
)
from manager.volumes.grants import why_may_still_serve, write_risk
from manager.volumes.histories import derived_id, history_id, stale_data_at
from manager.volumes.inventory import InBackup, InStandby, Inventory, Source
from manager.volumes.later_secrets import later_secret_warnings
from manager.volumes.location import missing_text
from manager.volumes.locks import refuse_during_recovery
from manager.volumes.losses import Loss, disk_failure_of, loss_of, unavailable_standby, unrecovered
from manager.volumes.migrations import lacks_migration, migrations_of
from manager.volumes.needs import needs_of_copy
from manager.volumes.standbys import complete_standby, is_used_by_recovery, source_copies

VOLUMES_MAX: Final = CLAIMS_PER_TASK_MAX
"""In one recovery, so that it starts in one entry."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """A request to recover a node."""

    node_id: str
    target: Node | None = None
    backup: Backup | None = None
    empty: Collection[str] = ()
    """The volumes whose data the user gives up."""
    shown_targets: Mapping[str, str] = field(default_factory=dict)
    """Node ids by volume, from a plan that the user has confirmed. The load of the nodes changes meanwhile."""
    standby: Standby | None = None
    """For a failover: only its volumes are recovered, and only from it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What a recovery would do. Without groups there is nothing to recover."""

    node_id: str
    node_name: str
    groups: tuple[RecoveredGroup, ...]
    sources: Sources = field(default_factory=dict)
    remaining: int = 0
    """The volumes that are left for the next recovery."""
    warnings: tuple[str, ...] = ()

    @property
    def digest(self) -> str:
        """Differs if a volume would get other data or another node, or if there is more to confirm."""
        return derived_id(
            *(
                f"{volume.name} {volume.source_id} {_data_key(group, volume)} {group.target_id}"
                for group in self.groups
                for volume in group.volumes
            ),
            *("off" for group in self.groups if group.is_source_off),
        )


def _data_key(group: RecoveredGroup, volume: RecoveredVolume) -> str | float:
    """A source that reaches only its standby keeps syncing, which only makes the data newer."""
    return group.standby_id if volume.source is SourceKind.STANDBY else volume.data_at


def find_lost_node(state: State, reference: str) -> str:
    """The id of a node that may have been removed. Its replacement may have joined under the same name.

    Raises:
        NotFoundError: there is none.
        InvalidInputError: the reference is ambiguous.
    """
    inventory = Inventory(state)
    copies = [
        copy
        for copy in state.copies.values()
        if reference in (copy.node_id, host_of(state, copy)) and is_node_lost(state, copy.node_id)
    ]
    ids = sorted({copy.node_id for copy in copies if loss_of(state, inventory, copy)})
    if len(ids) > 1:
        raise InvalidInputError(
            f"{len(ids)} lost nodes have the name {reference}", hint=f"use an ID: {and_more(ids)}"
        )
    unfinished = (one for one in state.recoveries.values() if one.is_active or one.error)
    ids += (one.node_id for one in unfinished if reference in (one.node_id, one.node_name))
    if not ids and not any(node_name(node) == reference for node in state.nodes.values()):
        removed = (
            pair for one in state.clusters.values() for pair in one.removed_node_names.items()
        )
        ids = [
            *(copy.node_id for copy in copies),
            *(key for key, name in removed if reference in (key, name)),
        ]
    return ids[0] if ids else state.find_node(reference).id


def recovery_of(state: State, node_id: str) -> Recovery | None:
    """The latest recovery of a node."""
    return next((one for one in state.recoveries.values() if one.node_id == node_id), None)


def plan(state: State, wanted: Wanted, free_bytes: Mapping[str, float]) -> Plan:
    """The plan for volumes that no recovery is working on.

    Raises:
        ConflictError: the node is not down, or a volume has no source or no target.
        InvalidInputError: the request names a volume that the node has not lost.
    """
    inventory = Inventory(state)
    losses = _losses(state, inventory, wanted)
    check_sources(state, losses, wanted.empty, wanted.backup)
    targets, count = Targets(state, free_bytes), 0
    groups, sources = list[RecoveredGroup](), dict[str, Source]()
    for together in (_within_limit(group, wanted.empty) for group in grouped(losses)):
        if groups and count + len(together) > VOLUMES_MAX:
            break
        _check_is_idle(state, together)
        found = newest_moment([one for one in together if one.copy.name not in wanted.empty])
        shown = wanted.shown_targets.get(together[0].copy.name, "")
        target_id = targets.place(together, found, wanted.target, shown)
        sources.update(found if target_id else {})
        volumes = tuple(_volume(one, sources.get(one.copy.name)) for one in together)
        standby = standby_among(found)
        if standby and is_used_by_recovery(state, standby):
            raise ConflictError(
                f"the standby of {named('volume', list(found))} is being installed for other volumes",
                hint="try again in a moment",
            )
        standby_id = standby.id if standby and target_id else ""
        group = RecoveredGroup(volumes=volumes, target_id=target_id, standby_id=standby_id)
        is_unfenced = bool(why_may_still_serve(state, wanted.node_id, group.names))
        groups.append(replace(group, is_source_off=is_unfenced and wanted.standby is None))
        count += len(together)
    groups += _unfinished(state, wanted.node_id, losses)
    warnings = [text for group in groups for text in _warnings(state, wanted.node_id, group)]
    warnings += (
        f"volume {one.copy.name} has a backup or a copy, which --empty leaves unused"
        for one in losses
        if one.sources and one.copy.name in wanted.empty
    )
    warnings += (
        f"the standby of {named('volume', group.names)} may be corrupt, because change tracking has missed a write: "
        "run the application's own checks afterwards, or choose a backup with --from"
        for group in groups
        if group.is_open and (used := state.standbys.get(group.standby_id)) and used.needs_repair
    )
    warnings += filter(None, (unavailable_standby(state, one) for one in losses))
    return Plan(
        node_id=wanted.node_id,
        node_name=_name(state, wanted.node_id),
        groups=tuple(groups),
        sources=sources,
        remaining=len(losses) - count,
        warnings=(*warnings, *_left_behind(state, wanted.node_id, losses)),
    )


def plan_in_progress(state: State, recovery: Recovery) -> Plan:
    """What a recovery does. A failover leaves the node's other volumes to a further one."""
    node_id = recovery.node_id
    covered = {volume.name for group in recovery.groups for volume in group.volumes}
    losses = unrecovered(state, Inventory(state), node_id)
    left = [one for one in losses if one.copy.name not in covered]
    return Plan(
        node_id=node_id, node_name=recovery.node_name, groups=recovery.groups, remaining=len(left)
    )


def services_of(group: RecoveredGroup) -> set[str]:
    """The names of the services that use the volumes; some may have been removed."""
    return {user.service for volume in group.volumes for user in volume.users}


def migrations_to_repeat(state: State, groups: Sequence[RecoveredGroup]) -> list[str]:
    """The names of the migrations that the recovered data lacks, in whole or in part."""
    inventory, names = Inventory(state), set[str]()
    arriving = {one.name for group in groups if group.is_open for one in group.volumes}
    for group in groups:
        for migration in migrations_of(state, services_of(group)) if group.target_id else ():
            marks = migration.job_status.undone_by if migration.job_status else ()
            is_running = group.is_open and pending_run(migration) is not None
            if (
                is_running
                or not arriving.issuperset(marks)
                or any(
                    lacks_migration(inventory.of(one.name), one.history_id, one.data_at, migration)
                    for one in group.volumes
                    if group.is_open
                )
            ):
                names.add(migration.spec.name)
    return sorted(names)


def _losses(state: State, inventory: Inventory, wanted: Wanted) -> list[Loss]:
    copies = sorted(state.volumes.on_node(wanted.node_id), key=lambda copy: copy.name)
    losses = list(filter(None, (loss_of(state, inventory, copy) for copy in copies)))
    if disappeared := _disappeared(state, wanted.node_id, losses):
        losses = disappeared
    else:
        _check_is_lost(state, wanted.node_id, losses)
    if unknown := sorted(set(wanted.empty).difference(copy.name for copy in copies)):
        raise InvalidInputError(
            f"node {_name(state, wanted.node_id)} had no volume {unknown[0][:255]}",
            hint="`swarmctl volume ls --all-nodes` lists the volumes",
        )
    if outdated := next((copy for copy in copies if copy.users and is_outdated(copy)), None):
        raise ConflictError(missing_text(state, outdated))
    if (standby := wanted.standby) is not None:
        own = [one for one in losses if one.copy.name in (*standby.names, *wanted.empty)]
        idle = (one for one in source_copies(state, standby) if not any(live_users(state, one)))
        own += (_idle_loss(inventory, one) for one in idle if one.users and not one.stale)
        return [replace(one, sources=in_standby(one, standby)) for one in own]
    if (backup := wanted.backup) is None:
        return losses
    if not losses and not _unfinished(state, wanted.node_id, ()):
        raise ConflictError(
            f"node {_name(state, wanted.node_id)} has no volume left to recover",
            hint=f"`swarmctl backup restore --volume VOLUME --replace {backup.id[:12]}` restores one in place",
        )
    return [replace(one, sources=in_backup(inventory, one, backup)) for one in losses]


def _idle_loss(inventory: Inventory, copy: VolumeCopy) -> Loss:
    return Loss(copy, copy.users, (), tuple(inventory.of(copy.name).sources(history_id(copy))))


def _disappeared(state: State, node_id: str, losses: Sequence[Loss]) -> list[Loss]:
    """On a node that is up: the groups that have lost a disk, or a directory of which there is a standby."""
    return [
        loss
        for together in (() if is_node_lost(state, node_id) else grouped(losses))
        if any(_is_recoverable(state, one.copy) for one in together)
        for loss in together
    ]


def _is_recoverable(state: State, copy: VolumeCopy) -> bool:
    """Without a standby, a directory that has disappeared is restored in place."""
    return has_disappeared(copy) and bool(disk_failure_of(copy) or complete_standby(state, copy))


def _check_is_lost(state: State, node_id: str, losses: Sequence[Loss]) -> None:
    node, name = state.nodes.get(node_id), _name(state, node_id)
    is_retry = not losses and bool(_unfinished(state, node_id, ()))
    if node is not None and not is_down(node) and not is_retry:
        hint = f"a lost node is marked down within a minute; `swarmctl node drain {name}` empties one that works"
        if left := next((one.copy for one in losses if one.copy.stale), None):
            hint = f"`swarmctl volume use {left.name} {name}` returns to its data"
        raise ConflictError(f"node {name} is {node.status.state.value}, not down", hint=hint)
    for loss in losses:
        if same_directory(state, loss.copy) is not None:
            raise ConflictError(
                f"host {name} has joined as a new node, and still has volume {loss.copy.name}",
                hint=f"`swarmctl node rm {node_id}` transfers it to the new node, and loses nothing",
            )


def _within_limit(losses: list[Loss], empty: Collection[str]) -> list[Loss]:
    """Volumes that the user gives up and no task follows are left to the next recovery, if the others then fit."""

    def can_wait(loss: Loss) -> bool:
        unfollowed = (volumes_over_limit(user.service, user.slot) for user in loss.live_users)
        return loss.copy.name in empty and all(loss.copy.name in names for names in unfollowed)

    ranked = sorted(losses, key=can_wait)
    return ranked[:VOLUMES_MAX] if all(map(can_wait, ranked[VOLUMES_MAX:])) else losses


def _check_is_idle(state: State, losses: Sequence[Loss]) -> None:
    if len(losses) > VOLUMES_MAX:
        raise ConflictError(
            f"more than {VOLUMES_MAX} volumes are used together",
            hint="restore them with `swarmctl backup restore --replace --node`",
        )
    for name in (loss.copy.name for loss in losses):
        refuse_during_recovery(state, name)
        if any(move.is_active for move in state.volumes.moves_of(name)):
            raise ConflictError(f"volume {name} is being moved", hint="wait for the move to end")
        if any(not one.is_finished for one in state.restore.named(name)):
            raise ConflictError(
                f"volume {name} is being restored",
                hint="wait for that, or run `swarmctl backup restore --cancel`",
            )


def _volume(loss: Loss, source: Source | None) -> RecoveredVolume:
    volume = RecoveredVolume(name=loss.copy.name, users=loss.users, source=SourceKind.EMPTY)
    if source is None:
        return volume
    volume = replace(volume, history_id=source.history.id, data_at=source.data_at)
    if isinstance(source, InBackup):
        return replace(volume, source=SourceKind.BACKUP, source_id=source.backup.id)
    if isinstance(source, InStandby):
        return replace(volume, source=SourceKind.STANDBY, source_id=source.standby.target_id)
    return replace(volume, source=SourceKind.COPY, source_id=source.copy.node_id)


def _unfinished(state: State, node_id: str, losses: Sequence[Loss]) -> list[RecoveredGroup]:
    """The groups that a failed recovery has switched: their services or migrations are still to be checked."""
    last, lost = recovery_of(state, node_id), {loss.copy.name for loss in losses}
    return [
        replace(group, restore_id="", move_id="")
        for group in (last.groups if last is not None and last.error else ())
        if group.switched_at and lost.isdisjoint(group.names)
    ][:VOLUMES_MAX]


def _name(state: State, node_id: str) -> str:
    names = (one.removed_node_names.get(node_id) for one in state.clusters.values())
    hosts = (host_of(state, copy) for copy in state.volumes.on_node(node_id))
    return next(hosts, "") or next(names, None) or name_of_node(state, node_id)


def _warnings(state: State, node_id: str, group: RecoveredGroup) -> Iterator[str]:
    names = named("volume", group.names)
    if group.switched_at:
        yield f"the data of {names} is already recovered, and stays as it is"
        return
    if why := _why_unfenced(state, node_id, group):
        yield (
            f"{why}. By starting this recovery you "
            f"confirm that {_name(state, node_id)} is off; otherwise two copies will accept writes"
        )
    if not group.target_id:
        yield (
            f"the data of {names} is not restored: each suitable node has its own copy, which "
            f"{and_more(sorted(services_of(group)))} will use"
        )
        return
    for user in dict.fromkeys(user for volume in group.volumes for user in volume.users):
        service = state.service_named(user.service)
        beyond = volumes_over_limit(service, user.slot) if service else ()
        if left := sorted(set(beyond) - set(group.names)):
            yield (
                f"service {user.service} will start without the data of {named('volume', left)}: "
                f"a task follows at most {CLAIMS_PER_TASK_MAX} volumes"
            )
    standby = state.standbys.get(group.standby_id)
    for volume in group.volumes:
        claimed = filter(None, (state.volumes.claimed(volume.name, one) for one in volume.users))
        copy = next((one for one in claimed if one.node_id != node_id and has_data(one)), None)
        if copy is not None and volume.source is not SourceKind.EMPTY:
            yield (
                f"what was written to volume {volume.name} on {host_of(state, copy)} since the loss is not "
                "merged: that node keeps it"
            )
        if volume.source is SourceKind.BACKUP:
            yield from later_secret_warnings(state, volume.name, volume.source_id, volume.data_at)
        yield from _other_histories(state, node_id, volume)
        if not (standby and volume.source_id and is_installed(state, standby, volume.name)):
            yield from _set_aside(state, volume, group.target_id)


def _why_unfenced(state: State, node_id: str, group: RecoveredGroup) -> str:
    """A standby may renew the lease of a protected writer; or it has none, as with ``--failover-after never``."""

    def lacks_lease(task: Task) -> bool:
        service = state.services.get(task.service_id)
        return bool(service and service.protection) and not is_leased(task)

    if group.is_source_off and (why := why_may_still_serve(state, node_id, group.names)):
        return why
    node = state.nodes.get(node_id)
    if not (node and (risk := write_risk(state, node_id, group.names, lacks_lease))):
        return ""
    if will_be_locked(state, node):
        return (
            f"{risk}: it is probably only locked, and `swarmctl swarm unlock` there loses nothing"
        )
    return f"{risk}, because no lease stops them"


def _set_aside(state: State, volume: RecoveredVolume, target_id: str) -> Iterator[str]:
    """Data on the target that no service has claimed."""
    node_id = volume.source_id if volume.source is SourceKind.STANDBY else target_id
    copy = state.volumes.copy(volume.name, node_id)
    if volume.source in (SourceKind.COPY, SourceKind.EMPTY) or copy is None or not has_data(copy):
        return
    if not (copy.users or is_left_by_move(copy)):
        kind, host = "stale" if copy.stale else "unused", host_of(state, copy)
        yield f"the {kind} copy of volume {copy.name} on {host} will be kept under another name"


def _other_histories(state: State, node_id: str, volume: RecoveredVolume) -> Iterator[str]:
    """A host that has returned after an earlier recovery may have later writes than the source."""
    for copy in sorted(state.volumes.named(volume.name), key=stale_data_at, reverse=True):
        is_other = copy.node_id != node_id and copy.stale and not is_left_by_move(copy)
        if not is_other or not has_data(copy) or is_node_lost(state, copy.node_id):
            continue
        host = host_of(state, copy)
        if stale_data_at(copy) > volume.data_at:
            yield (
                f"node {host} has newer data from another history of volume {copy.name} "
                f"(as of {shown_date_seconds(stale_data_at(copy))}): "
                f"`swarmctl volume use {copy.name} {host}` chooses that instead"
            )


def _left_behind(state: State, node_id: str, losses: Sequence[Loss]) -> Iterator[str]:
    """Volumes of global and unpinned services, and those that only a rollback needs."""
    recovered = {loss.copy.name for loss in losses}
    names = sorted(
        copy.name
        for copy in state.volumes.on_node(node_id)
        if copy.name not in recovered and has_data(copy) and needs_of_copy(state, copy)
        if not copy.clone_id
    )
    if names and is_node_lost(state, node_id):
        yield f"the data of {named('volume', names)} is not recovered, because no service waits for it"
