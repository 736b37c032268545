"""Which stack has a host name, and what routers are sent of it."""

import random
from dataclasses import replace

import pytest

from common.model.endpoint import PortConfig, PublishMode
from common.model.node import Availability
from common.model.routes import ROUTING_ID, Routing, Source
from common.model.service import Revision
from common.model.task import NetworkAttachment
from common.protocol.network_records import ROUTER_KEY, ROUTERS, as_saved
from manager.dispatcher.assignments.network_records import RecordTable
from manager.dispatcher.assignments.networks import ExpectedRecords
from manager.routes.claims import RELEASED_SECONDS, ClaimLoop, decide, served_routes
from manager.store.watch import Changed
from tests.support.builders import (
    NOW,
    applied,
    ingress,
    secret,
    service,
    task,
    template,
    template_with,
)
from tests.support.routes import CERTIFICATE, host, routed, router, swarm_of

NAME = "shop.test"


def settled(state, now=NOW):
    for name in ClaimLoop().keys(state):
        applied(state, decide(state, name, now).changes, now)
        assert decide(state, name, now).changes == ()
    return state


def served(state):
    return {path: one.id for path, (one, _) in served_routes(state, NAME).items()}


CLAIMS = {
    "a race goes to the older service": (
        [routed("b", f"{NAME}:80", "two", at=2), routed("a", f"{NAME}/x:80", "one", at=1)],
        {"/x": "a"},
    ),
    "the owner keeps its name when an older service returns to it": (
        [
            host(stack="two"),
            routed("b", f"{NAME}:80", "two", at=2),
            routed("a", f"{NAME}/x:80", "one", at=1),
        ],
        {"": "b"},
    ),
    "a name without routes of its owner goes to the next stack": (
        [host(stack="two"), routed("a", f"{NAME}:80", "one")],
        {"": "a"},
    ),
    "services of one stack share a name, and the older one has a path": (
        [
            routed("b", f"{NAME}:80 {NAME}/b:80", "one", at=2),
            routed("a", f"{NAME}:80", "one", at=1),
        ],
        {"": "a", "/b": "b"},
    ),
    "invalid options of an earlier release open no route": (
        [routed("a", f"{NAME}:80", labels={"swarmd.route.allow": "office"})],
        {},
    ),
}


@pytest.mark.parametrize("case", CLAIMS)
def test_claims(case):
    objects, expected = CLAIMS[case]
    assert served(settled(swarm_of(*objects))) == expected


def test_a_name_without_routes_is_kept_only_while_that_saves_an_order():
    ordered = replace(CERTIFICATE, source=Source.ACME, not_after=NOW + 9 * RELEASED_SECONDS)
    state = swarm_of(
        host("local"), host("failed", acme_thumbprint="t"), host("ordered", certificate=ordered)
    )
    for days, expected in ((0, {"failed", "ordered"}), (1, {"ordered"}), (9, set())):
        assert set(settled(state, NOW + days * RELEASED_SECONDS).route_hosts) == expected


def records_of(state, node_id="n1"):
    found = ExpectedRecords(state).of(node_id)
    return {key: one for key, one in found.items() if not key.startswith("node/")}


def publisher(mode, *constraints):
    port = PortConfig(target_port=1, published_port=443, publish_mode=mode)
    return service(name="traefik", ports=[port], spec=template(constraints=constraints))


ROUTERS_OF = {
    "every node": ([], ["n1", "n2"]),
    "those that a constraint selects": (
        [Routing(id=ROUTING_ID, constraints=("node.labels.edge==1",))],
        ["n2"],
    ),
    "none while a service publishes a port": ([publisher(PublishMode.INGRESS)], []),
    "not where a service may publish it on the host": (
        [publisher(PublishMode.HOST, "node.id==n2")],
        ["n1"],
    ),
}


@pytest.mark.parametrize("case", ROUTERS_OF)
def test_only_routers_get_routes_and_keys(case):
    more, expected = ROUTERS_OF[case]
    nodes = [router("n1"), router("n2", labels={"edge": "1"}), router("old", features=("volumes",))]
    state = swarm_of(*nodes, host(), routed("a", f"{NAME}:80"), *more)
    keys = {ROUTER_KEY, f"host/{NAME}", f"certificate/{NAME}"}
    assert {one.id: set(records_of(state, one.id)) for one in nodes} == {
        one.id: keys if one.id in expected else set() for one in nodes
    }


def test_no_node_gets_anything_without_a_route():
    assert records_of(swarm_of(router(), host(released_at=1.0), service())) == {}


def test_passwords_reach_no_node_and_keys_no_disk():
    users = secret("users", data=b"ann:hunter2")
    shop = routed(
        "a", f"{NAME}:80", labels={"swarmd.route.basic-auth": "users"}, spec=template_with(users)
    )
    records = records_of(swarm_of(router(), host(), shop, users))
    (route,) = records[f"host/{NAME}"].routes
    assert (len(route.users), "hunter2" in route.users[0]) == (1, False)
    assert as_saved(records[f"certificate/{NAME}"]) is None

    (closed,) = records_of(swarm_of(router(), host(), shop))[f"host/{NAME}"].routes
    assert (bool(closed.salt), closed.users) == (True, ())


def test_an_old_task_has_the_last_routes_of_its_revision():
    def relabelled(one, routes):
        return replace(one, spec=replace(one.spec, labels={"swarmd.route": routes}))

    first = routed("shop", "old.test:80")
    place = NetworkAttachment(network_id="ingress", addresses=("10.0.0.5/24",))
    running = task(of=first, service_labels=first.spec.labels, networks=(place,))
    state = swarm_of(ingress(), router(), first, running)
    table = RecordTable(state)
    renamed, moved = relabelled(first, "new.test:80"), relabelled(first, "new.test:81")
    revisions = (
        Revision(number=1, version=first.spec_version, spec=renamed.spec),
        Revision(number=2, version=99),
    )
    for change in (Changed(first, renamed), Changed(renamed, replace(moved, revisions=revisions))):
        state.put(state.index + 1, [change])
        table.see([change])
        ports = table.of("ingress")[f"endpoint/ingress/{running.id}"].ports
        assert ports == (PortConfig(name="new.test", target_port=80),)
        assert dict(table.of("ingress")) == dict(RecordTable(state).of("ingress"))


@pytest.mark.parametrize("seed", range(20))
def test_records_follow_any_changes_as_if_computed_anew(seed):
    rng, state = random.Random(seed), swarm_of()
    table = RecordTable(state)
    for step in range(60):
        name, stack, hosts = rng.choice("abc"), rng.choice("xy"), ("p.test", "q.test")
        routes = {rng.choice(hosts) + rng.choice(("", "/a")) for _ in range(rng.randrange(3))}
        item = rng.choice(
            [
                routed(name, " ".join(f"{one}:80" for one in routes), stack, at=step),
                host(rng.choice(hosts), stack, released_at=rng.choice((0.0, 0.0, 1.0))),
                router(name, availability=rng.choice(list(Availability))),
                Routing(id=ROUTING_ID, has_access_log=rng.random() < 0.5),
            ]
        )
        old = state.table(type(item)).get(item.id)
        change = Changed(old, None if old and rng.random() < 0.3 else item)
        state.put(state.index + 1, [change])
        table.see([change])
        assert dict(table.of(ROUTERS)) == dict(RecordTable(state).of(ROUTERS))
