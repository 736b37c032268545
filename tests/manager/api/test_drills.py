"""``GET /swarmd/drill``, and the drill of the operation ``protection``."""

import asyncio
from itertools import count
from types import SimpleNamespace

import pytest

from common.errors import NoLeaderError
from common.operation import OperationState, Status
from manager.api import drills
from manager.status.progress.kind import Query
from manager.store.filtered import FilteredState
from tests.support.api_swarm import api_swarm, task_of
from tests.support.fake_swarm import NODE_ID, FakeManager
from tests.support.protected import SHOP
from tests.support.standby_site import FAILOVER, LEASE, site


async def test_a_single_host_takes_its_services_down():
    async with api_swarm() as swarm:
        await swarm.create()
        await swarm.add(task_of(swarm.service(), 1, node_id=NODE_ID))
        [node] = (await swarm.get("/swarmd/drill"))["Nodes"]
        [web] = node["Services"]
        assert (node["KeepsQuorum"], node["Notes"]) == (False, ["it is the only node"])
        assert (web["Outcome"], web["Fails"], web["Command"]) == ("stays-down", False, "")


@pytest.mark.parametrize("path", ["/swarmd/drill", "/swarmd/operations/protection/shop?drill=1"])
async def test_another_manager_asks_the_leader(path):
    async with api_swarm() as swarm:
        swarm.manager.known_images = None
        assert await swarm.call("GET", path) == (503, f"node {NODE_ID} is not available")


async def test_drills_share_the_event_loop_and_are_limited(monkeypatch):
    refused = asyncio.Event()

    def steps(self, node_ids):
        while not refused.is_set():
            yield

    async with api_swarm() as swarm:
        monkeypatch.setattr(drills.Drill, "steps", steps)
        monkeypatch.setattr(swarm.clock, "monotonic", count().__next__)

        async def drill():
            status, _ = await swarm.call("GET", "/swarmd/drill")
            refused.set()
            return status

        found = await asyncio.gather(*(drill() for _ in range(drills.DRILLS_MAX + 1)))
        assert sorted(found) == [200] * drills.DRILLS_MAX + [503]


COMPLETE = Status("protection", "shop", OperationState.SUCCEEDED)


async def test_a_protection_fails_after_20_seconds_and_names_no_other_stack():
    async with site(FAILOVER | SHOP) as swarm:
        clock, state = swarm.made.clock, swarm.state
        shared = drills.SharedDrill(SimpleNamespace(manager=FakeManager(swarm.world.store)), clock)
        assert (
            await shared.judge(state, Query("shop", clock.now()), COMPLETE)
        ).state == "succeeded"
        await swarm.made.create("bank", "data", labels=LEASE)
        query = Query("shop", clock.now())
        for seconds, expected in ((0, "running"), (19, "running"), (1, "running"), (5, "failed")):
            await clock.advance(seconds)
            status = await shared.judge(state, query, COMPLETE)
            assert (status.state, status.rows[-1].state) == (expected, expected)
        assert "service bank also writes" in status.reason
        view = FilteredState(state, lambda item: item.id != "bank")
        assert (await shared.judge(view, query, COMPLETE)).reason == (
            "service db might not survive the loss of w1: a service of another stack prevents it"
        )
        assert (
            await shared.judge(state, Query("blog", query.since), COMPLETE)
        ).state == "succeeded"


async def test_requests_continue_one_drill_and_use_no_earlier_or_broken_one(monkeypatch):
    monkeypatch.setattr(drills, "TURN_SECONDS", 0)
    monkeypatch.setattr(drills, "SHARED_TURNS_MAX", 1)
    async with api_swarm() as swarm:
        shared = drills.SharedDrill(swarm.node, swarm.clock)

        async def states():
            query = Query("shop", swarm.clock.now())
            found = [await shared.judge(swarm.store.state, query, COMPLETE) for _ in range(100)]
            return found[0].state, found[-1].state

        assert await states() == ("running", "succeeded")
        await swarm.clock.advance(drills.SHARED_PAUSE_SECONDS / 2)
        assert await states() == ("running", "running")
        await swarm.clock.advance(drills.SHARED_PAUSE_SECONDS)
        images, swarm.manager.known_images = swarm.manager.known_images, None
        with pytest.raises(NoLeaderError):
            await states()
        swarm.manager.known_images = images
        assert await states() == ("running", "succeeded")


async def test_a_drill_that_no_request_continues_is_dropped(monkeypatch):
    monkeypatch.setattr(drills, "TURN_SECONDS", 0)
    monkeypatch.setattr(drills, "SHARED_TURNS_MAX", 1)
    monkeypatch.setattr(drills, "SHARED_IDLE_SECONDS", 0)
    async with api_swarm() as swarm:
        shared = drills.SharedDrill(swarm.node, swarm.clock)
        query = Query("shop", swarm.clock.now())
        for _ in range(100):  # enough for one drill, but each request starts another
            assert (await shared.judge(swarm.store.state, query, COMPLETE)).state == "running"
            await asyncio.sleep(0)
