"""The leader keeps the records at a provider in memory, in virtual time."""

import asyncio
import random
from dataclasses import replace
from functools import wraps

import pytest

from common.aio.gather import run_alongside
from common.model.node import MESSAGE_PACED, NodeState
from common.model.routes import ROUTING_ID
from integration.support.exhaustive import IS_EXHAUSTIVE
from manager.data.restores.dns_pause import paused
from manager.dispatcher.liveness import Liveness
from manager.dispatcher.status_writer import StatusWriter
from manager.routes.dns.interfaces import Cause, DnsError, Record
from manager.routes.dns.record_names import ABANDON_SECONDS, adopted
from manager.routes.dns.record_plan import GRACE_SECONDS, Planner
from manager.routes.dns.zone_backoff import FOREIGN_SECONDS
from manager.status.problems.dns import dns_problems
from manager.status.problems.dns_records import record_problems
from tests.support.dns_records import (
    A1,
    A2,
    A3,
    ALL,
    OTHER_ZONE,
    STRANGER,
    ZONE,
    address_record,
    public,
    site,
)
from tests.support.dns_world import set_provider
from tests.support.virtual_time import run_virtually

WWW, STAR = "www.shop.test", "*.pr.shop.test"
DOWN, READY, HOUR = NodeState.DOWN, NodeState.READY, 3600


def story(test):
    """Runs the test with a site in virtual time."""

    async def work():
        async with site() as made:
            await test(made)

    run = wraps(test)(lambda: run_virtually(work))
    del run.__wrapped__  # its argument is no fixture
    return run


def problems(made):
    return {one.kind: one for one in record_problems(made.state, made.clock.now())}


@story
async def test_a_dead_router_leaves_at_once_and_returns_after_a_damping(made):
    await made.route(WWW, "a.other.test", "nowhere.invalid")
    assert (made.addresses(WWW), problems(made)) == (ALL, {})
    for hold in (30, 60):
        await made.set_state("n2", DOWN, 1)
        assert made.addresses(WWW) == (A1, A3)
        await made.set_state("n2", READY, hold - 1)
        assert made.addresses(WWW) == (A1, A3)
        await asyncio.sleep(2)
        assert made.addresses(WWW) == ALL


@story
async def test_a_dead_host_with_1000_names_takes_ten_batches_and_rest_takes_almost_nothing(made):
    hosts = [f"n{number}.{ZONE}" for number in range(1000)]
    made.dns.request_seconds = 1
    await made.route(*hosts, seconds=200)
    await made.route(*(f"new-{one}" for one in hosts[:200]), seconds=0)
    index, start = made.state.index, made.clock.now()
    await made.set_state("n2", DOWN, 200)
    removals = [at for at, _, _, remove in made.dns.writes if remove]
    additions = [at for at, _, add, _ in made.dns.writes if add and at > start]
    assert (len(removals), max(removals) < start + 30, max(removals) < min(additions)) == (10, 1, 1)
    assert {made.addresses(one) for one in hosts[::50]} == {(A1, A3)}
    assert made.state.index - index <= 40 + 1200 / 200  # the writes, and their confirmations
    index, requests = made.state.index, len(made.dns.requests)
    await asyncio.sleep(2 * HOUR)
    assert made.state.index == index
    assert len(made.dns.requests) - requests <= 2 * 1200 / 25


@story
async def test_periodic_reads_reach_every_name_of_a_large_zone(made):
    hosts = [f"n{number}.{ZONE}" for number in range(300)]
    made.dns.records[ZONE] |= {address_record(one, STRANGER) for one in hosts}
    await made.route(*hosts, seconds=60)
    made.dns.read_names.clear()
    await asyncio.sleep(HOUR / 2)
    assert set(made.dns.read_names) == {*hosts, *(f"*.{one}" for one in (ZONE, *hosts))}


@story
async def test_an_election_removes_nothing_and_the_new_leader_removes_the_old(made):
    await made.route(WWW)
    await made.elect()
    for node in ("n1", "n2", "n3"):
        await made.set_state(node, NodeState.UNKNOWN, 5)
    await made.set_state("n2", READY, 20)
    assert len(made.dns.writes) == 1
    await made.set_state("n1", DOWN, 1)
    assert made.addresses(WWW) == (A2, A3)


