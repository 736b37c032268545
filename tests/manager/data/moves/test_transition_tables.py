"""The boundary values of a move's state machine, and the mutants that they kill."""

from dataclasses import replace

import pytest

from common.features import VOLUMES
from common.model.node import Availability, NodeState
from common.model.standby import Stop, StopStage
from common.model.task import TaskState
from common.model.volume import (
    MoveCause,
    MovePhase,
    MoveProgress,
    Staleness,
    StaleReason,
    TransferStage,
    VolumeMove,
    VolumeUser,
)
from manager.data.moves import transitions
from manager.store.changes import Update
from manager.volumes.groups import group_of
from tests.support.builders import NOW, applied, task
from tests.support.data_builders import HISTORY, data, disconnected, down, reported, standby
from tests.support.mutation import Tables
from tests.support.volume_builders import DB, TRACKING, mounting, new_node, tracking

TABLES = Tables()
DATABASE, READER = mounting("data"), mounting("data:ro", name="reader", replicas=None)
SOURCE = data("n1", DB, move_id="m")
COPYING = VolumeMove(
    id="m",
    version=1,
    created_at=NOW,
    updated_at=NOW,
    volumes=("data",),
    source_id="n1",
    target_id="n2",
)
COPIED = replace(COPYING, progress=MoveProgress(stage=TransferStage.COPIED))
STOPPING = replace(COPIED, phase=MovePhase.STOPPING, stopped_at=NOW)
SYNCING = replace(STOPPING, phase=MovePhase.SYNCING)
INSTALLED = replace(SYNCING, progress=MoveProgress(stage=TransferStage.INSTALLED))
FOR_DRAIN = replace(COPYING, cause=MoveCause.DRAIN)
FOR_CONSTRAINT = replace(COPYING, cause=MoveCause.CONSTRAINT)


def stopping(service, node_id, state=TaskState.RUNNING, grace=10):
    found = task(1, state, of=service, node_id=node_id, desired=TaskState.SHUTDOWN)
    container = replace(found.spec.container_spec, stop_grace_period_seconds=grace)
    return replace(found, spec=replace(found.spec, container_spec=container))


def drained(name):
    return new_node(name, availability=Availability.DRAIN)


def only_on(host, name="db"):
    return mounting("data", name=name, constraints=[f"node.hostname=={host}"])


def after_stop(stage=StopStage.STOPPED, names=("cache", "data")):
    """A standby on a third node, one of whose services has just been removed."""
    return standby(*names, target_id="n3", stops={"cache": Stop(stage=stage, at=NOW)})


REFUSES = "node n2 cannot take it: "
STEPS = {  # the move; seconds since NOW; other objects; the next phase, the error, or the deadline of a wait
    "copying": (COPYING, 3599, 3600),
    "the copy stalls": (COPYING, 3600, "it timed out while copying"),
    "copied": (COPIED, 0, MovePhase.STOPPING),
    "copied at the deadline": (COPIED, 3600, MovePhase.STOPPING),
    "copied, but the source has no session": (COPIED, 0, disconnected("n1"), 3600),
    "copied, but the target has no session": (COPIED, 0, disconnected("n2"), 3600),
    "a volume that stays awaits its last sync": (COPIED, 0, after_stop(), 1),
    "that sync is in progress": (COPIED, 119, after_stop(StopStage.REQUESTED), 120),
    "that sync takes too long": (COPIED, 120, after_stop(), MovePhase.STOPPING),
    "that sync has ended": (COPIED, 0, after_stop(StopStage.SYNCED), MovePhase.STOPPING),
    "the node of that standby is down": (COPIED, 0, after_stop(), down("n3"), MovePhase.STOPPING),
    "no volume of the standby stays": (COPIED, 0, after_stop(names=("data",)), MovePhase.STOPPING),
    "no volume of the standby moves": (COPIED, 0, after_stop(names=("cache",)), MovePhase.STOPPING),
    "stopped services wait for no last sync": (STOPPING, 0, after_stop(), MovePhase.SYNCING),
    "a writer runs on the source": (STOPPING, 0, stopping(DATABASE, "n1"), 610),
    "a writer may start on the source": (STOPPING, 0, stopping(DATABASE, "n1", TaskState.ASSIGNED), 610),
    "a reader runs on the target": (STOPPING, 0, READER, stopping(READER, "n2"), 610),
    "a reader runs on a third node": (STOPPING, 0, READER, stopping(READER, "n3"), MovePhase.SYNCING),
    "the longest grace period counts": (STOPPING, 0, stopping(DATABASE, "n1"), stopping(READER, "n2", grace=90), 690),
    "the writer has ended": (STOPPING, 0, stopping(DATABASE, "n1", TaskState.SHUTDOWN), MovePhase.SYNCING),
    "syncing": (SYNCING, 599, 600),
    "the target keeps the users stopped": (SYNCING, 600, "it timed out while syncing"),
    "also after the grace period": (SYNCING, 610, stopping(DATABASE, "n1"), "it timed out while syncing"),
    "syncing after a long copy": (replace(SYNCING, created_at=NOW - 301), 600, 602),
    "an agent's error at the deadline": (replace(COPYING, progress=MoveProgress(error="disk full")), 3600, "disk full"),
    "the source is down": (COPYING, 0, down("n1"), "node n1 is down"),
    "the target is down": (INSTALLED, 0, down("n2"), "node n2 is down"),
    "the target was removed": (replace(COPIED, target_id="gone"), 0, "node gone was removed"),
    "the target loses its session": (SYNCING, 0, disconnected("n2"), "node n2 is disconnected"),
    "the source loses its session": (SYNCING, 0, disconnected("n1"), 600),
    "a new leader does not know the nodes yet": (INSTALLED, 0, new_node("n2", state=NodeState.UNKNOWN), 600),
    "nor does that end a sync": (SYNCING, 0, new_node("n2", state=NodeState.UNKNOWN), 600),
    "one of two volumes was removed": (replace(COPIED, volumes=("data", "wal")), 0, "the volume was removed"),
    "the volume was created again": (COPIED, 0, data("n1", DB), "the volume was removed"),
    "the drain continues": (FOR_DRAIN, 0, drained("n1"), 3600),
    "the drain has ended": (FOR_DRAIN, 0, "it is no longer needed"),
    "the drain has ended after the stop": (replace(SYNCING, cause=MoveCause.DRAIN), 0, 600),
    "the constraint remains": (FOR_CONSTRAINT, 0, only_on("n2"), 3600),
    "the constraint was removed": (FOR_CONSTRAINT, 0, "it is no longer needed"),
    "the target is drained during the copy": (COPYING, 0, drained("n2"), 3600),
    "the target is drained after the copy": (COPIED, 0, drained("n2"), REFUSES + "it is drained"),
    "the target has got its own copy": (
        COPIED, 0, data("n2"), REFUSES + "it has its own copy, which `swarmctl volume rm --node n2 data` removes",
    ),
    "a new constraint": (INSTALLED, 0, only_on("n1"), REFUSES + "the constraints of service db exclude it"),
    "a service can no longer stay": (
        replace(INSTALLED, staying=("db",)), 0, only_on("n3"), REFUSES + "the constraints of service db exclude it",
    ),
    "the source's directory is gone": (
        INSTALLED, 0, reported(SOURCE, is_missing=True), "the content of volume data is not on node n1",
    ),
    "the service has another volume": (
        INSTALLED, 0, mounting("data", "wal"), data("n1", DB, name="wal"),
        "a service has started to use it together with another volume",
    ),
}  # fmt: skip


