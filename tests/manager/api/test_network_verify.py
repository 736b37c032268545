"""Every node's networks compared with the store, asked by the API."""

import asyncio
import json
from typing import Any

import pytest

from common.engine_api.network_report import (
    REPORT_PATH,
    NetworkReport,
    ProbedPath,
    from_json,
    to_json,
)
from common.model.network import IpamConfig, Network, NetworkSpec
from common.model.node import NodeState
from common.protocol.byte_stream import BOUNDS, ByteStream
from manager.api.network_verify import PROBLEMS_MAX, TRIES_MAX, differences
from tests.support.api_swarm import ApiSwarm
from tests.support.builders import node
from tests.support.fake_swarm import NODE_ID
from tests.support.stream_pairs import stream_pair

Json = dict[str, Any]
DIFFERENCES = {
    "nothing": ({"node/a": "1"}, {"node/a": "1"}, []),
    "one that did not come": (
        {"endpoint/net/t": "1"}, {}, [("net", "record endpoint/net/t is missing on the node")],
    ),
    "one that stayed": (
        {}, {"network/net": "1"}, [("net", "record network/net is on the node but no longer in the store")],
    ),
    "one that is old": (
        {"node/a": "2"}, {"node/a": "1"},
        [("", "record node/a on the node differs from the store")],
    ),
}  # fmt: skip


@pytest.mark.parametrize(("stored", "told", "expected"), DIFFERENCES.values(), ids=DIFFERENCES)
def test_records_are_compared(stored: Json, told: Json, expected: list[tuple[str, str]]) -> None:
    assert list(differences(stored, told)) == expected


def test_of_many_differences_some_are_told_and_all_are_counted() -> None:
    told = list(differences({f"node/{number}": "" for number in range(1000)}, {}))
    assert len(told) == PROBLEMS_MAX + 1
    assert told[-1] == ("", f"{1000 - PROBLEMS_MAX} more records differ from the store")


def test_a_report_travels() -> None:
    report = NetworkReport(digests={"node/a": "12"}, differences=[("net", "it is gone")])
    assert from_json(json.loads(json.dumps(to_json(report)))) == report
    others: list[Any] = [
        [],
        {},
        {"Digests": 1, "Differences": []},
        {"Digests": {}, "Differences": [1]},
    ]
    for other in others:
        with pytest.raises(ValueError, match="not a valid network report"):
            from_json(other)


@pytest.mark.parametrize(
    "invalid",
    [{"MTU": -1}, {"MTU": "\x1b"}, {"RoundTripMicroseconds": 10**400}, {"Transport": "\x1b"}],
)
def test_the_paths_of_a_report_are_validated(invalid: Json) -> None:
    report = NetworkReport(
        paths=[ProbedPath(node_id="a", transport="vxlan", is_answered=True, mtu=1400)]
    )
    sent = to_json(report)
    assert from_json(sent).paths == report.paths
    sent["Paths"][0] |= invalid
    with pytest.raises(ValueError, match="not a valid path"):
        from_json(sent)


def expected(swarm: ApiSwarm, node_id: str, *problems: tuple[str, str]) -> NetworkReport:
    digests = swarm.manager.expected_records().digests(node_id)
    return NetworkReport(digests=digests, differences=problems)


async def verified(swarm: ApiSwarm) -> dict[str, Json]:
    async with asyncio.TaskGroup() as group:
        asking = group.create_task(swarm.get("/swarmd/networks/verify"))
        while not asking.done():
            await swarm.clock.advance(1.0)
            await asyncio.sleep(0.001)
    return {one["ID"]: one for one in asking.result()["Nodes"]}


async def test_this_nodes_own_differences_are_told_by_the_networks_name(swarm: ApiSwarm) -> None:
    subnets = (IpamConfig(subnet="10.0.1.0/24", gateway="10.0.1.1"),)
    await swarm.add(Network(id="net-id", spec=NetworkSpec(name="net"), subnets=subnets, vni=4097))
    swarm.engine.report = expected(swarm, NODE_ID)
    assert (await verified(swarm))[NODE_ID]["Problems"] == []
    swarm.engine.report = expected(swarm, NODE_ID, ("net-id", "it has no namespace here"))
    found = (await verified(swarm))[NODE_ID]
    assert found["Checked"]
    assert found["Problems"] == [
        {"NetworkID": "net-id", "Network": "net", "Problem": "it has no namespace here"}
    ]


async def test_a_node_that_is_only_late_is_no_problem(swarm: ApiSwarm) -> None:
    await swarm.add(node("down", state=NodeState.DOWN))

    async with asyncio.TaskGroup() as group:
        asking = group.create_task(swarm.get("/swarmd/networks/verify"))
        while not asking.done():
            await swarm.clock.advance(0.5)
            swarm.engine.report = expected(swarm, NODE_ID)
            await asyncio.sleep(0.001)
    found = {one["ID"]: one for one in asking.result()["Nodes"]}
    assert found[NODE_ID]["Problems"] == []
    assert (found["down"]["Checked"], found["down"]["State"]) == (False, "down")


async def test_one_node_can_be_verified_alone(swarm: ApiSwarm) -> None:
    await swarm.add(node("other"))
    swarm.engine.report = expected(swarm, NODE_ID)
    for wanted, listed in ((NODE_ID, [NODE_ID]), ("removed", [])):
        answer = await swarm.get(f"/swarmd/networks/verify?node={wanted}")
        assert [found["ID"] for found in answer["Nodes"]] == listed


class Answering:
    """Every node says this, whenever it is asked."""

    def __init__(self, said: bytes) -> None:
        self._said = said
        self.ends: list[ByteStream] = []

    async def open(self, node_id: str) -> ByteStream:
        assert node_id == "other"
        ours, theirs = await stream_pair(BOUNDS)
        end = ByteStream(theirs)
        self.ends.append(end)
        await end.write(self._said)
        await end.end()
        return ByteStream(ours)


REFUSALS = {
    "an older one": (b"HTTP/1.1 404 Not Found\r\n\r\n", "unexpected status '404 Not Found'"),
    "no JSON": (b"HTTP/1.1 200 OK\r\n\r\n<", "unexpected response"),
    "nothing": (b"", "unexpected status ''"),
}


@pytest.mark.parametrize(("said", "problem"), REFUSALS.values(), ids=REFUSALS)
async def test_another_node_that_does_not_say_how_it_stands_is_a_problem(
    swarm: ApiSwarm, said: bytes, problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    await swarm.add(node("other"))
    monkeypatch.setattr(swarm.manager, "tunnels", Answering(said))
    found = (await verified(swarm))["other"]
    assert problem in found["Problems"][0]["Problem"]


async def test_another_node_is_asked(swarm: ApiSwarm, monkeypatch: pytest.MonkeyPatch) -> None:
    await swarm.add(node("other"))
    report = expected(swarm, "other", ("", "a program has ended"))
    said = b"HTTP/1.1 200 OK\r\n\r\n" + json.dumps(to_json(report)).encode()
    tunnels = Answering(said)
    monkeypatch.setattr(swarm.manager, "tunnels", tunnels)
    found = (await verified(swarm))["other"]
    assert [one["Problem"] for one in found["Problems"]] == ["a program has ended"]
    assert len(tunnels.ends) == TRIES_MAX
    request = await tunnels.ends[0].read()
    assert request.startswith(f"GET {REPORT_PATH} HTTP/1.1\r\n".encode())
