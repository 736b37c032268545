"""Builders of services with routes, and of swarms that serve them."""

from dataclasses import replace

from common.features import SUPPORTED
from common.model.cluster import Cluster
from common.model.node import RouterReport
from common.model.routes import Certificate, RouteHost, Source
from common.model.stack import STACK_LABEL
from tests.support.builders import node, service, state_of

CERTIFICATE = Certificate(source=Source.LOCAL, chain=b"chain\n", key=b"private key\n")
SERVING = RouterReport(is_serving=True)


def routed(name, routes, stack="", *, at=0.0, labels=None, **more):
    """A service with these routes, created at ``at``."""
    plain = service(name=name, created_at=at, **more)
    own = {"swarmd.route": routes} | ({STACK_LABEL: stack} if stack else {}) | (labels or {})
    return replace(plain, spec=replace(plain.spec, labels=own))


def host(name="shop.test", stack="", **more):
    return RouteHost(id=name, version=3, stack=stack, **{"certificate": CERTIFICATE, **more})


def router(name="n1", report=SERVING, **more):
    return node(name, **{"features": SUPPORTED, "router": report, **more})


def swarm_of(*objects):
    return state_of([Cluster(id="c", features=SUPPORTED), *objects])
