"""The work of one step stays bounded for services with large specs, many ports or many replicas."""

import asyncio
import gc
import sys
import threading
from dataclasses import replace
from functools import partial

import pytest

from common.encoding.codec import CodecError, decode, encode
from common.model.container_spec import ContainerSpec
from common.model.endpoint import PortConfig
from common.model.service import ReplicatedJob, Service
from common.model.task import NetworkAttachment, Task, TaskSpec, TaskState, TaskStatus
from common.model.volume import VolumeUser
from common.protocol.network_records import EndpointRecord
from manager.dispatcher.assignments.diffs import split_records
from manager.dispatcher.assignments.network_records import RecordTable
from manager.dispatcher.assignments.tasks import complete_messages
from manager.orchestrator import replicated, transitions
from manager.orchestrator.loops import RemovedServicesLoop, TaskReaperLoop, VerificationLoop
from manager.orchestrator.service_loop import ServiceLoop
from manager.orchestrator.slots import ServiceView
from manager.scheduler.scheduler import EXAMINED_MAX, Scheduler
from manager.store.changes import AllocateTask, Create
from manager.store.decision import INLINE_TASKS_MAX, Decision, Deferred
from manager.store.indexes import TRACKED_TASKS_MAX
from manager.store.watch import Changed
from manager.volumes import adoption
from manager.volumes.loops import AdoptionLoop
from manager.volumes.placed_tasks import placed_tasks
from tests.manager.cluster.test_control_loop import Probe, create, running
from tests.support.builders import NOW, network, node, numbered_ids, service, state_of, task
from tests.support.state_files import load
from tests.support.steps import steps
from tests.support.volume_builders import copy, mounting, tracking
from worker.agent.state_file import COMPACT_BYTES_MIN, StateFile

PORTS = tuple(PortConfig(target_port=1 + one, published_port=1 + one) for one in range(4096))
LABELS = {f"key{number}": "" for number in range(15_000)}
LARGE = {
    "spec": {"spec": TaskSpec(container_spec=ContainerSpec(env=("A=" + "a" * 600_000,)))},
    "labels": {"service_labels": LABELS},
    "ports": {"ports": PORTS},
}


def tasks(count: int, state: TaskState = TaskState.NEW, **fields: object) -> list[Task]:
    model = replace(Task(id="", service_id="web", status=TaskStatus(state=state)), **fields)
    return [replace(model, id=f"t{slot}", slot=slot) for slot in range(1, count + 1)]


@pytest.mark.parametrize("fields", LARGE.values(), ids=LARGE)
async def test_entries_and_messages_hold_few_large_tasks(fields):
    large = tasks(9, **fields)
    probe = Probe({"web": [Decision(changes=tuple(Create(object=task) for task in large))]})
    async with running(probe) as (store, clock), store.watch(Task) as watch:
        await store.propose([create()])
        await clock.advance(0)
        assert [len(committed.changed) for committed in watch.waiting()] == [2, 2, 2, 2, 1]
    assert [len(message.tasks) for message in complete_messages(large, 1)] == [1] * 9


async def test_large_tasks_of_several_services_do_not_add_up_in_one_entry():
    large = {task.id: [Decision(changes=(Create(object=task),))] for task in tasks(9, ports=PORTS)}
    async with running(Probe(large)) as (store, clock), store.watch(Task) as watch:
        await store.propose([create(name) for name in large])
        await clock.advance(0)
        assert [len(committed.changed) for committed in watch.waiting()] == [1] * 9


async def test_an_entry_allocates_many_ports_to_few_tasks():
    async with running(probe := Probe()) as (store, clock):
        basis = await store.propose([Create(object=task) for task in tasks(5)])
        changes = (AllocateTask(task_id=one.id, basis=basis, ports=PORTS) for one in tasks(5))
        probe.decisions["web"] = [Decision(changes=tuple(changes))]
        async with store.watch(Task) as watch:
            await store.propose([create()])
            await clock.advance(0)
            assert [len(committed.changed) for committed in watch.waiting()] == [2, 2, 1]


