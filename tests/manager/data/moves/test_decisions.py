"""The choice of a target, refusals of a move, and the drains that give up volumes."""

from dataclasses import replace

import pytest

from common.errors import SwarmdError
from common.model.node import Availability, NodeState
from common.model.resources import ResourceRequirements, Resources
from common.model.task import CloneMode
from common.model.volume import (
    MoveCause,
    MovePhase,
    Staleness,
    StaleReason,
    VolumeMove,
)
from common.services.volume_labels import DRAIN_VOLUMES
from manager.data.moves import requests
from manager.data.moves.drains import with_spec
from manager.data.moves.planner import Plan, plan
from manager.volumes.groups import group_of
from tests.support.builders import NOW, node, task
from tests.support.volume_builders import DB, copy, mounting, new_node, tracking

GIB = 1 << 30
NEEDS_MEMORY = ResourceRequirements(reservations=Resources(memory_bytes=2 * GIB))
DATABASE = mounting("data", resources=NEEDS_MEMORY)
ABANDONED = Staleness(reason=StaleReason.ABANDONED, since=1.0, successor="n1")
MOVE = VolumeMove(
    id="m",
    version=1,
    created_at=NOW,
    updated_at=NOW,
    volumes=("data",),
    source_id="n1",
    target_id="n2",
)


def large(name: str, **fields):
    return new_node(name, resources=Resources(memory_bytes=3 * GIB), **fields)


def with_database(*objects):
    return tracking(large("n1"), large("n2"), DATABASE, task(of=DATABASE), copy("n1", DB), *objects)


OTHER = mounting(name="other", resources=NEEDS_MEMORY)
N3 = "n3: service db does not fit (needs 2 GiB of memory, most free is 0 MiB (n3))"
TARGETS = {
    "has room": ([], ""),
    "has the source of an earlier move": (
        [copy("n2", stale=replace(ABANDONED, reason=StaleReason.MOVED))],
        "",
    ),
    "is full": (
        [OTHER, task(of=OTHER, node_id="n2")],
        "service db does not fit (needs 2 GiB of memory, most free is 1 GiB (n2))",
    ),
    "is full of a clone's tasks": (
        [OTHER, replace(task(of=OTHER, node_id="n2"), clone_mode=CloneMode.ISOLATED)],
        "",
    ),
    "has a full disk": ([large("n2", disk_fault="almost full")], "almost full"),
    "is old": ([node("n2")], "it runs a release that cannot move volumes"),
    "has data of that name": (
        [copy("n2")],
        "it has its own copy, which `swarmctl volume rm --node n2 data` removes",
    ),
    "has abandoned data": (
        [copy("n2", stale=ABANDONED)],
        "it has a stale copy, which `swarmctl volume rm --node n2 data` removes",
    ),
}


@pytest.mark.parametrize(("objects", "why"), TARGETS.values(), ids=TARGETS)
def test_a_drain_whose_only_candidate(objects, why) -> None:
    state = with_database(*objects)
    blocked = Plan(blocked=f"no other node can take it (n2: {why}; {N3})")
    found = plan(state, group_of(state, state.copies["data@n1"]), MoveCause.DRAIN, NOW)
    assert found == (blocked if why else Plan(target_id="n2"))


FAILED = replace(
    MOVE, version=50, cause=MoveCause.DRAIN, phase=MovePhase.FAILED, ended_at=NOW, error="disk full"
)


@pytest.mark.parametrize(
    "earlier",
    [[replace(FAILED, cause=MoveCause.USER)], [FAILED, replace(large("n1"), spec_version=60)]],
    ids=["a user's move", "an earlier drain"],
)
def test_a_drain_is_not_delayed_by_the_failure_of(earlier) -> None:
    state = with_database(*earlier)
    group = group_of(state, state.copies["data@n1"])
    assert plan(state, group, MoveCause.DRAIN, NOW) == Plan(target_id="n2")


def test_retries_back_off_after_failures() -> None:
    state = with_database(*(replace(FAILED, id=f"m{number}") for number in range(4)))
    group = group_of(state, state.copies["data@n1"])
    retry = Plan(blocked="the move to n2 failed and will be retried: disk full")
    assert plan(state, group, MoveCause.DRAIN, NOW + 15) == retry
    assert plan(state, group, MoveCause.DRAIN, NOW + 16) == Plan(target_id="n2")


AGENT = mounting("data", name="agent", replicas=None)
REFUSED = {
    "unknown": ([], "other", "no node has a volume other"),
    "several": ([copy("n2", name="x1"), copy("n3", name="x1")], "x1", "has copies on n2 and n3"),
    "stale": (
        [copy("n3", name="x1", stale=ABANDONED)],
        "x1",
        "the copy of volume x1 on n3 is stale",
    ),
    "source down": ([large("n1", state=NodeState.DOWN)], "data", "node n1 is down"),
    "global user": ([AGENT, task(0, of=AGENT)], "data", "service agent uses it too"),
}


@pytest.mark.parametrize(("objects", "name", "error"), REFUSED.values(), ids=REFUSED)
def test_a_move_is_refused(objects, name, error) -> None:
    state = with_database(*objects)
    with pytest.raises(SwarmdError, match=error):
        requests.move(state, requests.source_of_move(state, name, None), state.nodes["n2"], "m")


DOWN, DRAIN, ACTIVE = NodeState.DOWN, Availability.DRAIN, Availability.ACTIVE
DRAINS = {
    "a live node": (NodeState.READY, ACTIVE, {}, True, False),
    "a dead node": (DOWN, ACTIVE, {}, False, True),
    "a dead node, to wait for it": (DOWN, ACTIVE, {DRAIN_VOLUMES: "wait"}, True, False),
    "a label on a node that died during its drain": (DOWN, DRAIN, {"zone": "a"}, False, False),
    "that node again, explicitly": (DOWN, DRAIN, {}, True, True),
}


@pytest.mark.parametrize(
    ("state", "before", "labels", "abandons", "expected"), DRAINS.values(), ids=DRAINS
)
def test_which_drain_gives_up_the_volumes(state, before, labels, abandons, expected) -> None:
    old = new_node("n1", state=state, availability=before)
    new = with_spec(
        old, replace(old.spec, availability=DRAIN, labels=labels), 1.0, abandons=abandons
    )
    assert new.has_abandoned_volumes is expected
    active = with_spec(new, replace(new.spec, availability=ACTIVE), 2.0)
    assert (active.has_abandoned_volumes, DRAIN_VOLUMES in active.spec.labels) == (False, False)
