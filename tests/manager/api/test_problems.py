"""``GET /swarmd/problems``."""

import json

from common.model.node import NodeState
from tests.support.api_swarm import ApiSwarm, task_of
from tests.support.builders import node
from tests.support.fake_swarm import NODE_ID, standing

PATH = "/swarmd/problems"


def of_services(*names: str) -> str:
    return json.dumps({"service": names})


async def test_a_task_on_a_node_that_is_down(swarm: ApiSwarm) -> None:
    service_id = await swarm.create()
    await swarm.create(name="db")
    await swarm.add(node("w1", state=NodeState.DOWN), task_of(swarm.service(), 1, node_id="w1"))
    identity = {"Type": "service", "ID": service_id, "Name": "web", "Kind": "node-down"}
    identity |= {"Severity": "critical", "Command": "swarmctl service ps --no-trunc web"}
    counts = {"Nodes": 0, "Services": 1, "RunningTasks": 0, "Problems": 1}
    assert await swarm.get(PATH, filters=of_services("web", service_id)) == {
        "Notes": [],
        "Problems": [{**identity, "State": "0/1 running", "Reasons": ["web.1: node w1 is down"]}],
        "Summary": {**counts, "Kinds": {"service": {"node-down": 1}}},
    }
    summary = (await swarm.get(PATH))["Summary"]
    assert summary["Kinds"]["service"] == {"no-tasks": 1, "node-down": 1}
    assert summary["Kinds"]["node"]["down"] == 1
    assert (await swarm.get("/tasks"))[0]["Status"]["Err"] == "node w1 is down"


async def test_bad_filters(swarm: ApiSwarm) -> None:
    unknown = await swarm.call("GET", PATH, params={"filters": of_services("nope")})
    assert unknown == (404, "service nope not found")
    assert (await swarm.call("GET", PATH, params={"filters": '{"node":["a"]}'}))[0] == 400


async def test_it_answers_without_a_quorum(swarm: ApiSwarm) -> None:
    await swarm.create()
    swarm.node.log.has_leader = False
    swarm.manager.standing = {
        NODE_ID: standing("192.0.2.1"),
        "m2": standing("192.0.2.2", reachable=False),
    }
    for query in ({}, {"stale": "true"}):
        kinds = (await swarm.get(PATH, **query))["Summary"]["Kinds"]
        assert (kinds["swarm"], kinds["service"]) == ({"no-quorum": 1}, {"no-tasks": 1})
