"""The state machine of a backup. Each transition is one entry, so that a new leader resumes from the store. Pure.

    PREPARING ─▶ VOLUMES ─▶ COMMITTING ─▶ RETENTION ─▶ ENDED
        └───────────┴───────────┴─(failed)────┴──────────▲

``advance`` decides everything in the phase VOLUMES. The other phases need the repository: ``runner`` works on them.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final

from common.errors import ConflictError
from common.model.backup import (
    Backup,
    BackupOutcome,
    BackupPart,
    BackupPhase,
    PartPhase,
    VolumeBackup,
)
from common.restic.errors import is_outage
from manager.data.backups import dump_parts, parts
from manager.store.changes import Change, Create, Delete, Update
from manager.store.decision import Decision, NewId, merged
from manager.store.state import State

NODES_AT_ONCE_MAX: Final = 16
"""Nodes that write to the repository at the same time. Each works on one part."""
BACKUP_SECONDS_MAX: Final = 48 * 3600.0
"""For all volumes of a backup. It then ends with those that have been saved."""
CHANGES_MAX: Final = 50
"""A decision stops at this many changes, so that they are one entry."""
CANCELLED: Final = "it was cancelled"


def enter(backup: Backup, phase: BackupPhase, now: float) -> Backup:
    """The backup in another phase."""
    return replace(backup, phase=phase, phase_at=now)


def failed(backup: Backup, error: str, now: float, *, cleans_up: bool = False) -> Backup:
    """The backup without a manifest. With ``cleans_up``, retention follows, which frees a full repository."""
    phase = BackupPhase.RETENTION if cleans_up else BackupPhase.ENDED
    return replace(
        enter(backup, phase, now), outcome=BackupOutcome.FAILED, error=error, ended_at=now
    )


def cancel(backup: Backup, now: float) -> tuple[Change, ...]:
    """Fails a backup that is still running.

    Raises:
        ConflictError: its manifest is being written.
    """
    if backup.phase is BackupPhase.COMMITTING:
        raise ConflictError(f"backup {backup.id} is about to finish, and cannot be cancelled")
    if backup.outcome is not BackupOutcome.RUNNING:
        return ()
    return (Update(object=failed(backup, CANCELLED, now)),)


def advance(state: State, now: float, new_id: NewId) -> Decision:
    """Starts and advances the parts of the running backup, and deletes all others."""
    backup = state.backup.active()
    current = backup.id if backup is not None and backup.outcome is BackupOutcome.RUNNING else ""
    left = [part for part in state.backup_parts.values() if part.backup_id != current]
    if left:
        left.sort(key=lambda part: not part.is_assigned)  # these may hold services
        return Decision(
            changes=tuple(Delete(table="backup_part", id=part.id) for part in left[:CHANGES_MAX])
        )
    if backup is None or backup.phase is not BackupPhase.VOLUMES:
        return Decision()
    active = [part for part in state.backup.parts_of(backup.id) if part.is_active]
    if not active:
        dumps = islice(dump_parts.missing_parts(state, backup, new_id), CHANGES_MAX)
        commit = Update(object=enter(backup, BackupPhase.COMMITTING, now))
        return Decision(changes=tuple(Create(object=part) for part in dumps) or (commit,))
    deadline = backup.phase_at + BACKUP_SECONDS_MAX
    if now >= deadline:
        error = f"the backup did not finish within {BACKUP_SECONDS_MAX / 3600:g} hours"
        late = (parts.failed(part, error, now) for part in active[:CHANGES_MAX])
        return Decision(changes=tuple(Update(object=part) for part in late))
    assigned = [part for part in active if part.is_assigned]
    return merged(
        [
            Decision(look_again_at=deadline),
            *(parts.advance(state, part, now, new_id) for part in assigned),
            *_begin_parts(state, backup, active, now, new_id),
        ]
    )


def volume_results(state: State, backup: Backup) -> list[VolumeBackup]:
    """The planned volumes with what their parts have achieved so far."""
    part_of = {
        one.series: part for part in state.backup.parts_of(backup.id) for one in part.volumes
    }
    return [
        replace(volume, error="it was not saved")
        if (part := part_of.get(volume.series)) is None
        else volume
        if part.is_active
        else parts.results(state, part, volume)
        for volume in backup.volumes
    ]


def _begin_parts(
    state: State, backup: Backup, active: Sequence[BackupPart], now: float, new_id: NewId
) -> Iterator[Decision]:
    """A retry comes before the other parts of its node. A service is stopped on one node at a time."""
    planned = {volume.series: volume for volume in backup.volumes}
    dumps = {dump.series: dump for dump in backup.dumps}
    busy = {part.node_id for part in active if part.is_assigned}
    stopped = {key for part in active if part.is_assigned for key in part.stops}
    outages = {
        part.node_id: part.error
        for part in state.backup.parts_of(backup.id)
        if part.phase is PartPhase.FAILED and is_outage(part.progress.error)
    }
    changes = 0
    for part in sorted(active, key=lambda one: -one.attempt):
        if len(busy) >= NODES_AT_ONCE_MAX or changes >= CHANGES_MAX:
            return
        if part.phase is not PartPhase.WAITING or part.node_id in busy:
            continue
        volumes = (planned[one.series] for one in part.volumes)
        if (dump := dumps.get(part.volumes[0].series)) is not None:
            begun = dump_parts.begin(state, part, dump, now, outages)
        elif moved := parts.follow_moves(state, part, volumes, new_id):
            changes += len(moved)
            yield Decision(changes=moved)
            continue
        else:
            begun = parts.begin(state, part, now, outages.get(part.node_id, ""))
        if not isinstance(begun, BackupPart):
            if part.attempt > 1 and begun <= now + parts.RETRY_SECONDS:
                busy.add(part.node_id)
            yield Decision(look_again_at=begun)
        elif not begun.is_assigned or (
            begun.node_id not in busy and stopped.isdisjoint(begun.stops)
        ):
            if begun.is_assigned:
                busy.add(begun.node_id)
                stopped.update(begun.stops)
            changes += 1
            yield Decision(changes=(Update(object=begun),))