def test_decoded_tasks_share_long_labels_and_ports():
    first, second = tasks(2, ports=PORTS, service_labels=LABELS)
    known, data, found = decode(Task, encode(first)), encode(second), []
    assert steps(lambda: found.append(decode(Task, data))) < len(PORTS)
    assert found == [second]
    assert (found[0].ports is known.ports, found[0].service_labels is known.service_labels) == (
        True,
        True,
    )
    other = replace(second, ports=PORTS[::-1], service_labels={**LABELS, "key0": "other"})
    assert decode(Task, encode(other)) == other


def test_endpoint_records_share_their_ports_and_are_sent_few_at_a_time():
    place = NetworkAttachment(network_id="ingress", addresses=("10.9.0.5/24",))
    first, *others = tasks(5, TaskState.RUNNING, ports=PORTS, node_id="n1", networks=(place,))
    state = state_of([node(), network("ingress", ingress=True), first])
    table, created = RecordTable(state), tuple(Changed(None, task) for task in others)
    state.put(20, created)
    assert steps(lambda: table.see(created)) < 2 * len(PORTS)
    records = [one for one in table.of("ingress").values() if isinstance(one, EndpointRecord)]
    assert [record.ports for record in records] == [PORTS] * 5
    assert [len(part) for part in split_records(records)] == [2, 2, 1]
    assert decode(EndpointRecord, encode(records[0])) == records[0]


def test_decisions_about_many_tasks_are_deferred_and_read_a_copy():
    web, many = service(INLINE_TASKS_MAX + 2), tasks(INLINE_TASKS_MAX + 1, spec_version=10)
    state = state_of([web, *many])

    def work(loop, objects):
        return steps(partial(loop().reconcile, state_of(objects), "web", NOW, numbered_ids()))

    more = tasks(INLINE_TASKS_MAX + 100, spec_version=10)
    for loop in (ServiceLoop, VerificationLoop, TaskReaperLoop, RemovedServicesLoop):
        services = [] if loop is RemovedServicesLoop else [web]
        _, *counts = (
            work(loop, [*services, *own]) for own in (many, many, more)
        )  # the first fills caches
        assert counts[0] == counts[1], loop
    deferred = ServiceLoop().reconcile(state, "web", NOW, numbered_ids())
    state.put(20, tuple(Changed(task, None) for task in many))
    view = ServiceView(service=web, tasks=many, nodes={})
    assert deferred.decide() == replicated.decide(view, NOW, numbered_ids())


def test_the_decision_about_a_large_job_is_deferred_and_misses_no_change():
    count = INLINE_TASKS_MAX + 1
    mode = ReplicatedJob(max_concurrent=count + 1, total_completions=count + 1)
    job = transitions.created("web", replace(service().spec, mode=mode), NOW)
    run = job.job_status.runs[-1].number
    *many, last = (
        task(slot, of=job, run=run, job_iteration=run, at=NOW) for slot in range(1, count + 2)
    )
    state, loop = state_of([node(), job, *many]), ServiceLoop()
    deferred = loop.reconcile(state, "web", NOW, numbered_ids())
    state.put(20, (Changed(None, last),))
    loop.touched(state, Changed(None, last))
    assert [change.object.slot for change in deferred.then(deferred.decide()).changes] == [
        last.slot
    ]
    assert loop.reconcile(state, "web", NOW, numbered_ids()).decide().changes == ()


def test_decisions_about_many_volumes_are_deferred_and_read_a_copy():
    db = mounting(*(f"v{number}:/v{number}" for number in range(64)), replicas=10)
    many = [task(slot, of=db) for slot in range(1, 11)]
    elsewhere = copy("n2", VolumeUser(service="db", slot=1), name="v0")
    state = tracking(db, elsewhere, *many)
    view = ServiceView(
        service=db, tasks=many, nodes=state.nodes, volumes=placed_tasks(state, db), leads_since=NOW
    )
    expected = [replicated.decide(view, NOW, numbered_ids()), adoption.follow_labels(state, db)]
    deferred = [
        loop.reconcile(state, "db", NOW, numbered_ids()) for loop in (ServiceLoop(), AdoptionLoop())
    ]
    state.put(20, tuple(Changed(one, None) for one in (elsewhere, *many)))
    assert all(decision.changes for decision in expected)
    assert [one.decide() for one in deferred] == expected


