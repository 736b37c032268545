"""The certificate loops in virtual time."""

import asyncio
import logging
import ssl
from dataclasses import replace

import pytest
from cryptography import x509

from common.features import SUPPORTED
from common.model.node import RouterReport
from common.model.routes import ROUTING_ID, RouteHost, Source
from common.model.swarm_time import Period, SwarmTime
from integration.support.exhaustive import IS_EXHAUSTIVE
from manager.cluster import control_loop as control
from manager.routes import acme_steps
from manager.routes.acme_steps import Reach, RenewalInfo
from manager.routes.tls import loop
from manager.routes.tls.driver import drive_certificates
from manager.store.changes import Delete
from tests.support.acme_world import CLUSTER, DAY, HOUR, PRIVATE, PUBLIC, AcmeWorld, acme_world, own
from tests.support.every_kind import restored_from
from tests.support.virtual_time import run_virtually, virtually
from worker.router.certificates import is_sound


@pytest.fixture(autouse=True)
def long_sleeps(monkeypatch, caplog):
    monkeypatch.setattr(control, "SLEEP_SECONDS_MAX", 365 * DAY)
    yield
    assert [one for one in caplog.get_records("call") if one.levelno >= logging.ERROR] == []


def most_within(moments, seconds):
    return max((sum(at <= one < at + seconds for one in moments) for at in moments), default=0)


@pytest.mark.parametrize("name", ["shop.localhost", ".".join(["x" * 60] * 4)])
def test_the_first_host_starts_the_loops_and_gets_a_local_certificate(name, tmp_path):
    async def work():
        world = AcmeWorld()
        await world.add(CLUSTER)
        task = asyncio.create_task(
            drive_certificates(world.store, world.clock, lambda: "id", world.nodes)
        )
        await asyncio.sleep(1)
        assert not world.state.routings
        await world.add(RouteHost(id=name))
        await asyncio.sleep(0.001)
        task.cancel()
        return world.host(name).certificate, world.state.routings[ROUTING_ID].local_ca

    served, ca = run_virtually(work)
    leaf = x509.load_pem_x509_certificate(served.chain)
    leaf.verify_directly_issued_by(x509.load_pem_x509_certificate(ca.chain))
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == [name]
    assert is_sound(name, served.chain + served.key)
    (tmp_path / "pem").write_bytes(served.chain + served.key)
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(tmp_path / "pem")


def test_many_hosts_take_linear_work(monkeypatch):
    calls = []
    for name in ("plan", "issue", "new_ca"):
        actual = getattr(loop, name)
        monkeypatch.setattr(loop, name, lambda *a, f=actual, n=name: calls.append(n) or f(*a))

    async def work():
        async with acme_world(None, *(f"h{n}.shop.test" for n in range(300))) as world:
            await asyncio.sleep(0.001)
            assert all(one.certificate for one in world.state.route_hosts.values())

    run_virtually(work)
    assert (calls.count("new_ca"), calls.count("issue")) == (1, 300)
    assert calls.count("plan") <= 5 * 300


@virtually
async def test_a_host_is_local_until_its_order_ends_and_is_renewed_at_two_thirds():
    async with acme_world(PRIVATE, "shop.test") as world:
        await asyncio.sleep(0.001)
        assert world.host().certificate.source is Source.LOCAL
        await asyncio.sleep(59 * DAY)
        first = world.host().certificate
        assert (first.source, len(world.network.orders)) == (Source.ACME, 1)
        await asyncio.sleep(2 * DAY)
        assert [replaces for _, _, replaces in world.network.orders] == [None, first]
        assert world.host().certificate.not_after > first.not_after
        assert not world.state.acme_orders


