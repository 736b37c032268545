"""Finds subnets that overlap no route of a node. Pure.

Routes are only a preference: a node can claim any, and a provider may route a whole pool.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from ipaddress import summarize_address_range
from typing import Final

from common.model.network import OVERLAY, Network
from common.model.node import Node, node_name
from common.network.driver_options import BRIDGE_DRIVER
from common.network.host_routes import overlap_warning, overlapping, reported_subnets
from common.text.wording import named
from manager.store.taken import Subnet, Taken, parsed

_TAIL_BITS: Final = 8
"""The end of a pool is its last 256th: 10.255.0.0/16 of 10.0.0.0/8."""


def routes_of(nodes: Iterable[Node]) -> dict[Subnet, list[Node]]:
    """The routes that these nodes report, each with its nodes."""
    by_report: dict[tuple[str, ...], list[Node]] = {}
    for node in nodes:
        by_report.setdefault(node.description.host_routes, []).append(node)
    found: dict[Subnet, list[Node]] = {}
    for report, alike in by_report.items():
        for route in dict.fromkeys(reported_subnets(report)):
            found.setdefault(route, []).extend(alike)
    return found


def overlaps(network: Network, routes: Mapping[Subnet, Sequence[Node]]) -> dict[Subnet, str]:
    """A warning for each subnet that overlaps a route. A macvlan network is meant to share the host's subnet."""
    found = {}
    for config in network.subnets if network.spec.driver.name in (OVERLAY, BRIDGE_DRIVER) else ():
        if route := overlapping(subnet := parsed(config.subnet), routes):
            hosts = named("node", sorted(map(node_name, routes[route])))
            found[subnet] = overlap_warning(subnet, route, hosts)
    return found


def free_subnet(
    pools: Sequence[Subnet], size: int, taken: Taken, routes: Collection[Subnet]
) -> Subnet | None:
    """A subnet that is not taken, with that prefix length or a whole smaller pool; None if the pools are full.

    If the routes leave none, the widest are ignored first. So a node that claims everything does not make the
    networks hide the routes of other nodes.
    """
    free = (taken.first_free(pool, max(size, pool.prefixlen)) for pool in pools)
    first = next(filter(None, free), None)
    if first is None or overlapping(first, routes) is None:
        return first
    relevant = sorted(route for route in routes if overlapping(route, pools))
    for widest in sorted({route.prefixlen for route in relevant}):
        avoided = [route for route in relevant if route.prefixlen >= widest]
        if overlapping(first, avoided) is None:
            break
        for pool in pools:
            if found := _outside(pool, max(size, pool.prefixlen), taken, avoided):
                return found
    return first


def _outside(pool: Subnet, size: int, taken: Taken, routes: Sequence[Subnet]) -> Subnet | None:
    """Tries the pool's end first: the neighbours of a route are likely choices for other networks and ``--subnet``."""
    tail = type(pool)((pool[-1], min(pool.prefixlen + _TAIL_BITS, size)), strict=False)
    blocks = (block for part in (tail, pool) for block in _gaps(part, routes))
    free = (taken.first_free(block, size) for block in blocks if block.prefixlen <= size)
    return next(filter(None, free), None)


def _gaps(pool: Subnet, sorted_routes: Sequence[Subnet]) -> Iterator[Subnet]:
    address, start = type(pool[0]), int(pool[0])
    used = [(int(route[0]), int(route[-1])) for route in sorted_routes if route.overlaps(pool)]
    for first, last in (*used, (int(pool[-1]) + 1, 0)):
        if start < first:
            yield from summarize_address_range(address(start), address(first - 1))
        start = max(start, last + 1)
