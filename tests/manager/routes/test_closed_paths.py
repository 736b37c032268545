"""A protected path never falls through to an open route, whichever way it loses its own."""

import random
from dataclasses import replace

import pytest

from common.features import SUPPORTED
from common.model.stack import STACK_LABEL
from common.protocol.network_records import ROUTERS, HostRecord
from common.routes.labels import plain_routes, protected_names, serving
from manager.dispatcher.assignments import route_records
from manager.dispatcher.assignments.network_records import RecordTable
from manager.routes import closed_paths
from manager.routes.claims import ClaimLoop, decide, rival_of
from manager.security.policy.admission import _opens_own_paths
from manager.security.policy.ownership import Ownership
from manager.status.problems.routes import RouteCheck
from manager.store.changes import Delete, Update
from tests.manager.routes.test_claims import settled
from tests.manager.services.stacks.test_releases import new_shop, spec
from tests.support.api_swarm import NOW, api_swarm, service_body
from tests.support.builders import applied
from tests.support.routes import routed, swarm_of
from tests.support.two_stacks import deployer, two_stacks

NAME = "shop.test"
OFFICE = "192.0.2.0/24"
PATHS = ("", "/a", "/a/b", "/c")


def labels(*paths):
    """A path that ends with ! is protected."""
    found = {f"swarmd.route.allow.{NAME}{one[:-1]}": OFFICE for one in paths if one.endswith("!")}
    listed = ",".join(f"{NAME}{one.rstrip('!')}:80" for one in paths)
    return found | ({"swarmd.route": listed} if paths else {})


def answer(state, path):
    """What a router does with a stranger's request."""
    records = (one for one in route_records.of_host(state, NAME, ()) if isinstance(one, HostRecord))
    route = serving((one.route for record in records for one in record.routes), NAME, path)
    return 404 if route is None else 503 if route.maintenance else 403 if route.allowed else 200


def member(name, *paths, at=0.0):
    return routed(name, "", "shop", at=at, labels=labels(*paths))


# ------------------------------------------------------------------------------------ the decisions


def test_a_protected_route_wins_a_conflict():
    web, admin = member("web", "", "/a", at=1), member("admin", "/a!", at=2)
    state = settled(swarm_of(web, admin))
    route = serving(plain_routes(web.spec.labels), NAME, "/a")
    rivals = [
        rival_of(one.spec, route, state.route_hosts[NAME], [web, admin]) for one in (web, admin)
    ]
    assert (answer(state, "/a"), rivals) == (403, [admin, None])


def test_a_route_whose_options_cannot_be_read_is_closed():
    admin = routed("admin", f"{NAME}/a:80", "shop", labels={"swarmd.route.allow": "office"})
    state = settled(swarm_of(member("web", ""), admin))
    assert [answer(state, one) for one in ("", "/a", "/a/b", "/ab")] == [200, 503, 503, 200]


def removed(state, *names, now=NOW):
    applied(state, [Delete(table="service", id=one) for one in names], now)
    return state


def test_a_shorter_route_with_the_same_protection_serves_the_path():
    state = settled(swarm_of(member("web", "!"), member("admin", "/a!")))
    assert answer(settled(removed(state, "admin")), "/a") == 403
    web = state.services["web"]
    applied(state, [Update(object=replace(web, spec=member("web", "").spec))], NOW)
    assert answer(state, "/a") == 503


@pytest.mark.parametrize(
    ("stack", "seconds", "expected"), [("shop", 59, 503), ("shop", 60, 200), ("blog", 1, 200)]
)
def test_a_name_without_routes_remembers_for_a_minute_and_only_for_its_stack(
    stack, seconds, expected
):
    state = settled(swarm_of(member("web", ""), member("admin", "/a!")))
    settled(settled(removed(state, "web", "admin"), NOW), NOW + seconds)
    again = swarm_of(*state.route_hosts.values(), routed("www", f"{NAME}:80", stack))
    assert answer(settled(again, NOW + seconds), "/a") == expected


