"""Whether swarmd may delete a copy of a volume by itself. Pure; every automatic deletion asks ``judge``.

The rule: a copy with files is deleted only after a node with newer data has read that data, since the decision.

Why that never deletes the last copy:

1. Records only name the candidates, or *holders*: available copies that have all writes of this one. For a copy that
   the user has given up they are the current copies, and for a removed clone its originals, if it has any. A backup is
   no holder, since reading it takes as long as a restore; nor is a standby, which the managers also delete.
2. Two copies never confirm each other: a stale holder must have become stale later.
3. A node's state is no evidence, since a dead host is Ready for some seconds. The evidence is a read check of each
   volume. Its id is drawn after the decision, so no earlier report answers it. It names the volume's creation time, so
   no other volume of that name does. An empty volume confirms only a standby that is empty too.
4. A confirmation ends after ``CHECK_SECONDS``, when the holder or the node that waits for the order is no longer Ready,
   when the copy is wanted again, and with a rollback of the swarm.
5. A ``Replacement`` needs no check: the node that deletes has the newer data, and reads it first. Nor does a
   standby that a user has deleted together with its volumes (``compose down --volumes``).
6. The old copy of a failover without loss must also equal the data that was activated (``lossless``).

This assumes that nodes report truthfully, and that the holder is not lost between its read and the deletion.
"""

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from common.features import PROTECTION, is_enabled, supports
from common.model.read_check import ReadCheck, ReadResult
from common.model.standby import Standby
from common.model.volume import MovePhase, VolumeCopy, VolumeMove
from common.system.lazy_import import LazyPackage
from manager.store.changes import Change, Create, Delete
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.volumes.claims import (
    has_data,
    is_discarded,
    is_left_by_move,
    is_lossless,
    is_missing,
    is_node_lost,
    is_node_ready,
    name_of_node,
)
from manager.volumes.histories import history_id, stale_data_at
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.inventory import InBackup, Inventory
from manager.volumes.readers import unpinned_services
from manager.volumes.seals import seal_of
from manager.volumes.set_aside import original_name

if TYPE_CHECKING:
    import manager.volumes.cloned
    import manager.volumes.lossless
    import manager.volumes.old_copies
else:
    manager = LazyPackage("manager")

CHECK_SECONDS: Final = 60.0
"""How long a check can be answered and acted on."""
FAILED_CHECK_SECONDS: Final = 600.0
"""Until a check that has confirmed nothing is repeated."""
RECHECK_SECONDS: Final = 10.0
"""How often a deletion that waits is looked at: its holder may have returned, or reported the volume."""
HOLDERS_MAX: Final = 3
"""The nodes that are asked for one volume."""


@dataclass(frozen=True, slots=True)
class Replacement:
    """A move, an activation or a restore installs ``data`` in the place of ``copy``."""

    copy: VolumeCopy
    data: VolumeCopy | Standby | InBackup


Subject = Standby | VolumeCopy | VolumeMove
"""A standby, the source of a move, a copy that was given up, discarded or sealed, or the leftovers of a move."""


class Outcome(Enum):
    """What is known about the newer data."""

    LAST_COPY = auto()
    """No node that is up has any."""
    UNCONFIRMED = auto()
    """Its holders have failed to read it, or cannot be asked."""
    PENDING = auto()
    CONFIRMED = auto()


@dataclass(frozen=True, slots=True)
class Confirmation:
    """The answer of ``judge``."""

    outcome: Outcome
    reason: str = ""
    """Why it is ``UNCONFIRMED``."""
    empty: tuple[str, ...] = ()
    """Volumes of a standby whose newer data is empty. Its node keeps the standby if it has files in one of them."""

    @property
    def may_delete(self) -> bool:
        """Whether the copy may be deleted now."""
        return self.outcome is Outcome.CONFIRMED

    @property
    def must_keep(self) -> bool:
        """Whether no confirmation is to be expected."""
        return self.outcome in (Outcome.LAST_COPY, Outcome.UNCONFIRMED)


def judge(state: State, subject: Subject | Replacement) -> Confirmation:
    """Permits a deletion only if, for each volume, a holder of newer data has read that since the decision."""
    if isinstance(subject, Replacement):
        return _judge_replacement(state, subject)
    if isinstance(subject, VolumeCopy) and _is_reprieved(state, subject):
        return Confirmation(Outcome.LAST_COPY)
    if isinstance(subject, VolumeCopy) and not has_data(subject):
        return Confirmation(Outcome.CONFIRMED)  # there is nothing to lose
    if isinstance(subject, Standby) and subject.is_deleted_by_user:
        return Confirmation(Outcome.CONFIRMED)  # the user has asked to delete all copies
    holders = _holders(state, subject)
    if not all(holders.values()):
        return Confirmation(Outcome.LAST_COPY)
    confirmations = [
        max(
            (_judge_holder(state, subject, copy) for copy in copies),
            key=lambda one: (one.outcome.value, not one.empty),
        )
        for copies in holders.values()
    ]
    nothing_to_lose = Confirmation(Outcome.CONFIRMED)
    worst = min(confirmations, key=lambda one: one.outcome.value, default=nothing_to_lose)
    empty = tuple(name for one in confirmations for name in one.empty)
    return Confirmation(worst.outcome, worst.reason, empty)


