"""Which addresses a name gets."""

from dataclasses import replace

import pytest

from common.errors import InvalidInputError
from common.labels.validation import check_node_labels
from common.model.dns import DnsChallenge, DnsName
from common.model.node import Availability, NodeSpec, NodeState, NodeStatus, Role, RouterReport
from common.model.routes import ROUTING_ID, Routing
from manager.routes.dns.record_plan import GRACE_SECONDS, Planner, first_step
from manager.routes.dns.record_routers import Damping, damping_of, public_addresses
from tests.support.dns_records import A1, A2, A3, STRANGER, ZONE, kept, public
from tests.support.routes import host, router, swarm_of

NOW, V6, WWW, STAR = 10_000.0, "2001:db8::1", "www.shop.test", "*.shop.test"
N1, N2 = public("n1", A1), public("n2", A2)
DOWN = {"state": NodeState.DOWN}
GONE = NOW - GRACE_SECONDS


def planned(name, *objects, damped=()):
    plan = Planner(swarm_of(name, *objects), NOW, damped).plan(name)
    return " ".join([plan.state, *(f"+{a}" for a in plan.add), *(f"-{a}" for a in plan.remove)])


ROUTERS = {
    "serves": ({}, "adds"),
    "is paused": ({"availability": Availability.PAUSE}, "adds"),
    "has yet to find a new leader": ({"state": NodeState.UNKNOWN}, "keeps"),
    "restarts swarmd": ({"state": NodeState.DISCONNECTED}, "keeps"),
    "has not reported its proxy yet": ({"report": RouterReport()}, "keeps"),
    "runs its previous proxy": ({"report": RouterReport(fault="reload")}, "keeps"),
    "is down": (DOWN, "removes"),
    "is drained": ({"availability": Availability.DRAIN}, "removes"),
    "shuts its host down": ({"is_shutting_down": True}, "removes"),
    "has no proxy": ({"report": RouterReport(fault="port", is_stopped=True)}, "removes"),
}


@pytest.mark.parametrize(("fields", "outcome"), ROUTERS.values(), ids=ROUTERS)
def test_a_router_that(fields, outcome):
    objects = host(WWW), N1, public("n2", A2, **fields)
    absent, present = planned(kept(WWW, A1), *objects), planned(kept(WWW, A1, A2), *objects)
    assert absent == (f"pending +{A2}" if outcome == "adds" else "current")
    assert present == (f"pending -{A2}" if outcome == "removes" else "current")


NAMES = {
    "a new name gets all routers": (kept(WWW), [N1, N2], f"pending +{A1} +{A2}"),
    "without a healthy router all stays": (
        kept(WWW, A1, A2),
        [public("n1", A1, **DOWN), public("n2", A2, state=NodeState.UNKNOWN)],
        "waiting",
    ),
    "the last AAAA goes while IPv4 lives": (
        kept(WWW, A1, V6),
        [N1, public("n2", V6, **DOWN)],
        f"pending -{V6}",
    ),
    "foreign records": (kept(WWW, STRANGER, owned=()), [N1], "foreign"),
    "foreign records with a router's address": (kept(WWW, A1, owned=()), [N1, N2], "foreign"),
    "a later foreign record stays": (
        kept(WWW, A3, STRANGER, owned=(A3,)),
        [N1],
        f"pending +{A1} -{A3}",
    ),
    "a user has replaced all records": (kept(WWW, STRANGER, owned=(A1,)), [N1], "foreign"),
    "a CNAME": (kept(WWW, alias="cdn.test"), [N1], "foreign"),
    "a CNAME to another route": (kept(WWW, alias=ZONE), [N1, host(ZONE)], "alias"),
    "another provider's zone": (kept(WWW, is_outside=True), [N1], "outside"),
    "a node that is no router claims to serve": (
        kept(WWW),
        [N1, N2, Routing(id=ROUTING_ID, constraints=("node.id==n1",))],
        f"pending +{A1}",
    ),
    "a wildcard skips older routers": (
        kept(STAR),
        [N1, public("n2", A2, features=("routes",))],
        f"pending +{A1}",
    ),
}


@pytest.mark.parametrize(("name", "objects", "expected"), NAMES.values(), ids=NAMES)
def test_names(name, objects, expected):
    assert planned(name, host(name.id), *objects) == expected


