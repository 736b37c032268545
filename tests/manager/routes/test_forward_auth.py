"""Which service decides about a route's requests, who may name it, and what routers get."""

import base64
from dataclasses import replace

import pytest

from common.errors import ConflictError, InvalidInputError
from common.model.cluster import Cluster
from common.model.container_spec import Driver
from common.protocol.network_records import ROUTERS, ForwardAuth
from common.routes.labels import routes_of
from common.routes.passwords import digest_of
from manager.api.route_checks import check_routes
from manager.dispatcher.assignments.network_records import RecordTable
from manager.routes.old_routers import old_router_warnings
from manager.status.problems.routes import RouteCheck
from manager.status.progress.routes import judge_routes
from manager.store.watch import Changed
from tests.support.builders import NOW, secret, state_of, template_with
from tests.support.routes import host, routed, router, swarm_of
from tests.support.two_stacks import deployer, spec, two_stacks
from worker.router import maps

AUTH, BASIC = "swarmd.route.auth", "swarmd.route.basic-auth"
SHA = b"ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="


def web(value, stack="shop", labels=(), **more):
    own = {AUTH: value, f"{AUTH}.shop.test/open": "none", **dict(labels)}
    return routed("web", "shop.test:80 shop.test/open:80", stack, labels=own, **more)


def auth(name="shop_auth", stack="shop", port=4180):
    return routed(name, f"auth.test:{port}", stack)


def served(table):
    return table.of(ROUTERS)["host/shop.test"].routes


@pytest.mark.parametrize(
    "value",
    ["", "auth", "auth/x", "auth:0", "auth:65536", "http://auth:80", "auth:80/a b", "auth:80/a|b", "auth:80/\r\nx",
     "a/b/c:80", "auth:80/" + "x" * 200],
)  # fmt: skip
def test_invalid_values(value):
    with pytest.raises(ValueError, match=AUTH):
        routes_of(web(value).spec.labels)


@pytest.mark.parametrize(
    ("value", "stack", "other", "fault"),
    [
        ("auth:4180/a?b=c", "shop", auth(), ""),
        ("sso/auth:4180", "shop", auth("sso_auth", "sso"), ""),
        ("/auth:4180", "shop", auth("auth", ""), ""),
        ("auth:4180", "", auth("auth", ""), ""),
        ("auth:4180", "shop", auth("auth", ""), "no service auth in stack shop"),
        ("a_b:4180", "shop", auth("shop_a_b", "shop_a"), "no service a_b in stack shop"),
        ("sso_auth:4180", "", auth("sso_auth", "sso"), "no service sso_auth outside of stacks"),
        ("auth:4180", "shop", auth(port=80), "shop_auth needs a route of its own to port 4180"),
    ],
)
def test_only_the_named_service_of_the_named_stack_decides(value, stack, other, fault):
    guarded = web(value, stack)
    assert routes_of(guarded.spec.labels)[0].auth.text.removesuffix("/") == value
    hosts = (
        host(stack=stack),
        host("auth.test", other.spec.labels.get("com.docker.stack.namespace", "")),
    )
    state = swarm_of(router(), *hosts, guarded, other)
    closed, exempt = served(RecordTable(state))
    asked = ForwardAuth() if fault else ForwardAuth(service_id=other.id, route_name="auth.test")
    assert (closed.auth, exempt.auth) == (asked, ForwardAuth())
    reports = [one.reasons[0] for one in RouteCheck(state, NOW).service_problems(guarded)]
    failure = judge_routes(state, [guarded], lambda _: True, NOW, NOW).failure
    assert (reports, fault in failure) == ([failure] if fault else [], True)


def test_the_records_follow_the_auth_service():
    state, late = swarm_of(router(), host(stack="shop"), web("auth:4180")), auth()
    table = RecordTable(state)
    for change, wanted in (
        (Changed(old=None, new=late), late.id),
        (Changed(old=late, new=None), ""),
    ):
        state.put(10, [change])
        table.see([change])
        assert served(table)[0].auth.service_id == wanted


def test_only_a_new_value_outside_of_stacks_is_refused_at_once():
    check_routes(swarm_of(), web("auth:4180").spec, None, ())
    check_routes(swarm_of(), web("web:80", "").spec, None, ())
    loose = web("auth:4180", "")
    check_routes(swarm_of(loose), loose.spec, loose, ())
    with pytest.raises(InvalidInputError, match="no service auth"):
        check_routes(swarm_of(), loose.spec, None, ())


def test_a_router_of_0_3_0_admits_no_user():
    users = secret("users", data=SHA + b"\nbob:x")
    guarded = web("auth:4180", labels={BASIC: "users"}, spec=template_with(users))
    state = swarm_of(router(features=("routes",)), host(stack="shop"), guarded, users)
    for one in served(RecordTable(state)):
        assert (one.users, one.hashes, one.auth.users) == (
            (),
            (SHA,),
            (digest_of(b"bob:x", one.salt),),
        )
    refused, hashed = old_router_warnings(state, guarded.spec)
    assert (AUTH in refused, "no user with a hashed password" in hashed) == (True, True)
    plain = swarm_of(router(), host(stack="shop"), web("auth:4180"))
    assert all(one.salt and not one.users for one in served(RecordTable(plain)))


