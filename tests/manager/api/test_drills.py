"""``GET /swarmd/drill``."""

import asyncio
from itertools import count

from manager.api import drills
from tests.support.api_swarm import api_swarm, task_of
from tests.support.fake_swarm import NODE_ID


async def test_a_single_host_takes_its_services_down():
    async with api_swarm() as swarm:
        await swarm.create()
        await swarm.add(task_of(swarm.service(), 1, node_id=NODE_ID))
        [node] = (await swarm.get("/swarmd/drill"))["Nodes"]
        [web] = node["Services"]
        assert (node["KeepsQuorum"], node["Notes"]) == (False, ["it is the only node"])
        assert (web["Outcome"], web["Fails"], web["Command"]) == ("stays-down", False, "")


async def test_another_manager_asks_the_leader():
    async with api_swarm() as swarm:
        swarm.manager.known_images = None
        assert await swarm.call("GET", "/swarmd/drill") == (503, f"node {NODE_ID} is not available")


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
