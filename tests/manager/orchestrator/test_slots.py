import random
from collections import Counter

import pytest

from common.model.container_spec import ContainerSpec
from common.model.placement import Placement, PlacementPreference, SpreadOver
from common.model.task import Task, TaskSpec, TaskState
from manager.orchestrator.replicated import decide
from manager.orchestrator.slots import ServiceView, by_number, standing, surplus
from tests.support.builders import NOW, node, service, task

S = TaskState

CASES: dict[str, tuple[list[Task], int, set[int]]] = {
    "the node with the most copies loses first": (
        [task(1, node_id="n1"), task(2, node_id="n1"), task(3, node_id="n2")],
        2,
        {2},
    ),
    "what does not run goes before what does": (
        [task(1, S.PREPARING, node_id="n1"), task(2, node_id="n2"), task(3, node_id="n3")],
        2,
        {1},
    ),
    "a task without a node goes before all others": (
        [task(1, node_id="n1"), task(2, S.PENDING), task(3, node_id="n1")],
        2,
        {2},
    ),
    "else the higher number goes": ([task(n, node_id=f"n{n}") for n in (1, 2, 3)], 1, {2, 3}),
    "all of them": ([task(1), task(2)], 0, {1, 2}),
}


@pytest.mark.parametrize("case", CASES)
def test_surplus(case: str) -> None:
    tasks, replicas, expected = CASES[case]
    slots = by_number(tasks).values()
    assert expected == set(surplus(map(standing, slots), replicas))


@pytest.mark.parametrize(
    ("busy", "expected"),
    [
        ({}, [3]),
        ({3: (1, 0.0)}, [2]),
        ({2: (1, 0.0), 3: (1, 0.0)}, [1]),
        ({1: (0, 0.9), 2: (1, 0.0), 3: (0, 1.0)}, [1]),
        (dict.fromkeys((1, 2, 3), (4, 0.5)), [3]),
    ],
)
def test_the_idlest_slot_goes_and_the_spread_decides_among_equals(busy, expected) -> None:
    tasks = [task(1, node_id="n1"), task(2, node_id="n2"), task(3, node_id="n2")]
    assert surplus(map(standing, by_number(tasks).values()), 2, busy) == expected


def test_tasks_to_be_removed_belong_to_no_slot() -> None:
    assert by_number([task(1, desired=S.REMOVE)]) == {}


def test_a_slot_tells_the_past_from_what_is_wanted() -> None:
    old = task(1, S.FAILED, name="old", desired=S.SHUTDOWN, at=1.0)
    new = task(1, S.READY, name="new", desired=S.READY, at=2.0)
    slot = by_number([new, old])[1]
    assert (slot.past, slot.wanted, slot.tasks) == ((old,), (new,), (old, new))


@pytest.mark.parametrize("seed", range(30))
def test_scaling_down_takes_from_the_fullest_branch_at_each_level(seed: int) -> None:
    rng = random.Random(seed)
    branches = {f"n{index}": (rng.choice("abc"), rng.choice("xy")) for index in range(9)}
    nodes = {number: rng.choice(list(branches)) for number in range(1, 25)}
    busy = {number: (rng.randrange(3), rng.random()) for number in nodes if seed % 2}
    standings = [(False, number, node_id) for number, node_id in nodes.items()]
    paths = {number: (*branches[node_id], node_id) for number, node_id in nodes.items()}
    for number in reversed(surplus(standings, 0, busy, branches)):
        own = paths[number]
        for depth in range(2 if busy else 3):
            sizes = Counter(path[depth] for path in paths.values() if path[:depth] == own[:depth])
            assert sizes[own[depth]] == max(sizes.values())
        del paths[number]
    assert not paths


@pytest.mark.parametrize(
    ("key", "hostname", "kept"),
    [
        ("node.labels.zone", "", {1, 4}),
        ("unknown", "", {1, 3}),
        ("node.labels.zone", "db-{{ .Task.Slot }}", {1, 2}),
    ],
)
def test_scaling_down_follows_preferences_and_host_names(key, hostname, kept) -> None:
    spec = TaskSpec(
        container_spec=ContainerSpec(image="web:1", hostname=hostname),
        placement=Placement(
            preferences=(PlacementPreference(spread=SpreadOver(spread_descriptor=key)),)
        ),
    )
    web = service(2, spec=spec)
    names = ("east1", "east1", "east2", "west1", "west1")
    tasks = [task(slot, of=web, node_id=name) for slot, name in enumerate(names, 1)]
    tasks.append(task(6, S.PENDING, of=web))
    nodes = {name: node(name, labels={"zone": name[:4]}) for name in names}
    decision = decide(ServiceView(service=web, tasks=tasks, nodes=nodes), NOW, lambda: "new")
    removed = {change.task_id for change in decision.changes}
    assert {replica.slot for replica in tasks if replica.id not in removed} == kept
