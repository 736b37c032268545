"""The status of drains and volume moves."""

from dataclasses import replace
from typing import Any

import pytest

from common.errors import NotFoundError
from common.model.node import Availability, NodeState
from common.model.task import ATTACHMENT, TaskSpec, TaskState, TaskStatus
from common.model.volume import (
    MovePhase,
    MoveProgress,
    Staleness,
    StaleReason,
    VolumeMove,
    VolumeUser,
)
from common.operation import BYTES, Row, Status
from manager.status.progress.drains import BLOCKED_SECONDS, EXPLAIN_SECONDS, KIND, drain_status
from manager.status.progress.kind import Query
from manager.status.progress.volume_moves import move_status
from manager.store.watch import Changed
from tests.support.builders import NOW, service, task
from tests.support.volume_builders import DB, copy, mounting, new_node, tracking

PG, WEB = mounting("data", "wal"), service()
CURRENT = copy("n1", DB)
BLOCKED = copy("n1", DB, blocked="no node has room")
STALE = copy("n1", stale=Staleness(reason=StaleReason.MOVED, since=NOW, successor="n2"))


def drained(**fields: Any) -> Any:
    return new_node("n1", availability=Availability.DRAIN, **fields)


def move(phase: MovePhase, name: str = "m1", **fields: Any) -> VolumeMove:
    fields = {"volumes": ("data",), "ended_at": NOW * (not phase.is_active), **fields}
    return VolumeMove(id=name, source_id="n1", target_id="n2", phase=phase, **fields)


def drain(*objects: Any, after: float = 0.0) -> Status:
    return drain_status(tracking(drained(), PG, WEB, *objects), Query("n1", NOW), NOW + after)


