"""A deploy succeeds only if its routes are served."""

from dataclasses import replace

import pytest

from common.model.dns import DnsSettings
from common.model.endpoint import PortConfig
from common.model.node import NodeState, RouterReport
from common.model.routes import ROUTING_ID, Routing, Source
from manager.status.progress import rollouts
from manager.status.progress.kind import Query
from manager.status.progress.routes import WAIT_SECONDS, RouteReadiness, judge_routes
from tests.support.acme_world import PRIVATE, certificate
from tests.support.builders import NOW, service
from tests.support.routes import host, routed, router, swarm_of

SHOP = routed("shop", "shop.test:80", at=5)
MISSING = RouterReport(fault="HAProxy is not installed\x1b")
TRAEFIK = service(name="traefik", ports=[PortConfig(target_port=80, published_port=80)])
CASES = {
    "served": ([host(), router()], RouteReadiness(version=10)),
    "routers must have its certificate": ([replace(host(), version=50), router()], RouteReadiness(version=50)),
    "no claim yet": ([router()], RouteReadiness(waits_for="the certificate of shop.test")),
    "no certificate yet": (
        [host(certificate=None), router()],
        RouteReadiness(waits_for="the certificate of shop.test"),
    ),
    "no report yet": ([host(), router(report=RouterReport())], RouteReadiness(waits_for="a node to serve routes")),
    "one node of two lacks HAProxy": (
        [host(), router(), router("n2", MISSING)],
        RouteReadiness(warnings=("routes on node n2: HAProxy is not installed ",), version=10),
    ),
    "the only one that had it is down": (
        [host(), router(state=NodeState.DOWN), router("n2", MISSING)],
        RouteReadiness(failure="no node serves routes (n2: HAProxy is not installed )"),
    ),
    "a service has the port": (
        [host(), router(), TRAEFIK],
        RouteReadiness(failure="no node serves routes (n1: port 80 is published by service traefik)"),
    ),
    "another stack has won the name": (
        [host(stack="blog"), router(), routed("blog_web", "shop.test/x:80", "blog", at=9)],
        RouteReadiness(failure="host name shop.test belongs to stack blog (service blog_web)"),
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", CASES)
def test_result(case):
    objects, expected = CASES[case]
    state = swarm_of(SHOP, *objects)
    assert judge_routes(state, [SHOP], lambda _: True, NOW, NOW) == expected
    confined = judge_routes(state, [SHOP], lambda one: one is SHOP, NOW, NOW)
    assert bool(confined.failure) == bool(expected.failure)
    assert not {"traefik", "blog"} & set(confined.failure.replace(")", " ").split())


@pytest.mark.parametrize(
    ("provider", "warning"),
    [
        ("", "*.shop.test has a certificate of the local CA: a wildcard needs"),
        ("ddns", "a.shop.test has a certificate of the local CA until the order for *.shop.test completes"),
    ],
)  # fmt: skip
def test_a_deploy_says_what_a_wildcard_waits_for(provider, warning):
    web, local = routed("web", "*.shop.test:80 a.shop.test:80"), certificate(Source.LOCAL)
    state = swarm_of(
        web,
        router(),
        Routing(id=ROUTING_ID, acme=PRIVATE, dns=DnsSettings(provider=provider)),
        host("*.shop.test", certificate=local, acme_thumbprint=provider and "print"),
        host("a.shop.test", certificate=local),
    )
    assert judge_routes(state, [web], lambda _: True, NOW, NOW).warnings[-1].startswith(warning)


def test_the_wait_is_bounded():
    result = judge_routes(swarm_of(SHOP, router()), [SHOP], bool, NOW, NOW + WAIT_SECONDS)
    assert result.failure.startswith("timed out waiting for the certificate of shop.test")


@pytest.mark.parametrize("parameters", [{"revision": "1"}, {}, {"replicas": "2"}])
def test_an_update_that_replaces_no_task_includes_its_routes_too(parameters):
    assert rollouts.KIND.routed(swarm_of(SHOP), Query("shop", NOW, parameters)) == (SHOP.id,)
