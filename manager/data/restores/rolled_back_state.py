"""The state after a rollback to a local snapshot. Disks and backups are not rolled back, nor are their records."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from common.features import GUARDS, SUPPORTED, is_enabled
from common.model.backup import Backup, BackupPhase
from common.model.clone import Clone, ClonePhase
from common.model.cluster import Cluster
from common.model.restore import Restore
from common.model.secret import Secret
from common.model.stack import STACK_LABEL
from common.model.traffic import Traffic, TrafficStage
from common.model.volume import VolumeCopy, VolumeFacts
from common.services.jobs import stack_of
from manager.data.restores.dns_pause import paused
from manager.data.restores.queries import clone_target
from manager.data.restores.swarm_state import rescheduled, without_rehearsal
from manager.store.kinds import KINDS, StoredObject, check_computed
from manager.store.state import State
from manager.store.tables import InRollback
from manager.volumes.claims import is_outdated


def rolled_back_objects(
    saved: State, present: State | None, now: float
) -> dict[str, list[StoredObject]]:
    """The objects by table. ``present`` is the state that is replaced; None if the Raft log cannot be read."""
    objects = saved.objects()
    objects["service"] = [rescheduled(one, now) for one in saved.services.values()]
    if saved.routings:
        objects["routing"] = [*map(paused, saved.routings.values())]
    if present is None or present.cluster() is None:
        if saved.clones:
            objects["clone"] = [without_rehearsal(one, now) for one in saved.clones.values()]
        if saved.restores:
            objects["restore"] = [
                _without_recovery(saved, one, now) for one in saved.restores.values()
            ]
        return objects | {"volume": [*map(_unconfirmed, saved.copies.values())]}
    moves = {
        move.id: move
        for move in present.moves.values()
        if move.source_id in saved.nodes and move.target_id in saved.nodes
    }
    kept: dict[str, list[StoredObject]] = {
        "volume": [
            copy if copy.move_id in moves else replace(copy, move_id="")
            for copy in _copies(saved, present)
        ],
        "volume_move": [*moves.values()],
    }
    backups: dict[str, list[StoredObject]] = {
        "backup": [one for one in present.backups.values() if _has_outcome(one)],
        "backup_part": [],
    }
    check_computed(InRollback.MERGE, kept | backups)
    for kind in KINDS.values():
        # An earlier release refuses a snapshot that names a table of a later one, even an empty table.
        is_known = any(is_enabled(one.cluster(), kind.feature or "") for one in (saved, present))
        if kind.in_rollback is InRollback.KEEP and is_known:
            kept[kind.table] = [*present.table(kind.model).values()]
    if saved.clones or present.clones:
        kept["clone"] = [without_rehearsal(one, now) for one in _clones(saved, present, now)]
    if (repository := _repository(present)) and repository == _repository(saved):
        kept |= backups
    objects["secret"] = [*saved.secrets.values(), *_generated_since(saved, present)]
    return objects | {
        table: [replace(row, version=saved.index) for row in rows] for table, rows in kept.items()
    }


def with_present_encryption(
    saved: Cluster, present: Cluster | None, now: float, *, sends_encrypted: bool
) -> Cluster:
    """Nodes follow the stored stage at once, so an earlier one would make them send in clear.

    Without a ``present`` cluster, the only evidence is whether this manager's own node ``sends_encrypted``.
    """
    if present is not None:
        traffic = present.traffic
    elif sends_encrypted:
        traffic = Traffic(encrypts=True, stage=TrafficStage.ENCRYPTED)
    else:
        return saved
    return replace(
        saved,
        traffic=replace(traffic, prefers_nearby=saved.traffic.prefers_nearby, changed_at=now),
        # The snapshot may predate an upgrade. The gate would open only after nodes have got their records.
        features=SUPPORTED if traffic.stage else saved.features,
    )


def _clones(saved: State, present: State, now: float) -> Iterable[Clone]:
    """A record never applies to a stack that is older than it. A clone that returns brings its own along."""
    tables = (saved.services, saved.networks, saved.secrets, saved.configs)
    stacks = {one.spec.labels.get(STACK_LABEL) for table in tables for one in table.values()}
    stacks |= {*saved.stacks, *map(stack_of, saved.services.values())}
    found = dict(present.clones)
    for clone in present.clones.values():
        earlier = saved.clone_named(clone.name)
        is_same = earlier is not None and earlier.id in (clone.id, clone.replaces_id)
        if is_same or clone.name not in stacks or clone.phase is ClonePhase.REMOVED:
            continue
        if clone.rehearsal or clone.phase in (ClonePhase.COPYING, ClonePhase.REMOVING):
            found[clone.id] = _without_name(saved, clone, now)
        else:
            del found[clone.id]
    held = {name for one in found.values() for name in one.stack_names}
    for clone in saved.clones.values():
        if clone.stack_names and clone.name not in held:
            found[clone.id] = _with_volumes_of(clone, present.clone_named(clone.name))
    return found.values()


def _without_name(saved: State, clone: Clone, now: float) -> Clone:
    """Its removal then deletes only its volumes."""
    clone = replace(clone, phase=ClonePhase.REMOVING, capture=None)
    if is_enabled(saved.cluster(), GUARDS):
        return replace(clone, name_lost_at=now, replaces_id="")
    return replace(clone, replaces_id=clone.id)  # as managers of 0.4.0 read it


def _with_volumes_of(clone: Clone, later: Clone | None) -> Clone:
    """The volumes of a clone that was refreshed since have the id of the later record."""
    if later is None or later.source != clone.source or later.rehearsal or clone.rehearsal:
        return clone
    if clone.phase is not ClonePhase.READY:
        return clone
    ids = {*clone.replaced_ids, later.id, *later.replaced_ids} - {clone.id}
    return replace(clone, replaced_ids=tuple(sorted(ids)))


def _generated_since(saved: State, present: State) -> Iterator[Secret]:
    """Their values are in no file, and the volumes that depend on them remain."""
    for secret in present.secrets.values():
        if secret.spec.generated and saved.name_holder(Secret, secret.spec.name) is None:
            yield replace(secret, version=saved.index)


def _without_recovery(state: State, restore: Restore, now: float) -> Restore:
    """A recovery or a clone may have completed since, and its restore would then overwrite the current data."""
    if not (restore.is_active and (restore.recovery_id or clone_target(state, restore))):
        return restore
    return replace(restore, ended_at=now, error="the swarm was rolled back", environment={})


def _unconfirmed(copy: VolumeCopy) -> VolumeCopy:
    """Its node then reports a removed volume as missing, and creates no empty one."""
    if copy.users and copy.facts is not None and copy.facts.has_data:
        return replace(copy, facts=replace(copy.facts, is_unconfirmed=True))
    return copy


def _repository(state: State) -> str:
    config = state.backup.config()
    return config.spec.repository if config else ""


def _has_outcome(backup: Backup) -> bool:
    """The next leader continues a cleanup, and removes the locks that it has left."""
    return backup.phase in (BackupPhase.RETENTION, BackupPhase.ENDED)


def _copies(saved: State, present: State) -> Iterator[VolumeCopy]:
    """The snapshot's records remain for a volume that is gone, or whose data is on a node that joined later.

    A claim on an unknown node would count as abandoned, and its service would start on an empty volume. It waits for
    an outdated copy instead.
    """
    for name in sorted({copy.name for state in (saved, present) for copy in state.copies.values()}):
        copies = present.volumes.named(name)
        if copies and all(copy.node_id in saved.nodes for copy in copies if copy.users):
            yield from copies
        else:
            yield from (_checked(copy, present) for copy in saved.volumes.named(name))


def _checked(copy: VolumeCopy, present: State) -> VolumeCopy:
    """Marks a claimed copy of the snapshot as outdated if it has become stale or was removed."""
    now = present.copies.get(copy.id)
    if not (copy.users and copy.is_created) or (now and not now.stale and not is_outdated(now)):
        return copy
    facts = copy.facts or VolumeFacts(name=copy.name, has_data=True)
    return replace(copy, facts=replace(facts, is_outdated=True))
