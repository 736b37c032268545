"""The problems of routers, routes and certificates."""

from dataclasses import replace

import pytest

from common.model.dns import DnsSettings
from common.model.endpoint import PortConfig
from common.model.node import RouterReport
from common.model.routes import ROUTING_ID, Backoff, Routing
from manager.status.problems.routes import RouteCheck
from manager.status.problems.survey import Survey
from manager.store.filtered import FilteredState
from tests.support.acme_world import DAY, PRIVATE, certificate, own
from tests.support.builders import secret, service, template_with
from tests.support.routes import host, routed, router, swarm_of

WEB, ON = routed("web", "shop.test:80 shop.test/api:80"), Routing(id=ROUTING_ID, acme=PRIVATE)
NEW = host(acme_thumbprint="print")
ISSUED = replace(NEW, certificate=certificate(), acme_certificate=certificate())
OWN = own("own", "shop.test")
WITH_OWN = host(certificate=OWN.certificate)
BROKEN = router("n2", RouterReport(fault="HAProxy is not installed"))


def failing(of, **attempts):
    backoff = Backoff(directory=PRIVATE.directory, error="no DNS", retry_at=DAY, **attempts)
    return replace(of, backoff=backoff)


def problems(state, day=1):
    check = RouteCheck(state, day * DAY)
    found = [*check.router_problems()]
    found += (one for each in state.services.values() for one in check.service_problems(each))
    return [
        f"{one.name} {one.kind} {one.severity}: {'|'.join(one.reasons)} > {one.command}"
        for one in found
    ]


@pytest.mark.parametrize(
    ("objects", "day", "expected"),
    [
        ([ON, NEW], 1, ""),
        ([ON, failing(NEW, checks=5)], 1, ""),
        ([ON, failing(NEW, checks=6)], 1,
         "web certificate-order warning: shop.test: no DNS; next attempt at 1970-01-02 00:00 UTC > swarmctl route re"),
        ([ON, failing(NEW)], 1, "web certificate-order warning"),
        ([ON, ISSUED], 82, ""),
        ([ON, ISSUED], 83, "web certificate-renewal warning: shop.test: its renewal is late; the certificate expires"),
        ([ON, failing(ISSUED, orders=1)], 61, "web certificate-renewal warning: shop.test: no DNS"),
        ([ON, failing(ISSUED, orders=9)], 90, "web certificate-renewal critical: shop.test: no DNS"),
        ([replace(ISSUED, acme_thumbprint="")], 83, "web certificate-renewal warning: shop.test: ACME is off"),
        ([OWN, WITH_OWN], 75, ""),
        ([OWN, WITH_OWN], 76, "certificate own certificate-expiring warning: it expires at 1970-04-01 00:00 UTC"),
        ([OWN, host()], 90, "certificate own certificate-expiring critical: it expired"),
        ([OWN, WITH_OWN, own("next", "*.test", days=300)], 89, ""),
        ([OWN, replace(WITH_OWN, acme_certificate=certificate(start=87 * DAY))], 89, ""),
        ([own("unused", "other.test"), host()], 90, ""),
        ([host(), routed("late", "shop.test:80", at=5.0)], 1,
         "late route-conflict critical: route shop.test is already in use by service web"),
        ([host(), BROKEN], 1, "n2 router warning: HAProxy is not installed"),
        ([host(), BROKEN, replace(ON, constraints=("node.id==n1",))], 1, ""),
        ([host(), BROKEN, replace(ON, constraints=("node.id==n2",))], 1, "n2 router critical"),
        ([host(), replace(ON, constraints=("node.id==n9",))], 1, "routes no-router critical"),
    ],
)  # fmt: skip
def test_each_problem_is_reported_once(objects, day, expected):
    found = problems(swarm_of(WEB, router(), *objects), day)
    assert [one[: len(expected)] for one in found] == ([expected] if expected else [])


WITH_DNS = replace(ON, dns=DnsSettings(provider="ddns"))
WILD = replace(ISSUED, id="*.shop.test")
SHARING = host("a.shop.test", certificate=certificate(), shares_certificate=True)
OWN_WILD = own("own", "*.shop.test")
SERVES_OWN = host("*.shop.test", certificate=OWN_WILD.certificate)