@story
async def test_routers_that_are_silent_together_leave_without_waiting_for_their_pacing(made):
    await made.route(WWW)
    await made.add(public("new", "192.0.2.4"))
    writer = StatusWriter(made.store)
    liveness = Liveness(made.store, writer, made.clock, {"new"}, lambda _: None)
    async with run_alongside(writer.run()), run_alongside(liveness.run()):
        await asyncio.sleep(1)
        await liveness.take_over()
        await asyncio.sleep(29)
        assert made.addresses(WWW) == (*ALL, "192.0.2.4")
        await asyncio.sleep(3)
    assert {made.state.nodes[one].status.message for one in ("n1", "n2", "n3")} == {MESSAGE_PACED}
    assert made.addresses(WWW) == ("192.0.2.4",)


@story
async def test_a_foreign_record_of_a_live_router_holds_back_no_removal_and_no_addition(made):
    await made.route(WWW, ZONE)
    await made.stop()
    made.dns.records[ZONE].add(address_record(WWW, "192.0.2.4"))
    await made.add(public("n4", "192.0.2.4"), public("n5", "192.0.2.5"))
    for node in ("n1", "n2", "n3"):
        await made.set_state(node, DOWN)
    await made.elect()
    await asyncio.sleep(5)
    assert made.addresses(WWW) == made.addresses(ZONE) == ("192.0.2.4", "192.0.2.5")


@story
async def test_a_new_revision_of_the_settings_tries_a_refused_zone_at_once(made):
    made.dns.error = DnsError("bad key", Cause.REFUSED)
    await made.route(WWW)
    made.dns.error = None
    await asyncio.sleep(HOUR / 2)
    assert made.state.dns_names[WWW].is_outside
    await set_provider(made.store, manages_records=True)
    await asyncio.sleep(5)
    assert made.addresses(WWW) == ALL


@story
async def test_a_leader_that_was_replaced_writes_nothing(made):
    await made.route(WWW)
    await made.store.begin_epoch()
    await made.set_state("n2", DOWN, 60)
    assert made.addresses(WWW) == ALL


@story
async def test_foreign_records_stay_until_they_are_adopted_and_then_outlast_the_route(made):
    made.dns.records[ZONE].add(address_record(WWW, STRANGER, is_proxied=True))
    await made.route(WWW)
    assert made.dns.writes == []
    assert problems(made)["dns-records-foreign"].command == f"swarmctl route dns adopt {WWW}"
    await made.update(adopted(made.state.dns_names[WWW], [STRANGER]))
    await asyncio.sleep(5)
    await made.unroute(WWW)
    await asyncio.sleep(2 * GRACE_SECONDS)
    assert made.dns.records[ZONE] == {address_record(WWW, one, is_proxied=True) for one in ALL}
    assert (made.state.dns_names, problems(made)) == ({}, {})


@story
async def test_a_deleted_record_comes_back_and_an_added_one_stays(made):
    await made.route(WWW)
    made.dns.records[ZONE] ^= {address_record(WWW, A1), address_record(WWW, STRANGER)}
    await asyncio.sleep(HOUR + 10)
    assert made.addresses(WWW) == (*ALL, STRANGER)
    await made.unroute(WWW)
    await asyncio.sleep(GRACE_SECONDS + 70)
    assert (made.addresses(WWW), made.state.dns_names) == ((STRANGER,), {})


@story
async def test_a_route_that_returns_in_time_has_never_lost_its_records(made):
    await made.route(WWW)
    for _ in range(2):
        await made.unroute(WWW)
        await asyncio.sleep(GRACE_SECONDS - 10)
        await made.route(WWW)
    assert (made.addresses(WWW), len(made.dns.writes)) == (ALL, 1)


@story
async def test_previews_cost_no_request_unless_they_hide_the_wildcard(made):
    await made.route(STAR)
    requests = len(made.dns.requests)
    await made.route("1.pr.shop.test")
    assert len(made.dns.requests) == requests
    made.dns.records[ZONE] |= {Record("MX", name, "x") for name in ("2.pr.shop.test", "a.3.pr.shop.test")}  # fmt: skip
    await made.route("2.pr.shop.test", "3.pr.shop.test")
    assert [made.addresses(f"{n}.pr.shop.test") for n in "123"] == [(), ALL, ALL]
    await made.unroute(STAR)
    await asyncio.sleep(5)
    assert made.addresses("1.pr.shop.test") == made.addresses(STAR) == ALL


@story
async def test_a_hidden_name_is_found_once_the_name_servers_have_the_wildcard(made):
    made.dns.propagation_seconds = 20
    made.dns.records[ZONE].add(Record("MX", "2.pr.shop.test", "x"))
    await made.route(STAR, "1.pr.shop.test", "2.pr.shop.test", seconds=90)
    assert [made.addresses(f"{n}.pr.shop.test") for n in "12"] == [(), ALL]