@pytest.mark.parametrize(
    ("page", "shown"), [("false", ""), ("Moving.\r\nBack at 9.", "Moving. Back at 9.")]
)
def test_listed_identity_headers_close_all_routes_only_on_older_routers(page, shown):
    labels = {"swarmd.route.identity-headers.shop.test": "X_User", "swarmd.route.maintenance": page}
    guarded = web("auth:4180", labels=labels)
    state = swarm_of(router(features=("routes", "protection")), host(stack="shop"), guarded)
    record = RecordTable(state).of(ROUTERS)["host/shop.test"]
    assert ["newer release" in entry.route.maintenance for entry in record.routes] == [True, True]
    entries = maps.entries_of(record, lambda _: maps.Destination("b1"))
    for path in ("shop.test/", "shop.test/open/"):
        options = maps.Options(*entries[maps.PATHS, path].split("|")[1:])
        assert (options.names, base64.b64decode(options.maintenance).decode()) == ("x-user", shown)
    for service, effect in (
        (guarded, "refuse every request"),
        (web("auth:4180"), "let clients send"),
    ):
        (warning,) = old_router_warnings(state, service.spec)
        assert f"routers of release 0.4.0 {effect}" in warning


def test_a_folded_header_waits_for_the_feature():
    older = state_of([Cluster(id="c", features=("routes", "protection"))])
    plain, folded = (
        routed("web", "shop.test:80", labels={"swarmd.route.headers": text}).spec
        for text in ("A: b\n C: d", "A: b\n c")
    )
    check_routes(older, plain, None, ())
    check_routes(swarm_of(), folded, None, ())
    with pytest.raises(ConflictError, match="feature guards"):
        check_routes(older, folded, None, ())


def with_users(users):
    return routed("web", "shop.test:80", labels={BASIC: "users"}, spec=template_with(users))


def test_hashes_wait_for_the_feature():
    users = secret("users", data=SHA)
    check_routes(swarm_of(users), with_users(users).spec, None, ())
    with pytest.raises(ConflictError, match="feature protection"):
        check_routes(state_of([Cluster(id="c"), users]), with_users(users).spec, None, ())


@pytest.mark.parametrize(
    ("line", "fault"),
    [(b"bob:$P$" + b"x" * 31, "line 2 has a hash"), (SHA, "line 2 repeats a user")],
)
def test_an_unusable_hash_is_refused_but_a_stored_one_locks_no_other_user_out(line, fault):
    users = secret("users", data=SHA + b"\n" + line)
    stored = with_users(users)
    with pytest.raises(InvalidInputError, match=fault):
        check_routes(swarm_of(users), stored.spec, None, ())
    state = swarm_of(router(), host(), users, stored)
    check_routes(state, stored.spec, stored, ())
    (route,) = served(RecordTable(state))
    (note,) = RouteCheck(state, NOW).service_problems(stored)
    assert (route.users, route.hashes) == ((), (SHA,))
    assert (note.is_note, fault in note.reasons[0]) == (True, True)


def test_a_placeholder_is_no_password():
    users = secret("users", data=b'ann:{{ secret "pw" }}\nbob:x')
    users = replace(users, spec=replace(users.spec, templating=Driver(name="golang")))
    stored = with_users(users)
    with pytest.raises(InvalidInputError, match="template"):
        check_routes(swarm_of(users), stored.spec, None, ())
    state = swarm_of(router(), host(), users, stored)
    check_routes(state, stored.spec, stored, ())
    (route,) = served(RecordTable(state))
    assert route.users == (digest_of(b"bob:x", route.salt),)


async def test_a_credential_needs_a_grant_for_a_new_service_of_another_stack():
    def body(value, label=AUTH):
        return spec(Labels={"swarmd.route": "shop.test:80", label: value})

    async with two_stacks() as swarm:
        await swarm.as_root("/services/create", body("sso/auth:80/check"))
        swarm.caller = deployer("--allow-host shop.test")
        for wanted, status in (
            (body("sso/auth:80/check"), 200),
            (body("sso/auth:80/admin"), 403),
            (body("billing/db:80", f"{AUTH}.shop.test"), 403),
            (body("/shop_auth:80"), 403),
            (body("auth:80"), 200),
            (body("sso/auth:80/check"), 403),
        ):
            got, answer = await swarm.update(wanted)
            assert (got, "--allow-auth" in str(answer)) == (status, status == 403), answer
        swarm.caller = deployer("--allow-host shop.test", "--allow-auth sso_auth")
        assert (await swarm.update(body("sso/auth:80/check")))[0] == 200
