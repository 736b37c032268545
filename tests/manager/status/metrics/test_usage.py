"""The usage routes and ``service stats``: sums across nodes, shared requests, and nodes that fail or lie."""

import asyncio
import math
from dataclasses import replace

import pytest

from common.features import SUPPORTED
from common.metrics.series import INTERVALS_MAX
from common.model.node import NodeState
from manager.api import usage
from manager.status.metrics import node_reports
from manager.status.metrics.usage_history import window_of
from tests.support.builders import node, service, task
from worker.metrics.history import Subject

PATH = "/swarmd/usage/services/web"


def container(slot, name="web"):
    task_id = f"{name}.{slot}"
    return Subject(
        id=f"c{task_id}", name=f"{name}.{slot}.{task_id}", task_id=task_id, service_id=name
    )


@pytest.fixture
async def swarm(swarm, workers):
    web = service(2)
    await swarm.add(web, task(1, of=web, node_id="w1"), task(2, of=web, node_id="w2"))
    workers.monitors["w1"].record(
        {container(1): (1, 100, 0, 0), container(1, "db"): (9, 9, 9, 9)}, 4
    )
    workers.monitors["w2"].record({container(2): (0.5, 50, 0, math.nan)}, 2)
    return swarm


@pytest.mark.parametrize("seconds", [15, 100, 900, 7200])
@pytest.mark.parametrize("points", [1, 7, 120, 480])
def test_a_window_ends_now_and_has_aligned_points(seconds, points):
    for now in range(10**9, 10**9 + 300, 7):
        window = window_of(now, seconds, points)
        assert window.first + window.intervals == now // 15
        assert window.first % window.step == 0
        assert 1 <= window.points <= points
        assert window.intervals <= INTERVALS_MAX


async def test_a_service_is_the_sum_of_its_tasks(swarm):
    found = await swarm.get(PATH, seconds="75")
    assert found["Total"]["Series"]["CPU"] == [None, 1, 1, 1.5, 1.5]
    assert found["Total"]["Current"] == {"CPU": 1.5, "Memory": 150, "NetworkRx": 0, "NetworkTx": 0}
    assert (found["Total"]["Average"]["CPU"], found["Total"]["Peak"]["Memory"]) == (1.25, 150)
    assert [(one["Name"], one["Hostname"]) for one in found["Tasks"]] == [
        ("web.1", "w1"),
        ("web.2", "w2"),
    ]
    assert found["Tasks"][1]["Series"]["NetworkTx"] == [None] * 5


async def test_tasks_that_the_store_has_deleted_still_count(swarm, workers):
    await swarm.add(service(0, name="db"))
    workers.monitors["w1"].record({})
    found = await swarm.get("/swarmd/usage/services/db")
    assert [(one["Name"], one["Running"]) for one in found["Tasks"]] == [("db.1", False)]
    assert found["Total"]["Peak"]["CPU"] == 9


@pytest.mark.parametrize("path", ["/swarmd/usage", PATH])
async def test_open_pages_share_the_requests_to_nodes(swarm, workers, path):
    await asyncio.gather(*(swarm.get(path) for _ in range(20)))
    await asyncio.gather(*swarm.node.spawned)
    once = len(workers.opened)
    assert once == (4 if path == PATH else 2)
    await swarm.clock.advance(3600)
    assert len(workers.opened) == once
    await swarm.get(path)
    await asyncio.gather(*swarm.node.spawned)
    assert len(workers.opened) == 2 * once


