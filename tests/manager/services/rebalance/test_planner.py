"""Rebalancing moves a task only if the spread strictly improves, and only to a node that can take it."""

from collections import Counter
from dataclasses import replace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from common.model.container_spec import Mount, MountType
from common.model.node import Availability
from common.model.placement import Placement, PlacementPreference, SpreadOver
from common.model.resources import ResourceRequirements, Resources
from manager.services.rebalance.planner import BALANCED, MOVES_MAX, plan
from tests.support.builders import node, service, state_of, task, template

BY_ZONE = Placement(
    preferences=(PlacementPreference(spread=SpreadOver(spread_descriptor="node.labels.zone")),)
)
GIB = 2**30


def swarm(counts, *, paused="", **fields):
    """Nodes are named by their zone and a number: "a1"."""
    web = service(sum(counts.values()), spec=replace(template(), **fields))
    nodes = [node(name, labels={"zone": name[0]}) for name in counts]
    nodes = [
        replace(
            one,
            spec=replace(one.spec, availability=Availability.PAUSE)
            if one.id == paused
            else one.spec,
            description=replace(one.description, resources=Resources(memory_bytes=2 * GIB)),
        )
        for one in nodes
    ]
    places = Counter(counts).elements()
    tasks = [task(slot, of=web, node_id=name) for slot, name in enumerate(places, 1)]
    return state_of([web, *nodes, *tasks]), web


def after(counts, moves):
    result = Counter(counts)
    for move in moves:
        result[move.task.node_id] -= 1
        result[move.node_id] += 1
    return dict(result)


def unevenness(counts):
    zones = Counter()
    for name, count in counts.items():
        zones[name[0]] += count
    return sum(n * n for n in zones.values()), sum(n * n for n in counts.values())


CASES = {
    "a new node is filled": ({"a1": 4, "a2": 0}, {}, {"a1": 2, "a2": 2}),
    "a difference of one stays": ({"a1": 2, "a2": 1}, {}, {"a1": 2, "a2": 1}),
    "more nodes than replicas": ({"a1": 1, "a2": 0, "a3": 0}, {}, {"a1": 1, "a2": 0, "a3": 0}),
    "zones come before nodes": (
        {"a1": 3, "b1": 1, "b2": 1, "b3": 1},
        {"placement": BY_ZONE},
        {"a1": 3, "b1": 1, "b2": 1, "b3": 1},
    ),
    "within a zone": (
        {"a1": 2, "a2": 0, "b1": 2},
        {"placement": BY_ZONE},
        {"a1": 1, "a2": 1, "b1": 2},
    ),
    "constraints": (
        {"a1": 4, "a2": 0, "b1": 0},
        {"placement": Placement(constraints=("node.labels.zone==a",))},
        {"a1": 2, "a2": 2, "b1": 0},
    ),
    "reservations": (
        {"a1": 6, "a2": 0},
        {"resources": ResourceRequirements(reservations=Resources(memory_bytes=GIB))},
        {"a1": 4, "a2": 2},
    ),
    "a paused node gets none": ({"a1": 4, "a2": 0}, {"paused": "a2"}, {"a1": 4, "a2": 0}),
    "a paused node keeps its own": ({"a1": 4, "a2": 0}, {"paused": "a1"}, {"a1": 4, "a2": 0}),
}


@pytest.mark.parametrize("case", CASES)
def test_moves(case):
    counts, fields, expected = CASES[case]
    found = plan(*swarm(counts, **fields))
    assert (after(counts, found.moves), found.reason) == (expected, BALANCED)


@pytest.mark.parametrize("kind", [MountType.VOLUME, MountType.BIND])
def test_tasks_with_local_data_stay(kind):
    container = replace(template().container_spec, mounts=(Mount(type=kind, target="/data"),))
    found = plan(*swarm({"a1": 4, "a2": 0}, container_spec=container))
    assert not found.moves
    assert "volumes or bind mounts" in found.reason


def test_a_plan_is_bounded_and_says_so():
    found = plan(*swarm({"a1": 4 * MOVES_MAX, "a2": 0}))
    assert len(found.changes) == MOVES_MAX
    assert "run it again" in found.reason


@given(
    st.dictionaries(
        st.sampled_from(["a1", "a2", "a3", "b1", "b2", "c1"]), st.integers(0, 6), min_size=1
    )
)
@example({"a1": 0, "a2": 0, "a3": 4, "b1": 0, "b2": 0, "c1": 3})
def test_each_move_improves_the_spread_and_a_second_plan_is_empty(counts):
    moves = plan(*swarm(counts, placement=BY_ZONE)).moves
    steps = [unevenness(after(counts, moves[:length])) for length in range(len(moves) + 1)]
    assert steps == sorted(set(steps), reverse=True)
    assert len({move.task.id for move in moves}) == len(moves)
    assert not plan(*swarm(after(counts, moves), placement=BY_ZONE)).moves
