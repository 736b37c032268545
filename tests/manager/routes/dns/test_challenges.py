"""The choice of a challenge, orders by DNS-01 and the removal of records, in virtual time."""

import asyncio
import logging
import subprocess
import sys
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography import x509

from common.model.dns import DnsChallenge
from common.model.routes import ROUTING_ID, RouteHost, Source
from integration.support.exhaustive import IS_EXHAUSTIVE
from manager.cluster import control_loop as control
from manager.routes import acme_steps, claims
from manager.routes.acme_steps import Reach
from manager.routes.dns import challenges, zones
from manager.routes.dns.interfaces import Account, Cause, DnsError, Record
from manager.routes.tls.driver import drive_certificates
from manager.routes.tls.network import Network
from manager.status.problems.dns import dns_problems
from manager.status.problems.routes import RouteCheck
from manager.store.changes import Delete
from tests.support.acme_world import (
    CLUSTER,
    DAY,
    HOUR,
    PRIVATE,
    PUBLIC,
    AcmeWorld,
    acme_world,
    certificate,
    own,
)
from tests.support.dns_world import FakeDns, set_provider
from tests.support.routes import routed
from tests.support.virtual_time import run_virtually, virtually

ZONE, WILD, PREVIEW = "shop.org", "*.shop.org", "pr-1.shop.org"
TXT = "_acme-challenge.shop.org"
HTTP, DNS = "http-01", "dns-01"
GLOBAL = "1.2.3.4"
"""Only for ``FakeNetwork``: nothing may contact it."""
OTHERS = frozenset({Record("TXT", TXT, "of another client"), Record("A", ZONE, "192.0.2.1")})
DOWN, REFUSED = DnsError("no response"), DnsError("invalid token", Cause.REFUSED)
LEFT = DnsChallenge(
    id="left", host=WILD, zone=ZONE, name=TXT, value="old", written_at=0.0, provider="cloudflare"
)


@pytest.fixture(autouse=True)
def long_sleeps(monkeypatch, caplog):
    monkeypatch.setattr(control, "SLEEP_SECONDS_MAX", 365 * DAY)
    monkeypatch.setattr(zones, "ROUND_SECONDS", 6 * HOUR)
    yield
    assert [one for one in caplog.get_records("call") if one.levelno >= logging.ERROR] == []


@asynccontextmanager
async def world_with_provider(settings=PRIVATE, seed=0):
    async with acme_world(settings, seed=seed) as world:
        dns = world.network.provider = FakeDns(world.clock, ZONE, foreign=["other.org"])
        dns.records[ZONE] |= OTHERS
        await set_provider(world.store)
        yield world, dns


async def route(world, *names, seconds=60.0):
    await world.add(*(RouteHost(id=name) for name in names))
    await asyncio.sleep(seconds)


def ordered(world):
    return [
        (host, kind)
        for (_, host, _), kind in zip(world.network.orders, world.network.types, strict=True)
    ]


def is_clean(world, dns):
    return dns.records[ZONE] == OTHERS and not world.state.dns_challenges


def sources(world):
    return {one.certificate.source for one in world.state.route_hosts.values()}


@pytest.mark.parametrize(
    ("settings", "network", "expected"),
    [
        (PUBLIC, {"addresses": ("10.0.0.1", GLOBAL)}, [HTTP]),
        (PUBLIC, {"addresses": ("10.0.0.1", "100.64.0.1", "fd00::1")}, [DNS]),
        (PRIVATE, {"addresses": ("10.0.0.1",)}, [HTTP]),
        (PRIVATE, {"is_http_open": False}, [HTTP, DNS]),
        (PRIVATE, {"reach": Reach.NO_RESPONSE}, [DNS]),
        (PRIVATE, {"reach": Reach.ELSEWHERE}, [DNS]),
    ],
)
def test_a_new_name_finds_its_challenge_without_an_error_and_keeps_it(settings, network, expected):
    async def work():
        async with world_with_provider(settings) as (world, _):
            before = {name: vars(world.network)[name] for name in network}
            vars(world.network).update(network, lifetime_days=1)
            await world.add(RouteHost(id=ZONE))
            for _ in range(50):
                await asyncio.sleep(1)
                assert world.host(ZONE).backoff.error == ""
            assert (world.network.types, sources(world)) == (expected, {Source.ACME})
            vars(world.network).update(before, addresses=(GLOBAL,))
            await asyncio.sleep(DAY)
            assert world.network.types == [*expected, expected[-1]]

    run_virtually(work)