@story
async def test_a_record_below_a_proxied_wildcard_is_proxied(made):
    await made.route(STAR)
    made.dns.records[ZONE] = {one._replace(is_proxied=True) for one in made.dns.records[ZONE]}
    await asyncio.sleep(HOUR + 10)
    await made.route("1.pr.shop.test", "2.pr.shop.test", "a.2.pr.shop.test")
    assert made.addresses("1.pr.shop.test") == ()
    assert made.addresses("2.pr.shop.test") == made.addresses("a.2.pr.shop.test") == ALL
    assert all(one.is_proxied for one in made.dns.records[ZONE])


def answers(made, name):
    zone = OTHER_ZONE if name == OTHER_ZONE else ZONE
    return tuple(sorted(one.value for one in made.dns.answer(zone, name)))


@pytest.mark.parametrize("deeper", ["api.acme", "*.acme", "v1.api.acme"])
@pytest.mark.parametrize("has_route", [False, True])
def test_a_deeper_record_never_takes_a_name_of_a_wildcard_route_out_of_dns(deeper, has_route):
    between, host = "acme.pr.shop.test", f"{deeper}.pr.shop.test"

    @story
    async def run(made):
        await made.route(STAR, *[between] * has_route)
        seen = []
        made.dns.on_write = lambda *_: seen.append(answers(made, between))
        made.dns.refused = {between}
        await made.route(host, seconds=60)
        assert (made.addresses(host), list(problems(made))) == ((), ["dns-records-failing"])
        made.dns.refused = set()
        await asyncio.sleep(HOUR)
        if has_route:
            await made.unroute(between)
        await made.set_state("n2", DOWN, HOUR)
        assert (made.addresses(between), made.addresses(host)) == ((A1, A3), (A1, A3))
        await made.unroute(host)
        made.dns.refused = {host}
        await asyncio.sleep(HOUR)
        assert made.addresses(between) == (A1, A3)
        made.dns.refused = set()
        await asyncio.sleep(2 * HOUR)
        assert {one.name for one in made.dns.records[ZONE]} == set(made.state.dns_names) == {STAR}
        assert all(seen)

    run()


@story
async def test_a_parent_with_foreign_records_or_in_another_zone_is_not_touched(made):
    made.dns.records[ZONE].add(address_record("a.pr.shop.test", STRANGER))
    made.dns.records["b.pr.shop.test"] = set()
    await made.route(STAR, "api.a.pr.shop.test", "api.b.pr.shop.test")
    assert [made.addresses(f"api.{one}.pr.shop.test") for one in "ab"] == [ALL, ALL]
    assert [made.addresses(f"{one}.pr.shop.test") for one in "ab"] == [(STRANGER,), ()]
    assert problems(made) == {}


@pytest.mark.parametrize("host", ["1.pr.shop.test", "api.eu.pr.shop.test", "*.eu.pr.shop.test"])
@pytest.mark.parametrize(
    "record", [Record("A", STAR, STRANGER, is_proxied=True), Record("CNAME", STAR, "cdn.test")]
)
def test_a_name_that_a_foreign_wildcard_answers_for_is_left_alone_until_adopted(record, host):
    @story
    async def run(made):
        made.dns.records[ZONE].add(record)
        await made.route(host, seconds=HOUR)
        problem = problems(made)["dns-records-foreign"]
        assert (made.dns.writes, "route dns adopt" in problem.command) == ([], True)
        assert problem.reasons[0].endswith(f"{STAR} answers for it with {record.value}")
        await made.update(adopted(made.state.dns_names[host], []))
        await asyncio.sleep(5)
        own = {address_record(host, one, is_proxied=record.is_proxied) for one in ALL}
        assert (made.dns.records[ZONE], problems(made)) == ({record, *own}, {})

    run()


@story
async def test_a_foreign_wildcard_that_reaches_the_swarm_is_no_problem(made):
    made.dns.records[ZONE] |= {address_record(STAR, A1), Record("CNAME", "*.qa.shop.test", WWW)}
    await made.route(WWW, "1.pr.shop.test", "1.qa.shop.test")
    planner = Planner(made.state, made.clock.now())
    direct, alias, _ = map(planner.plan, planner.names())
    assert (direct.state, alias.state, problems(made)) == ("foreign", "alias", {})
    assert direct.reason.endswith("it works, but will not follow the routers")


@story
async def test_a_name_that_a_foreign_wildcard_does_not_answer_for_gets_records(made):
    made.dns.records[ZONE] |= {address_record(STAR, STRANGER), Record("MX", "a.1.pr.shop.test", "")}
    await made.route("1.pr.shop.test", "2.pr.shop.test", "a.2.pr.shop.test")
    assert [made.addresses(f"{n}.pr.shop.test") for n in "12"] == [ALL, ()]
    await made.update(adopted(made.state.dns_names["a.2.pr.shop.test"], []))
    await asyncio.sleep(5)
    assert made.addresses("2.pr.shop.test") == ALL


