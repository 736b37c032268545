"""Reads the routes that a node reports to the managers."""

from collections.abc import Collection, Iterable
from typing import Final

from common.network.host_routes import HOST_ROUTES_MAX, Subnet, is_specific
from common.system.limit_log import limited
from worker.kernel.net import netlink
from worker.kernel.net.links import has_ipv6

READ_MAX: Final = 5000
"""For each version of IP. A BGP router has a million, which would block the event loop."""


def host_routes(bridges: Collection[int]) -> tuple[Subnet, ...]:
    """The routes of all tables, except those through the interfaces with these indexes."""
    versions = (4, 6) if has_ipv6() else (4,)
    routes = (route for version in versions for route in netlink.routes(version, READ_MAX))
    return most_important(route.destination for route in routes if route.interface not in bridges)


def most_important(routes: Iterable[Subnet]) -> tuple[Subnet, ...]:
    """Private before public ones, since the address pools are private, and then the widest."""
    ordered = sorted(
        filter(is_specific, set(routes)),
        key=lambda route: (not route.is_private, route.version, route.prefixlen, route),
    )
    return limited(ordered, HOST_ROUTES_MAX, "routes of this host are avoided by new subnets")
