"""A wildcard and the names below it belong to one stack, and a protected name never reaches an open wildcard."""

import json
import random
from dataclasses import replace

import pytest

from common.features import SUPPORTED
from common.model.stack import STACK_LABEL
from common.protocol.network_records import ROUTERS, HostRecord
from common.protocol.route_messages import FailedRequests
from common.routes.labels import plain_routes, serving
from integration.support.exhaustive import IS_EXHAUSTIVE
from manager.dispatcher.assignments.diffs import split_records
from manager.dispatcher.assignments.network_records import RecordTable
from manager.orchestrator.label_settings import merged
from manager.routes.claims import ClaimLoop, conflict_of, decide
from manager.routes.failing import checked
from manager.routes.old_routers import old_router_warnings
from manager.status.problems.routes import RouteCheck
from manager.store.changes import Update
from manager.store.watch import Changed
from tests.manager.routes.test_closed_paths import deploy_randomly, removed, start
from tests.manager.services.stacks.test_releases import new_shop, spec
from tests.support import two_stacks
from tests.support.api_swarm import api_swarm, service_body
from tests.support.builders import NOW, applied
from tests.support.routes import host, routed, router, swarm_of

ALL, ONE, OTHER = "*.shop.test", "one.shop.test", "other.shop.test"
OFFICE = "192.0.2.0/24"


def labels(*names):
    """A route that ends with ! is protected."""
    found = {f"swarmd.route.allow.{one[:-1]}": OFFICE for one in names if one.endswith("!")}
    return found | {"swarmd.route": ",".join(f"{one.rstrip('!')}:80" for one in names)}


def member(name, stack, *names, at=0.0):
    return routed(name, "", stack, at=at, labels=labels(*names))


def answer(records, name=ONE, path=""):
    """The service that gets a stranger's request, or the router's status."""
    hosts = (one for one in records.values() if isinstance(one, HostRecord))
    routes = {served.route: served.service_name for one in hosts for served in one.routes}
    route = serving(routes, name, path)
    if route is None:
        return 404
    return 503 if route.maintenance else 403 if route.allowed else routes[route]


def answer_in(state, *request):
    return answer(RecordTable(state).of(ROUTERS), *request)


def settled(state, now=NOW):
    """A wildcard and the names below it wait for each other."""
    for name in sorted(ClaimLoop().keys(state)) * 3:
        applied(state, decide(state, name, now).changes, now)
    return state


def losers(state):
    found = (RouteCheck(state, NOW).service_problems(one) for one in state.services.values())
    return [one.name for problems in found for one in problems if one.kind == "route-conflict"]


# ---------------------------------------------------------------------------------------- ownership

