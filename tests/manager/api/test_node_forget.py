"""``POST /swarmd/nodes/{id}/forget``, and the incident that it ends."""

from dataclasses import replace

import pytest

from common.features import SUPPORTED
from common.model.node import NodeState
from common.model.volume import Failover, Staleness, StaleReason
from manager.store.changes import Update
from tests.support.volume_builders import DB, copy, mounting, new_node

FORGET = "/swarmd/nodes/n1/forget"
OLD = Staleness(
    reason=StaleReason.RECOVERED,
    since=60.0,
    successor="n2",
    failover=Failover(data_at=20.0, fenced_at=50.0),
)


async def enable(swarm, features):
    await swarm.store.propose(
        [Update(object=replace(swarm.store.state.cluster(), features=tuple(features)))]
    )


@pytest.fixture
async def swarm(swarm):
    await enable(swarm, SUPPORTED)
    nodes = new_node("n1", state=NodeState.DOWN), new_node("n2")
    await swarm.add(*nodes, mounting("data"), copy("n1", stale=OLD), copy("n2", DB))
    return swarm


async def test_what_was_listed_is_given_up_and_leaves_the_incident(swarm):
    answer = await swarm.get("/swarmd/problems")
    (incident,) = answer["Incidents"]
    folded = [one["Kind"] for one in answer["Problems"] if one.get("Incident") == incident["ID"]]
    assert (incident["State"], folded) == ("down, failed over", ["down", "volume-failover"])
    assert answer["Summary"]["Kinds"]["volume"] == {"volume-failover": 1}
    _, shown = await swarm.call("POST", FORGET, json={"DryRun": True})
    (listed,) = shown["Copies"]
    assert (listed["Content"], listed["Deferred"]) == ("up to 30s of lost writes", True)
    assert await swarm.call("POST", FORGET, json={"Confirm": shown["Confirm"]}) == (200, shown)
    assert [one["State"] for one in (await swarm.get("/swarmd/problems"))["Incidents"]] == ["down"]


@pytest.mark.parametrize(
    ("path", "body", "status", "text"),
    [
        (FORGET, {"DryRun": True}, 200, "data"),
        (FORGET, {}, 400, "Confirm is required"),
        (FORGET, {"Confirm": "other"}, 409, "have changed since they were listed"),
        ("/swarmd/nodes/n9/forget", {"DryRun": True}, 404, "node n9 not found"),
    ],
)
async def test_an_unconfirmed_request_changes_nothing(swarm, path, body, status, text):
    index = swarm.store.state.index
    found, answer = await swarm.call("POST", path, json=body)
    assert (found, text in str(answer), swarm.store.state.index) == (status, True, index), answer


async def test_it_waits_until_every_manager_can_read_the_mark(swarm):
    await enable(swarm, (one for one in SUPPORTED if one != "protection"))
    status, message = await swarm.call("POST", FORGET, json={"DryRun": True})
    assert (status >= 400, "node forget" in message) == (True, True)


async def test_more_copies_than_one_entry_holds_take_several_runs(swarm):
    for number in range(210):
        await swarm.add(replace(copy("n1", stale=OLD), id=f"v{number}@n1", name=f"v{number}"))
    counts = []
    for _ in range(4):
        _, shown = await swarm.call("POST", FORGET, json={"DryRun": True})
        assert (await swarm.call("POST", FORGET, json={"Confirm": shown["Confirm"]}))[0] == 200
        counts.append((len(shown["Copies"]), "run the command again" in str(shown["Warnings"])))
    assert counts == [(100, True), (100, True), (11, False), (0, False)]
