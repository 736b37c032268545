"""The boundary values of automatic deletion, and the mutants that they kill."""

from dataclasses import replace

import pytest

from common.model.backup import Backup, VolumeBackup
from common.model.clone import Clone, ClonePhase
from common.model.history import History, Origin
from common.model.read_check import ReadCheck, ReadResult
from common.model.recovery import RecoveredGroup, RecoveredVolume, Recovery, SourceKind
from common.model.restore import LocalSource, RestoreSource, VolumeRestore
from common.model.volume import Comparison, Failover, MovePhase, Staleness, StaleReason, VolumeMove
from manager.store.changes import Create
from manager.volumes import deletion
from manager.volumes.deletion import Confirmation, Outcome, Replacement
from manager.volumes.inventory import InBackup
from tests.support.builders import NOW, numbered_ids
from tests.support.data_builders import (
    FENCED,
    HISTORY,
    OLD_MANAGERS,
    REVOKED,
    data,
    disconnected,
    down,
    old_node,
    pair,
    reported,
    rollback,
    standby,
)
from tests.support.mutation import Tables
from tests.support.volume_builders import DB, mounting, tracking

TABLES = Tables()
CONFIRMED = Confirmation(Outcome.CONFIRMED)
PENDING = Confirmation(Outcome.PENDING)
LAST_COPY = Confirmation(Outcome.LAST_COPY)
OTHER = History(id="other")


def unconfirmed(reason):
    return Confirmation(Outcome.UNCONFIRMED, reason)


def too_old(host):
    return unconfirmed(
        f"node {host} runs a release that cannot confirm that it has the data: upgrade it"
    )


def stale(node_id="n2", since=800, reason=StaleReason.MOVED, **marks):
    return data(node_id, stale=Staleness(reason=reason, since=since, successor="n1", **marks))


def branch(at):
    return data("n1", DB, history=History(id="branch", parent_id=HISTORY.id, branched_at=at))


def backup(at, history=HISTORY, size_bytes=1):
    saved = VolumeBackup(name="data", series="data", data_at=at, size_bytes=size_bytes)
    return InBackup(Backup(id="b", repository="r", started_at=at), saved, history)


CURRENT, MOVED = data("n1", DB), stale()
RECOVERED = stale(reason=StaleReason.RECOVERED)
REPLACEMENTS = {  # the copy, which is stale since 800; what replaces it; other objects
    "by the current copy": (MOVED, CURRENT, CONFIRMED),
    "of a copy that no move has left": (RECOVERED, CURRENT, LAST_COPY),
    "of a current copy": (data("n2"), CURRENT, LAST_COPY),
    "by the source of a later move": (MOVED, stale("n1", 801), CONFIRMED),
    "by the source of a simultaneous move": (MOVED, stale("n1", 800), LAST_COPY),
    "by a later copy that was abandoned": (MOVED, stale("n1", 801, StaleReason.ABANDONED), LAST_COPY),
    "by a branch with all its writes": (MOVED, branch(800), branch(800), CONFIRMED),
    "by an earlier branch": (MOVED, branch(799), branch(799), LAST_COPY),
    "by a newer standby": (MOVED, standby(data_at=801), CONFIRMED),
    "by a standby of the same age": (MOVED, standby(data_at=800), LAST_COPY),
    "by an older standby": (MOVED, standby(data_at=799), LAST_COPY),
    "by a standby of other data": (MOVED, standby(data_at=801, history=OTHER), LAST_COPY),
    "by a standby, moved after a rollback": (MOVED, standby(data_at=801), rollback(799), CONFIRMED),
    "by a standby, moved at a rollback": (MOVED, standby(data_at=801), rollback(800), LAST_COPY),
    "by a newer standby on an old node": (MOVED, standby(data_at=801), old_node("n2"), too_old("n2")),
    "by an older standby on an old node": (MOVED, standby(data_at=799), old_node("n2"), LAST_COPY),
    "by a newer backup": (MOVED, backup(801), CONFIRMED),
    "by a backup of the same age": (MOVED, backup(800), LAST_COPY),
    "by a backup of other data": (MOVED, backup(801, OTHER), LAST_COPY),
    "by a backup, moved at a rollback": (MOVED, backup(801), rollback(800), LAST_COPY),
    "by an empty backup": (MOVED, backup(801, size_bytes=0), LAST_COPY),
    "of an empty copy by an empty backup": (reported(MOVED, has_data=False), backup(801, size_bytes=0), CONFIRMED),
}  # fmt: skip


@TABLES.add(REPLACEMENTS)
def replacement(copy, newer, *objects):
    return deletion.judge(tracking(copy, *objects), Replacement(copy, newer))


