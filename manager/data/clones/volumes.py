"""The volumes of a clone: the restore that copies them, its progress, and their removal. Pure."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from common.errors import ConflictError
from common.model.clone import Clone
from common.model.node import Availability, node_name
from common.model.restore import CloneTarget, Restore, RestoreSource, VolumeRestore
from common.model.task import may_run
from common.model.volume import VolumeCopy
from common.text.wording import and_more
from manager.data.clones.sources import FromBackup, Origin, Planned, plan
from manager.data.restores import requests, transitions
from manager.data.restores.queries import clone_restores, may_have_changed
from manager.store.changes import Change, Create, Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.volumes.claims import (
    host_of,
    is_discarded,
    is_missing,
    is_node_lost,
    is_node_ready,
    tasks_mounting,
)
from manager.volumes.cloned import copies_of, discarded, why_kept
from manager.volumes.deletion import judge
from manager.volumes.locks import refuse_during_recovery

__all__ = [
    "FromBackup",
    "Origin",
    "Progress",
    "Started",
    "kept_text",
    "progress",
    "remaining",
    "removal",
    "start",
    "why_unavailable",
]

ACTIVE_MAX: Final = 8
"""Clones whose volumes are copied at the same time. They do not count among the users' restores."""
REPORT_SECONDS: Final = 30.0
"""How long a node that is up may take to report a volume that it has installed after the end of its restore."""
RECHECK_SECONDS: Final = 5.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Started:
    """What the entry that stores a clone needs for its volumes."""

    restore_id: str = ""
    """ "" if there is nothing to copy."""
    changes: Sequence[Change] = ()
    warnings: Sequence[str] = ()
    data_at: float = 0.0
    """The copy has every write that was acknowledged before this time."""
    copied_from: str = ""
    """ "standby", "point", "backup", or "volumes" if any is read from the source's node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """How far the volumes of a clone are."""

    is_done: bool = False
    """They are installed, and the clone's slots have claimed them."""
    error: str = ""
    bytes_done: int = 0
    bytes_total: int = 0
    data_at: float = 0.0


def start(state: State, clone: Clone, origin: Origin | None, now: float, new_id: NewId) -> Started:
    """Copies the volumes of the source, under the names of ``Naming``. Those of ``clone.replaced_ids`` are replaced.

    Raises:
        ConflictError: the data is unavailable, no node can take it, or a name is taken.
        NotFoundError: the backup lacks a volume.
    """
    planned, warnings = plan(state, clone, origin, now)
    _check_names(state, clone, {one.name for one in planned})
    if max(len(planned), len(copies_of(state, clone))) > requests.VOLUMES_MAX:
        raise ConflictError(f"a clone can have at most {requests.VOLUMES_MAX} copies of volumes")
    if not planned:
        return Started(warnings=warnings)
    if sum(one.is_active for one in clone_restores(state)) >= ACTIVE_MAX:
        raise ConflictError(f"{ACTIVE_MAX} clones are being copied", hint="wait for one to end")
    backup = origin if isinstance(origin, FromBackup) else None
    restore = Restore(
        id=new_id(),
        backup_id=backup.backup.id if backup else "",
        repository=backup.backup.repository if backup else "",
        environment=backup.environment if backup else {},
    )
    target = CloneTarget(id=clone.id, stack=clone.name, replaced_ids=clone.replaced_ids)
    rows = [_row(state, one, target, restore, new_id()) for one in planned]
    return Started(
        restore_id=restore.id,
        changes=[Create(object=restore), *(Create(object=row) for row in rows)],
        warnings=warnings,
        data_at=min(one.source.data_at for one in planned),
        copied_from="point"
        if origin and not backup
        else _copied_from(one.source for one in planned),
    )


def _copied_from(sources: Iterable[RestoreSource]) -> str:
    kinds = (
        "backup" if one.local is None else "standby" if one.local.standby_id else "volumes"
        for one in sources
    )
    return max(kinds, default="")


def _check_names(state: State, clone: Clone, names: Collection[str]) -> None:
    for copy in (one for name in sorted(names) for one in state.volumes.named(name)):
        host = host_of(state, copy)
        if copy.node_id in state.nodes and copy.facts and copy.clone_id not in clone.replaced_ids:
            raise ConflictError(
                f"volume {copy.name} already exists on {host}, and does not belong to the clone {clone.name}",
                hint=f"choose another name, or remove it with `swarmctl volume rm --node {host} {copy.name}`",
            )
        refuse_during_recovery(state, copy.name)
        if copy.move_id:
            raise ConflictError(f"volume {copy.name} is being moved", hint="wait for the move")