def test_no_remembered_path_makes_room_for_another(monkeypatch):
    monkeypatch.setattr(closed_paths, "PATHS_MAX", 2)
    state = settled(swarm_of(member("web", ""), member("admin", "/z!")))
    more = swarm_of(*state.route_hosts.values(), member("web", "", "/a!", "/b!"))
    assert [one.path for one in settled(more).route_hosts[NAME].protected_paths] == ["/a", "/z"]


def test_nothing_is_stored_that_an_earlier_manager_would_drop():
    state = swarm_of(member("web", "", "/a!"))
    earlier = replace(state.cluster(), features=tuple(set(SUPPORTED) - {"protection"}))
    applied(state, [Update(object=earlier)], NOW)
    assert settled(state).route_hosts[NAME].protected_paths == ()


def test_a_closed_path_leaves_the_rest_of_the_service_as_it_is():
    state = settled(swarm_of(member("web", ""), member("admin", "/a!")))
    root, closed = RecordTable(removed(state, "admin")).of(ROUTERS)[f"host/{NAME}"].routes
    assert replace(closed, route=root.route) == root


# ------------------------------------------------------------------------------------------ the API


class Site:
    """The services web with / and admin with /a. The control loop runs only when a test says so."""

    def __init__(self, swarm, stack):
        self.swarm, self._stack = swarm, {STACK_LABEL: stack} if stack else {}

    async def prepare(self):
        await self.swarm.store.propose(
            [Update(object=replace(self.state.cluster(), features=SUPPORTED))]
        )
        for name, path in (("shop_web", ""), ("shop_admin", "/a!")):
            await self.swarm.create(name=name, Labels=self._stack | labels(path))
        await self.settle()
        return self

    @property
    def state(self):
        return self.swarm.store.state

    async def settle(self):
        for name in ClaimLoop().keys(self.state):
            if changes := decide(self.state, name, NOW).changes:
                await self.swarm.store.propose(changes)

    async def update(self, name, *paths, query=""):
        body = service_body(name=name, Labels=self._stack | labels(*paths))
        path = f"/services/{name}/update?version={self.swarm.service(name).version}{query}"
        status, response = await self.swarm.call("POST", path, json=body)
        assert status == 200, response
        return response["Warnings"]

    async def answers(self):
        """Before and after the control loop."""
        first = answer(self.state, "/a")
        await self.settle()
        return {first, answer(self.state, "/a")}


REQUESTS = {
    "an update outside of stacks": ("", lambda site: site.update("shop_admin"), 200),
    "a removal outside of stacks": ("", lambda site: site.swarm.call("DELETE", "/services/shop_admin"), 200),
    "--route-rm in a stack": ("shop", lambda site: site.update("shop_admin", query="&removesRoutes=1"), 200),
    "Docker's update in a stack": ("shop", lambda site: site.update("shop_admin"), 503),
    "a removal in a stack": ("shop", lambda site: site.swarm.call("DELETE", "/services/shop_admin"), 503),
    "the end of the protection": ("shop", lambda site: site.update("shop_admin", "/a"), 200),
}  # fmt: skip


@pytest.mark.parametrize("case", REQUESTS)
async def test_only_a_plain_removal_opens_the_path(case):
    stack, request, expected = REQUESTS[case]
    async with api_swarm() as swarm:
        site = await Site(swarm, stack).prepare()
        await request(site)
        assert await site.answers() == {expected}


MAINTENANCE = {f"swarmd.route.maintenance.{NAME}/a": "true"}