def check(node_id="n1", name="data", at=NOW, **result):
    """An answered check; ``state_with`` fills in its subject."""
    return ReadCheck(
        id=f"read {name}@{node_id}",
        version=1,
        created_at=at,
        subject_id="",
        subject_node_id="n2",
        node_id=node_id,
        volumes={name: 1.0},
        result=ReadResult(**result),
    )


def state_with(subject, *objects):
    """The subject is on n2, and the current copy on n1."""
    others = (
        replace(item, subject_id=subject.id) if isinstance(item, ReadCheck) else item
        for item in objects
    )
    return tracking(CURRENT, subject, *others)


def deleting(*names, **fields):
    return standby(volumes=(), source_id="", deleting=standby(*names).volumes, **fields)


READ, FAILED, EMPTY = check(), check(error="I/O error"), check(empty=("data",))
UNANSWERED = replace(READ, result=None)
UNREADABLE = unconfirmed("node n1 cannot read the newer data: I/O error")
IS_EMPTY = unconfirmed("volume data on node n1 is empty")
IF_EMPTY = Confirmation(Outcome.CONFIRMED, empty=("data",))
MISSING = reported(CURRENT, is_missing=True)
SOURCES = {
    "no check": (MOVED, PENDING),
    "no answer": (MOVED, UNANSWERED, PENDING),
    "the holder has read it": (MOVED, READ, CONFIRMED),
    "the holder cannot read it": (MOVED, FAILED, UNREADABLE),
    "the holder's volume is empty": (MOVED, EMPTY, IS_EMPTY),
    "another node has answered": (MOVED, check("n3"), PENDING),
    "the volume was created again": (MOVED, READ, reported(CURRENT, created_at=2.0), PENDING),
    "the holder has not reported it": (MOVED, READ, replace(CURRENT, facts=None), PENDING),
    "the holder has lost its session": (MOVED, READ, disconnected("n1"), PENDING),
    "the holder is down": (MOVED, READ, down("n1"), LAST_COPY),
    "the holder is old": (MOVED, READ, old_node("n1"), too_old("n1")),
    "a manager is old": (MOVED, READ, OLD_MANAGERS, unconfirmed("not every manager runs swarmd 0.4.0 or later")),
    "checked at a rollback": (MOVED, READ, rollback(NOW), CONFIRMED),
    "checked before a rollback": (MOVED, READ, rollback(NOW + 1), PENDING),
    "one of two holders has read it": (MOVED, FAILED, stale("n3", 801), check("n3"), CONFIRMED),
    "one of two holders may still read it": (MOVED, FAILED, stale("n3", 801), PENDING),
    "the current copy has other data": (MOVED, READ, data("n1", DB, history=OTHER), LAST_COPY),
    "it has no files": (reported(MOVED, has_data=False), down("n1"), CONFIRMED),
    "it is current again": (data("n2"), READ, LAST_COPY),
}  # fmt: skip

WAL = data("n1", DB, name="wal")
REFRESHED = data(
    "n1", DB, clone_id="c", history=History(id="new", origin=Origin.RESTORE, parent_id=HISTORY.id)
)
STANDBYS = {
    "a user has deleted the last copy": (deleting("data", is_deleted_by_user=True), down("n1"), CONFIRMED),
    "a standby in service": (standby(), PENDING),
    "a standby to be deleted": (deleting(), PENDING),
    "the standby's source has read it": (deleting(), READ, CONFIRMED),
    "one of two volumes is read": (deleting("data", "wal"), WAL, READ, PENDING),
    "one of two volumes is unreadable": (deleting("data", "wal"), WAL, FAILED, check(name="wal"), UNREADABLE),
    "one of two volumes is gone": (deleting("data", "wal"), READ, LAST_COPY),
    "the standby's source is empty": (deleting(), EMPTY, IF_EMPTY),
    "it is empty, and the standby's node is old": (deleting(), EMPTY, old_node("n2"), IS_EMPTY),
    "it is empty, and the standby's node was removed": (deleting(target_id="gone"), EMPTY, IF_EMPTY),
    "it is empty, and another holder is not": (deleting(), EMPTY, stale("n3"), check("n3"), CONFIRMED),
    "a branch at the last sync": (deleting(), READ, branch(800), CONFIRMED),
    "a branch before the last sync": (deleting(), READ, branch(799), LAST_COPY),
    "a branch, synced after a rollback": (deleting(), READ, branch(900), rollback(799), CONFIRMED),
    "a branch, synced at a rollback": (deleting(), READ, branch(900), rollback(800), LAST_COPY),
    "a branch at the last sync of a pair": (standby(pair=pair()), READ, branch(800), CONFIRMED),
    "the pair may have synced since": (deleting(pair=REVOKED), READ, branch(900), LAST_COPY),
    "it may have synced, but only from the holder": (deleting(pair=REVOKED), READ, CONFIRMED),
    "the pair is fenced": (deleting(pair=FENCED), READ, branch(800), CONFIRMED),
    "the standby of a refreshed clone": (deleting(), READ, REFRESHED, CONFIRMED),
}  # fmt: skip