FAILURES = [move(MovePhase.FAILED, f"m{number}", error="lost") for number in range(3)]
EMPTY = "succeeded: n1 has no tasks"
CANNOT_MOVE = "paused: volume data cannot move: no node has room"
CASES: dict[str, tuple[list[Any], float, str]] = {
    "nothing is there": ([task(node_id="n2")], 0, EMPTY),
    "a task has stopped": ([task(state=TaskState.SHUTDOWN)], 0, EMPTY),
    "a container is attached": ([replace(task(), spec=TaskSpec(runtime=ATTACHMENT))], 0, EMPTY),
    "a stale copy stays": ([STALE], 0, EMPTY),
    "the volume of a removed service stays": ([copy("n1", VolumeUser(service="x", slot=1))], 0, EMPTY),
    "volumes are to wait": ([CURRENT, drained(labels={"swarmd.drain.volumes": "wait"})], 0, EMPTY),
    "a task is still stopping": ([task(desired=TaskState.SHUTDOWN)], 0, "running: web.1 to leave node n1"),
    "a canary beside its old task": ([task(), replace(task(), id="canary")], 0, "running: web.1 to leave node n1"),
    "a global task": ([task(0)], 0, "running: web.n1 to leave node n1"),
    "a volume": ([CURRENT], 0, "running: volume data to leave node n1"),
    "the node is silent": ([task(), drained(state=NodeState.UNKNOWN)], 0, "running: web.1 to leave node n1"),
    "the node is down": (
        [task(of=PG), CURRENT, drained(state=NodeState.DOWN)],
        0,
        ("failed: node n1 went down before the drain finished; still there: db.1 and volume data. "
        "If it is lost for good, run `swarmctl node recover n1`"),
    ),
    "the node is active again": ([task(), new_node("n1")], 0, "superseded: the drain of node n1 was cancelled"),
    "blocked before the wait began": ([BLOCKED], 9, "running: volume data to leave node n1"),
    "blocked for long": ([BLOCKED, task(of=PG), copy("n1", DB, name="wal")], 10, CANNOT_MOVE),
    "blocked recently": ([replace(BLOCKED, updated_at=NOW + 55)], 60, "running: volume data to leave node n1"),
    "blocked, while other tasks leave": ([BLOCKED, task()], 60, "running: web.1 and volume data to leave node n1"),
    "blocked until the second retry": ([BLOCKED, *FAILURES[:2]], 1, "running: volume data to leave node n1"),
    "blocked after three failures": ([BLOCKED, *FAILURES], 1, CANNOT_MOVE),
    "the failures were before the wait": (
        [BLOCKED, *(replace(one, ended_at=NOW - 1) for one in FAILURES)],
        1,
        "running: volume data to leave node n1",
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", CASES)
def test_the_state_of_a_drain(case: str) -> None:
    objects, after, expected = CASES[case]
    status = drain(*objects, after=after)
    assert f"{status.state}: {(*status.reason.splitlines(), *status.waits_for)[0]}" == expected


def test_a_drain_says_when_time_alone_changes_it() -> None:
    assert drain(BLOCKED).look_again_at == NOW + EXPLAIN_SECONDS
    assert drain(BLOCKED, after=5).look_again_at == NOW + BLOCKED_SECONDS
    assert drain(task(), after=5).look_again_at is None


def test_a_blocked_drain_names_the_next_command() -> None:
    reason = drain(BLOCKED, after=60).reason
    assert "Any task of db keeps running on n1" in reason
    assert reason.endswith("run `swarmctl node drain --volumes wait n1`.")


def test_a_drain_shows_its_moves() -> None:
    copying = move(MovePhase.COPYING, progress=MoveProgress(bytes_done=1, bytes_total=2))
    status = drain(replace(CURRENT, move_id="m1"), copying, FAILURES[0])
    assert status.rows == (Row("data to n2", "copying", done=1, total=2, unit=BYTES),)
    assert status.notes == ("n1: failed to move volume data to node n2: lost",)
    assert drain(STALE, move(MovePhase.DONE)).notes == ("n1: moved volume data to node n2",)


def test_a_paced_drain_says_what_holds_it_up() -> None:
    pending = TaskStatus(state=TaskState.PENDING, err="no suitable node")
    new = replace(task(state=TaskState.PENDING, name="new"), status=pending)
    objects = task(), new, drained(labels={"swarmd.drain.deadline": "3m"})
    assert drain(*objects).notes == ()
    pace, replacement = drain(*objects, after=EXPLAIN_SECONDS).notes
    assert pace.endswith("those left 3m after the start of the drain are stopped")
    assert replacement == "n1: the replacement of web.1 is pending: no suitable node"


@pytest.mark.parametrize(
    ("item", "is_affected"),
    [(task(), True), (task(node_id="n2"), False), (CURRENT, True), (new_node("n2"), False)],
)
def test_only_changes_of_the_node_wake_the_wait(item: Any, is_affected: bool) -> None:
    assert KIND.is_affected(tracking(), Query("n1", NOW), Changed(None, item)) is is_affected


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (move(MovePhase.SYNCING), ("running", "", "copying the last changes")),
        (move(MovePhase.DONE), ("succeeded", "Moved volume data to node n2")),
        (
            move(MovePhase.FAILED, error="no space", volumes=("a", "b")),
            ("failed", "the move failed: no space; volumes a, b are still on node n1"),
        ),
    ],
)
def test_the_state_of_a_move(found: VolumeMove, expected: tuple[str, ...]) -> None:
    status = move_status(tracking(found), Query("m1", NOW), NOW)
    assert (status.state, status.reason, *(row.text for row in status.rows)) == expected


@pytest.mark.parametrize(
    ("reported", "shown"), [((9, 5), (5, 5)), ((-1, 5), (0, 5)), ((1, -5), (0, 0))]
)
def test_the_counts_of_a_hostile_agent_are_clamped(reported, shown) -> None:
    progress = MoveProgress(bytes_done=reported[0], bytes_total=reported[1])
    state = tracking(move(MovePhase.COPYING, progress=progress))
    (row,) = move_status(state, Query("m1", NOW), NOW).rows
    assert (row.done, row.total) == shown


@pytest.mark.parametrize("status", [drain_status, move_status])
def test_an_unknown_id_is_not_found(status) -> None:
    with pytest.raises(NotFoundError):
        status(tracking(), Query("nope", NOW), NOW)