@TABLES.add(STEPS)
def step_before_the_switch(move, seconds, *objects):
    state = tracking(DATABASE, SOURCE, move, *objects)
    copies, decision = set(state.copies), transitions.advance(state, move, NOW + seconds)
    if not decision.changes:
        return decision.look_again_at - NOW
    move = applied(state, decision.changes).moves["m"]
    source = state.copies["data@n1"]
    assert (set(state.copies), source.users, source.stale) == (copies, (DB,), None)
    assert (move.is_active, source.move_id) == ((False, "") if move.error else (True, "m"))
    return move.error or move.phase


OTHER = VolumeUser(service="other", slot=1)
SHARED = replace(INSTALLED, staying=("other",)), replace(SOURCE, users=(DB, OTHER))
MOVED = Staleness(reason=StaleReason.MOVED, since=NOW, successor="n2")
SWITCHES = {  # the source's users and mark; the target's users and history
    "to a node without a copy": (((), MOVED, (DB,), "same"),),
    "back to an earlier source": (data("n2", stale=replace(MOVED, since=1)), ((), MOVED, (DB,), "same")),
    "to a reader's copy": (mounting("data:ro", name="other"), data("n2", OTHER), ((), MOVED, (DB, OTHER), "same")),
    "a service stays": (*SHARED, only_on("n1", "other"), ((OTHER,), None, (DB,), "branch")),
    "a service need no longer stay": (*SHARED, mounting("data", name="other"), ((), MOVED, (DB, OTHER), "same")),
    "before histories are stored": (replace(TRACKING, features=(VOLUMES,)), ((), MOVED, (DB,), None)),
}  # fmt: skip


@TABLES.add(SWITCHES)
def switch(*objects):
    state = tracking(DATABASE, SOURCE, INSTALLED, *objects)
    changes = transitions.advance(state, state.moves["m"], NOW).changes
    versions = {change.object.version for change in changes if isinstance(change, Update)}
    assert versions == {1}, "a concurrent change must reject the switch"
    applied(state, changes)
    source, target = state.copies["data@n1"], state.copies["data@n2"]
    assert (state.moves["m"].phase, source.move_id, target.stale) == (MovePhase.DONE, "", None)
    history = target.history and ("same" if target.history.id == HISTORY.id else "branch")
    return source.users, source.stale, target.users, history


STARTS = {
    "to the standby's node": ("n2", (), "s"),
    "to another node": ("n3", (), ""),
    "a service that stays still needs the standby": ("n2", ("other",), ""),
}


@TABLES.add(STARTS)
def standby_to_start_from(target_id, staying):
    state = tracking(DATABASE, data("n1", DB), standby())
    group = group_of(state, state.copies["data@n1"])
    applied(state, transitions.start(state, "m", group, target_id, MoveCause.USER, staying))
    assert state.copies["data@n1"].move_id == "m"
    return state.moves["m"].standby_id


WEEK = 7 * 24 * 3600
RECORDS = {
    "less than a week old": (WEEK - 1, 0, NOW + WEEK),
    "a week old": (WEEK, 0, None),
    "15 later moves": (0, 15, NOW + WEEK),
    "16 later moves": (0, 16, None),
}


@TABLES.add(RECORDS)
def record_kept_until(seconds, later_moves):
    done = replace(INSTALLED, phase=MovePhase.DONE, ended_at=NOW)
    later = (replace(done, id=f"m{number}", created_at=NOW + 1) for number in range(later_moves))
    state = tracking(done, *later)
    decision = transitions.advance(state, done, NOW + seconds)
    assert ("m" in applied(state, decision.changes).moves) == bool(decision.look_again_at)
    return decision.look_again_at


@pytest.mark.parametrize("row", TABLES.rows, ids=str)
def test_decision(row):
    assert row.result() == row.expected


def test_the_tables_kill_every_mutant():
    assert TABLES.survivors(transitions) == []