GIVEN_UP = stale(reason=StaleReason.RECOVERED, given_up_at=900)
DISCARDED = replace(
    stale(reason=StaleReason.DISCARDED), id="try_data@n2", name="try_data", clone_id="c"
)
ORIGINAL = RestoreSource(
    backup_id="",
    volume="data",
    series="",
    snapshot_id="",
    history_id=HISTORY.id,
    local=LocalSource(volumes=()),
)
CLONE = (
    Clone(id="c", name="try", source="shop", phase=ClonePhase.REMOVED, restore_id="r"),
    VolumeRestore(id="v", restore_id="r", name="try_data", source=ORIGINAL),
)
UNWANTED = {
    "not given up, with lost writes": (RECOVERED, READ, branch(700), LAST_COPY),
    "given up, with lost writes": (GIVEN_UP, READ, branch(700), CONFIRMED),
    "given up after a rollback": (GIVEN_UP, READ, rollback(899), CONFIRMED),
    "given up at a rollback": (GIVEN_UP, READ, rollback(900), LAST_COPY),
    "given up, but a global service writes to it": (GIVEN_UP, READ, mounting("data", replicas=None), LAST_COPY),
    "given up, and a global service reads it": (GIVEN_UP, READ, mounting("data:ro", replicas=None), CONFIRMED),
    "given up, but a current copy is lost": (GIVEN_UP, READ, data("n3", chosen_at=1), down("n3"), LAST_COPY),
    "a clone whose original is read": (DISCARDED, *CLONE, READ, CONFIRMED),
    "a clone whose original is lost": (DISCARDED, *CLONE, READ, MISSING, LAST_COPY),
    "a clone that another service mounts": (DISCARDED, *CLONE, READ, mounting("try_data"), LAST_COPY),
    "a clone without an original": (DISCARDED, CONFIRMED),
}  # fmt: skip

MOVE = VolumeMove(
    id="m",
    volumes=("data",),
    source_id="n1",
    target_id="n2",
    phase=MovePhase.FAILED,
    ended_at=800,
    has_leftovers=True,
)
LEFTOVERS = {
    "the move's source began at its end": (MOVE, READ, data("n1", history=History(id="h", began_at=800)), CONFIRMED),
    "the move's source was replaced": (MOVE, READ, data("n1", history=History(id="new", began_at=801)), LAST_COPY),
    "it was replaced, and has no history": (MOVE, READ, data("n1", history=None, created_at=801), LAST_COPY),
    "the move's source was removed": (replace(MOVE, source_id="n3"), check("n3"), LAST_COPY),
    "the move's source is missing": (MOVE, READ, MISSING, LAST_COPY),
    "the move's source is down": (MOVE, READ, down("n1"), LAST_COPY),
}  # fmt: skip


def failback(source_id="n1"):
    """It has sealed the copy on n2."""
    volume = RecoveredVolume(name="data", users=(DB,), source=SourceKind.STANDBY)
    group = RecoveredGroup(volumes=(volume,), target_id="n2", switched_at=890, sealed_at=900)
    return Recovery(id="r", version=1, node_id=source_id, node_name=source_id, groups=(group,))


FAILBACKS = {
    "sealed": (data("n2"), failback(), PENDING),
    "sealed, and the source has read its copy": (data("n2"), failback(), READ, CONFIRMED),
    "sealed, and the source has no copy": (data("n2"), failback("n3"), READ, LAST_COPY),
}


@TABLES.add(SOURCES | STANDBYS | UNWANTED | LEFTOVERS | FAILBACKS)
def judgement(subject, *objects):
    return deletion.judge(state_with(subject, *objects), subject)


ORDERS = {
    "confirmed": (CONFIRMED, (True, False)),
    "pending": (PENDING, (False, False)),
    "unconfirmed": (UNREADABLE, (False, True)),
    "the last copy": (LAST_COPY, (False, True)),
}


@TABLES.add(ORDERS)
def may_delete_and_must_keep(confirmation):
    return confirmation.may_delete, confirmation.must_keep