def _is_given_up(state: State, copy: VolumeCopy) -> bool:
    if copy.stale is None or not copy.stale.given_up_at:
        return False
    return manager.volumes.old_copies.is_given_up(state, copy)


def _is_reprieved(state: State, copy: VolumeCopy) -> bool:
    """Whether a copy that the user has given up, or that of a removed clone, may be in use after all."""
    if is_discarded(copy):
        return bool(manager.volumes.cloned.other_users(state, copy))
    if copy.stale is None or not copy.stale.given_up_at:
        return False
    return not _is_given_up(state, copy) or bool(unpinned_services(state, copy, writes=True))


def _judge_holder(state: State, subject: Subject, holder: VolumeCopy) -> Confirmation:
    if why := _why_cannot_confirm(state, holder.node_id):
        return Confirmation(Outcome.UNCONFIRMED, why)
    check = _check_of(state, subject, holder)
    if check is None or check.result is None or not _is_current(state, check):
        return Confirmation(Outcome.PENDING)
    host = name_of_node(state, holder.node_id)
    if check.result.error:
        reason = f"node {host} cannot read the newer data: {check.result.error}"
        return Confirmation(Outcome.UNCONFIRMED, reason)
    if holder.name not in check.result.empty:
        return Confirmation(Outcome.CONFIRMED)
    if isinstance(subject, Standby) and not _why_cannot_confirm(state, subject.target_id):
        return Confirmation(Outcome.CONFIRMED, empty=(holder.name,))
    return Confirmation(Outcome.UNCONFIRMED, f"volume {holder.name} on node {host} is empty")


def _judge_replacement(state: State, replacement: Replacement) -> Confirmation:
    """The holder is the node that deletes: it reads the new data just before it installs that.

    Only the source of a move is known to be an earlier state of other data. That is uncertain for a move from before a
    rollback of the swarm, since the copy may have become current again.
    """
    copy, data = replacement.copy, replacement.data
    key, since = history_id(copy), stale_data_at(copy)
    is_certain = since > rolled_back_at(state)
    match data:
        case VolumeCopy() if history_id(data) == key:
            is_later = not data.stale or (is_left_by_move(data) and stale_data_at(data) > since)
        case VolumeCopy():
            is_later = Inventory(state).of(copy.name).is_continued_by(copy, data)
        case Standby():
            is_later = is_certain and data.volume(copy.name).history.id == key
            is_later = is_later and data.data_at > since
            if is_later and not supports(state.nodes[data.target_id], PROTECTION):
                return Confirmation(Outcome.UNCONFIRMED, _why_cannot_confirm(state, data.target_id))
        case _:
            is_later = is_certain and data.history.id == key and data.data_at > since
            is_later = is_later and (bool(data.volume.size_bytes) or not has_data(copy))
    return Confirmation(
        Outcome.CONFIRMED if is_later and is_left_by_move(copy) else Outcome.LAST_COPY
    )


def _holders(state: State, subject: Subject) -> Mapping[str, Sequence[VolumeCopy]]:
    """For each volume, the copies that have all its writes according to their records."""
    inventory = Inventory(state)
    match subject:
        case Standby():
            until = written_until(state, subject)
            found = {
                # The user has discarded the writes of a refreshed clone, so its new data confirms.
                one.name: inventory.of(one.name).refreshes(one.history.id)
                or inventory.of(one.name).holders(one.history.id, until)
                for one in subject.volumes or subject.deleting
            }
        case VolumeCopy(stale=None) if source_id := seal_of(state, subject)[1]:
            source = state.volumes.copy(subject.name, source_id)
            found = {subject.name: [source] if source else []}
        case VolumeCopy() if is_discarded(subject):
            found = dict(manager.volumes.cloned.originals(state, subject))
        case VolumeCopy() if _is_given_up(state, subject):
            # The user has accepted the loss of the writes that only it has, but not of the whole volume.
            old_copies = manager.volumes.old_copies
            current = old_copies.current_copies(state, subject)
            is_whole = not any(old_copies.is_unavailable(state, copy) for copy in current)
            found = {original_name(subject.name): current if is_whole else []}
        case VolumeCopy() if is_lossless(subject):
            found = dict(manager.volumes.lossless.witnesses(state, subject))
        case VolumeCopy():
            found = {subject.name: inventory.of(subject.name).successors(subject)}
        case _:
            found = {name: _source(state, subject, name) for name in subject.volumes}
    return {name: copies[:HOLDERS_MAX] for name, copies in found.items()}