async def test_the_overview_does_not_wait_for_a_node_that_hangs(swarm, workers, monkeypatch):
    monkeypatch.setattr(usage, "OVERVIEW_WAIT_SECONDS", 0.01)
    await swarm.add(
        node("hung", features=SUPPORTED),
        node("down", state=NodeState.DOWN),
        node("old", features=("jobs",)),
    )
    found = {}
    async with asyncio.timeout(node_reports.RESPONSE_SECONDS_MAX - 1):
        while not all(found.get(name, {}).get("Usage") for name in ("w1", "w2")):
            found = {one["ID"]: one for one in (await swarm.get("/swarmd/usage"))["Nodes"]}
    assert found["w1"]["Usage"]["MemoryTotal"] == 4000
    assert {
        name: (found[name]["Usage"], found[name]["Error"]) for name in ("hung", "down", "old")
    } == {
        "hung": (None, ""),
        "down": (None, "node is down"),
        "old": (None, "node runs a release without metrics: upgrade swarmd"),
    }
    assert sorted(workers.opened) == ["hung", "w1", "w2"]


async def test_a_node_that_does_not_respond_is_an_error(swarm, workers, monkeypatch):
    monkeypatch.setattr(node_reports, "RESPONSE_SECONDS_MAX", 0.01)
    del workers.monitors["w2"]
    assert await swarm.call("GET", "/swarmd/usage/nodes/w2") == (
        503,
        "no usage of node w2: no response within 0.01 s",
    )


async def test_a_node_cannot_report_the_task_of_another(swarm, workers):
    workers.monitors["w2"].record({container(1): (7, 7, 7, 7)})
    tasks = (await swarm.get(PATH))["Tasks"]
    assert [(one["Hostname"], one["Current"]["CPU"]) for one in tasks if one["ID"] == "web.1"] == [
        ("w1", 1)
    ]


LIES = {
    "garbage": lambda report: b"\xc1",
    "too large": lambda report: bytes(3 * 1024 * 1024),
    "another type": lambda report: ["x"],
    "short series": lambda report: replace(report, total=(b"",) * 4),
    "no series": lambda report: replace(report, total=()),
}


@pytest.mark.parametrize("lie", LIES.values(), ids=LIES)
async def test_an_invalid_report_spoils_only_its_own_node(swarm, workers, lie):
    workers.tamper = lambda report: (
        lie(report) if getattr(report, "current", (0,))[0] == 0.5 else report
    )
    found = await swarm.get(PATH)
    assert [error["Hostname"] for error in found["Errors"]] == ["w2"]
    assert found["Total"]["Current"]["CPU"] == 1


async def test_implausible_numbers_become_null(swarm, workers):
    workers.monitors["w2"].record({container(2): (math.inf, -5, 1e38, math.nan)})
    found = await swarm.get(PATH, seconds="15")
    assert set(found["Tasks"][1]["Current"].values()) == {None}
    assert found["Total"]["Series"]["CPU"] == [1]


@pytest.mark.parametrize(
    "query", ["seconds=14", "seconds=7201", "points=-1", "points=481", "points=x"]
)
async def test_a_window_out_of_range_is_refused(swarm, query):
    status, message = await swarm.call("GET", f"{PATH}?{query}")
    assert (status, query.partition("=")[0] in message) == (400, True)


async def test_stats_commands_fail_if_a_node_is_missing(swarm, swarmctl):
    code, out, _ = await swarmctl("service", "stats", "web")
    assert (code, out.splitlines()[-1].split()[:3]) == (0, ["web", "(total)", "150.00%"])
    await swarm.add(node("w3", state=NodeState.DOWN), task(3, node_id="w3"))
    code, out, err = await swarmctl(
        "service", "stats", "web", "--since", "1m", "--format", "{{.CPUAvgPeak}}"
    )
    assert (code, out) == (1, "100.00% / 100.00%\n50.00% / 50.00%\n")
    assert err == "Error: the usage of web on node w3 is missing: node is down\n"
    code, out, err = await swarmctl(
        "node", "stats", "w1", "w3", "--format", "{{.Name}} {{.CPUPerc}}"
    )
    assert (code, out, "no usage of node w3: node is down" in err) == (1, "w1 50.00%\n", True)
    assert "from 15s to 2h" in (await swarmctl("node", "stats", "--since", "3h"))[2]
