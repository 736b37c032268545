"""The token of an HTTP-01 challenge, from the order to the maps of routers."""

import asyncio
from dataclasses import replace

import pytest

from common.errors import UnavailableError
from common.features import PROTECTION
from common.model.routes import RouteHost, Source
from manager.dispatcher.assignments.network_records import RecordTable
from manager.routes.tls.challenges import Challenge
from manager.routes.tls.errors import AcmeError
from manager.routes.tls.http_challenge import CONFIRM_SECONDS_MAX, HttpChallenges
from manager.store.watch import Changed
from tests.support.acme_world import CLUSTER, PRIVATE, AcmeWorld, acme_world
from tests.support.builders import service
from tests.support.virtual_time import run_virtually
from worker.router import maps

NAME = "shop.test"
SHOP = service()
SHOP = replace(SHOP, spec=replace(SHOP.spec, labels={"swarmd.route": f"{NAME}:80"}))
HOST = RouteHost(id=NAME, acme_thumbprint="print")
CHALLENGE = Challenge("token", "token.print")
EARLIER = replace(CLUSTER, features=tuple(one for one in CLUSTER.features if one != PROTECTION))


async def world_of(cluster, *objects):
    world = AcmeWorld()
    await world.add(cluster)
    await world.add(*objects)
    return world


def published(world):
    return HttpChallenges(world.store, world.nodes).solver(NAME).published(CHALLENGE)


@pytest.mark.parametrize(("silent", "seconds"), [((), 0), (("w1",), CONFIRM_SECONDS_MAX)])
def test_the_ca_is_told_once_the_nodes_have_confirmed_or_are_late(silent, seconds, caplog):
    async def work():
        world = await world_of(CLUSTER, SHOP, HOST)
        world.nodes.silent, start = silent, world.clock.now()
        async with published(world):
            assert world.host().acme_token == CHALLENGE.token
            assert world.nodes.asked == [([SHOP.id], world.state.index)]
            return world.clock.now() - start

    assert run_virtually(work) == pytest.approx(seconds, abs=0.1)
    assert ("w1" in caplog.text) == bool(silent)


def test_nothing_is_stored_while_a_manager_of_an_earlier_release_may_lead():
    async def work():
        world = await world_of(EARLIER, SHOP, HOST)
        before = world.state.index
        async with published(world):
            return world.state.index - before

    assert run_virtually(work) == 0


@pytest.mark.parametrize(
    ("hosts", "cause"),
    [([], "was removed"), ([replace(HOST, released_at=1.0)], "was removed"), ([HOST], "no quorum")],
)
def test_a_token_that_cannot_be_sent_fails_the_order(hosts, cause):
    async def unconfirmed(*_, seconds):
        raise UnavailableError("no quorum")

    async def work():
        world = await world_of(CLUSTER, *hosts)
        world.nodes.unconfirmed = unconfirmed
        with pytest.raises(AcmeError, match=cause):
            await published(world).__aenter__()

    run_virtually(work)


@pytest.mark.parametrize(
    ("end", "source"),
    [("issued", Source.ACME), ("failed", Source.LOCAL), ("leader dies", Source.LOCAL)],
)
def test_a_token_is_stored_only_while_its_order_runs(end, source):
    async def work():
        async with acme_world(PRIVATE, NAME) as world:
            world.network.error = ("refused",) if end == "failed" else None
            await asyncio.sleep(2)
            assert world.host().acme_token
            if end == "leader dies":
                await world.elect()
            await asyncio.sleep(2)
            return world.host().acme_token, world.host().certificate.source

    assert run_virtually(work) == ("", source)


def test_routers_answer_all_tokens_until_the_feature_is_enabled():
    async def work():
        def answered(changed):
            table.see([Changed(old=changed, new=changed)])
            records = (table.of(one).get(f"host/{NAME}") for one in table.networks())
            [record] = filter(None, records)
            assert record.acme_thumbprint == "print"  # all that a router of release 0.3.0 reads
            entries = maps.entries_of(record, lambda _: maps.Destination("b1"))
            return [key for name, key in entries if name == maps.CHALLENGES]

        world = await world_of(EARLIER, SHOP, HOST)
        table = RecordTable(world.state)
        assert answered(HOST) == ["shop.test/"]
        await world.change(world.state.cluster(), features=CLUSTER.features)
        assert answered(CLUSTER) == ["shop.test/swarmd-check-"]
        async with published(world):
            assert answered(HOST) == ["shop.test/swarmd-check-", "shop.test/token/"]

    run_virtually(work)