@story
async def test_the_adoption_of_a_wildcard_hands_over_the_names_below_it(made):
    made.dns.records[ZONE].add(address_record(STAR, STRANGER))
    hosts = "1.pr.shop.test", "a.2.pr.shop.test"
    await made.route(STAR, *hosts)
    assert made.dns.writes == []
    await made.update(adopted(made.state.dns_names[STAR], [STRANGER]))
    await asyncio.sleep(10)
    assert {answers(made, one) for one in (*hosts, "2.pr.shop.test")} == {ALL}
    assert (made.addresses(hosts[0]), problems(made)) == ((), {})


@story
async def test_a_bad_name_and_a_bad_zone_block_no_others(made):
    hosts = [f"n{number:02}.{ZONE}" for number in range(30)]
    made.dns.refused, made.dns.hanging = {hosts[7]}, {OTHER_ZONE}
    await made.route(*hosts, OTHER_ZONE, seconds=120)
    assert [one for one in hosts if made.addresses(one) != ALL] == [hosts[7]]
    await asyncio.sleep(2 * HOUR)
    await made.set_state("n2", DOWN, 5)
    assert made.addresses(hosts[8]) == (A1, A3)
    reasons = problems(made)["dns-records-failing"].reasons
    assert reasons[0] == f"cannot update {OTHER_ZONE} and {hosts[7]}"


@story
async def test_a_revoked_token_is_repeated_only_in_a_critical_problem(made):
    await made.route(WWW)
    made.dns.error = DnsError("HTTP 403", Cause.REFUSED)
    await made.route(f"new.{ZONE}")
    [provider] = dns_problems(made.state, made.clock.now())
    assert "HTTP 403" in provider.reasons[0]
    assert problems(made)["dns-records-failing"].reasons == (f"cannot update new.{ZONE}",)
    await made.set_state("n2", DOWN, 5)
    assert "HTTP 403" in problems(made)["dns-records-failing"].reasons


@story
async def test_a_rate_limit_is_waited_for_and_a_dead_host_in_dns_is_critical(made):
    await made.route(WWW)
    made.dns.error, requests = DnsError("HTTP 429", Cause.LIMITED, 300), len(made.dns.requests)
    await made.set_state("n2", DOWN, 299)
    problem = problems(made)["dns-records-failing"]
    assert (problem.severity, len(made.dns.requests)) == ("critical", requests + 1)
    assert f"still sends clients to {A2}" in problem.reasons[0]
    made.dns.error = None
    await asyncio.sleep(3)
    assert (made.addresses(WWW), problems(made)) == ((A1, A3), {})


@story
async def test_a_record_that_is_created_after_its_timeout_is_still_removed(made):
    late = made.dns.late = []
    await made.route(WWW, seconds=3)
    made.dns.late = None
    await made.set_state("n2", DOWN)
    await made.elect()
    await asyncio.sleep(200)
    made.dns.late = late
    made.dns.land()
    assert made.addresses(WWW) == ALL
    await asyncio.sleep(61)
    assert made.addresses(WWW) == (A1, A3)


@story
async def test_a_zone_that_is_gone_is_given_up_a_week_after_the_route(made):
    await made.route(WWW)
    del made.dns.records[ZONE]
    await made.unroute(WWW)
    await asyncio.sleep(ABANDON_SECONDS - 100)
    assert list(problems(made)) == ["dns-records-failing"]
    await asyncio.sleep(200)
    assert made.state.dns_names == {}


@story
async def test_records_stay_while_paused_or_off_and_are_given_up_with_the_provider(made):
    await made.route(WWW)
    await made.update(paused(made.state.routings[ROUTING_ID]))
    requests = len(made.dns.requests)
    await made.set_state("n2", DOWN, 2 * HOUR)
    assert len(made.dns.requests) == requests
    assert problems(made)["dns-records-paused"].command == "swarmctl swarm update --dns-records"
    await set_provider(made.store, manages_records=True)
    await asyncio.sleep(2)
    await set_provider(made.store, provider="")
    await asyncio.sleep(2)
    assert (made.addresses(WWW), made.state.dns_names) == ((A1, A3), {})


@story
async def test_routers_without_an_address_are_a_problem(made):
    for node in list(made.state.nodes.values()):
        await made.update(replace(node, spec=replace(node.spec, labels={})))
    await made.route(WWW)
    assert (list(problems(made)), made.dns.writes) == (["dns-no-address"], [])