EXPIRED = stale(is_expired=True)
ASKS, WAITS = ([("n1", {"data": 1.0}, "n2")], NOW + 10), ([], NOW + 10)
CANCELS, NOTHING = ([READ.id], None), ([], None)
CHECKS = {
    "an expired source": (EXPIRED, ASKS),
    "a source that is still kept": (MOVED, NOTHING),
    "a copy that was given up": (GIVEN_UP, ASKS),
    "a copy that is current again": (data("n2"), READ, CANCELS),
    "a standby during a failback": (deleting(), failback(), ASKS),
    "a sealed copy": (data("n2"), failback(), READ, ([], NOW + 60)),
    "a failed move with leftovers": (MOVE, ASKS),
    "a failed move without any": (replace(MOVE, has_leftovers=False), NOTHING),
    "a completed move": (replace(MOVE, phase=MovePhase.DONE), NOTHING),
    "a standby to be deleted": (deleting(), ASKS),
    "one check for two volumes": (deleting("data", "wal"), WAL, ([("n1", {"data": 1.0, "wal": 1.0}, "n2")], NOW + 10)),
    "a standby in service": (standby(), READ, check("n3", at=NOW - 1), ([], NOW + 59)),
    "a subject that is gone": (mounting(), READ, CANCELS),
    "a subject that is gone, without checks": (mounting(), NOTHING),
    "the subject's node is away": (deleting(), READ, disconnected("n2"), CANCELS),
    "the holder is away": (EXPIRED, disconnected("n1"), WAITS),
    "the holder is away after its answer": (EXPIRED, READ, disconnected("n1"), CANCELS),
    "the holder is old": (EXPIRED, old_node("n1"), WAITS),
    "the holder has not reported the volume": (EXPIRED, replace(CURRENT, facts=None), WAITS),
    "a new check": (EXPIRED, UNANSWERED, WAITS),
    "a check from the future": (EXPIRED, check(at=NOW + 1), CANCELS),
    "confirmed 59 s ago": (EXPIRED, check(at=NOW - 59), WAITS),
    "confirmed 60 s ago": (EXPIRED, check(at=NOW - 60), CANCELS),
    "failed 599 s ago": (EXPIRED, replace(FAILED, created_at=NOW - 599), WAITS),
    "failed 600 s ago": (EXPIRED, replace(FAILED, created_at=NOW - 600), CANCELS),
    "empty 60 s ago": (EXPIRED, replace(EMPTY, created_at=NOW - 60), WAITS),
    "empty 60 s ago, for a standby": (deleting(), replace(EMPTY, created_at=NOW - 60), CANCELS),
}  # fmt: skip


@TABLES.add(CHECKS)
def checks(subject, *objects):
    """The checks that are requested or deleted, and the time of the next decision."""
    decision = deletion.decide(state_with(subject, *objects), subject.id, NOW, numbered_ids())
    changes = [
        (change.object.node_id, change.object.volumes, change.object.subject_node_id)
        if isinstance(change, Create)
        else change.id
        for change in decision.changes
    ]
    return changes, decision.look_again_at


LOSSLESS = stale(
    reason=StaleReason.RECOVERED,
    failover=Failover(data_at=700, fenced_at=700),
    comparison=Comparison.EQUAL,
)
AFTER_FAILOVER = {
    "both copies were read": (branch(700), READ, check("n2"), Outcome.CONFIRMED),
    "only the newer data was read": (branch(700), READ, Outcome.PENDING),
    "only the old copy was read": (branch(700), check("n2"), Outcome.PENDING),
    "the old copy has changed": (branch(700), READ, check("n2", error="changed"), Outcome.UNCONFIRMED),
    "the current data is older": (branch(699), READ, check("n2"), Outcome.LAST_COPY),
    "the swarm was rolled back since": (branch(700), READ, check("n2"), rollback(700), Outcome.LAST_COPY),
}  # fmt: skip


@TABLES.add(AFTER_FAILOVER)
def after_failover(*objects):
    return deletion.judge(state_with(LOSSLESS, *objects), LOSSLESS).outcome


@pytest.mark.parametrize("row", TABLES.rows, ids=str)
def test_decision(row):
    assert row.result() == row.expected


EQUIVALENT = [
    # These only avoid an import.
    "_is_given_up: never copy.stale is None or not copy.stale.given_up_at",
    "_is_given_up: without not copy.stale.given_up_at",
    # These only narrow the type: a subject that is gone is not due.
    "decide: without subject is None",
    "decide: without subject is not None",
]


def test_the_tables_kill_every_mutant():
    assert TABLES.survivors(deletion) == sorted(EQUIVALENT)