@pytest.mark.parametrize(
    ("path", "in_release", "expected"), [("/a", False, 200), ("/a!", False, 503), ("/a", True, 503)]
)
@pytest.mark.parametrize("is_pruned", [False, True])
async def test_dockers_deploy_opens_a_path_that_had_only_maintenance(
    path, in_release, expected, is_pruned
):
    def body(name, routes):
        template = {"ContainerSpec": {"Image": "shop-app:1"}}
        return {"Name": name, "TaskTemplate": template, "Labels": {STACK_LABEL: "shop"} | routes}

    async with two_stacks() as stacks:
        stacks.caller, site = deployer(f"--allow-host {NAME}"), Site(stacks.root, "shop")
        await stacks.create(body("shop_site", labels("")))
        await stacks.create(body("shop_admin", labels(path) | MAINTENANCE))
        await site.settle()
        headers = {"X-Swarmd-Release": stacks.ids["shop_release"]} if in_release else {}
        if is_pruned:
            status, _ = await stacks.call("DELETE", "/services/shop_admin", headers=headers)
        else:
            status, _ = await stacks.update(body("shop_admin", {}), headers=headers)
        assert (status, await site.answers()) == (200, {503})
        assert answer(settled(site.state, NOW + 30), "/a") == expected


def after_maintenance(features=SUPPORTED):
    admin = routed("admin", "", "shop", labels=labels("/a") | MAINTENANCE)
    state = settled(swarm_of(member("web", ""), admin))
    applied(state, [Update(object=replace(state.cluster(), features=features))], NOW)
    applied(state, closed_paths.ended_maintenance(state, admin, None), NOW)
    return removed(state, "admin")


def test_maintenance_lasts_while_the_deploy_writes_services():
    state = after_maintenance()
    applied(state, [Update(object=replace(state.services["web"], sent_at=NOW + 20))], NOW + 20)
    assert decide(state, NAME, NOW + 30).look_again_at == NOW + 50
    assert [answer(settled(state, NOW + seconds), "/a") for seconds in (49, 50)] == [503, 200]


def test_a_path_that_was_protected_again_does_not_expire():
    hosts = after_maintenance().route_hosts.values()
    state = settled(swarm_of(*hosts, member("web", ""), member("admin", "/a!")))
    assert answer(settled(removed(state, "admin"), NOW + 99), "/a") == 503


def test_no_path_expires_until_all_managers_are_upgraded():
    state = after_maintenance(tuple({*SUPPORTED} - {"guards"}))
    assert answer(settled(state, NOW + 99), "/a") == 503


async def test_a_closed_path_is_explained_and_the_advice_opens_it():
    advice = "run `swarmctl service update --route-add shop.test/a:80 shop_web`"
    async with api_swarm() as swarm:
        site = await Site(swarm, "shop").prepare()
        reason = next(one for one in await site.update("shop_admin") if advice in one)
        listed = [
            (one["Path"], one["Closed"], one["Conflict"])
            for one in await swarm.get("/swarmd/routes")
        ]
        assert listed == [("/", False, ""), ("/a", True, reason)]
        (problem,) = RouteCheck(site.state, NOW).service_problems(swarm.service("shop_web"))
        assert (problem.kind, problem.reasons) == ("route-closed", (reason,))

        await site.update("shop_web", "", "/a")
        assert answer(site.state, "/a") == 200
        await site.update("shop_web", "", query="&removesRoutes=1")
        assert await site.answers() == {200}


async def test_a_deploy_closes_the_paths_that_it_announces_but_only_on_its_own_hosts():
    async with api_swarm() as swarm:
        site = await Site(swarm, "shop").prepare()
        for stack, name, status, expected in (
            ("blog", f"{NAME}/c", 201, 200),
            ("shop", f"{NAME}/c d", 400, 200),
            ("shop", "SHOP.test/C/", 201, 503),
        ):
            body = {"ProtectedRoutes": [name]}
            found = (await swarm.call("POST", f"/swarmd/stacks/{stack}/deploy", json=body))[0]
            assert (found, answer(site.state, "/c")) == (status, expected)


async def test_a_deploy_credential_can_remove_its_protected_route():
    async with two_stacks() as stacks:
        stacks.caller = deployer(f"--allow-host {NAME}")
        site = Site(stacks.root, "shop")
        body = {"Name": "shop_site", "TaskTemplate": {"ContainerSpec": {"Image": "shop-app:1"}}}
        assert (await stacks.create(body | {"Labels": {STACK_LABEL: "shop"} | labels("", "/a!")}))[
            0
        ] == 201
        await site.settle()
        status, _ = await stacks.update(
            body | {"Labels": {STACK_LABEL: "shop"} | labels("")}, "&removesRoutes=1"
        )
        assert (status, await site.answers()) == (200, {200})