@pytest.mark.parametrize(
    ("objects", "day", "expected"),
    [
        ([host("*.shop.test")], 1, ""),
        ([ON, host("*.shop.test")], 1, "web certificate-order warning: *.shop.test: a wildcard needs `swarmctl swarm"),
        ([ON, replace(WILD, acme_thumbprint=""), SHARING], 1, "web certificate-renewal warning: *.shop.test: a wild"),
        ([ON, OWN_WILD, SERVES_OWN], 1, ""),
        ([WITH_DNS, WILD, failing(SHARING, orders=3)], 61, ""),
        ([WITH_DNS, failing(WILD, orders=1), SHARING], 83, "web certificate-renewal warning: *.shop.test: no DNS"),
        ([SHARING], 83, "web certificate-renewal warning: a.shop.test: ACME is off"),
        ([WITH_DNS, failing(replace(SHARING, acme_thumbprint="print"), orders=1)], 76,
         "web certificate-renewal warning: a.shop.test: no DNS"),
        ([WITH_DNS, OWN_WILD, replace(SERVES_OWN, acme_certificate=certificate(start=87 * DAY)),
          replace(SERVES_OWN, id="a.shop.test")], 89, ""),
    ],
)  # fmt: skip
def test_the_problem_of_a_wildcard_is_not_repeated_for_its_names(objects, day, expected):
    web = routed("web", "*.shop.test:80 a.shop.test:80")
    found = problems(swarm_of(web, router(), *objects), day)
    assert [one[: len(expected)] for one in found] == ([expected] if expected else [])
    assert "|" not in "".join(found)


@pytest.mark.parametrize(
    ("data", "expected"),
    [(None, "the service has no secret users"), (b"ann", "line 1 is not"), (b"ann:pw", "")],
)
def test_a_route_that_admits_no_user_is_a_problem(data, expected):
    secrets = [secret("users", data=data)] if data else []
    labels = {"swarmd.route.basic-auth": "users"}
    web = routed("web", "shop.test:80", labels=labels, spec=template_with(*secrets))
    found = problems(swarm_of(web, host(), router(), *secrets))
    closed = "web route-closed critical: every request for shop.test is refused"
    assert [one.startswith(closed) and expected in one for one in found] == [True] * bool(expected)


def test_a_hidden_service_with_the_port_is_not_named():
    other = service(name="traefik", ports=[PortConfig(target_port=80, published_port=80)])
    state = swarm_of(WEB, host(), router(), other)
    assert "published by service traefik" in problems(state)[0]
    assert "another stack publishes" in problems(FilteredState(state, lambda one: one != other))[0]


@pytest.mark.parametrize(("services", "count"), [([service()], 0), ([WEB], 1)])
def test_routers_are_checked_only_while_a_route_exists(services, count):
    survey = Survey(swarm_of(BROKEN, *services), {}, DAY, has_quorum=True)
    list(survey.steps())
    assert sum(one.kind == "router" for one in survey.problems()) == count


def test_a_router_that_serves_despite_a_fault_is_only_impaired():
    report = RouterReport(is_serving=True, fault="an outdated HAProxy keeps running")
    state = swarm_of(WEB, router("n1", report))
    [problem] = RouteCheck(state, DAY).router_problems()
    assert (problem.kind, problem.state, problem.severity) == (
        "router",
        "routes impaired",
        "warning",
    )


@pytest.mark.parametrize(
    ("reported", "listed", "advice"),
    [
        ("10.0.0.2/32", "10.0.0.0/24", "`swarmctl swarm update --route-trusted-proxy-add 10.0.0.2/32`"),
        ("172.18.0.0/16", "172.16.0.0/12", "a bridge network of its own"),
        ("0.0.0.0/0", "10.0.0.0/24", "a bridge network of its own"),
        ("10.0.0.2/32", "10.0.0.2/32", ""),
        ("10.0.0.2/32", "192.0.2.0/24", ""),
        ("10.0.0.2; reboot", "10.0.0.0/24", ""),
    ],
)  # fmt: skip
def test_an_unverified_proxy_is_a_note_with_advice(reported, listed, advice):
    node = router(report=RouterReport(is_serving=True, unverified_proxies=(reported,)))
    node = replace(node, status=replace(node.status, addr="10.0.0.2"))
    state = swarm_of(node, WEB, host(), Routing(id=ROUTING_ID, trusted_proxies=(listed,)))
    notes = RouteCheck(state, DAY).router_problems()
    found = [(note.is_note, note.reasons[0][-len(advice) :]) for note in notes]
    assert found == ([(True, advice)] if advice else [])
