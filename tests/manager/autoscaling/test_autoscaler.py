"""The demand of a load, and the replicas for a history of demands."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.model.resources import Limit, ResourceRequirements, Resources
from common.services.scaling import Autoscale
from manager.autoscaling.autoscaler import DOWN_SAMPLES, Demand, decide, demand_of
from manager.autoscaling.view import Load
from tests.support.builders import NOW, service, task, template

POLICY = Autoscale(2, 20, cpu=0.5)
QUIET = [Demand(0.1)] * (DOWN_SAMPLES - 1)
DECISIONS = {
    "up at once": ([Demand(11.2)], 12),
    "not within the tolerance": ([Demand(10.9)], None),
    "up to the maximum": ([Demand(500)], 20),
    "up if the known part is too much": ([Demand(15, is_complete=False)], 15),
    "not down without history": (QUIET, None),
    "down to the peak": ([Demand(5.5), *QUIET], 6),
    "down to the minimum": ([Demand(0), *QUIET], 2),
    "not down after a gap": ([Demand(0, is_complete=False), *QUIET], None),
}


@pytest.mark.parametrize(("demands", "expected"), DECISIONS.values(), ids=DECISIONS)
def test_decision_for_ten_replicas(demands, expected):
    decision = decide(POLICY, 10, demands)
    assert (decision and decision[0]) == expected


@given(st.integers(2, 20), st.lists(st.floats(0, 50), min_size=1, max_size=5))
def test_it_stays_within_its_bounds_and_deciding_again_changes_nothing(replicas, values):
    demands = [*QUIET, *map(Demand, values)][-DOWN_SAMPLES:]
    if decision := decide(POLICY, replicas, demands):
        assert 2 <= decision[0] <= 20
        assert decide(POLICY, decision[0], demands) is None


def using(cores, *, reserved=0, limit=0, age=100):
    resources = ResourceRequirements(
        reservations=Resources(nano_cpus=int(reserved * 1e9)),
        limits=Limit(nano_cpus=int(limit * 1e9)),
    )
    return cores, {"of": service(spec=template(resources=resources)), "at": NOW - age}


DEMANDS = {
    "of one core": ([using(0.5), using(0.25)], 1.5, True),
    "of the limit": ([using(0.5, limit=2)], 0.5, True),
    "of the reservation first": ([using(0.5, reserved=0.25, limit=2)], 4, True),
    "saturated tasks count double": ([using(0.2, limit=0.2)], 4, True),
    "a starting task is ignored": ([using(0.5), using(1, age=3)], 1, False),
    "a task without data": ([using(0.5), using(None)], 1, False),
    "a rollout's extra tasks": ([using(0.5)] * 4, 2, True),
    "no task": ([], 0, False),
}


@pytest.mark.parametrize(("uses", "replicas", "is_complete"), DEMANDS.values(), ids=DEMANDS)
def test_cpu_demand_of_two_replicas(uses, replicas, is_complete):
    tasks = [task(slot, **more) for slot, (_, more) in enumerate(uses, 1)]
    cores = {one.id: used for one, (used, _) in zip(tasks, uses, strict=True) if used}
    found = demand_of(POLICY, 2, tasks, Load(cores=cores), NOW)
    assert (found.replicas, found.is_complete) == (pytest.approx(replicas), is_complete)


def test_the_higher_of_two_targets_decides():
    load = Load(covered_seconds=9, concurrency=70, cores={"web.1": 0.5})
    found = demand_of(POLICY._replace(requests=10), 1, [task()], load, NOW)
    assert found == Demand(7, "70 concurrent requests, target 10 per task")