@virtually
async def test_a_window_in_the_past_renews_at_once_but_not_in_a_loop():
    async with acme_world(PUBLIC, "shop.org") as world:
        await asyncio.sleep(10 * DAY)
        world.network.info = RenewalInfo((0.0, 1.0), HOUR)
        await asyncio.sleep(DAY + 60)
        assert len(world.network.orders) > 1
        await asyncio.sleep(5 * DAY)
        assert len(world.network.orders) == 1 + 4
        assert "4 certificates for this name" in world.host("shop.org").backoff.error


@virtually
async def test_acme_takes_over_before_a_user_certificate_expires():
    async with acme_world(PRIVATE) as world:
        await world.add(own("wild", "*.test", days=30), RouteHost(id="shop.test"))
        await asyncio.sleep(26 * DAY)
        assert (world.host().certificate.origin, world.network.orders) == ("wild", [])
        await asyncio.sleep(2 * DAY)
        assert (world.host().certificate.origin, len(world.network.orders)) == ("wild", 1)
        await asyncio.sleep(2 * DAY)
        assert world.host().certificate.source is Source.ACME
        await world.add(own("new", "shop.test", days=300))
        await asyncio.sleep(1)
        assert (world.host().certificate.origin, world.host().acme_thumbprint) == ("new", "")
        await world.store.propose([Delete(table="user_certificate", id="new")])
        await asyncio.sleep(60)
        assert (world.host().certificate.source, len(world.network.orders)) == (Source.ACME, 1)


@virtually
async def test_a_typo_is_never_ordered_unless_a_user_insists():
    async with acme_world(PRIVATE, "shop.test") as world:
        world.network.reach = Reach.ELSEWHERE
        await asyncio.sleep(3 * HOUR)
        assert (world.network.orders, world.host().backoff.error) == ([], "it leads elsewhere")
        assert world.network.checks < 45
        await world.change(acme_steps.retried(world.host(), PRIVATE))
        await asyncio.sleep(5)
        assert (world.host().certificate.source, world.host().backoff.error) == (Source.ACME, "")


@virtually
async def test_without_a_router_nothing_is_ordered():
    async with acme_world(PRIVATE) as world:
        node = world.state.nodes["n1"]
        await world.change(node, description=replace(node.description, router=RouterReport()))
        await world.add(RouteHost(id="shop.test"))
        await asyncio.sleep(HOUR)
        assert (world.network.orders, world.host().backoff.error) == ([], "no node serves routes")


@virtually
async def test_retry_after_outlasts_the_leader():
    async with acme_world(PRIVATE, "shop.test") as world:
        world.network.error = ("too many\ncertificates", 5 * HOUR)
        await asyncio.sleep(60)
        world.network.error = None
        await world.elect()
        await asyncio.sleep(4.9 * HOUR)
        assert (len(world.network.orders), world.host().backoff.error) == (
            1,
            "too many certificates",
        )
        await asyncio.sleep(0.2 * HOUR)
        assert world.host().certificate.source is Source.ACME


@virtually
async def test_a_new_leader_repeats_an_interrupted_order_after_30_seconds():
    async with acme_world(PRIVATE, "shop.test") as world:
        await asyncio.sleep(2)
        await world.elect()
        await asyncio.sleep(29)
        assert len(world.network.orders) == 1
        await asyncio.sleep(5)
        assert world.host().certificate.source is Source.ACME
        assert sorted(one.outcome for one in world.state.acme_orders.values()) == [
            "issued",
            "unknown",
        ]


@virtually
async def test_a_new_leader_does_not_hurry_after_a_failed_order():
    async with acme_world(PRIVATE, "shop.test") as world:
        world.network.error = ("refused",)
        await asyncio.sleep(10)
        await world.elect()
        await asyncio.sleep(280)
        assert len(world.network.orders) == 1


@virtually
async def test_leaders_that_die_during_the_order_repeat_it_only_once():
    async with acme_world(PRIVATE, "shop.test") as world:
        for _ in range(100):
            await asyncio.sleep(2)
            await world.elect()
        assert len(world.network.orders) == 2