def _row(
    state: State, planned: Planned, target: CloneTarget, restore: Restore, row_id: str
) -> VolumeRestore:
    present = state.volumes.copy(planned.name, planned.node_id)
    if present is not None and is_discarded(present):
        host = host_of(state, present)
        raise ConflictError(
            f"an earlier copy of volume {present.name} on {host} has not been deleted yet",
            hint=f"try again, or remove it with `swarmctl volume rm --node {host} {present.name}`",
        )
    mounting = (one.spec.name for one in state.volumes.services_mounting(planned.name))
    return VolumeRestore(
        id=row_id,
        restore_id=restore.id,
        name=planned.name,
        source=replace(planned.source, clone=target),
        replaces=present is not None and present.facts is not None,
        node_id=planned.node_id,
        users=planned.users,
        services=tuple(sorted({*mounting, *(user.service for user in planned.users)})),
    )


def progress(state: State, clone: Clone) -> Progress:
    """The state of the clone's restore, which is kept for as long as the clone."""
    if not clone.restore_id:
        return Progress(is_done=True)
    restore = state.restores.get(clone.restore_id)
    if restore is None:
        return Progress(error="its restore was lost with the state of the swarm")
    rows = state.restore.volumes_of(restore.id)
    pairs = [(row.progress, row.source) for row in rows if row.source]
    error = restore.error
    if error and any(row.replaces and may_have_changed(row) for row in rows):
        error += "; some of its volumes may have the new data: run the command again"
    return Progress(
        is_done=not (restore.is_active or error),
        error=error,
        bytes_done=sum(done.bytes_done for done, _ in pairs),
        bytes_total=sum(done.bytes_total or one.size_bytes for done, one in pairs),
        data_at=min((done.data_at or one.data_at for done, one in pairs), default=0.0),
    )


def why_unavailable(state: State, clone: Clone) -> str:
    """Why a rehearsal cannot continue on its volumes, which neither move nor are recovered; "" if it can."""
    for copy in (one for one in _copies(state, clone) if one.users):
        node, host = state.nodes.get(copy.node_id), host_of(state, copy)
        if node is None or is_node_lost(state, node.id):
            return f"node {host}, which has its volumes, is down"
        if node.spec.availability is Availability.DRAIN:
            return f"node {node_name(node)}, which has its volumes, is drained"
        if is_missing(copy):
            return f"volume {copy.name} is missing on node {host}"
    return ""


# ----------------------------------------------------------------------------------------- removal


def removal(state: State, clone: Clone, now: float) -> Decision:
    """Cancels the restore, and marks each copy once its tasks have ended. ``judge`` then permits the deletion."""
    again = now + RECHECK_SECONDS if remaining(state, clone) else None
    restore = state.restores.get(clone.restore_id)
    if restore is not None and restore.is_active:
        return Decision(changes=tuple(requests.cancel(state, restore, now)), look_again_at=again)
    changes = [
        Update(object=replace(discarded(copy, now), clone_id=clone.id))
        for copy in _copies(state, clone)
        if not (is_discarded(copy) or copy.move_id)
        and not any(map(may_run, tasks_mounting(state, copy.node_id, (copy.name,))))
    ]
    for row in _unreported(state, clone):
        node = state.nodes[row.node_id]
        is_due = now >= max(row.updated_at, node.updated_at) + REPORT_SECONDS
        is_reported = state.volumes.copy(row.name, node.id) is not None
        if (is_reported and not row.replaces) or (is_due and is_node_ready(state, node.id)):
            changes.append(Update(object=replace(row, may_be_installed=False)))
    return Decision(changes=tuple(changes[: transitions.CHANGES_PER_LOOK_MAX]), look_again_at=again)


def remaining(state: State, clone: Clone) -> set[str]:
    """The ids of the nodes on which the clone has volumes, or may still get some. A removed node has none."""
    restore = state.restores.get(clone.restore_id)
    rows = state.restore.volumes_of(restore.id) if restore and restore.is_active else ()
    found: list[VolumeCopy | VolumeRestore] = [
        *_copies(state, clone),
        *rows,
        *_unreported(state, clone),
    ]
    return {one.node_id for one in found if one.node_id in state.nodes}


def kept_text(state: State, clone: Clone) -> str:
    """Says which volumes of a removed clone are not deleted, and why; "" if all are."""
    names = defaultdict[str, list[str]](list)
    for copy in _copies(state, clone):
        if is_discarded(copy) and copy.node_id in state.nodes and judge(state, copy).must_keep:
            names[judge(state, copy).reason or why_kept(state, copy)].append(copy.name)
    texts = [f"volume {and_more(found)} is kept: {why}" for why, found in names.items()]
    return "; ".join([*texts, "`swarmctl volume rm` deletes it"]) if texts else ""


def _copies(state: State, clone: Clone) -> list[VolumeCopy]:
    """A clone that has not taken the place of its predecessor has only those that it has installed."""
    return [one for one in copies_of(state, clone) if one.clone_id == clone.id or clone.owns_name]


def _unreported(state: State, clone: Clone) -> Iterator[VolumeRestore]:
    """The volumes that a node may have installed although their restore has failed."""
    restore = state.restores.get(clone.restore_id)
    for row in state.restore.volumes_of(restore.id) if restore and restore.error else ():
        if may_have_changed(row) and row.node_id in state.nodes:
            yield row
