"""Which lease a protected task gets, and when the managers rely on it."""

import random
from dataclasses import replace

import pytest

from common.features import SUPPORTED
from common.model.cluster import Cluster, ClusterSpec, DispatcherConfig
from common.model.container_spec import ContainerSpec
from common.model.node import Node, NodeDescription, NodeSpec, NodeState, NodeStatus, Role
from common.model.protection import ServiceProtection
from common.model.service import Service, ServiceSpec
from common.model.task import TaskLease, TaskSpec, TaskState, TaskStatus
from common.protocol.messages import TaskReport
from common.services.disconnect import (
    STOP_AFTER_LABEL,
    certain_lease,
    is_leased,
    is_protected,
    silence_seconds_until_stopped,
    stop_after_seconds,
)
from common.services.standby_labels import failover_seconds
from manager.dispatcher.assignments.tasks import as_sent, is_nothing_draining
from manager.dispatcher.fence_times import time_to_fence
from manager.dispatcher.status_reports import node_state, observations
from manager.orchestrator.lease_expiry import Silences
from manager.orchestrator.loops import TaskLeaseLoop
from manager.orchestrator.task_leases import awaited_extensions, decide
from manager.orchestrator.tasks import new_task, with_revision_of
from manager.store.changes import Create
from manager.store.store import memory_store
from manager.store.watch import Changed
from tests.support.data_builders import data, standby
from tests.support.fake_clock import FakeClock
from tests.support.volume_builders import DB

TEMPLATE = TaskSpec(container_spec=ContainerSpec(image="db"))
PLAIN = Service(id="db", spec=ServiceSpec(name="db", task_template=TEMPLATE))
PROTECTED = replace(
    PLAIN,
    protection=ServiceProtection(
        stack="shop", standby_seconds=10, max_loss_seconds=300, lease_seconds=20
    ),
)


def node(name, *, state=NodeState.READY, features=SUPPORTED, **described):
    return Node(
        id=name,
        spec=NodeSpec(role=Role.MANAGER if name.startswith("m") else Role.WORKER),
        description=NodeDescription(features=features, **described),
        status=NodeStatus(state=state),
    )


def running(service, **fields):
    task = new_task(service, task_id="t", now=0, slot=1, node_id="w1")
    return replace(task, status=TaskStatus(state=TaskState.RUNNING), **fields)


async def stored(*objects):
    """With a standby, since a task needs no lease without one."""
    store = memory_store(FakeClock(), random.Random(1))
    await store.propose([Create(object=Cluster(id="c", features=SUPPORTED))])
    everything = *objects, node("n2"), data("w1", DB), standby(source_id="w1")
    await store.propose([Create(object=replace(item, version=0)) for item in everything])
    return store


async def reconcile(store):
    await store.propose(decide(store.state, store.state.services["db"], 0.0).changes)
    return store.state.tasks["t"]


async def acknowledge(store, number):
    status = TaskStatus(state=TaskState.RUNNING, acknowledged_lease=number)
    (update,) = observations("w1", [TaskReport(task_id="t", status=status)])
    await store.propose(list(filter(None, [update.change(store.state)])))
    return store.state.tasks["t"]


def test_a_new_task_has_the_lease_in_a_form_that_released_agents_honour():
    task = with_revision_of(running(PROTECTED), running(PLAIN), PROTECTED)
    assert (certain_lease(task), task.service_labels) == (20, {})
    on_old_disk = replace(as_sent(task, is_nothing_draining), lease=None)
    assert stop_after_seconds(on_old_disk.service_labels) == 20
    assert is_protected(on_old_disk), "the agent bounds its stop after an upgrade"


def test_only_a_node_that_bounds_the_stop_gets_the_short_fence():
    task = running(PROTECTED)
    assert 27 < silence_seconds_until_stopped(task, node("w1")) < 28
    assert silence_seconds_until_stopped(task, node("w1", features=("standby",))) > 40


def test_a_node_that_may_have_been_rolled_back_gets_the_fence_of_its_release():
    """An agent of 0.3.0 has the task killed after its lease, its whole grace period of 10 s, and 3 s."""
    status = TaskStatus(state=TaskState.RUNNING, acknowledged_lease=1)
    task = replace(running(PROTECTED), status=status)
    assert silence_seconds_until_stopped(task, node("w1", features=("standby",))) > 20 + 13
    restarting = replace(task, lease=TaskLease(seconds=60, is_extended=True))
    assert silence_seconds_until_stopped(restarting, node("w1")) > 60 + 13