@pytest.mark.parametrize(
    ("uses_dns", "is_dns_only", "expected"),
    [(False, False, HTTP), (True, False, DNS), (True, True, DNS), (False, True, DNS)],
)
def test_a_host_of_release_0_4_0_keeps_its_challenge(uses_dns, is_dns_only, expected):
    async def work():
        async with world_with_provider() as (world, _):
            host = RouteHost(id=ZONE, acme_certificate=certificate())
            await world.add(replace(host, uses_dns=uses_dns, is_dns_only=is_dns_only))
            await asyncio.sleep(60)
            assert world.network.types == [expected]

    run_virtually(work)


@pytest.mark.parametrize(
    ("host", "error", "expected"),
    [
        (ZONE, ("CAA forbids it",), [(0, HTTP), (0, DNS), (5, HTTP), (15, DNS)]),
        (ZONE, ("too many orders", HOUR), [(0, HTTP)]),
        ("a.other.org", ("CAA forbids it",), [(0, HTTP), (5, HTTP), (15, HTTP), (35, HTTP)]),
    ],
)
def test_the_fallback_stays_within_the_limits_of_the_ca(host, error, expected):
    async def work():
        async with world_with_provider() as (world, _):
            world.network.error, start = error, world.clock.now()
            await route(world, host, seconds=HOUR)
            minutes = [(at - start) // 60 for at, _, _ in world.network.orders]
            assert list(zip(minutes, world.network.types, strict=True)) == expected

    run_virtually(work)


@virtually
async def test_a_name_that_routers_are_still_loading_uses_http():
    async with world_with_provider() as (world, dns):
        world.network.reach = Reach.ELSEWHERE
        await route(world, ZONE, seconds=10)
        world.network.reach = Reach.SWARM
        await asyncio.sleep(10)
        assert (world.network.types, dns.writes) == ([HTTP], [])


@virtually
async def test_a_hanging_provider_delays_no_order_by_http():
    async with world_with_provider() as (world, dns):
        dns.request_seconds = HOUR
        await route(world, *(f"*.{n}.shop.org" for n in range(12)), seconds=1)
        await route(world, ZONE, seconds=4)
        assert world.host(ZONE).certificate.source is Source.ACME


@pytest.mark.parametrize(
    ("host", "error", "expected"),
    [(PREVIEW, None, (0, [DNS])), (PREVIEW, DOWN, (0, [])), (ZONE, DOWN, (1, [HTTP]))],
)
def test_no_resolver_is_asked_for_a_name_whose_record_is_not_written_yet(host, error, expected):
    async def work():
        async with world_with_provider() as (world, dns):
            dns.error = error
            await set_provider(world.store, manages_records=True)
            await route(world, host)
            return world.network.checks, world.network.types

    assert run_virtually(work) == expected


@pytest.mark.parametrize(
    ("settings", "provider", "lag_seconds", "orders"),
    [
        (PRIVATE, "cloudflare", 29, 1),
        (PUBLIC, "cloudflare", 100, 3),
        (PUBLIC, "ddns", 29, 1),
        (PRIVATE, "ddns", 3, 2),
    ],
)
def test_each_failure_doubles_the_wait_for_the_cas_name_servers(
    settings, provider, lag_seconds, orders, monkeypatch
):
    async def work():
        async with world_with_provider(settings) as (world, _):
            world.network.lag_seconds = lag_seconds
            await set_provider(world.store, provider=provider)
            await route(world, WILD, seconds=HOUR)
            assert (len(world.network.orders), sources(world)) == (orders, {Source.ACME})

    monkeypatch.setattr(zones, "account_of", lambda _: Account(provider=provider, options={}))
    run_virtually(work)


@virtually
async def test_all_names_wait_for_a_slow_provider_together_and_without_a_problem():
    async with world_with_provider() as (world, dns):
        dns.propagation_seconds = 58 * 60
        await world.add(web := routed("web", f"{WILD}:80"))
        await route(world, WILD, *(f"*.{n}.shop.org" for n in range(9)), seconds=57 * 60)
        assert [*RouteCheck(world.state, world.clock.now()).service_problems(web)] == []
        assert [*dns_problems(world.state, world.clock.now())] == []
        await asyncio.sleep(3 * 60)
        assert (len(world.network.orders), sources(world)) == (10, {Source.ACME})
        assert is_clean(world, dns)


@virtually
async def test_waiting_orders_take_turns_at_slow_name_servers():
    async with world_with_provider() as (world, dns):
        asked = []

        async def lacking(_, record):
            asked.append(record)
            await asyncio.sleep(25)
            return []

        dns.lacking = lacking
        await route(world, *(f"*.{n}.shop.org" for n in range(12)), seconds=20)
        assert len(asked) == challenges.LOOKUPS_AT_ONCE
        await asyncio.sleep(120)
        assert sources(world) == {Source.ACME}


@pytest.mark.parametrize(
    ("provider", "reach", "minutes", "expected"),
    [
        ("cloudflare", Reach.SWARM, 11, [DNS, HTTP]),
        ("cloudflare", Reach.NO_RESPONSE, 55, [DNS, DNS]),
        ("namesilo", Reach.SWARM, 22, [DNS]),
    ],
)
def test_http_has_a_turn_once_a_record_is_overdue(provider, reach, minutes, expected):
    async def work():
        async with world_with_provider() as (world, dns):
            await set_provider(world.store, provider=provider)
            dns.propagation_seconds, world.network.reach = 1200, Reach.NO_RESPONSE
            await route(world, ZONE, seconds=10)
            world.network.reach = reach
            await asyncio.sleep(60 * minutes)
            assert (world.network.types, sources(world)) == (expected, {Source.ACME})

    run_virtually(work)


@virtually
async def test_a_failure_after_a_long_wait_counts_from_its_end():
    async with world_with_provider() as (world, dns):
        dns.propagation_seconds, world.network.error = HOUR / 2, ("invalid",)
        await route(world, WILD, seconds=HOUR / 2 + 60)
        failed = [order for order in world.state.acme_orders.values() if order.outcome == "failed"]
        assert [world.clock.now() - order.started_at < 60 for order in failed] == [True]


@virtually
async def test_another_provider_ends_the_wait_for_a_record():
    async with world_with_provider() as (world, dns):
        dns.propagation_seconds = DAY
        await route(world, WILD)
        await set_provider(world.store, provider="hetzner")
        await asyncio.sleep(30)
        assert "hetzner" in {
            txt.provider for txt in world.state.dns_challenges.values() if txt.host == WILD
        }


@virtually
async def test_a_name_and_its_wildcard_are_ordered_at_once_without_a_router():
    async with world_with_provider() as (world, dns):
        await world.store.propose([Delete(table="node", id="n1")])
        dns.propagation_seconds = 20
        await route(world, ZONE, WILD, seconds=15)
        assert len(dns.values(TXT)) == 3
        assert (world.network.issued, sources(world)) == ([], {Source.LOCAL})
        await asyncio.sleep(70)
        assert sorted(ordered(world)) == [(WILD, "dns-01"), (ZONE, "dns-01")]
        assert (sources(world), world.network.checks) == ({Source.ACME}, 0)
        assert is_clean(world, dns)


@pytest.mark.parametrize(
    ("host", "cname", "is_stored", "expected"),
    [
        ("a.other.org", None, False, ("http-01", [])),
        ("a.nowhere.org", None, False, ("http-01", [])),
        ("a.other.org", "a.acme.shop.org", False, ("dns-01", ["a.acme.shop.org"])),
        ("*.other.org", "acme.shop.org", False, ("dns-01", ["acme.shop.org"])),
        (ZONE, "acme.other.org", True, ("http-01", [])),
        (WILD, "from-a-wildcard-record.other.org", False, ("dns-01", [TXT])),
    ],
)
def test_the_zone_at_the_end_of_a_cname_decides(host, cname, is_stored, expected):
    async def work():
        async with world_with_provider() as (world, dns):
            if cname:
                dns.cnames[f"_acme-challenge.{host.removeprefix('*.')}"] = cname
            if is_stored:
                dns.records[ZONE].add(Record("CNAME", TXT, cname))
            world.network.reach = Reach.NO_RESPONSE
            await route(world, host, seconds=90)
            assert sources(world) == {Source.ACME}
            return *world.network.types, [one.name for _, _, add, _ in dns.writes for one in add]

    assert run_virtually(work) == expected


@pytest.mark.parametrize(
    ("host", "fault", "expected"),
    [
        (WILD, {"error": DOWN}, "cannot use DNS-01: no response"),
        (WILD, {"error": REFUSED}, "the DNS provider has no zone shop.org, or refuses the credentials: invalid token"),
        (WILD, {"lookup_error": DOWN}, "cannot use DNS-01: no response"),
        ("*.other.org", {}, ("the DNS provider has no zone other.org, or refuses the credentials: "
         "the account has no zone other.org")),
        ("*.nowhere.org", {}, "no DNS zone contains _acme-challenge.nowhere.org"),
        (ZONE, {"error": DOWN}, "cannot use DNS-01: no response; it leads elsewhere"),
    ],
)  # fmt: skip
def test_what_is_known_to_fail_costs_no_order(host, fault, expected):
    async def work():
        async with world_with_provider() as (world, dns):
            vars(dns).update(fault)
            world.network.reach = Reach.NO_RESPONSE
            await route(world, host, seconds=3 * HOUR)
            assert (world.network.orders, len(dns.requests) < 50) == ([], True)
            return world.host(host).backoff.error

    assert run_virtually(work) == expected


@pytest.mark.parametrize("host", [WILD, ZONE])
@pytest.mark.parametrize(
    ("fault", "expected"),
    [({"write_error": REFUSED}, "cannot write"), ({"propagation_seconds": DAY}, "is missing on")],
)
def test_after_a_fault_of_dns_a_probe_must_pass_before_the_next_order(host, fault, expected):
    async def work():
        async with world_with_provider() as (world, dns):
            vars(dns).update(fault)
            world.network.reach = Reach.NO_RESPONSE
            await route(world, host, seconds=HOUR)
            await world.elect()
            await set_provider(world.store)
            await asyncio.sleep(3 * DAY)
            assert len(world.network.orders) == 1
            assert expected in world.host(host).backoff.error
            assert len(world.state.dns_challenges) <= 2
            dns.write_error, dns.propagation_seconds = None, 0
            await asyncio.sleep(DAY + HOUR)
            assert (len(world.network.orders), sources(world)) == (2, {Source.ACME})
            assert is_clean(world, dns)
            assert not world.host(host).needs_dns_probe

    run_virtually(work)


@virtually
async def test_a_refusal_of_the_ca_needs_no_probe():
    async with world_with_provider() as (world, dns):
        world.network.error = ("CAA forbids it",)
        await route(world, WILD, seconds=HOUR)
        assert sum(len(add) for _, _, add, _ in dns.writes) == len(world.network.orders) == 4


@pytest.mark.parametrize(
    ("host", "is_delegated", "is_reported"),
    [(WILD, False, True), (ZONE, False, True), (WILD, True, False), ("a.other.org", False, False)],
)
def test_a_new_provider_without_the_zone_is_a_problem_long_before_the_renewal(
    host, is_delegated, is_reported
):
    async def work():
        async with world_with_provider() as (world, dns):

            def reasons():
                problems = RouteCheck(world.state, world.clock.now()).service_problems(web)
                return "".join(reason for one in problems for reason in one.reasons)

            world.network.is_http_open = host != ZONE
            await world.add(web := routed("web", f"{host}:80"))
            await route(world, host)
            dns.records["acme.org"], kept = set(), dns.records.pop(ZONE)
            dns.foreign = {*dns.foreign, ZONE}
            if is_delegated:
                dns.cnames[TXT] = "shop.acme.org"
            await set_provider(world.store, provider="hetzner")
            for seconds in (1, HOUR):
                await asyncio.sleep(seconds)
                assert ("has no zone shop.org" in reasons()) is is_reported
            dns.records[ZONE] = kept
            await asyncio.sleep(6 * HOUR)
            assert (reasons(), len(world.network.orders)) == ("", 1 + (host == ZONE))

    run_virtually(work)


@virtually
async def test_new_settings_end_the_backoff():
    async with world_with_provider() as (world, dns):
        dns.write_error = REFUSED
        await route(world, WILD, seconds=2 * DAY)
        assert world.host(WILD).backoff.error == f"cannot write the TXT record {TXT}: invalid token"
        assert world.host(WILD).backoff.retry_at > world.clock.now() + HOUR
        dns.write_error = None
        await set_provider(world.store)
        await asyncio.sleep(40)
        assert sources(world) == {Source.ACME}


@pytest.mark.parametrize("reach", [Reach.SWARM, Reach.PARTLY, Reach.NO_RESPONSE, Reach.ELSEWHERE])
@pytest.mark.parametrize(
    "fault",
    [
        {"error": DOWN},
        {"error": REFUSED},
        {"lookup_error": DOWN},
        {"write_error": REFUSED},
        {"propagation_seconds": DAY},
    ],
)
def test_a_provider_never_stops_the_renewal_of_a_name_that_http_has_served(fault, reach):
    async def work():
        async with acme_world(PRIVATE, ZONE) as world:
            world.network.lifetime_days = 3
            await asyncio.sleep(60)
            dns = world.network.provider = FakeDns(world.clock, ZONE)
            await set_provider(world.store)
            world.network.reach = Reach.ELSEWHERE
            await asyncio.sleep(3 * DAY)
            assert world.network.types == ["http-01", "dns-01"]
            vars(dns).update(fault)
            world.network.reach = reach
            await asyncio.sleep(DAY + HOUR + 300)
            assert (len(world.network.issued), world.network.types[-1]) == (3, "http-01")

    run_virtually(work)


@virtually
async def test_a_name_that_the_ca_cannot_reach_waits_for_the_provider():
    async with world_with_provider() as (world, dns):
        world.network.reach, world.network.is_http_open = Reach.NO_RESPONSE, False
        await route(world, ZONE)
        dns.write_error = REFUSED
        await asyncio.sleep(61 * DAY)
        await world.change(
            acme_steps.retried(
                world.host(ZONE), acme_steps.settings_of(world.state.routings[ROUTING_ID])
            )
        )
        await asyncio.sleep(HOUR)
        dns.write_error = None
        await asyncio.sleep(2 * DAY)
        assert (len(world.network.issued), set(world.network.types)) == (2, {"dns-01"})


@virtually
async def test_slow_name_servers_are_named_and_delay_no_other_zone():
    async with world_with_provider() as (world, dns):
        dns.propagation_seconds = DAY
        await route(world, *(f"*.{n}.shop.org" for n in range(12)), seconds=1)
        await route(world, "a.other.org", seconds=5)
        assert world.host("a.other.org").certificate.source is Source.ACME
        assert len(world.state.dns_challenges) == 12
        await asyncio.sleep(challenges.PROPAGATION_SECONDS_MAX)
        assert world.host("*.0.shop.org").backoff.error.startswith(
            "after 60 minutes, the TXT record _acme-challenge.0.shop.org is missing on ns1.shop.org"
        )
        assert "token-*.0.shop.org-0" not in dns.values("_acme-challenge.0.shop.org")


@virtually
async def test_an_order_that_has_waited_checks_the_provider_again():
    async with world_with_provider() as (world, dns):
        world.network.order_seconds = 30
        await route(world, *(f"*.{n}.shop.org" for n in range(12)), seconds=20)
        dns.lookup_error = DOWN
        await asyncio.sleep(HOUR)
        assert len(world.network.orders) == 4


@virtually
async def test_the_next_leader_removes_the_record_also_if_its_write_lands_late():
    async with world_with_provider() as (world, dns):
        dns.propagation_seconds = 30
        await route(world, WILD, seconds=5)
        (late,) = dns.records[ZONE] - OTHERS
        await world.change(world.host(WILD), released_at=1.0)
        await world.elect()
        await asyncio.sleep(1)
        assert dns.records[ZONE] == OTHERS
        dns.records[ZONE].add(late)
        await asyncio.sleep(600)
        assert is_clean(world, dns)


@virtually
async def test_a_record_that_only_awaits_its_second_removal_is_no_leftover():
    async with world_with_provider() as (world, dns):
        await world.add(replace(LEFT, written_at=world.clock.now()))
        await asyncio.sleep(1)
        await set_provider(world.store, provider="")
        await asyncio.sleep(60)
        assert (len(dns.writes), world.state.dns_challenges["left"].is_removed) == (1, True)
        assert [*dns_problems(world.state, world.clock.now())] == []


@virtually
async def test_the_removal_for_an_interrupted_order_spares_the_same_record_of_the_next():
    async with world_with_provider() as (world, dns):
        dns.propagation_seconds = 400
        await route(world, WILD, seconds=5)
        await world.elect()
        await asyncio.sleep(750)
        assert (len(world.network.orders), sources(world)) == (2, {Source.ACME})
        assert is_clean(world, dns)


@virtually
async def test_an_interrupted_order_is_no_reason_to_try_http():
    async with world_with_provider() as (world, dns):
        dns.propagation_seconds, world.network.reach = 10, Reach.NO_RESPONSE
        await route(world, ZONE, seconds=5)
        world.network.reach = Reach.SWARM
        await world.elect()
        await asyncio.sleep(90)
        assert (world.network.types, sources(world)) == (["dns-01"] * 2, {Source.ACME})


@virtually
async def test_a_failed_removal_is_stored_and_repeated_with_a_backoff():
    async with world_with_provider() as (world, dns):
        await route(world, WILD, seconds=1)
        dns.error, before = DOWN, len(dns.requests)
        await asyncio.sleep(3 * HOUR)
        assert [one.error for one in world.state.dns_challenges.values()] == ["no response"]
        assert (sources(world), len(dns.requests) - before < 15) == ({Source.ACME}, True)
        dns.error = None
        await asyncio.sleep(HOUR)
        assert is_clean(world, dns)


@pytest.mark.parametrize("provider", ["", "hetzner"])
@pytest.mark.parametrize("returns", [True, False])
def test_a_record_of_an_earlier_provider_is_reported_for_a_day(provider, returns, caplog):
    async def work():
        async with world_with_provider() as (world, dns):
            await set_provider(world.store, provider=provider)
            dns.records[ZONE].add(Record("TXT", TXT, "old"))
            await world.add(LEFT)
            await asyncio.sleep(23 * HOUR)
            error = world.state.dns_challenges["left"].error
            assert (error, dns.requests) == ("cloudflare is no longer the DNS provider", [])
            if returns:
                await set_provider(world.store)
            await asyncio.sleep(1 if returns else 3 * HOUR)
            assert (dns.records[ZONE] == OTHERS, len(world.state.dns_challenges)) == (returns, 0)

    run_virtually(work)
    assert (f'{TXT} TXT "old", remove it by hand' in caplog.text) is not returns


@virtually
async def test_too_many_records_that_cannot_be_removed_stop_new_ones():
    async with world_with_provider() as (world, _):
        stuck = replace(LEFT, provider="hetzner")
        await world.add(*(replace(stuck, id=str(n)) for n in range(challenges.CHALLENGES_MAX)))
        await route(world, WILD, seconds=1)
        assert "1000 TXT records are waiting" in world.host(WILD).backoff.error


def test_a_restored_swarm_without_routes_removes_the_records(monkeypatch):
    async def work():
        world = AcmeWorld()
        dns = world.network.provider = FakeDns(world.clock, ZONE)
        monkeypatch.setattr(Network, "dns", world.network.dns)
        dns.records[ZONE] = {*OTHERS, Record("TXT", TXT, "old")}
        await world.add(CLUSTER)
        await set_provider(world.store)
        await world.add(LEFT)
        task = asyncio.create_task(drive_certificates(world.store, world.clock, str, world.nodes))
        await asyncio.sleep(1)
        task.cancel()
        return is_clean(world, dns)

    assert run_virtually(work)


@virtually
async def test_names_below_a_wildcard_share_its_certificate_and_its_renewals():
    async with world_with_provider() as (world, dns):
        dns.propagation_seconds = 30
        await route(world, PREVIEW, WILD, seconds=90)
        await route(world, "pr-2.shop.org", seconds=0.001)
        first = world.host(WILD).acme_certificate
        assert {one.certificate for one in world.state.route_hosts.values()} == {first}
        await asyncio.sleep(61 * DAY)
        assert world.host(PREVIEW).certificate == world.host(WILD).acme_certificate != first
        assert ordered(world) == [(WILD, "dns-01")] * 2
        assert claims.kept_until(world.state, replace(world.host(PREVIEW), released_at=5.0)) == 5.0


@virtually
async def test_a_wildcard_without_a_provider_stays_local_until_there_is_one():
    async with acme_world(PRIVATE, WILD) as world:
        await asyncio.sleep(1)
        index = world.state.index
        await asyncio.sleep(30 * DAY)
        assert (sources(world), world.state.index, world.network.checks) == (
            {Source.LOCAL},
            index,
            0,
        )
        leaf = x509.load_pem_x509_certificate(world.host(WILD).certificate.chain)
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert names.get_values_for_type(x509.DNSName) == [WILD]
        world.network.provider = FakeDns(world.clock, ZONE)
        await set_provider(world.store)
        await asyncio.sleep(40)
        assert sources(world) == {Source.ACME}


@virtually
async def test_one_order_takes_over_from_a_users_wildcard():
    async with world_with_provider() as (world, _):
        await world.add(own("wild", WILD, days=30))
        await route(world, WILD, PREVIEW, seconds=26 * DAY)
        assert (sources(world), ordered(world)) == ({Source.USER}, [])
        await asyncio.sleep(5 * DAY)
        assert (sources(world), ordered(world)) == ({Source.ACME}, [(WILD, "dns-01")])


@pytest.mark.parametrize(
    "fault",
    [{"error": REFUSED}, {"error": DOWN}, {"write_error": REFUSED}, {"propagation_seconds": DAY}],
)
def test_a_name_gets_its_own_certificate_if_its_wildcard_gets_none(fault):
    async def work():
        async with world_with_provider() as (world, dns):
            vars(dns).update(fault)
            await route(world, WILD, PREVIEW, seconds=400)
            assert all(host == WILD for host, _ in ordered(world))
            await asyncio.sleep(900)
            assert world.host(PREVIEW).certificate.source is Source.ACME

    run_virtually(work)


@pytest.mark.parametrize("event", ["released", "deleted", "provider off", "provider down"])
def test_a_name_keeps_the_certificate_of_its_wildcard_until_it_has_its_own(event):
    async def work():
        async with world_with_provider() as (world, dns):
            world.network.lifetime_days = 1
            await route(world, WILD, PREVIEW)
            shared = world.host(PREVIEW).certificate
            match event:
                case "released":
                    await world.change(world.host(WILD), released_at=1.0)
                case "deleted":
                    await world.store.propose([Delete(table="route_host", id=WILD)])
                case "provider off":
                    await set_provider(world.store, provider="")
                case _:
                    dns.error = DOWN
            await asyncio.sleep(20 * HOUR - 120)
            assert (world.host(PREVIEW).certificate, len(world.network.issued)) == (shared, 1)
            await asyncio.sleep(240)
            host = world.host(PREVIEW)
            assert (host.certificate, host.shares_certificate) == (host.acme_certificate, False)

    run_virtually(work)


def test_without_a_provider_no_dns_module_is_loaded():
    script = """
import asyncio, sys
import manager.api.routes_certificates, manager.api.routes_list, manager.routes.tls.acme_client
import manager.status.problems.routes, manager.status.progress.routes
from tests.support.acme_world import PRIVATE, acme_world
from tests.support.virtual_time import run_virtually

async def work():
    async with acme_world(PRIVATE, "a.shop.test", "*.shop.test") as world:
        await asyncio.sleep(60)
        print(len(world.network.issued))

run_virtually(work)
print([name for name in sys.modules if f"{name}.".startswith(("manager.routes.dns.", "dns.", "lexicon."))])
"""
    root = Path(__file__).parents[4]
    done = subprocess.run(
        [sys.executable, "-c", script], cwd=root, capture_output=True, text=True, check=False
    )
    assert (done.stdout, done.stderr) == ("1\n[]\n", "")


class FlakyDns(FakeDns):
    """Fails at random, before or after a write has taken effect, or applies it minutes later."""

    failure_rate = 0.3

    def __init__(self, world):
        super().__init__(world.clock, ZONE, foreign=["other.org"])
        self.rng, self.records[ZONE] = world.rng, set(OTHERS)

    async def write(self, account, zone, add, remove):
        if self.rng.random() < self.failure_rate:
            delay = self.rng.choice([0, 1, 200]) if add else 0
            asyncio.get_running_loop().call_later(delay, self._apply, zone, add, remove)
            await asyncio.sleep(2)
            raise DOWN
        await super().write(account, zone, add, remove)

    async def _request(self, method, zone):
        await super()._request(method, zone)
        if self.rng.random() < self.failure_rate:
            raise DnsError(
                "it fails", self.rng.choice([cause for cause in Cause if cause != "lookup"])
            )


async def _disturb(world, dns, name):
    rng, host = world.rng, world.state.route_hosts.get(name)
    match rng.randrange(7):
        case _ if host is None:
            await world.add(RouteHost(id=name))
        case 0 | 1:
            for _ in range(rng.randrange(40)):  # between any two steps, not only during a wait
                await asyncio.sleep(0)
            await world.elect()
        case 2:
            await world.store.propose([Delete(table="route_host", id=name)])
        case 3:
            await set_provider(world.store, provider=rng.choice(["cloudflare"] * 4 + [""]))
        case 4:
            dns.request_seconds, dns.propagation_seconds = (
                rng.choice([0, 2]),
                rng.choice([0, 20, 700]),
            )
        case 5:
            dns.lookup_error = rng.choice([None, None, DOWN])
        case _:
            world.network.reach = rng.choice([Reach.SWARM, *Reach])
            world.network.addresses = (rng.choice([GLOBAL, "10.0.0.1"]),)
            world.network.is_http_open = rng.random() < 0.5


def most_within(moments, seconds):
    return max((sum(at <= one < at + seconds for one in moments) for at in moments), default=0)


@pytest.mark.parametrize("seed", range(12 if IS_EXHAUSTIVE else 3))
def test_every_history_ends_with_certificates_and_without_records(seed):
    names = [ZONE, WILD, PREVIEW, "*.a.shop.org", "b.a.shop.org", "www.other.org"]

    async def work():
        async with world_with_provider(PUBLIC, seed) as (world, _):
            dns = world.network.provider = FlakyDns(world)
            await world.elect()
            for _ in range(200):
                await _disturb(world, dns, world.rng.choice(names))
                await asyncio.sleep(world.rng.choice([0, 0, 0.01, 1, 5, 60, 400]))
            dns.failure_rate, dns.lookup_error, dns.propagation_seconds = 0, None, 5
            world.network.reach, world.network.is_http_open = Reach.SWARM, True
            await set_provider(world.store)
            await route(world, *(set(names) - world.state.route_hosts.keys()), seconds=8 * DAY)
            assert (sources(world), is_clean(world, dns)) == ({Source.ACME}, True)
            assert all(OTHERS.isdisjoint(add + remove) for _, _, add, remove in dns.writes)
            return world.network

    network = run_virtually(work)
    assert "dns-01" in network.types
    for name in names:
        assert most_within([at for at, host in network.issued if host == name], 7 * DAY) < 5
        assert most_within(_failures(network, name.removeprefix("*.")), HOUR) < 5


def _failures(network, name):
    """The starts of the orders for a name or its wildcard that no certificate has followed."""
    failed = []
    for host in (name, f"*.{name}"):
        starts = [at for at, one, _ in network.orders if one == host]
        issued = [at for at, one in network.issued if one == host]
        spans = zip(starts, [*starts[1:], float("inf")], strict=False)
        failed += (start for start, end in spans if not any(start <= at < end for at in issued))
    return failed