@pytest.mark.parametrize(
    ("stack", "more", "is_admitted"),
    [("shop", {}, True), ("blog", {}, False), ("shop", {"acme_thumbprint": "x"}, False)],
)
def test_a_deploy_credential_changes_nothing_else_of_a_host(stack, more, is_admitted):
    state = settled(swarm_of(routed("web", "", stack, labels=labels("", "/a!"))))
    change = Update(object=replace(state.route_hosts[NAME], protected_paths=(), **more))
    assert _opens_own_paths(Ownership(state, deployer()), change) is is_admitted


# ------------------------------------------------------------------------------------ with all loops


async def start(shop, files, **kind):
    return await shop.start(protected_routes=protected_names(one.labels for one in files), **kind)


async def test_a_deploy_opens_a_path_only_by_its_success():
    web, admin = (
        spec("web", "v1", 1, labels=labels("")),
        spec("admin", "v1", 1, labels=labels("/a!")),
    )
    async with new_shop() as shop:
        await shop.deploy(web, admin, seconds=20)
        await shop.deploy(
            spec("web", "crash:1", 1, labels=labels("")), prunes=["admin"], seconds=70
        )
        assert answer(shop.world.state, "/a") == 503
        await shop.deploy(web, seconds=20)
        assert answer(shop.world.state, "/a") == 200
        assert shop.world.state.route_hosts[NAME].protected_paths == ()


async def deploy_randomly(shop, rng, files):
    """In any order, and sometimes only in part."""
    release = await start(shop, files, is_atomic=rng.random() < 0.4)
    gone = {one.spec.name for one in shop.world.state.services.values()} - {
        one.name for one in files
    }
    steps = [*sorted(gone), *files]
    rng.shuffle(steps)
    count = len(steps) if rng.random() < 0.7 else rng.randrange(len(steps))
    for step in steps[:count]:
        await (shop.prune if isinstance(step, str) else shop.write)(release, step)
        await shop.advance(rng.choice((0, 0.01)))
    if count == len(steps):
        await shop.submit(release)
    await shop.advance(rng.choice((0, 15, 40)))


def random_files(rng, guarded):
    """``guarded`` is protected by its own route or a shorter one."""
    paths = {one: rng.random() < 0.4 for one in PATHS if not one or rng.random() < 0.7}
    paths[max((one for one in paths if guarded.startswith(one)), key=len)] = True
    if rng.random() < 0.7:
        paths |= {"": False, guarded: True}
    owners = {}
    for path, is_protected in paths.items():
        owners.setdefault(rng.choice("wxyz"), []).append(path + "!" * is_protected)
    images = ("v1", "v1", "v2", "v2", "crash:1")
    return [spec(name, rng.choice(images), 1, labels=labels(*own)) for name, own in owners.items()]


@pytest.mark.parametrize("seed", range(5))
async def test_a_path_that_every_release_protects_is_never_open(seed):
    """Deploys in any order, interrupted, failed and rolled back. Every commit is checked, not only the ends."""
    rng = random.Random(seed)
    guarded, seen = rng.choice(PATHS[1:]), []
    async with new_shop(seed) as shop:
        state = shop.world.state
        put = state.put

        def put_and_check(*arguments):
            put(*arguments)
            seen.append(answer(state, guarded))

        state.put = put_and_check
        for _ in range(6):
            await deploy_randomly(shop, rng, random_files(rng, guarded))
        for one in rng.sample(sorted(state.services), len(state.services)):
            await shop.commit(
                lambda state, _, one=one: (
                    [Delete(table="service", id=one)] * (one in state.services)
                )
            )
            await shop.advance(0.01)
    assert 403 in seen
    assert 200 not in seen