async def test_a_running_task_is_leased_only_by_the_acknowledgement_of_its_present_lease():
    store = await stored(PROTECTED, node("w1"), running(PLAIN))
    assert not is_leased(await acknowledge(store, 2)), "in advance"
    assert not is_leased(await reconcile(store))
    assert not is_leased(await acknowledge(store, 1))
    assert not is_leased(await acknowledge(store, 3))
    assert is_leased(await acknowledge(store, 2))
    assert is_leased(await acknowledge(store, 0)), "the agent has restarted"


async def test_a_label_keeps_its_duration_and_holds_meanwhile():
    task = running(PLAIN, service_labels={STOP_AFTER_LABEL: "45s"})
    task = await reconcile(await stored(PROTECTED, node("w1"), task))
    assert task.lease == TaskLease(seconds=45, number=2, certain_seconds=45)


async def test_the_lease_on_a_node_that_is_down_does_not_change():
    store = await stored(PLAIN, node("w1", state=NodeState.DOWN), running(PROTECTED))
    assert is_leased(await reconcile(store))


EXITS = {
    "its node": ([node("w1", is_exiting=True)], 60),
    "its host shuts down": ([node("w1", is_exiting=True, is_shutting_down=True)], 20),
    "another worker": ([node("w1"), node("w2", is_exiting=True), node("m1")], 20),
    "the only manager": ([node("w1"), node("m1", is_exiting=True)], 60),
    "but its agent is old": ([node("w1", features=("standby",)), node("m1", is_exiting=True)], 20),
    "one of three": ([node("w1"), node("m1", is_exiting=True), node("m2"), node("m3")], 20),
    "one of the last two": (
        [node("w1"), node("m1", is_exiting=True), node("m2"), node("m3", state=NodeState.DOWN)],
        60,
    ),
}


@pytest.mark.parametrize(("nodes", "seconds"), EXITS.values(), ids=EXITS)
async def test_an_exit_extends_only_the_leases_that_it_endangers(nodes, seconds):
    store = await stored(PROTECTED, *nodes, running(PROTECTED))
    (exiting,) = (one.id for one in nodes if one.description.is_exiting)
    task = await reconcile(store)
    assert certain_lease(task) == seconds
    assert any(awaited_extensions(store.state, exiting)) == (seconds == 60)
    await acknowledge(store, task.lease.number)
    assert not any(awaited_extensions(store.state, exiting))


async def test_the_stored_silence_counts_once_and_only_for_the_leader_that_saw_it_stored():
    store, silences = await stored(node("w1")), Silences()
    await store.propose([node_state("w1", NodeState.DOWN, "", 15.0).change(store.state)])
    assert node_state("w1", NodeState.DOWN, "", 16.0).change(store.state) is None
    down = store.state.nodes["w1"]
    silences.note(down, "w1", 100.0)
    assert silences.seconds(down, 101.0) == 16.0
    silences.begin([down], 102.0)
    silences.note(down, "w1", 102.5)
    assert silences.seconds(down, 103.0) == 1.0


@pytest.mark.parametrize("period", [1.0, 2.0, 5.0, 30.0])
@pytest.mark.parametrize("periods", [3, 4, 100])
@pytest.mark.parametrize("grace", [0.0, 10.0])
def test_the_smallest_accepted_loss_allows_for_a_new_leader(period, periods, grace):
    cluster = Cluster(
        id="c", spec=ClusterSpec(dispatcher=DispatcherConfig(heartbeat_period_seconds=period))
    )
    lease, container = periods * period, ContainerSpec(stop_grace_period_seconds=grace)
    labels = {STOP_AFTER_LABEL: f"{lease:g}s", "swarmd.volume.failover-max-loss": "1h"}
    spec = ServiceSpec(labels=labels, task_template=TaskSpec(container_spec=container))
    wait = time_to_fence(cluster, lease, container, protected=False, leader_died=True)
    assert wait.worst <= failover_seconds(cluster, spec)


@pytest.mark.parametrize("item", [node("w2"), standby()], ids=["node", "standby"])
async def test_an_added_or_removed_object_needs_no_scan_of_all_services(item, monkeypatch):
    state = (await stored(PROTECTED, Service(id="web", spec=ServiceSpec(name="web")))).state
    monkeypatch.delattr(state, "services")
    for changed in (Changed(None, item), Changed(item, None)):
        assert TaskLeaseLoop().touched(state, changed) == ["db"]
