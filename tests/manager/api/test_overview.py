"""``GET /swarmd/overview``."""

import json
from dataclasses import replace

import pytest

from common.model.node import Availability, NodeState
from common.model.service import Revision, Rollout, UpdateState, UpdateStatus
from common.model.stack import STACK_LABEL
from common.model.task import TaskState
from manager.api.overview import handler, records, snapshot
from manager.store.changes import Delete, Update
from tests.support.api_client import api_client
from tests.support.api_swarm import ApiSwarm, task_of
from tests.support.builders import NOW, node, service, state_of, task
from tests.support.confined_node import VIEW, as_caller, deployer
from tests.support.fake_swarm import NODE_ID, standing

PATH = "/swarmd/overview"


def summary(*objects, summarizer=None):
    summarizer = summarizer or snapshot.Summarizer()
    for _ in summarizer.steps(state_of(objects), {}, NOW, has_quorum=True):
        pass
    return json.loads(f"{{{','.join(snapshot.difference({}, summarizer.tables))}}}")


@pytest.mark.parametrize(
    ("observed", "desired", "node_state", "condition", "has_ended"),
    [
        ("RUNNING", "RUNNING", "READY", "running", False),
        ("PENDING", "RUNNING", "READY", "waiting", False),
        ("READY", "READY", "READY", "waiting", False),
        ("PREPARING", "RUNNING", "READY", "starting", False),
        ("RUNNING", "SHUTDOWN", "READY", "stopping", False),
        ("RUNNING", "RUNNING", "DOWN", "unknown", False),
        ("RUNNING", "SHUTDOWN", "DOWN", "unknown", True),
        ("REJECTED", "SHUTDOWN", "READY", "failed", True),
        ("COMPLETE", "COMPLETE", "READY", "complete", True),
        ("SHUTDOWN", "SHUTDOWN", "DOWN", "stopped", True),
    ],
)
def test_conditions_of_tasks(observed, desired, node_state, condition, has_ended):
    one = task(state=TaskState[observed], desired=TaskState[desired])
    (record,) = summary(service(), node(state=NodeState[node_state]), one)["Tasks"].values()
    assert (record["Condition"], "Ended" in record) == (condition, has_ended)


def test_the_fast_encoding_of_a_healthy_replica_matches_its_record():
    one = replace(task(state=TaskState.RUNNING), revision=7)
    assert one.slot
    (record,) = summary(service(), node(), one)["Tasks"].values()
    assert record == records.task_record(one, node(), "")


def test_a_task_that_is_held_back_says_why():
    one = task(state=TaskState.READY, desired=TaskState.READY)
    assert records.task_record(one, node(), "")["Reason"] == records.WAITS_FOR_SLOT
    assert records.task_record(one, node(), "waits for db")["Reason"] == "waits for db"


def updating(state, **rollout):
    revisions = (Revision(number=1, spec=service().spec), Revision(number=2, version=10))
    status = UpdateStatus(state=state)
    return service(update_status=status, revisions=revisions, rollout=Rollout(**rollout))


@pytest.mark.parametrize(
    ("one", "condition", "actions"),
    [
        (service(), "healthy", "scale restart"),
        (service(None), "healthy", "restart"),
        (service(2), "starting", "scale restart"),
        (updating(UpdateState.UPDATING), "updating", "pause scale restart rollback"),
        (updating(UpdateState.PAUSED), "paused", "resume scale rollback"),
        (updating(UpdateState.ROLLBACK_STARTED), "rolling-back", "pause scale restart rollback"),
        (updating(UpdateState.UPDATING, canaries=1), "canary", "pause scale rollback"),
        (
            updating(UpdateState.UPDATING, canaries=1, canaries_ready_at=NOW),
            "canary",
            "promote pause scale rollback",
        ),
    ],
)
def test_conditions_and_actions_of_services(one, condition, actions):
    record = summary(one, node(), task(of=one))["Services"]["web"]
    assert (record["Condition"], record["Actions"]) == (condition, actions.split())


def test_a_node_that_goes_down_changes_tasks_that_were_not_written():
    summarizer, objects = snapshot.Summarizer(), (service(), task())
    assert "Reason" not in summary(*objects, node(), summarizer=summarizer)["Tasks"]["web.1"]
    after = summary(*objects, node(state=NodeState.DOWN), summarizer=summarizer)
    assert after["Services"]["web"]["Condition"] == "degraded"
    assert after["Tasks"]["web.1"]["Reason"] == "node n1 is down"


