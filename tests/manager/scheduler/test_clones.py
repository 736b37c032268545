"""Tasks of clones need room beside all others, and take none from them."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.features import SUPPORTED
from common.model.clone import Clone, ClonePhase
from common.model.node import Availability, Node
from common.model.service import JobStatus, OneOff
from common.model.stack import STACK_LABEL
from common.model.task import CloneMode, Task, TaskState
from manager.orchestrator import constraint_enforcer
from manager.orchestrator.loops import ConstraintLoop
from manager.scheduler.explain import explain
from manager.store.changes import AllocateTask
from manager.store.watch import Changed
from tests.support import builders
from tests.support.placing import (
    cluster_of,
    host_port,
    named,
    node,
    per_node,
    place,
    settle,
    spec,
    task,
    units,
)

GPU = named("GPU", "a")
PORT = {"ports": (host_port(80),)}


def upgraded(name: str = "a", **more) -> Node:
    plain = node(name, cpus=4, memory=4, generic=[GPU], **more)
    return replace(plain, description=replace(plain.description, features=SUPPORTED))


def real(name: str, on: str = "", of=None, **more) -> Task:
    return task(name, name, of, on=on, **more)


def copy(name: str, on: str = "", of=None, **more) -> Task:
    return real(name, on, of, clone_mode=CloneMode.ISOLATED, **more)


CLAIMS = {
    "memory": {"of": spec(memory=3)},
    "CPUs": {"of": spec(cpus=3)},
    "a device": {"of": spec(generic=[units("GPU", 1)]), "generic_resources": (GPU,)},
    "a host port": PORT,
}


@pytest.mark.parametrize("claim", CLAIMS)
@pytest.mark.parametrize(
    ("first", "second", "fits"),
    [(real, real, False), (real, copy, False), (copy, copy, False), (copy, real, True)],
)
def test_only_a_clone_yields_its_room(claim, first, second, fits):
    running, waiting = first("one", "a", **CLAIMS[claim]), second("two", **CLAIMS[claim])
    cluster = cluster_of([upgraded()], [running])
    assert bool(place([waiting], cluster)) is fits
    cluster.task_changed(running, None)
    assert per_node(place([waiting], cluster)) == {"a": 1}


def test_a_clone_needs_room_beside_a_failover_and_says_what_is_free():
    cluster = cluster_of([upgraded()], [copy("one", "a", spec(memory=1))])
    cluster.reserve("db", "a", cluster.requirement_of(real("db", of=spec(memory=2))), ())
    waiting = copy("two", of=spec(memory=2))
    assert place([waiting], cluster) == []
    assert "most free is 1 GiB" in str(explain(cluster.requirement_of(waiting), "two", cluster))


def test_an_older_node_gets_no_task_of_a_clone():
    cluster = cluster_of([node("a")])
    assert place([copy("one")], cluster) == []
    assert "newer swarmd" in str(explain(cluster.requirement_of(copy("one")), "one", cluster))


@given(st.lists(st.tuples(st.booleans(), st.integers(0, 3), st.booleans()), max_size=14))
def test_production_is_placed_as_if_there_were_no_clones(arrivals):
    def placed(*, with_clones: bool) -> list[tuple[str, str]]:
        cluster, found = cluster_of(map(upgraded, "abc")), []
        for number, (is_clone, memory, has_port) in enumerate(arrivals):
            if with_clones or not is_clone:
                make = copy if is_clone else real
                waiting = make(f"t{number}", of=spec(memory=memory), **(PORT if has_port else {}))
                found += settle([waiting], cluster)
        return [(one.id, one.node_id) for one in found if one.clone_mode is None]

    assert placed(with_clones=True) == placed(with_clones=False)


@pytest.mark.parametrize("availability", Availability)
@pytest.mark.parametrize("claim", CLAIMS)
def test_an_older_task_of_a_clone_is_stopped_for_one_that_needs_its_room(claim, availability):
    there = upgraded(availability=availability)
    new = real("new", "a", state=TaskState.ASSIGNED, created_at=2.0, **CLAIMS[claim])
    tasks = [copy("old", "a", **CLAIMS[claim]), copy("small", "a", spec(memory=1)), new]
    state, loop = (
        builders.state_of([there, Clone(id="c", name="copy", source="shop"), *tasks]),
        ConstraintLoop(),
    )
    assert list(loop.touched(state, Changed(real("new"), new))) == ["a"]
    changes = loop.reconcile(state, "a", builders.NOW, builders.numbered_ids()).changes
    assert [(one.task_id, one.why) for one in changes] == [("old", constraint_enforcer.DISPLACED)]


@pytest.mark.parametrize("is_one_off", [False, True])
@pytest.mark.parametrize(
    ("clone", "mode"),
    [
        ({"name": "copy"}, CloneMode.ISOLATED),
        ({"name": "copy", "allows_outbound": True}, CloneMode.OUTBOUND),
        ({"name": "copy", "phase": ClonePhase.REMOVED}, None),
        ({"name": "other"}, None),
    ],
)
def test_the_record_decides_whether_a_task_is_a_clones(clone, mode, is_one_off):
    service = builders.service()
    if is_one_off:
        service = replace(
            service, job_status=JobStatus(one_off=OneOff(service_id="db", stack="copy"))
        )
    else:
        service = replace(service, spec=replace(service.spec, labels={STACK_LABEL: "copy"}))
    new = builders.task(state=TaskState.NEW, of=service)
    state = builders.state_of([service, new, Clone(id="c", source="shop", **clone)])
    builders.applied(state, [AllocateTask(task_id=new.id, basis=new.version)])
    assert state.tasks[new.id].clone_mode is mode