WILDCARD, OWN = [host(STAR), kept(STAR, A1)], f"pending +{A1}"
CHALLENGE = DnsChallenge(
    id="c", host=WWW, zone=ZONE, name=f"_acme-challenge.{WWW}", value="v", written_at=NOW
)
BELOW_A_WILDCARD = {
    "needs no record": (kept(WWW), WILDCARD, "wildcard"),
    "that is about to be written": (kept(WWW), [host(STAR), kept(STAR)], "wildcard"),
    "that cannot be written": (kept(WWW), [host(STAR), kept(STAR, error="no")], OWN),
    "that is foreign": (kept(WWW), [host(STAR), kept(STAR, STRANGER, owned=())], OWN),
    "whose route is gone": (kept(WWW), [kept(STAR, A1)], OWN),
    "with another record": (kept(WWW, hides_wildcard=True), WILDCARD, OWN),
    "with a deeper name": (kept(WWW), [*WILDCARD, host(f"a.b.{WWW}")], OWN),
    "with a challenge": (kept(WWW), [*WILDCARD, CHALLENGE], OWN),
    "in a zone of its own": (kept(WWW, zone=WWW), WILDCARD, OWN),
    "keeps the records that it has": (kept(WWW, A3), WILDCARD, f"{OWN} -{A3}"),
}


@pytest.mark.parametrize(
    ("name", "objects", "expected"), BELOW_A_WILDCARD.values(), ids=BELOW_A_WILDCARD
)
def test_a_name_below_a_wildcard(name, objects, expected):
    assert planned(name, host(WWW), N1, *objects) == expected


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        (kept(WWW, A1, A3, unrouted_at=GONE + 1), f"unrouted -{A3}"),
        (kept(WWW, A1, STRANGER, owned=(A1,), unrouted_at=GONE), f"unrouted -{A1}"),
        (kept(WWW, A1, unrouted_at=GONE, is_adopted=True), "unrouted"),
        (DnsName(id=WWW), "pending"),
    ],
)
def test_without_a_route(name, expected):
    assert planned(name, N1) == expected


def test_a_name_has_at_most_eight_addresses_of_each_version_and_keeps_those_it_has():
    nodes = [public(f"n{n:02}", f"192.0.2.{n},2001:db8::{n}") for n in range(1, 21)]
    name = kept(WWW, "192.0.2.20")
    plan = Planner(swarm_of(host(WWW), *nodes), NOW).plan(name)
    assert (len(plan.add), sum(":" in one for one in plan.add), plan.remove) == (15, 8, ())


def test_a_removal_waits_only_for_additions_that_keep_an_ip_version_served():
    name = kept(WWW, A1, A3, "2001:db8::3")
    planner = Planner(swarm_of(host(WWW), N1, public("n2", f"{A2},{V6}")), NOW)
    step = first_step(name, planner.plan(name), planner.targets(name).healthy)
    assert (step.add, step.remove) == ((V6,), (A3, "2001:db8::3"))


def test_a_router_that_is_damped_is_added_only_as_the_last_one():
    assert planned(kept(WWW, A1), host(WWW), N1, N2, damped={"n2"}) == "current"
    assert planned(kept(WWW, A1), host(WWW), N2, damped={"n2"}) == f"pending +{A2} -{A1}"


def test_the_damping_doubles_is_forgotten_and_survives_a_leader():
    down, hold, dampings = public("n1", A1, **DOWN), Damping(), []
    for at in (100, 200, 300, 9000):
        hold = damping_of(damping_of(hold, down, at - 10), N1, at)
        dampings.append(hold.until - at)
    assert dampings == [30, 60, 120, 30]
    assert damping_of(None, replace(N1, losses=(1.0, NOW - 99, NOW - 9)), NOW).until == NOW + 51


@pytest.mark.parametrize(
    ("role", "address", "label", "expected"),
    [
        (Role.MANAGER, "192.88.98.1", None, ("192.88.98.1",)),
        (Role.MANAGER, "10.0.0.1", None, ()),
        (Role.MANAGER, "224.0.1.1", None, ()),
        (Role.MANAGER, "", None, ()),
        (Role.MANAGER, "192.88.98.1", "off", ()),
        (Role.MANAGER, "192.88.98.1", "stored unchecked", ()),
        (Role.WORKER, "192.88.98.1", None, ("192.88.98.1",)),
        (Role.WORKER, "192.88.98.1", "10.0.0.1, 2001:DB8:0::1", ("10.0.0.1", V6)),
    ],
)
def test_public_addresses(role, address, label, expected):
    spec = NodeSpec(role=role, labels={"swarmd.public-address": label} if label else {})
    node = replace(router(), spec=spec, status=NodeStatus(addr=address))
    assert public_addresses(node) == expected


@pytest.mark.parametrize(
    "text",
    ["", "shop.test", "::", "127.0.0.1", "fe80::1", "::ffff:192.0.2.1", f"{V6}%eth0", f"{A1}/24",
     "255.255.255.255", ",".join(f"192.0.2.{n}" for n in range(5))],
)  # fmt: skip
def test_the_label_is_validated(text):
    with pytest.raises(InvalidInputError, match=r"swarmd.public-address: .* use 1 to 4 addresses"):
        check_node_labels({"swarmd.public-address": text})
