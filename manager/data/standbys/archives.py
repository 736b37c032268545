"""Passes the restore points of a standby that has ended to its successor. Pure.

Each standby with points has a ``PointArchive``, which outlasts it. So no decision that ends a standby has to consider
its points, or waits for them.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final, Literal, NamedTuple

from common.model.history import History
from common.model.node import share_address
from common.model.rewind import PointArchive, archive_id
from common.model.standby import Standby
from common.protocol.volume_messages import AssignedArchive
from common.text.wording import named
from manager.services.stacks.point_wait import points_seconds
from manager.store.changes import Change, Create, Delete, Update
from manager.store.decision import Decision
from manager.store.state import State
from manager.volumes.claims import is_node_lost, name_of_node
from manager.volumes.histories import history_of
from manager.volumes.standbys import is_available, is_used_by_move, is_used_by_recovery

ENDED_MAX: Final = 32
"""The most archives of one stack whose standbys have ended."""
HISTORIES_MAX: Final = 8
"""For each volume of an archive. Each failover adds one."""


class MissingPoints(NamedTuple):
    """Earlier restore points that the present standbys do not have."""

    kind: Literal["transferring", "waiting", "lost"]
    text: str


def decide(state: State, stack: str, now: float) -> Decision:
    """Creates, ends, assigns and deletes the archives of a stack."""
    seconds, archives = points_seconds(state, stack), _newest_first(state, stack)
    ended = [archive for archive in archives if archive.ended_at]
    changes: list[Change] = [
        Create(object=_of_standby(standby))
        for standby in state.standbys_by_stack.of(stack)
        if seconds and standby.target.points and not (standby.activation or standby.needs_repair)
        if archive_id(standby.id) not in state.archives
    ]
    busy: set[str] = set()
    for archive in archives:
        if (
            not seconds
            or archive in ended[ENDED_MAX:]
            or (archive.ended_at and archive.ended_at + seconds <= now)
        ):
            after = None
        elif archive.ended_at:
            after = _with_successor(state, archive, busy)
        else:
            after = _following_standby(state, archive, now)
        if after is None:
            changes.append(Delete(table="point_archive", id=archive.id, basis=archive.version))
        elif after != archive:
            changes.append(Update(object=after))
    expires_at = min((archive.ended_at + seconds for archive in ended), default=None)
    return Decision(changes=tuple(changes), look_again_at=expires_at)


def _newest_first(state: State, stack: str) -> list[PointArchive]:
    archives = state.archives_by_stack.of(stack)
    return sorted(archives, key=lambda archive: (archive.created_at, archive.id), reverse=True)


def _of_standby(standby: Standby) -> PointArchive:
    return PointArchive(
        id=archive_id(standby.id),
        standby_id=standby.id,
        node_id=standby.target_id,
        stack=standby.stack,
        histories={volume.name: (volume.history.id,) for volume in standby.volumes},
    )


def _following_standby(state: State, archive: PointArchive, now: float) -> PointArchive | None:
    standby = state.standbys.get(archive.standby_id)
    if standby and (
        standby.is_deleted_by_user or standby.needs_repair or standby.stack != archive.stack
    ):
        return None
    if standby is None or standby.is_deleting or standby.activation:
        return replace(archive, ended_at=now)
    return replace(archive, histories=_of_standby(standby).histories)


def _with_successor(state: State, archive: PointArchive, busy: set[str]) -> PointArchive | None:
    """A successor takes one archive at a time, and the newest first, since it adds them before its oldest point."""
    histories = dict(_continued(state, archive))
    if not histories and archive.standby_id not in state.standbys:
        return None  # the volumes were removed
    after = replace(archive, histories={**archive.histories, **histories}, successor_id="")
    if archive.node_id not in state.nodes:
        after = replace(after, error=archive.error or "their node was removed")
    if after.error or (successor := _successor(state, after)) is None or successor.id in busy:
        return after
    busy.add(successor.id)
    is_free = not (successor.is_locked or successor.rewind or may_become_volumes(state, successor))
    is_ready = is_free and not is_node_lost(state, archive.node_id)
    return replace(after, successor_id=successor.id) if is_ready else after


def _continued(state: State, archive: PointArchive) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yields the volumes that still want a standby, with the histories that have continued their data."""
    for name, known in archive.histories.items():
        copies = (copy for copy in state.volumes.named(name) if copy.standby_seconds)
        current = filter(None, (history_of(copy) for copy in copies if not copy.stale))
        if ids := sorted(history.id for history in current if _continues(history, known)):
            yield name, tuple(dict.fromkeys((*known, *ids)))[-HISTORIES_MAX:]


def _continues(history: History, known: tuple[str, ...]) -> bool:
    return history.id in known or (bool(history.branched_at) and history.parent_id in known)


def _successor(state: State, archive: PointArchive) -> Standby | None:
    """The newest of the standbys that have most of its volumes."""

    def shared(standby: Standby) -> int:
        known = archive.histories
        return sum(volume.history.id in known.get(volume.name, ()) for volume in standby.volumes)

    candidates = (
        standby
        for standby in state.standbys_by_stack.of(archive.stack)
        if standby.id != archive.standby_id and shared(standby)
        if standby.target.points and is_available(state, standby)
    )
    return max(candidates, key=lambda item: (shared(item), item.created_at, item.id), default=None)


def may_become_volumes(state: State, standby: Standby) -> bool:
    """Whether a move or a failover is likely to take the standby's trees, without which its points are useless."""
    pair = standby.pair
    if standby.is_deleting or pair is None:
        return False
    is_cut_off = is_node_lost(state, standby.source_id) and not pair.status.is_linked
    is_used = is_used_by_move(state, standby) or is_used_by_recovery(state, standby)
    return is_cut_off or is_used or pair.terms.is_revoked


def archive_assignments(state: State, node_id: str) -> Iterator[AssignedArchive]:
    """Yields the archives that a node keeps or receives."""
    own = (standby.id for standby in state.standbys_by_target.of(node_id))
    found = {item.id: item for key in (node_id, *own) for item in state.archives_by_party.of(key)}
    for _, archive in sorted(found.items()):
        if archive.error or (holder := state.nodes.get(archive.node_id)) is None:
            continue
        standby, successor = map(state.standbys.get, (archive.standby_id, archive.successor_id))
        yield AssignedArchive(
            standby_id=archive.standby_id,
            source_id=holder.id,
            source_address="local" if holder.id == node_id else share_address(holder),
            needs_copy=standby is not None and may_become_volumes(state, standby),
            ended_at=archive.ended_at,
            successor_id=archive.successor_id,
            target_id=successor.target_id if successor else "",
        )


def missing_points(state: State, stack: str) -> Iterator[MissingPoints]:
    """Yields what has become of the points of each earlier standby of a stack, until they have arrived or expired."""
    for archive in _newest_first(state, stack):
        what = f"earlier restore points of {named('volume', sorted(archive.histories))}"
        host, successor = name_of_node(state, archive.node_id), _successor(state, archive)
        if archive.error:
            yield MissingPoints("lost", f"{what} were lost: {archive.error}")
        elif not (archive.ended_at or (successor and successor.created_at > archive.created_at)):
            continue
        elif is_node_lost(state, archive.node_id):
            yield MissingPoints("waiting", f"{what} are on node {host}, which is down")
        elif successor is None:
            advice = "if `swarmctl status` finds no node for one, activate or add a node, or remove all others"
            yield MissingPoints(
                "waiting", f"{what} wait on node {host} for a new standby; {advice}"
            )
        else:
            yield MissingPoints("transferring", f"{what} are being transferred from node {host}")
