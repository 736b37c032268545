"""The probe of a newly connected provider, in virtual time."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from common.model.dns import DnsName
from common.model.routes import RouteHost, Source
from manager.routes.dns.interfaces import Cause, DnsError, Record
from manager.routes.routers import routing_of
from manager.status.problems.dns import dns_problems
from manager.store.changes import Update
from tests.support.acme_world import HOUR, PRIVATE, acme_world, certificate
from tests.support.dns_world import FakeDns, set_provider
from tests.support.virtual_time import run_virtually, virtually

ZONE, WWW, PROBE = "shop.org", "www.shop.org", "_swarmd-probe.shop.org"
REFUSED = DnsError("not permitted", Cause.REFUSED)


@asynccontextmanager
async def connected(*hosts, acme=None, **settings):
    async with acme_world(acme) as world:
        dns = world.network.provider = FakeDns(world.clock, ZONE, foreign=["other.org"])
        await set_provider(world.store, **{"probe_revision": 1, **settings})
        await world.add(*(RouteHost(id=host) for host in hosts))
        yield world, dns


def added(dns):
    return [record.name for _, _, add, _ in dns.writes for record in add]


def problems(world):
    found = dns_problems(world.state, world.clock.now())
    return {problem.kind: "note: " * problem.is_note + problem.reasons[0] for problem in found}


@virtually
async def test_a_zone_is_probed_at_its_first_route_and_again_only_for_a_new_connection():
    async with connected() as (world, dns):
        await asyncio.sleep(HOUR)
        await world.add(RouteHost(id=WWW), RouteHost(id="www.other.org"))
        await asyncio.sleep(60)
        assert (added(dns), dns.records[ZONE], problems(world)) == ([PROBE], set(), {})
        await world.elect()
        await set_provider(world.store, probe_revision=1)
        await asyncio.sleep(2 * HOUR)
        assert added(dns) == [PROBE]
        await set_provider(world.store, probe_revision=3)
        await asyncio.sleep(60)
        assert (added(dns), world.state.dns_challenges) == ([PROBE] * 2, {})


@virtually
async def test_neither_an_upgraded_nor_a_restored_swarm_probes():
    for settings in ({"probe_revision": 0}, {"is_paused": True}):
        async with connected(WWW, **settings) as (_, dns):
            await asyncio.sleep(HOUR)
            assert dns.requests == []


@virtually
async def test_a_record_that_dns_lacks_is_a_warning_until_a_retry_passes():
    async with connected(WWW) as (world, dns):
        dns.served[ZONE] = set()
        await asyncio.sleep(570)
        assert problems(world) == {}
        await asyncio.sleep(300)
        reason = f"after 10 minutes, the TXT record {PROBE} is missing on ns1.{ZONE}"
        assert problems(world)["dns-probe"].startswith(reason)
        dns.served.clear()
        await asyncio.sleep(120)
        assert (problems(world), dns.records[ZONE]) == ({}, set())


@virtually
async def test_a_probe_hides_no_wildcard_and_the_next_leader_removes_it():
    async with connected(WWW) as (world, dns):
        wildcard = Record("A", f"*.{ZONE}", "192.0.2.1")
        dns.records[ZONE], dns.propagation_seconds = {wildcard}, 100
        await asyncio.sleep(30)
        assert (added(dns), dns.answer(ZONE, WWW)) == ([PROBE], {wildcard._replace(name=WWW)})
        assert [txt.host for txt in world.state.dns_challenges.values()] == [PROBE]  # no order's
        await world.elect()
        await asyncio.sleep(HOUR)
        assert (dns.records[ZONE], world.state.dns_challenges) == ({wildcard}, {})
        assert (added(dns), problems(world)) == ([PROBE] * 2, {})


@virtually
async def test_a_key_that_may_write_only_challenges_delays_no_certificate():
    async with connected(WWW, acme=PRIVATE) as (world, dns):
        write = dns.write

        async def restricted(account, zone, add, remove):
            if any(record.name == PROBE for record in (*add, *remove)):
                raise REFUSED
            await write(account, zone, add, remove)

        dns.write = restricted
        await asyncio.sleep(700)
        assert problems(world)["dns-probe"] == f"cannot write the TXT record {PROBE}: not permitted"
        assert (world.state.dns_zones[ZONE].failures, len(world.state.dns_challenges)) == (0, 1)
        await world.add(RouteHost(id=f"*.{ZONE}"))
        await asyncio.sleep(90)
        assert world.host(f"*.{ZONE}").certificate.source is Source.ACME


@virtually
async def test_a_token_that_has_no_zone_is_a_warning():
    async with connected(WWW) as (world, dns):
        dns.error = REFUSED
        await asyncio.sleep(60)
        assert problems(world)["dns-probe"].endswith(f"zone {ZONE} at cloudflare: not permitted")
        dns.error = None
        await set_provider(world.store, probe_revision=2)
        await asyncio.sleep(60)
        assert (added(dns), problems(world)) == ([PROBE], {})


KEPT = {"id": WWW, "zone": ZONE, "owned": ("192.0.2.1",), "addresses": ("192.0.2.1",)}
BY_DNS = RouteHost(id=f"*.{ZONE}", uses_dns=True, acme_certificate=certificate())
DENIED, MISSING = {"write_error": REFUSED}, {"propagation_seconds": HOUR}


@pytest.mark.parametrize(
    ("provider", "fault", "stored", "is_note"),
    [
        ("ddns", DENIED, BY_DNS, True),
        ("ddns", DENIED, DnsName(**KEPT), True),
        ("ddns", DENIED, RouteHost(id=ZONE), False),
        ("cloudflare", DENIED, BY_DNS, False),
        ("ddns", {"lookup_error": DnsError("port 53 is closed")}, RouteHost(id=ZONE), True),
        ("ddns", MISSING, DnsName(**KEPT, mismatch="internal view"), True),
        ("ddns", MISSING, DnsName(**KEPT), False),
    ],
)
def test_a_failure_that_shows_no_fault_is_a_note(provider, fault, stored, is_note):
    async def work():
        async with connected(WWW, provider=provider) as (world, dns):
            await asyncio.sleep(30)
            vars(dns).update(fault)
            await set_provider(world.store, provider=provider, probe_revision=2)
            await asyncio.sleep(700)
            await world.add(stored)
            return problems(world)["dns-probe"].startswith("note: ")

    assert run_virtually(work) is is_note


@virtually
async def test_a_failed_probe_ends_with_its_provider():
    async with connected(WWW, "www.other.org") as (world, dns):
        dns.served[ZONE] = set()
        await asyncio.sleep(650)
        assert "dns-probe" in problems(world)
        dns.records, dns.foreign = {"other.org": set()}, {ZONE}
        await set_provider(world.store, provider="hetzner", probe_revision=2)
        await asyncio.sleep(120)
        assert problems(world) == {}


@virtually
async def test_a_provider_that_has_only_the_target_of_a_cname_is_probed_there():
    async with connected("a.other.org", "b.other.org") as (world, dns):
        dns.cnames["_acme-challenge.b.other.org"] = f"b.{ZONE}"
        for _ in range(150):
            await asyncio.sleep(60)
            assert (added(dns), problems(world)) == ([PROBE], {})


@virtually
async def test_a_probe_does_not_wait_for_orders():
    async with connected(f"*.{ZONE}", acme=PRIVATE) as (_, dns):
        await asyncio.sleep(20)
        assert added(dns) == [f"_acme-challenge.{ZONE}", PROBE]


@virtually
async def test_another_ca_fails_no_probe():
    async with connected(WWW) as (world, dns):
        dns.propagation_seconds = 100
        await asyncio.sleep(20)
        await world.store.propose([Update(object=replace(routing_of(world.state), acme=PRIVATE))])
        await asyncio.sleep(30)
        assert problems(world) == {}
