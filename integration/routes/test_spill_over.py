"""How the real HAProxy prefers nearby tasks."""

import asyncio
import json
from collections import Counter

import pytest

from common.model.network import Network, NetworkSpec
from common.protocol.network_records import NetworkRecord
from integration.support.lone_router import PORT, lone_router, send, until
from worker.balancer.nearby_service import NearbyService
from worker.balancer.slots import Nearby

SHOP = "shop.test"


@pytest.fixture
async def lone(tmp_path):
    async with lone_router(tmp_path) as made:
        made.put(NetworkRecord(network=Network(id="ingress", spec=NetworkSpec(ingress=True))))
        yield made


async def prefer(lone, *tasks):
    nearby = Nearby(frozenset(f"10.0.0.{task}" for task in tasks), requests_max=2)
    lone.put(NearbyService(service_id="shop", network_id="ingress", name="shop", nearby=nearby))
    await lone.sync()


async def shares(count=6, **more):
    return Counter([json.loads((await send(SHOP, **more))[2])["task"] for _ in range(count)])


async def test_requests_spill_over_under_saturation_and_sessions_stay(lone):
    lone.serve("shop", SHOP, [2], sticky="true")
    await prefer(lone)
    session = [f"Cookie: {(await send(SHOP))[1]['set-cookie'].partition(';')[0]}"]
    assert "nearby" not in (lone.directory / "haproxy.cfg").read_text()
    lone.serve("shop", SHOP, [1, 2], sticky="true")
    await prefer(lone, 1)
    worker = lone.pid()
    assert await shares() == {1: 6}
    assert await shares(headers=session) == {2: 6}
    async with asyncio.TaskGroup() as group:
        for _ in range(2):
            lone.slow.clear()
            group.create_task(send(SHOP, "/slow"))
            await lone.slow.wait()
        assert await shares() == {1: 3, 2: 3}
        assert await shares(headers=session) == {2: 6}
        lone.release.set()
    assert await shares() == {1: 6}
    await prefer(lone, 2)
    assert await shares() == {2: 6}
    await prefer(lone)
    assert await shares() == {1: 3, 2: 3}
    assert lone.pid() == worker


@pytest.mark.parametrize("refusing", [[200], [200, 201]])
async def test_a_distant_task_gets_what_nearby_ones_refuse(lone, refusing):
    lone.serve("shop", SHOP, [1, *refusing])
    await prefer(lone, *refusing)
    assert await shares(method="POST") == {1: 6}


async def test_a_nearby_task_that_stops_gets_no_request(lone):
    for tasks, expected in (([1, 2, 3], {1, 2}), ([2, 3], {2}), ([3], {3})):
        lone.serve("shop", SHOP, tasks)
        await prefer(lone, 1, 2)
        assert (await shares(5 ** len(expected))).keys() == expected


async def test_grpc_calls_prefer_nearby_tasks(lone, tmp_path):
    binds = "".join(f" bind 250.0.0.{task}:{PORT} proto h2\n" for task in (200, 201))
    (tmp_path / "h2.cfg").write_text(
        f"frontend h2\n mode http\n timeout client 9s\n{binds}"
        " http-request return content-type application/grpc lf-string %[dst]\n"
    )
    lone.serve("shop", SHOP, [200, 201])
    await prefer(lone, 201)

    async def call():
        return (await send(SHOP, headers=["Content-Type: application/grpc"]))[2] == "250.0.0.201"

    server = await asyncio.create_subprocess_exec("haproxy", "-q", "-f", tmp_path / "h2.cfg")
    try:
        await until("the gRPC answer", call)
        assert [await call() for _ in range(4)] == [True] * 4
    finally:
        server.kill()
        await server.wait()
