"""Requests to the provider: what is remembered about a zone, and when it is asked again."""

import asyncio
import random
from functools import wraps
from itertools import pairwise

import pytest

from common.errors import NotLeaderError
from common.model.dns import DnsChallenge, DnsName, DnsZone
from common.model.routes import RouteHost
from manager.routes.dns import zone_backoff, zones
from manager.routes.dns.interfaces import Cause, DnsError, Record
from manager.routes.dns.zones import Zones
from manager.store.changes import Create, Delete
from manager.store.store import memory_store
from tests.support.acme_world import CLUSTER, HOUR
from tests.support.dns_world import SETTINGS, FakeDns, set_provider
from tests.support.virtual_time import VirtualClock, run_virtually

RECORD = Record("A", "www.shop.test", "192.0.2.1")
OUTAGE, REVOKED = DnsError("HTTP 502"), DnsError("HTTP 403", Cause.REFUSED)


class World:
    def __init__(self):
        self.clock = VirtualClock()
        self.store = memory_store(self.clock, random.Random(0))
        self.state, self.dns = self.store.state, FakeDns(self.clock, "shop.test", "blog.test")

    async def elect(self):
        self.epoch = await self.store.begin_epoch()
        self.zones = Zones(self.epoch, self.clock, self.dns)

    async def add(self, *objects):
        await self.store.propose([Create(object=one) for one in objects])

    async def run(self, seconds):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(self.zones.run(), seconds)


def in_world(test):
    async def run():
        world = World()
        await world.add(CLUSTER)
        await set_provider(world.store)
        await world.elect()
        await test(world)

    @wraps(test, assigned=("__name__", "__doc__"))
    def wrapper():
        run_virtually(run)

    del wrapper.__wrapped__
    return wrapper


async def error_of(request):
    with pytest.raises(DnsError) as raised:
        await request
    return raised.value


@in_world
async def test_an_answer_is_asked_for_and_stored_once(world):
    world.dns.request_seconds = 1
    answers = await asyncio.gather(*map(world.zones.has, ["shop.test", "other.test"] * 5))
    assert answers == [True, False] * 5
    assert len(world.dns.requests) == 2
    index = world.state.index
    await world.zones.write("shop.test", [RECORD], [])
    assert await world.zones.read("shop.test", [RECORD.name]) == [RECORD]
    assert world.state.index == index


@in_world
async def test_a_foreign_zone_is_asked_for_rarely_and_after_a_change_of_settings(world):
    for _ in range(13):
        assert not await world.zones.has("other.test")
        await world.clock.sleep(HOUR)
    assert len(world.dns.requests) == 3
    world.dns.records["other.test"] = set()
    await set_provider(world.store)
    assert await world.zones.has("other.test")


@in_world
async def test_a_refusal_is_an_error_only_from_the_provider_that_had_the_zone(world):
    assert await world.zones.has("shop.test")
    world.dns.error = REVOKED
    await set_provider(world.store)
    assert (await error_of(world.zones.has("shop.test"))).cause is Cause.REFUSED
    await set_provider(world.store, provider="hetzner")
    assert not await world.zones.has("shop.test")


@in_world
async def test_an_outage_does_not_make_a_zone_foreign(world):
    world.dns.error = OUTAGE
    error = await error_of(world.zones.has("shop.test"))
    world.dns.error = None
    await world.clock.sleep(error.retry_seconds)
    assert await world.zones.has("shop.test")


@in_world
async def test_a_write_follows_the_end_of_an_outage_within_half_a_minute(world):
    world.dns.error = OUTAGE
    for _ in range(300):
        await error_of(world.zones.write("shop.test", [], [RECORD]))
        await world.clock.sleep(1)
    pauses = [b[0] - a[0] for a, b in pairwise(world.dns.requests)]
    assert pauses == [5, 10, 20, *[30] * 8]


@in_world
async def test_a_rate_limit_pauses_all_zones_also_for_the_next_leader(world):
    world.dns.error = DnsError("HTTP 429", Cause.LIMITED, 120)
    await error_of(world.zones.read("shop.test", []))
    world.dns.error = None
    await world.clock.sleep(20)
    await world.elect()
    error = await error_of(world.zones.write("blog.test", [RECORD], []))
    assert (error.cause, error.retry_seconds, len(world.dns.requests)) == (Cause.LIMITED, 100, 1)
    await world.clock.sleep(100)
    assert await world.zones.has("blog.test")


@in_world
async def test_another_failure_pauses_only_its_zone(world):
    world.dns.error = OUTAGE
    await error_of(world.zones.read("shop.test", []))
    world.dns.error = None
    assert await world.zones.has("blog.test")


@in_world
async def test_reads_do_not_reset_the_backoff_of_a_read_only_token(world):
    world.dns.write_error, pauses = REVOKED, []
    for _ in range(4):
        await world.zones.read("shop.test", [RECORD.name])
        pauses.append((await error_of(world.zones.write("shop.test", [RECORD], []))).retry_seconds)
        await world.clock.sleep(pauses[-1])
    assert pauses == [10, 20, 40, 80]