CLAIMS = {
    "one stack has both": ([member("all", "a", ALL), member("one", "a", ONE)], ["one", "all"], []),
    "a race goes to the name": (
        [member("all", "a", ALL), member("one", "b", ONE, at=1)], ["one", 404], ["all"],
    ),
    "a stored wildcard stays when an older service returns to a name": (
        [host(ALL, "a"), member("all", "a", ALL, at=1), member("one", "b", ONE)], ["all", "all"], ["one"],
    ),
    "a stored name stays when an older service returns to a wildcard": (
        [host(ONE, "b"), member("all", "a", ALL), member("one", "b", ONE, at=1)], ["one", 404], ["all"],
    ),
    "the wildcard stays if both are stored": (
        [host(ALL, "a"), host(ONE, "b"), member("all", "a", ALL), member("one", "b", ONE)], ["all", "all"], ["one"],
    ),
    "an excluded service keeps no name from the wildcard's stack": (
        [host(ALL, "a"), member("all", "a", ALL), member("old", "b", ONE), member("one", "a", ONE, at=1)],
        ["one", "all"], ["old"],
    ),
    "a wildcard goes to the stack that has the names below it": (
        [host(ONE, "b"), member("one", "b", ONE), member("old", "a", ALL), member("all", "b", ALL, at=1)],
        ["one", "all"], ["old"],
    ),
    "the domain itself and deeper names are free": (
        [host(ALL, "a"), member("all", "a", ALL), member("one", "b", "shop.test", f"a.{ONE}", f"*.{ONE}")],
        ["all", "all"], [],
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", CLAIMS)
def test_claims(case):
    objects, expected, expected_losers = CLAIMS[case]
    state = settled(swarm_of(*objects))
    assert [answer_in(state, one) for one in (ONE, OTHER)] == expected
    assert losers(state) == expected_losers


@pytest.mark.parametrize(("path", "seconds"), [("", 0), ("/admin!", 60)])
def test_a_name_with_protected_paths_excludes_a_wildcard_while_it_remembers_them(path, seconds):
    state = settled(removed(settled(swarm_of(member("one", "a", ONE + path))), "one"))
    state = swarm_of(*state.route_hosts.values(), member("all", "b", ALL))
    answers = [answer_in(settled(state, NOW + one)) for one in (seconds - 1, seconds)]
    assert answers == [404 if seconds else "all", "all"]


@pytest.mark.parametrize(("own", "foreign"), [(ALL, ONE), (ONE, ALL), (ALL, ALL)])
async def test_a_release_keeps_the_names_whose_route_it_moves(own, foreign):
    rival = member("rival", "blog", foreign).spec
    async with new_shop() as shop:
        await shop.deploy(spec("web", "v1", 1, labels=labels(own)), seconds=20)
        release = await start(shop, [])
        await shop.prune(release, "web")
        await shop.advance(2)
        assert "belongs to stack shop (kept without a route" in conflict_of(
            shop.world.state, rival, *plain_routes(rival.labels)
        )
        await shop.submit(release)
        await shop.advance(5)
        assert conflict_of(shop.world.state, rival, *plain_routes(rival.labels)) == ""


@pytest.mark.parametrize("seed", range(40 if IS_EXHAUSTIVE else 10))
def test_no_order_of_writes_mixes_stacks_below_a_wildcard(seed):
    """The loop decides only the names that a change touches, late, and several from one state."""
    rng, state, loop = random.Random(seed), swarm_of(), ClaimLoop()
    table, due, put = RecordTable(state), set(), state.put

    def put_and_check(index, changes):
        changes = list(changes)
        put(index, changes)
        due.update(name for one in changes for name in loop.touched(state, one))
        table.see(changes)
        records = table.of(ROUTERS)
        assert dict(records) == dict(RecordTable(state).of(ROUTERS))
        if f"host/{ALL}" in records:
            hosts = (one for one in records.values() if isinstance(one, HostRecord))
            assert len({one.stack for record in hosts for one in record.routes if one.stack}) == 1

    state.put = put_and_check
    for step in range(60):
        name = rng.choice("wxyz")
        names = rng.sample((ALL, ONE, OTHER), rng.choice((1, 1, 2)))
        new = member(name, "ab"[name in "wx"], *(one + rng.choice(("", "!")) for one in names))
        old, new = state.services.get(name), replace(new, created_at=rng.random())
        state.put(state.index + 1, [Changed(old, None if old and rng.random() < 0.5 else new)])
        while due and (step == 59 or rng.random() < 0.6):
            keys = rng.sample(sorted(due), rng.randint(1, len(due)))
            due.difference_update(keys)
            applied(state, [one for key in keys for one in decide(state, key, NOW).changes], NOW)
    assert [key for key in loop.keys(state) if decide(state, key, NOW).changes] == []


def test_a_change_of_one_name_or_of_a_stored_wildcard_searches_no_other_name():
    state = settled(swarm_of(member("all", "a", ALL), member("one", "a", ONE)))
    state.hosts_by_wildcard = state.services_by_wildcard = None
    for one in state.services.values():
        for name in ClaimLoop().touched(state, Changed(one, one)):
            assert decide(state, name, NOW).changes == ()
        assert conflict_of(state, one.spec, *plain_routes(one.spec.labels)) == ""


# ------------------------------------------------------------------------------------------ the API


async def enable(swarm, features=SUPPORTED):
    await swarm.store.propose(
        [Update(object=replace(swarm.store.state.cluster(), features=features))]
    )


async def settle(swarm):
    for name in ClaimLoop().keys(swarm.store.state):
        if changes := decide(swarm.store.state, name, NOW).changes:
            await swarm.store.propose(changes)


async def test_a_wildcard_needs_the_feature():
    async with api_swarm() as swarm:
        await enable(swarm, tuple(set(SUPPORTED) - {"protection"}))
        status, body = await swarm.call(
            "POST", "/services/create", json=service_body(Labels=labels(ALL))
        )
        assert (status, "a wildcard route needs the feature protection" in body) == (
            409,
            True,
        )


REFUSALS = {
    (ALL, ONE): f"host name {ONE} is covered by {ALL}, which belongs to stack billing (service billing_site)",
    (ONE, ALL): f"host name {ALL} covers {ONE}, which belongs to stack billing (service billing_site)",
    (ALL, ALL): f"host name {ALL} belongs to stack billing (service billing_site)",
}  # fmt: skip


@pytest.mark.parametrize("is_stored", [False, True])
@pytest.mark.parametrize(("first", "second"), REFUSALS)
async def test_another_stack_is_refused_and_only_an_administrator_learns_whose_it_is(
    first, second, is_stored
):
    async with two_stacks.two_stacks() as stacks:
        await stacks.as_root(
            "/services/create", two_stacks.spec("billing_site", Labels=labels(first))
        )
        if is_stored:
            await settle(stacks.root)
        body = two_stacks.spec("shop_site", Labels=labels(second))
        stacks.caller = two_stacks.deployer(f"--allow-host {ALL}")
        for path, sent in (
            ("/services/create", {"json": body}),
            ("/swarmd/stacks/shop/check", {"data": f"service {json.dumps(body)}\n".encode()}),
        ):
            assert REFUSALS[first, second] in str(await stacks.root.call("POST", path, **sent))
            text = str(await stacks.call("POST", path, **sent))
            assert "another stack" in text
            assert "billing" not in text
            assert first == second or first not in text


@pytest.mark.parametrize(
    ("grant", "status"),
    [(ALL, 201), (ONE, 403), ("shop.test", 403), ("*.test", 403), (f"*.{ONE}", 403)],
)
async def test_only_the_grant_of_the_same_wildcard_permits_it(grant, status):
    async with two_stacks.two_stacks() as stacks:
        stacks.caller = two_stacks.deployer(f"--allow-host {grant}")
        assert (await stacks.create(two_stacks.spec(Labels=labels(ALL))))[0] == status


@pytest.mark.parametrize(("own", "foreign"), [(ALL, ONE), (ONE, ALL)])
async def test_the_problem_of_a_loser_names_nothing_of_the_other_stack(own, foreign):
    async with two_stacks.two_stacks() as stacks:
        await stacks.as_root(
            "/services/create", two_stacks.spec("billing_site", Labels=labels(foreign))
        )
        await settle(stacks.root)
        loser = stacks.root.service("shop_web")
        returned = replace(loser.spec, labels={**loser.spec.labels, **labels(own)})
        await stacks.root.store.propose([Update(object=replace(loser, spec=returned))])
        await settle(stacks.root)
        (listed,) = (await stacks.call("GET", "/swarmd/routes"))[1]
        verb = "covers a name of" if own == ALL else "belongs to"
        assert listed["Conflict"] == f"host name {own} {verb} another stack"


def test_failed_requests_count_for_the_wildcard():
    examples = (
        FailedRequests(host=one, path="/", status=500, count=1)
        for one in (ONE, "A.shop.test:443", "a.test")
    )
    assert [checked(one, {ONE, ALL}).host for one in examples] == [ONE, ALL, ""]


def test_old_routers_are_named():
    old = router("old", features=tuple(set(SUPPORTED) - {"protection"}))
    service = member("all", "a", ALL, ONE)
    assert list(old_router_warnings(swarm_of(old, router(), service), service.spec)) == [
        f"service all: routers of release 0.3.0 do not serve {ALL}: upgrade swarmd on old"
    ]


# --------------------------------------------------------------------------------------- protection


@pytest.mark.parametrize(
    ("route", "expected"),
    [(ONE, ["all"] * 3), (f"{ONE}!", [503, 503, "all"]), (f"{ONE}/a!", [503, 503, "all"])],
)
def test_a_protected_name_that_loses_its_service_is_closed_for_a_minute(route, expected):
    state = removed(settled(swarm_of(member("all", "a", ALL), member("one", "a", route))), "one")
    at_once = answer_in(state)
    assert [at_once, *(answer_in(settled(state, NOW + one)) for one in (0, 60))] == expected


def test_a_protected_name_is_closed_before_it_is_stored_and_while_its_options_are_invalid():
    both = member("all", "a", ALL, f"{ONE}!")
    assert answer_in(swarm_of(host(ALL, "a"), both)) == 503
    invalid = routed("one", f"{ONE}:80", "a", labels={"swarmd.route.allow": "office"})
    assert answer_in(settled(swarm_of(member("all", "a", ALL), invalid))) == 503


def test_a_name_without_a_wildcard_remembers_no_root():
    state = settled(swarm_of(member("one", "a", f"{ONE}!"), member("all", "a", f"*.{ONE}!")))
    assert [one.protected_paths for one in state.route_hosts.values()] == [(), ()]


def test_records_change_together_when_the_store_is_ahead_of_its_changes():
    all_, one = member("all", "a", ALL), member("one", "a", f"{ONE}!")
    state = settled(swarm_of(all_, one))
    table = RecordTable(state)
    settled(removed(state, "one", "all"))
    table.see([Changed(one, None)])
    assert answer(table.of(ROUTERS)) == 404


def test_a_wildcard_is_sent_after_the_names_below_it():
    records = [HostRecord(host=ALL), *(HostRecord(host=f"n{one}.shop.test") for one in range(5000))]
    parts = split_records(records)
    assert (len(parts) > 1, parts[-1][-1]) == (True, records[0])


@pytest.mark.parametrize(("stack", "expected"), [("", "all"), ("shop", 503)])
async def test_only_a_plain_removal_opens_a_name_and_a_closed_one_is_explained(stack, expected):
    advice = f"run `swarmctl service update --route-add {ONE}:80 all`"
    async with api_swarm() as swarm:
        await enable(swarm)
        for name, route in (("one", f"{ONE}!"), ("all", ALL)):
            await swarm.create(
                name=name, Labels=labels(route) | ({STACK_LABEL: stack} if stack else {})
            )
            await settle(swarm)
        await settle(swarm)
        await swarm.call("DELETE", "/services/one")
        await settle(swarm)
        state = swarm.store.state
        assert answer_in(state) == expected
        listed = await swarm.get("/swarmd/routes")
        closed = [(one["Host"], advice in one["Conflict"]) for one in listed if one["Closed"]]
        problems = RouteCheck(state, NOW).service_problems(swarm.service("all"))
        assert closed == [(ONE, True)] * bool(stack)
        assert [one.kind for one in problems] == ["route-closed"] * bool(stack)


def test_a_deploy_keeps_a_name_as_closed_as_commands_have_set_it():
    def routes_after(present, wanted):
        found = merged(member("web", "a", *wanted).spec, member("web", "a", *present).spec, ()).spec
        state = settled(swarm_of(replace(member("web", "a"), spec=found)))
        return [answer_in(state, one) for one in (ONE, OTHER)]

    assert routes_after([ALL, f"{ONE}!"], [ALL]) == [403, "web"]
    assert routes_after([f"{ALL}!"], [ALL, ONE]) == [403, 403]


async def test_a_deploy_opens_a_name_only_by_its_success():
    web = spec("web", "v1", 1, labels=labels(ALL))
    async with new_shop() as shop:
        await shop.deploy(web, spec("admin", "v1", 1, labels=labels(f"{ONE}!")), seconds=20)
        await shop.deploy(
            spec("web", "crash:1", 1, labels=labels(ALL)), prunes=["admin"], seconds=70
        )
        assert answer_in(shop.world.state) == 503
        await shop.deploy(web, seconds=20)
        assert answer_in(shop.world.state) == "web"


@pytest.mark.parametrize("seed", range(6))
async def test_a_name_that_every_release_protects_is_never_open(seed):
    """Deploys in any order, interrupted, failed and rolled back. Every commit is checked, once it was served."""
    rng, seen = random.Random(seed), []
    async with new_shop(seed) as shop:
        await shop.deploy(spec("w", "v1", 1, labels=labels(f"{ONE}!")), seconds=20)
        state = shop.world.state
        put = state.put

        def put_and_check(*arguments):
            put(*arguments)
            seen.append(answer_in(state))

        state.put = put_and_check
        for _ in range(5):
            owners = {}
            for route in (f"{ONE}!", ALL, OTHER):
                owners.setdefault(rng.choice("wxy"), []).append(route)
            images = ("v1", "v1", "v2", "crash:1")
            files = [
                spec(name, rng.choice(images), 1, labels=labels(*own))
                for name, own in owners.items()
            ]
            await deploy_randomly(shop, rng, files)
    assert 403 in seen
    assert set(seen) <= {403, 404, 503}