def test_only_services_that_changed_are_rendered_again(monkeypatch):
    summarizer, db = snapshot.Summarizer(), service(name="db")
    same = (node(), service(), task(), db)
    summary(*same, summarizer=summarizer)
    rendered, render = [], records.service_record
    monkeypatch.setattr(records, "service_record", lambda *a: rendered.append(a[1]) or render(*a))
    summary(*same, task(of=db), summarizer=summarizer)
    assert rendered == [db]


def test_in_a_large_swarm_tasks_with_problems_are_listed_first(monkeypatch):
    monkeypatch.setattr(snapshot, "TASKS_MAX", 2)
    web, db = service(3), service(3, name="db")
    tasks = [task(slot, of=one) for one in (web, db) for slot in (1, 2, 3)]
    tasks[-1] = task(3, TaskState.PENDING, of=db)
    found = summary(node(), web, db, *tasks)
    assert list(found["Tasks"]) == ["db.3", "db.1"]
    assert found["Swarm"]["Status"]["OmittedTasks"] == 4
    assert found["Services"]["web"]["Running"] == 3


async def test_it_reports_the_same_problems_as_status_also_without_a_quorum(swarm: ApiSwarm):
    await swarm.create()
    await swarm.add(node("w1", state=NodeState.DOWN), task_of(swarm.service(), 1, node_id="w1"))
    swarm.node.log.has_leader = False
    swarm.manager.standing = {NODE_ID: standing("192.0.2.1")}
    status = (await swarm.get(PATH))["Swarm"]["Status"]
    assert status["Problems"] == (await swarm.get("/swarmd/problems"))["Problems"]
    assert {"no-quorum", "down", "node-down"} <= {one["Kind"] for one in status["Problems"]}
    assert not status["HasQuorum"]


async def test_streams_share_one_computation_and_carry_only_changes(swarm: ApiSwarm, monkeypatch):
    await swarm.create()
    await swarm.add(node("w1"), node("w2"))
    passes, steps = [], snapshot.Summarizer.steps
    monkeypatch.setattr(
        snapshot.Summarizer, "steps", lambda *a, **k: passes.append(1) or steps(*a, **k)
    )
    streams = [await swarm.client.get(PATH, params={"follow": "true"}) for _ in range(3)]

    async def next_message():
        first, *others = [json.loads(await one.content.readline()) for one in streams]
        assert others == [first, first]
        return first

    assert len((await next_message())["Nodes"]) == 3
    w1, w2 = (swarm.store.state.nodes[name] for name in ("w1", "w2"))
    paused = replace(w1, spec=replace(w1.spec, availability=Availability.PAUSE))
    await swarm.store.propose(
        [Update(object=paused), Delete(table="node", id="w2", basis=w2.version)]
    )
    await swarm.clock.advance(handler.POLL_SECONDS)
    change = await next_message()
    assert not change.keys() & {"Services", "Tasks"}
    assert change["Nodes"].keys() == {"w1", "w2"}
    assert (change["Nodes"]["w1"]["Actions"], change["Nodes"]["w2"]) == (
        ["drain", "activate"],
        None,
    )
    await swarm.clock.advance(handler.HEARTBEAT_SECONDS)
    assert (await next_message()).keys() == {"Time"}
    assert len(passes) == 2

    swarm.node.manager = None
    await swarm.clock.advance(handler.POLL_SECONDS)
    assert [await one.content.read() for one in streams] == [b""] * 3


async def test_each_role_sees_only_what_it_may(swarm: ApiSwarm):
    for stack in ("shop", "bank"):
        template = {"ContainerSpec": {"Image": "hello:1", "Env": ["KEY=hunter2"]}}
        await swarm.create(name=f"{stack}_web", Labels={STACK_LABEL: stack}, TaskTemplate=template)
        await swarm.add(
            task_of(swarm.service(f"{stack}_web"), 1, node_id="gone", state=TaskState.FAILED)
        )
    callers = {"view": VIEW, "deploy": deployer("shop")}
    routes = as_caller(swarm.endpoints(), lambda request: callers[request.headers["Who"]])
    async with api_client(routes) as client:
        streams = {
            who: await client.get(f"{PATH}?follow=1", headers={"Who": who}) for who in callers
        }
        seen = {who: (await one.content.readline()).decode() for who, one in streams.items()}
        swarm.node.manager = None
        await swarm.clock.advance(handler.POLL_SECONDS)
    assert "bank_web" in seen["view"]
    assert "hunter2" not in seen["view"]
    assert "shop_web" in seen["deploy"]
    assert "bank" not in seen["deploy"]