@in_world
async def test_requests_for_one_zone_do_not_overlap(world):
    world.dns.request_seconds, start = 2, world.clock.now()
    names = "shop.test", "shop.test", "blog.test"
    await asyncio.gather(*(world.zones.write(name, [RECORD], []) for name in names))
    assert [at - start for at, *_ in world.dns.requests] == [0, 0, 2]


@in_world
async def test_a_deposed_leader_writes_nothing_even_if_it_was_waiting_for_the_zone(world):
    world.dns.request_seconds = 2
    reading = asyncio.create_task(world.zones.read("shop.test", []))
    writing = asyncio.create_task(world.zones.write("shop.test", [RECORD], []))
    await world.clock.sleep(1)
    await world.elect()
    with pytest.raises(NotLeaderError):
        await writing
    assert (await reading, world.dns.writes) == ([], [])


@in_world
async def test_a_leader_without_a_majority_writes_nothing(world):
    world.epoch.up_to_date = asyncio.Event().wait
    with pytest.raises(NotLeaderError, match="no majority"):
        await world.zones.write("shop.test", [], [RECORD])
    assert world.dns.requests == []


@in_world
async def test_an_answer_to_the_previous_settings_is_not_stored(world):
    world.dns.request_seconds, world.dns.error = 2, REVOKED
    reading = asyncio.create_task(error_of(world.zones.read("shop.test", [])))
    await world.clock.sleep(1)
    await set_provider(world.store)
    await reading
    assert not world.state.dns_zones


@in_world
async def test_a_failure_ends_also_if_no_record_is_due(world):
    await world.add(RouteHost(id="*.shop.test"))
    await world.zones.has("shop.test")
    world.dns.write_error = OUTAGE
    await error_of(world.zones.write("shop.test", [RECORD], []))
    await world.run(300)
    assert world.state.dns_zones["shop.test"].error == "HTTP 502"
    await world.run(450)
    assert not world.state.dns_zones["shop.test"].failures
    requests = len(world.dns.requests)
    await world.run(HOUR)
    assert len(world.dns.requests) == requests


@in_world
async def test_zones_that_nothing_uses_are_forgotten(world):
    await world.add(
        RouteHost(id="a.b.shop.test"),
        RouteHost(id="blog.test", released_at=1.0),
        DnsChallenge(id="c", host="h", zone="acme.test", name="n", value="v", written_at=1.0),
        DnsName(id="old.name.test", zone="name.test"),
    )
    for zone in ("shop.test", "blog.test", "acme.test", "name.test", "hop.test"):
        await world.zones.has(zone)
    await world.run(HOUR / 2)
    assert len(world.state.dns_zones) == 5
    await world.run(HOUR)
    assert sorted(world.state.dns_zones) == ["acme.test", "name.test", "shop.test"]


@in_world
async def test_a_zone_behind_a_cname_is_known_for_as_long_as_the_route_exists(world):
    challenge = DnsChallenge(
        id="c", host="*.other.test", zone="shop.test", name="n", value="v", written_at=1.0
    )
    await world.add(RouteHost(id=challenge.host), challenge)
    await world.zones.write("shop.test", [RECORD], [])
    await world.store.propose([Delete(table="dns_challenge", id="c")])
    await world.zones.read("shop.test", [])
    await world.run(2 * HOUR)
    assert [*world.state.dns_zones] == ["shop.test"]
    await world.store.propose([Delete(table="route_host", id=challenge.host)])
    await world.run(2 * HOUR)
    assert not world.state.dns_zones


@in_world
async def test_a_full_table_drops_the_oldest_foreign_zone(world):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(zones, "ZONES_MAX", 3)
        for zone in ("shop.test", "a.test", "b.test", "c.test"):
            await world.zones.has(zone)
            await world.clock.sleep(1)
    assert sorted(world.state.dns_zones) == ["b.test", "c.test", "shop.test"]


@pytest.mark.parametrize(
    ("hint", "seconds"), [(0, 60), (0.1, 5), (17, 17), (1e9, 3600), (float("nan"), 60), (-1, 60)]
)
def test_retry_after_is_followed_within_bounds(hint, seconds):
    error = DnsError("HTTP 429", Cause.LIMITED, hint)
    zone = zone_backoff.failed(DnsZone(id="shop.test"), SETTINGS, error, 100.0, is_write=False)
    assert zone.retry_at == 100 + seconds


def test_a_backoff_from_a_clock_that_was_ahead_is_ignored():
    zone = zone_backoff.failed(DnsZone(id="shop.test"), SETTINGS, OUTAGE, 1e9, is_write=False)
    assert zone_backoff.backs_off(zone, SETTINGS, 1e9)
    assert not zone_backoff.backs_off(zone, SETTINGS, 1e9 - 2 * HOUR)