HOSTS = (ZONE, WWW, STAR, "1.pr.shop.test", "a.1.pr.shop.test", OTHER_ZONE)
TAKEN = address_record("taken.shop.test", A2)


def hides_star(made):
    is_kept = STAR in made.state.route_hosts and made.addresses(STAR) != (STRANGER,)
    return is_kept and "a.1.pr.shop.test" in made.state.route_hosts


class Chaos:
    """Disturbs a site, and checks each write."""

    def __init__(self, made, rng):
        self.made, self.rng, self.foreign = made, rng, {TAKEN}
        self.unrouted_at, self.is_late = {}, False
        made.dns.records[ZONE].add(TAKEN)
        made.dns.on_write = self.check

    def check(self, add, remove):
        made = self.made
        assert self.foreign.isdisjoint(remove), "a foreign record was removed"
        assert TAKEN.name not in {one.name for one in add}, "a foreign name was changed"
        if self.is_late:
            return
        assert all(one.value in made.state.dns_names[one.name].owned for one in (*add, *remove))
        for name in {one.name for one in remove}:
            added, removed = ({one.value for one in both if one.name == name} for both in (add, remove))  # fmt: skip
            has_expired = made.clock.now() >= self.unrouted_at.get(name, 1e9) + GRACE_SECONDS
            assert has_expired or {*made.addresses(name), *added} - removed, f"{name} was emptied"

    async def step(self):
        made, rng, dns = self.made, self.rng, self.made.dns
        host = rng.choice(HOSTS)
        zone = OTHER_ZONE if host == OTHER_ZONE else ZONE
        match rng.choice(["node"] * 4 + ["route", "leader", "leader", "provider", "late", "edit"]):
            case "node":
                await made.set_state(
                    rng.choice([*made.state.nodes]), rng.choice([*NodeState, READY])
                )
            case "route" if host in made.state.route_hosts:
                self.unrouted_at.setdefault(host, made.clock.now())
                await made.unroute(host)
            case "route":
                await made.route(host, seconds=0)
            case "leader":
                await made.elect()
            case "provider":
                errors = [None] * 6 + [
                    DnsError("no", cause) for cause in Cause if cause != "lookup"
                ]
                dns.error, dns.write_error = rng.choice(errors), rng.choice(errors)
                dns.applies_failed_writes = rng.random() < 0.5
            case "late":
                await self.delay_writes()
            case _ if rng.random() < 0.5 and made.addresses(host):
                self.foreign.add(record := address_record(host, STRANGER))
                dns.records[zone].add(record)
            case _ if len(own := set(made.addresses(host)) - {STRANGER}) == len(ALL):
                dns.records[zone].discard(address_record(host, rng.choice(sorted(own))))
                await asyncio.sleep(0)
        await asyncio.sleep(rng.choice([0, 0.3, 1, 3, 20, 100, 1000]))

    async def delay_writes(self):
        made, late = self.made, []
        made.dns.late = late
        await made.set_state("n1", self.rng.choice([READY, DOWN]), 40)
        made.dns.late = None
        await made.set_state("n1", self.rng.choice([READY, DOWN]), self.rng.choice([0, 5, 300]))
        made.dns.late, self.is_late = late, True
        made.dns.land()
        self.is_late = False


@pytest.mark.parametrize("seed", range(20 if IS_EXHAUSTIVE else 4))
def test_records_converge_and_foreign_ones_survive_whatever_fails(seed):
    async def work():
        async with site() as made:
            chaos = Chaos(made, random.Random(seed))
            await made.route(*HOSTS, TAKEN.name, seconds=0)
            for _ in range(60):
                await chaos.step()
            made.dns.error = made.dns.write_error = None
            for node, state in (("n1", READY), ("n2", DOWN), ("n3", READY)):
                await made.set_state(node, state)
            await asyncio.sleep(FOREIGN_SECONDS + 2 * HOUR)
            assert chaos.foreign <= made.dns.records[ZONE] | made.dns.records[OTHER_ZONE]
            for host in HOSTS:
                own = tuple(one for one in made.addresses(host) if one != STRANGER)
                is_left = (made.addresses(host) or answers(made, host)) == (STRANGER,)
                is_covered = host == "1.pr.shop.test" and not own and answers(made, host)
                is_routed = host in made.state.route_hosts
                is_between = host == "1.pr.shop.test" and hides_star(made)
                is_kept = (is_routed or is_between) and not is_left and not is_covered
                assert own == ((A1, A3) if is_kept else ()), host

    run_virtually(work)