def test_tasks_of_a_large_store_are_hidden_from_the_collector_and_still_freed():
    first, *_, last = many = [Task(id=f"t{number}") for number in range(TRACKED_TASKS_MAX + 1)]
    state, marker = state_of(many), {"key": "value"}
    assert (gc.is_tracked(first), gc.is_tracked(last), gc.is_tracked(last.status)) == (
        True,
        False,
        False,
    )
    references = sys.getrefcount(marker)
    state.put(20, (Changed(last, replace(last, service_labels=marker)),))
    state.put(21, (Changed(state.tasks[last.id], None),))
    assert sys.getrefcount(marker) == references


def test_long_lists_of_strings_are_decoded_in_few_steps_and_still_checked():
    spec = ContainerSpec(env=tuple(LABELS), labels={**LABELS, "own": ""})
    decode(ContainerSpec, encode(ContainerSpec()))
    assert steps(lambda: decode(ContainerSpec, encode(spec))) < len(LABELS)
    for fields in ({"env": ("a", 1)}, {"labels": {"a": 1}}, {"labels": {b"a": "b"}}):
        with pytest.raises(CodecError, match="expected str"):
            decode(ContainerSpec, encode(replace(spec, **fields)))


async def test_the_loop_runs_during_a_deferred_decision_and_commits_it_before_the_next():
    may_end = threading.Event()
    decision = Decision(changes=(Create(object=tasks(1)[0]),))
    known: list[int] = []

    class Counting(Probe):
        def reconcile(self, state, key, now, new_id):
            known.append(len(state.tasks))
            return super().reconcile(state, key, now, new_id)

    probe = Counting({"web": [Deferred(lambda: may_end.wait(10) and decision)]})
    async with running(probe) as (store, clock), store.watch(Service) as watch:
        await store.propose([create()])
        await clock.advance(0)
        await store.propose([create("other")])
        await clock.advance(0)
        assert len(watch.waiting()) == 2
        may_end.set()
        async with asyncio.timeout(10):
            while len(known) < 2:
                await clock.advance(0)
    assert known == [0, 1]


def test_explaining_many_tasks_takes_bounded_turns():
    def longest_turn(count: int) -> int:
        scheduler = Scheduler()
        explained = TaskStatus(state=TaskState.PENDING, err="no suitable node")
        for one in tasks(count, status=explained):
            scheduler.observe(None, one)
        scheduler.next_decisions(NOW)
        turns = []
        while scheduler.has_work:
            turns.append(steps(lambda: scheduler.next_explanations(NOW)))
        return max(turns)

    assert longest_turn(2 * EXAMINED_MAX) < 1.1 * longest_turn(EXAMINED_MAX)


def test_tasks_that_share_many_ports_are_indexed_once():
    first, *others = tasks(3, ports=PORTS)
    state = state_of([web := service(), first])
    assert steps(lambda: state.put(20, tuple(Changed(None, task) for task in others))) < len(PORTS)
    assert steps(lambda: state.put(21, (Changed(first, None), Changed(others[0], None)))) < len(
        PORTS
    )
    assert [*state.services_with_port(PORTS[0].protocol, 1)] == [web]
    state.put(22, (Changed(others[1], None),))
    assert [*state.services_with_port(PORTS[0].protocol, 1)] == []


def test_the_state_file_of_large_tasks_stays_small_and_is_compacted_by_copying(tmp_path):
    file, (large,), (small,) = StateFile(tmp_path / "state"), tasks(1, **LARGE["spec"]), tasks(1)
    load(file)
    file.save(other := replace(small, id="other", ports=PORTS), small.status)
    turns = [steps(lambda: file.save(large, large.status)) for _ in range(40)]
    assert max(turns) < len(PORTS)
    assert (tmp_path / "state").stat().st_size < COMPACT_BYTES_MIN
    assert [entry.task for entry in load(file)] == [other, large]
    file.close()


def test_a_service_with_many_labels_is_stored_in_few_steps_and_found_by_each():
    small, state = service(name="small"), state_of([])
    small = replace(small, spec=replace(small.spec, labels={"key7": ""}))
    large = replace(service(), spec=replace(service().spec, labels=LABELS))
    assert steps(lambda: state.put(20, (Changed(None, small), Changed(None, large)))) < len(LABELS)
    assert [*state.services_labelled("key7=")] == [small, large]
    assert [*state.services_labelled("key7=other")] == []