@pytest.mark.parametrize(("name", "first"), [("h{}.shop.org", 40), ("shop{}.org", 250)])
def test_many_names_wait_for_the_limits_of_domain_and_account(name, first):
    async def work():
        async with acme_world(PUBLIC, *map(name.format, range(first + 10))) as world:
            await asyncio.sleep(2 * HOUR)
            hosts = world.state.route_hosts.values()
            assert len(world.network.orders) == first
            assert sum("rate limit" in one.backoff.error for one in hosts) == 10
            await asyncio.sleep(7 * DAY if first == 40 else 2 * HOUR)
            assert {one.certificate.source for one in hosts} == {Source.ACME}

    run_virtually(work)


@virtually
async def test_a_restore_keeps_certificates_account_and_orders():
    async with acme_world(PRIVATE, "shop.test") as world:
        await world.add(own("own", "other.test"))
        await asyncio.sleep(60)
        restored, saved = restored_from(world.state), world.state.objects()
        for table in ("routing", "route_host", "user_certificate", "acme_order"):
            assert restored[table] == saved[table] != []


async def _disturb(world, name):
    rng, host = world.rng, world.state.route_hosts.get(name)
    routing = world.state.routings[ROUTING_ID]
    match rng.randrange(7):
        case _ if host is None:
            await world.add(RouteHost(id=name))
        case 0:
            await world.elect()
        case 1:
            await world.store.propose([Delete(table="route_host", id=name)])
        case 2:
            await world.change(host, released_at=0.0 if host.released_at else world.clock.now())
        case 3:
            await world.change(acme_steps.retried(host, routing.acme))
        case 4:
            settings = replace(routing.acme, revision=routing.acme.revision + 1)
            await world.change(routing, acme=settings)
        case 5:
            world.network.error = rng.choice([None, ("invalid",)])
        case _:
            world.network.reach = rng.choice([Reach.SWARM, *Reach])


@pytest.mark.parametrize("seed", range(4 if IS_EXHAUSTIVE else 2))
def test_no_history_exceeds_the_limits_of_lets_encrypt(seed):
    names = [f"h{n}.shop.org" for n in range(3 if seed % 2 else 30)]

    async def work():
        async with acme_world(PUBLIC, seed=seed) as world:
            for _ in range(250):
                await _disturb(world, world.rng.choice(names))
                await asyncio.sleep(world.rng.choice([0.01, 1, 5, 60]))
                live = [one for one in world.state.route_hosts.values() if not one.released_at]
                assert all(world.clock.now() < one.certificate.not_after for one in live)
            world.network.reach, world.network.error = Reach.SWARM, None
            await asyncio.sleep(9 * DAY)
            live = [one for one in world.state.route_hosts.values() if not one.released_at]
            assert all(one.certificate.source is Source.ACME for one in live)
            return world.network

    network = run_virtually(work)
    assert most_within([at for at, _ in network.issued], 7 * DAY) <= 50
    for name in names:
        issued = [at for at, host in network.issued if host == name]
        failed = [at for at, host, _ in network.orders if host == name and at not in issued]
        assert max(most_within(issued, 7 * DAY), most_within(failed, HOUR)) < 5


@pytest.mark.parametrize(("settings", "source"), [(None, Source.LOCAL), (PUBLIC, Source.ACME)])
def test_certificates_recover_from_a_calendar_that_was_a_year_ahead(settings, source):
    async def work():
        async with acme_world(settings, "shop.org") as world:
            await asyncio.sleep(HOUR)
            await world.change(world.state.cluster(), features=SUPPORTED)
            await world.add(SwarmTime(periods=(Period(began_at=0, offset_seconds=365 * DAY),)))
            await asyncio.sleep(DAY)
            await world.change(world.state.time, periods=(Period(began_at=0),))
            for seconds in (1, 100 * DAY):
                await asyncio.sleep(seconds)
                served = world.host("shop.org").certificate
                assert served.source is source
                assert served.not_before <= world.clock.now() < served.not_after

    run_virtually(work)