def _source(state: State, move: VolumeMove, name: str) -> list[VolumeCopy]:
    """The copy that a failed move has read, unless it was replaced since."""
    copy = state.volumes.copy(name, move.source_id)
    if copy is None or is_missing(copy) or is_node_lost(state, copy.node_id):
        return []
    began_at = copy.history.began_at if copy.history else copy.created_at
    return [copy] if began_at <= move.ended_at else []


def written_until(state: State, standby: Standby) -> float:
    """The time of its data; infinite if no sync is recorded, or a rollback of the swarm may have lost later ones."""
    if standby.pair and standby.pair.terms.is_revoked and not standby.pair.is_fenced:
        return math.inf  # it may be cut off together with its source
    return standby.data_at if standby.data_at > rolled_back_at(state) else math.inf


def _why_cannot_confirm(state: State, node_id: str) -> str:
    if not is_enabled(state.cluster(), PROTECTION):
        return "not every manager runs swarmd 0.4.0 or later"
    if node_id in state.nodes and not supports(state.nodes[node_id], PROTECTION):
        host = name_of_node(state, node_id)
        return f"node {host} runs a release that cannot confirm that it has the data: upgrade it"
    return ""


# ------------------------------------------------------------------------------------------ checks


def request_checks(state: State, subject: Subject, new_id: NewId) -> tuple[Change, ...]:
    """The checks that the deletion still lacks, one for each node."""
    wanted = defaultdict[str, dict[str, float]](dict)
    for copies in _holders(state, subject).values():
        for copy in copies:
            node_id = copy.node_id
            can_answer = is_node_ready(state, node_id) and not _why_cannot_confirm(state, node_id)
            if can_answer and copy.facts and _check_of(state, subject, copy) is None:
                wanted[node_id][copy.name] = copy.facts.created_at
    return tuple(
        Create(
            object=ReadCheck(
                id=new_id(),
                subject_id=subject.id,
                subject_node_id=_node_of(subject),
                node_id=node_id,
                volumes=volumes,
            )
        )
        for node_id, volumes in wanted.items()
    )


def cancel_checks(state: State, subject: Subject) -> tuple[Change, ...]:
    """For a copy that is wanted again: a later decision needs a new confirmation."""
    return tuple(map(_delete, state.read_checks_by_subject.of(subject.id)))


def decide(state: State, subject_id: str, now: float, new_id: NewId) -> Decision:
    """Expires the checks of a subject, and requests new ones while its node waits for the order to delete it."""
    subject = (
        state.standbys.get(subject_id)
        or state.copies.get(subject_id)
        or state.moves.get(subject_id)
    )
    checks = list(state.read_checks_by_subject.of(subject_id))
    # A node that was away must not find an old confirmation when it returns.
    is_waiting = subject is not None and is_due(subject) and is_node_ready(state, _node_of(subject))
    # The placement requests and cancels the checks of a standby that is still in service.
    are_needed = is_waiting or (isinstance(subject, Standby) and not subject.is_deleting)
    are_needed |= isinstance(subject, VolumeCopy) and bool(seal_of(state, subject)[0])
    ends = [_end_of(state, one) for one in checks]
    if ended := [
        one
        for one, end in zip(checks, ends, strict=True)
        if not (are_needed and _is_current(state, one) and one.created_at <= now < end)
    ]:
        return Decision(changes=tuple(map(_delete, ended)))
    if subject is None or not is_waiting:
        return Decision(look_again_at=min(ends, default=None))
    return Decision(
        changes=request_checks(state, subject, new_id), look_again_at=now + RECHECK_SECONDS
    )


def is_due(subject: Subject) -> bool:
    """Whether its deletion is decided, so that its node gets the order once ``judge`` permits it."""
    match subject:
        case Standby():
            return subject.is_deleting
        case VolumeCopy():
            stale = subject.stale
            return stale is not None and (stale.is_expired or bool(stale.given_up_at))
        case VolumeMove():
            return subject.phase is MovePhase.FAILED and subject.has_leftovers


def _check_of(state: State, subject: Subject, holder: VolumeCopy) -> ReadCheck | None:
    if holder.facts is None:
        return None
    wanted = holder.node_id, holder.facts.created_at
    for check in state.read_checks_by_subject.of(subject.id):
        if (check.node_id, check.volumes.get(holder.name)) == wanted:
            return check
    return None


def _is_current(state: State, check: ReadCheck) -> bool:
    """Not if its node has been away since, or it comes from a snapshot."""
    return is_node_ready(state, check.node_id) and check.created_at >= rolled_back_at(state)


def _end_of(state: State, check: ReadCheck) -> float:
    result = check.result or ReadResult()
    has_failed = result.error or (result.empty and check.subject_id not in state.standbys)
    return check.created_at + (FAILED_CHECK_SECONDS if has_failed else CHECK_SECONDS)


def _node_of(subject: Subject) -> str:
    return subject.node_id if isinstance(subject, VolumeCopy) else subject.target_id


def _delete(check: ReadCheck) -> Change:
    return Delete(table="read_check", id=check.id, basis=check.version)
