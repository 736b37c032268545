"""What users ask for: restore some volumes, cancel that, or decide about the volumes of a swarm restore."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Final

from common.errors import ConflictError, InvalidInputError, NotFoundError
from common.features import BACKUPS, supports
from common.model.backup import Backup, BackupTimes, VolumeBackup
from common.model.clone import CLONE_LABEL
from common.model.engine_json import shown_time
from common.model.node import Node, is_down, node_name
from common.model.restore import (
    LostNode,
    Restore,
    RestorePhase,
    RestoreProgress,
    RestoreSource,
    VolumeRestore,
)
from common.model.stack import STACK_LABEL
from common.model.task import may_run
from common.model.volume import VolumeCopy
from common.restic.node_support import restic_advice, why_no_restic
from common.services.service_volumes import is_volume_name
from common.text.wording import and_more
from manager.data.restores import transitions
from manager.data.restores.placement import can_restore
from manager.data.restores.queries import user_restores
from manager.store.changes import Change, Create, Update
from manager.store.decision import NewId
from manager.store.state import State
from manager.volumes.claims import (
    CLAIMS_PER_TASK_MAX,
    has_options,
    host_of,
    is_abandoned,
    name_of_node,
    tasks_mounting,
)
from manager.volumes.groups import group_of, suits_all
from manager.volumes.histories import (
    history_id,
    history_of_saved,
    is_same_copy,
    records_histories,
    saved_at,
)
from manager.volumes.inventory import Inventory
from manager.volumes.later_secrets import later_secret_warnings
from manager.volumes.locks import refuse_during_recovery, why_rewinding
from manager.volumes.migrations import lacks_migration, migrations_of
from manager.volumes.node_volumes import node_volumes

VOLUMES_MAX: Final = CLAIMS_PER_TASK_MAX
"""In one request."""
ACTIVE_MAX: Final = 16
"""Restores that run at the same time."""
_PROJECT_LABELS: Final = "com.docker.compose."


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """A request to restore volumes."""

    volumes: Sequence[str]
    """Each is ``NAME``, or ``NAME@NODE`` for the copy that was on that node."""
    new_name: str = ""
    replaces: bool = False
    node: Node | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Started:
    """The answer to a request; without changes if it repeats one that is in progress."""

    restore_id: str
    changes: Sequence[Change] = ()
    warnings: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Decisions:
    """What the user says about a swarm restore, at its start or later."""

    skip: Sequence[str] = ()
    """Volumes to give up: ``NAME`` or ``NAME@NODE``."""
    successors: Mapping[str, str] = field(default_factory=dict)
    """The names of new nodes, by the name or id of the lost node that each replaces."""
    replaces: bool = False
    node_wait_seconds: float | None = None
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)


def source_of(state: State, backup: BackupTimes, volume: VolumeBackup, key: str) -> RestoreSource:
    """The snapshot of a volume in a backup."""
    return RestoreSource(
        backup_id=backup.id,
        volume=volume.name,
        series=volume.series,
        snapshot_id=volume.snapshot_id,
        key=key,
        size_bytes=volume.size_bytes,
        labels=volume.labels,
        history_id=history_of_saved(state, backup, volume).id,
        data_at=saved_at(backup, volume),
    )


# ------------------------------------------------------------------------------------ single volumes


def start(
    state: State,
    backup: Backup,
    wanted: Wanted,
    environment: Mapping[str, str],
    key_of: Callable[[str], str],
    new_id: NewId,
) -> Started:
    """Starts a restore of volumes. A volume that a swarm restore waits for gets this backup as its source instead.

    Raises:
        InvalidInputError: the request is invalid or ambiguous.
        NotFoundError: the backup does not have a volume.
        ConflictError: a volume cannot be created or replaced now.
    """
    saved = _selected(state, backup, wanted)
    sources = [source_of(state, backup, one, key_of(one.series)) for one in saved]
    names = [wanted.new_name or _target_name(one, backup, wanted) for one in saved]
    for name in names:
        refuse_during_recovery(state, name)
        if why := why_rewinding(state, (name,)):
            raise ConflictError(why, hint="try again afterwards")
    if (joined := _join_active(state, saved, sources, names)) is not None:
        return joined
    if sum(one.is_active for one in user_restores(state)) >= ACTIVE_MAX:
        raise ConflictError(f"{ACTIVE_MAX} restores are in progress", hint="wait for one to end")
    restore = Restore(
        id=new_id(), backup_id=backup.id, repository=backup.repository, environment=environment
    )
    volumes = [
        _volume(state, restore, *each, wanted, new_id())
        for each in zip(saved, sources, names, strict=True)
    ]
    if len({(one.name, one.node_id) for one in volumes}) < len(volumes):
        raise InvalidInputError("two of the volumes would get the same name on the same node")
    changes: list[Change] = [Create(object=restore), *(Create(object=one) for one in volumes)]
    if (cluster := state.cluster()) is not None:  # of two concurrent requests only one commits
        changes.append(Update(object=cluster))
    return Started(restore_id=restore.id, changes=changes, warnings=_warnings(state, volumes))


def cancel(state: State, restore: Restore, now: float) -> Sequence[Change]:
    """Ends a restore of volumes.

    Raises:
        ConflictError: it is a swarm restore.
    """
    if not restore.is_active:
        return ()
    if restore.is_swarm:
        raise ConflictError(
            "a swarm restore cannot be cancelled",
            hint="give up volumes with `swarmctl backup restore --resume --skip VOLUME`",
        )
    volumes = state.restore.volumes_of(restore.id)
    # The updates refuse the entry if an installation has begun meanwhile.
    unchanged = (Update(object=one) for one in volumes if not one.may_be_installed)
    return transitions.fail(restore, transitions.CANCELLED, now), *unchanged


def _selected(state: State, backup: Backup, wanted: Wanted) -> list[VolumeBackup]:
    if not backup.is_restorable:
        raise ConflictError(f"backup {backup.id} is {backup.outcome.value}, and cannot be restored")
    if not 1 <= len(wanted.volumes) <= VOLUMES_MAX:
        raise InvalidInputError(f"name between 1 and {VOLUMES_MAX} volumes")
    if wanted.new_name and len(wanted.volumes) > 1:
        raise InvalidInputError("a new name can be given for one volume only")
    return [_saved_volume(state, backup, reference) for reference in wanted.volumes]


def _saved_volume(state: State, backup: Backup, reference: str) -> VolumeBackup:
    name, _, node = reference.partition("@")
    found = [
        one
        for one in backup.volumes
        if one.name == name and node in ("", one.node_name, one.node_id)
    ]
    if not found:
        raise NotFoundError(
            f"backup {backup.id} has no volume {reference[:300]}",
            hint=f"`swarmctl backup inspect {backup.id}` lists its volumes",
        )
    if len(found) > 1:
        raise InvalidInputError(
            f"backup {backup.id} has {len(found)} copies of volume {name}",
            hint=f"choose one: {and_more([f'{name}@{one.node_name}' for one in found])}",
        )
    if found[0].error:
        copy = state.volumes.copy(name, found[0].node_id)
        other = Inventory(state).of(name).newest_backup(history_id(copy))
        raise NotFoundError(
            f"volume {name} is missing from backup {backup.id}: {found[0].error}",
            hint=f"backup {other.backup.id[:12]} has it" if other else "use an earlier backup",
        )
    return found[0]


def _target_name(saved: VolumeBackup, backup: Backup, wanted: Wanted) -> str:
    if wanted.replaces:
        return saved.name
    return (
        f"{saved.name}-{datetime.fromtimestamp(shown_time(backup.started_at), UTC):%Y%m%d-%H%M%S}"
    )


def _join_active(
    state: State,
    saved: Sequence[VolumeBackup],
    sources: Sequence[RestoreSource],
    names: Sequence[str],
) -> Started | None:
    """The restore in progress that the request repeats, or the swarm restore that waits for its volumes."""
    matches = []
    for one, source, name in zip(saved, sources, names, strict=True):
        active = [v for v in state.restore.named(name) if state.restores[v.restore_id].is_active]
        active = [v for v in active if not (v.is_finished and v.lost_node_id)]
        same = [
            v
            for v in active
            if (v.source and v.source.snapshot_id == source.snapshot_id and not v.source.clone)
            or (v.lost_node_id and is_same_copy(one, name, v.lost_node_id, v.users))
        ]
        if active and not same:
            raise ConflictError(
                f"volume {name} is being restored already",
                hint="`swarmctl backup restore --resume` follows that restore",
            )
        matches += [(volume, source) for volume in same[:1]]
    if not matches:
        return None
    if len(matches) < len(names) or len({one.restore_id for one, _ in matches}) > 1:
        raise ConflictError(f"volume {matches[0][0].name} is being restored already")
    changes = [
        Update(object=_restarted(replace(volume, source=source, error="")))
        for volume, source in matches
        if volume.source is None or volume.source.snapshot_id != source.snapshot_id
    ]
    if any(volume.may_be_installed for volume, _ in matches) and changes:
        raise ConflictError(f"volume {matches[0][0].name} is being installed", hint="wait for that")
    return Started(restore_id=matches[0][0].restore_id, changes=changes)


def _volume(  # noqa: PLR0913, PLR0917 - one row of the request
    state: State,
    restore: Restore,
    saved: VolumeBackup,
    source: RestoreSource,
    name: str,
    wanted: Wanted,
    volume_id: str,
) -> VolumeRestore:
    if not is_volume_name(name):
        raise InvalidInputError(
            f"invalid volume name {name[:300]!r}",
            hint="use 2 to 255 letters, digits, dots, hyphens and underscores",
        )
    if not wanted.replaces:
        _check_is_new(state, name)
    node = wanted.node or _default_node(state, saved, name)
    _check_target(state, name, node)
    if name != saved.name:  # or removing the stack would remove the restored volume too
        kept = (key for key in source.labels if key not in (STACK_LABEL, CLONE_LABEL))
        labels = {key: source.labels[key] for key in kept if not key.startswith(_PROJECT_LABELS)}
        source = replace(source, labels=labels)
    services = {service.spec.name for service in state.volumes.services_mounting(name)}
    named = [one for one in node_volumes(state) if (one.name, one.node_id) == (name, node.id)]
    services.update(one.service.spec.name for one in named)
    return VolumeRestore(
        id=volume_id,
        restore_id=restore.id,
        name=name,
        source=source,
        replaces=wanted.replaces,
        node_id=node.id,
        services=tuple(sorted(services)),
        name_template=named[0].mount.name if named else "",
    )


def _check_is_new(state: State, name: str) -> None:
    hosts = [host_of(state, one) for one in state.volumes.named(name) if one.node_id in state.nodes]
    if hosts:
        raise ConflictError(
            f"volume {name} already exists on {and_more(sorted(hosts))}",
            hint="choose another name with --as, or overwrite it with --replace",
        )


def _current_copies(state: State, name: str) -> list[VolumeCopy]:
    copies = state.volumes.named(name)
    return [copy for copy in copies if not copy.stale and not is_abandoned(state, copy)]


def _default_node(state: State, saved: VolumeBackup, name: str) -> Node:
    """The node of the volume to replace; for a new one, the node of the original.

    A node's own report of a name is not enough: the chosen node gets the data, and the key of its backups.
    """
    for known in (name, saved.name):
        copies = _current_copies(state, known)
        claimed = [copy for copy in copies if any(user in copy.users for user in saved.users)]
        in_place = [copy for copy in copies if copy.node_id == saved.node_id]
        found = claimed or in_place or [copy for copy in copies if copy.users]
        if copies and len(found) != 1 and known == name:
            hosts = and_more(sorted(host_of(state, copy) for copy in found or copies))
            if len(copies) > 1:
                raise InvalidInputError(
                    f"volume {name} has copies on {hosts}", hint="choose one with --node"
                )
            raise InvalidInputError(
                f"volume {name} was saved on {saved.node_name}, but only {hosts} has it now",
                hint="choose the node with --node",
            )
        node = state.nodes[found[0].node_id] if found else None
        if node is not None and (known == name or can_restore(node)):
            return node
    services = state.volumes.services_mounting(name)
    nodes = [node for node in state.nodes.values() if can_restore(node)]
    if not nodes:
        raise ConflictError("no node is ready and active, and has restic and free disk space")
    return min(
        nodes, key=lambda one: (not suits_all(services, one), one.id != saved.node_id, one.id)
    )


def _check_target(state: State, name: str, node: Node) -> None:
    host, copy = node_name(node), state.volumes.copy(name, node.id)
    if is_down(node):
        raise ConflictError(
            f"node {host} is down",
            hint=f"choose another one with --node, or run `swarmctl node recover {host}`",
        )
    if not supports(node, BACKUPS):
        raise ConflictError(f"node {host} runs a release that cannot restore volumes")
    if reason := why_no_restic(node):
        raise ConflictError(reason, hint=restic_advice(node))
    if any(move.is_active for move in state.volumes.moves_of(name)):
        raise ConflictError(f"volume {name} is being moved", hint="wait for the move or cancel it")
    if copy is not None and (copy.stale or has_options(copy)):
        raise ConflictError(
            f"volume {name} on node {host} {'is stale' if copy.stale else 'has driver options'}",
            hint=f"remove it first with `swarmctl volume rm --node {host} {name}`",
        )


def _warnings(state: State, volumes: Sequence[VolumeRestore]) -> list[str]:
    """Warns where the restored data is not all that its services will use."""
    restored, found = {(one.name, one.node_id) for one in volumes}, []
    for volume in volumes:
        name, host = volume.name, name_of_node(state, volume.node_id)
        copy = state.volumes.copy(name, volume.node_id)
        others = group_of(state, copy).names if copy is not None else ()
        if left := [other for other in others if (other, volume.node_id) not in restored]:
            found.append(
                f"volume {name} is used together with {and_more(left)}, which will not be restored"
            )
        if volume.replaces and copy is None and not volume.services:
            found.append(f"node {host} has no volume {name} to replace, and no service mounts one")
        is_used = any(map(may_run, tasks_mounting(state, volume.node_id, (name,))))
        elsewhere = [host_of(state, one) for one in _current_copies(state, name) if one.users]
        if elsewhere and not is_used and not (copy is not None and copy.users):
            found.append(
                f"services keep using volume {name} on {and_more(elsewhere)}: afterwards, switch them "
                f"with `swarmctl volume use {name} {host}`"
            )
        found += _migration_warnings(state, volume)
        if source := volume.source:
            found += later_secret_warnings(state, name, source.backup_id, source.data_at)
    return found


def _migration_warnings(state: State, volume: VolumeRestore) -> Iterator[str]:
    source, inventory = volume.source, Inventory(state)
    for migration in migrations_of(state, volume.services):
        if source is None or not lacks_migration(
            inventory.of(source.volume), source.history_id, source.data_at, migration
        ):
            continue
        name = migration.spec.name
        deploy = "; the next deploy does that too" * records_histories(state)
        yield (
            f"the data of volume {volume.name} is from before the migration {name}: afterwards, run it "
            f"again with `swarmctl service trigger {name}`{deploy}"
        )


# ---------------------------------------------------------------------------------------- the swarm


def decided(
    restore: Restore, volumes: Collection[VolumeRestore], decisions: Decisions
) -> tuple[Restore, list[VolumeRestore]]:
    """A swarm restore and its volumes after the user's decisions. Failed volumes are retried at once.

    Raises:
        NotFoundError: a decision names an unknown node or volume.
    """
    lost_nodes = _with_successors(restore.lost_nodes, decisions.successors)
    skipped = {one.id for text in decisions.skip for one in _referred(restore, volumes, text)}
    after = []
    for volume in volumes:
        if volume.is_finished:
            after.append(volume)
        elif volume.id in skipped:
            after.append(replace(transitions.finished(volume, RestorePhase.SKIPPED), node_id=""))
        else:
            kept = replace(volume, replaces=volume.replaces or decisions.replaces)
            after.append(_restarted(kept) if kept.failures and not kept.is_assigned else kept)
    restore = replace(restore, lost_nodes=lost_nodes)
    if restore.is_active:
        wait = decisions.node_wait_seconds
        restore = replace(
            restore,
            environment=decisions.environment or restore.environment,
            node_wait_seconds=restore.node_wait_seconds if wait is None else wait,
        )
    return restore, after


def _restarted(volume: VolumeRestore) -> VolumeRestore:
    return replace(
        volume,
        phase=RestorePhase.WAITING,
        failures=0,
        retry_at=0.0,
        waits_for="",
        is_blocked=False,
        progress=RestoreProgress(),
    )


def _with_successors(
    lost_nodes: Sequence[LostNode], successors: Mapping[str, str]
) -> tuple[LostNode, ...]:
    after = {lost.id: lost for lost in lost_nodes}
    for old, new in successors.items():
        found = [lost for lost in lost_nodes if old in (lost.name, lost.id)]
        if not found:
            raise NotFoundError(
                f"the backup has no node {old[:100]}",
                hint=f"its nodes are {and_more(sorted(lost.name for lost in lost_nodes))}",
            )
        for lost in found:
            if new != lost.successor_name:
                after[lost.id] = replace(lost, successor_name=new, successor_id="")
    return tuple(after.values())


def _referred(
    restore: Restore, volumes: Collection[VolumeRestore], reference: str
) -> list[VolumeRestore]:
    name, _, node = reference.partition("@")
    nodes = {lost.id for lost in restore.lost_nodes if node in ("", lost.name, lost.id)}
    volumes = [one for one in volumes if one.lost_node_id in nodes]
    found = [v for v in volumes if v.name == name] or [
        v for v in volumes if v.source and v.source.volume == name
    ]
    if not found:
        raise NotFoundError(f"the restore has no volume {reference[:300]}")
    return found
