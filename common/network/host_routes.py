"""The routes of a host that a network's subnet could hide. Pure."""

import contextlib
from collections.abc import Iterable
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network
from typing import Final

from common.network.addresses import ip_network

Subnet = IPv4Network | IPv6Network
HOST_ROUTES_MAX: Final = 64
"""Of one node."""
PREFIX_LENGTH_MIN: Final = 8
"""Wider routes are default routes, or the parts into which a VPN splits one."""
_CHARACTERS_MAX: Final = 43
_parsed = lru_cache(maxsize=4096)(ip_network)


def is_specific(route: Subnet) -> bool:
    """Whether a route shows that its addresses are in use. swarmd's own to ``ingress`` are in a reserved range."""
    first = route.network_address
    is_special = first.is_link_local or first.is_multicast or first.is_loopback or first.is_reserved
    return route.prefixlen >= PREFIX_LENGTH_MIN and not is_special


def reported_subnets(texts: tuple[str, ...]) -> tuple[Subnet, ...]:
    """The valid subnets of a list in a node's description, which may contain anything."""
    found = []
    for text in texts[:HOST_ROUTES_MAX]:
        if len(text) <= _CHARACTERS_MAX and "%" not in text:
            with contextlib.suppress(ValueError):
                found.append(_parsed(text))
    return tuple(subnet for subnet in found if subnet.prefixlen >= PREFIX_LENGTH_MIN)


def overlapping(subnet: Subnet, routes: Iterable[Subnet]) -> Subnet | None:
    """The most specific of the routes that overlap a subnet."""
    found = (route for route in routes if route.overlaps(subnet))
    return max(found, key=lambda route: route.prefixlen, default=None)


def overlap_warning(subnet: Subnet, route: Subnet, hosts: str) -> str:
    """For ``network create``, deploys and ``status``."""
    return (
        f"subnet {subnet} overlaps the route {route} of {hosts}: "
        "containers on this network cannot reach other machines in that subnet"
    )
