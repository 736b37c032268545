"""The maps of the peers that may name a client: trusted proxies, and load balancers with the PROXY protocol. Pure.

The longest prefix decides. Tasks are cut out of the listed subnets: they connect from a bridge of this node, or
with an address of their own node. A node's address that is listed exactly stays, for a proxy on that host.

What is cut out is *unverified*: a peer there may be a proxy or a task. The value of its entry is its own subnet.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from itertools import product
from typing import Final

from common.model.node import UNVERIFIED_PROXIES_MAX
from common.protocol.network_records import NodeRecord, Record, RouterRecord
from common.routes.labels import subnets
from worker.router import maps

UNKNOWN: Final = "0.0.0.0"  # noqa: S104 - nothing is bound
"""The address of a client that a proxy has not named readably."""
LISTED, EXCLUDED = "1", "0"
Subnet = IPv4Network | IPv6Network
REPORTED_SECONDS: Final = 3600
"""How long an unverified proxy is reported after its last request."""
_LINK_LOCAL: Final = ip_network("fe80::/10")
"""Containers have link-local addresses on their bridges, too."""
_6TO4: Final = "2002::/16"
"""HAProxy would look such an address up again by the IPv4 address in it."""


class Peers:
    """Follows the settings, the nodes and the bridges. Without a listed subnet it keeps nothing."""

    def __init__(self) -> None:
        self._texts: tuple[tuple[str, ...], ...] = ((), ())
        self._lists: dict[str, list[Subnet]] = {}
        """By map."""
        self._of_nodes: dict[str, maps.Entries] = {}
        """By the key of the record."""
        self._bridges: frozenset[Subnet] = frozenset()
        self._entries: maps.Entries | None = None

    @property
    def is_in_use(self) -> bool:
        """Whether any subnet is listed."""
        return bool(self._lists)

    def update(
        self, settings: RouterRecord, records: Mapping[str, Record], changed: Collection[str]
    ) -> None:
        """Takes in changed records; raises ``ValueError`` if a list has anything but subnets."""
        texts = settings.trusted_proxies, settings.proxy_protocol_peers
        if texts != self._texts:
            self._lists = {
                name: [*map(ip_network, subnets(" ".join(listed)))]
                for name, listed in zip((maps.TRUSTED, maps.BALANCERS), texts, strict=True)
                if listed
            }
            self._texts, self._of_nodes, self._entries, changed = texts, {}, None, records.keys()
        for key in changed if self._lists else ():
            if key.startswith("node/"):
                before, record = self._of_nodes.pop(key, {}), records.get(key)
                if isinstance(record, NodeRecord) and (now := dict(self._excluded(record))):
                    self._of_nodes[key] = now
                if before != self._of_nodes.get(key, {}):
                    self._entries = None

    def set_bridges(self, bridges: Iterable[Subnet]) -> None:
        """Takes in the subnets of this node's bridges from which tasks connect."""
        if (now := frozenset(bridges)) != self._bridges:
            self._bridges, self._entries = now, None

    def entries(self) -> maps.Entries:
        """Of both maps; the same object until they change."""
        if self._entries is None:
            found: dict[tuple[str, str], str] = {}
            of_tasks = (_LINK_LOCAL, *self._bridges)
            for name, listed in self._lists.items():
                found[name, _6TO4] = EXCLUDED
                found |= {(name, str(subnet)): LISTED for subnet in listed}
                found |= {(name, subnet): subnet for subnet in _overlaps(listed, of_tasks)}
                found[name, f"{UNKNOWN}/32"] = EXCLUDED
            for of_node in self._of_nodes.values():
                found |= of_node
            self._entries = found
        return self._entries

    def left_out(self) -> list[str]:
        """The nodes and bridges that are listed, or in a listed subnet, and still do not count."""
        listed = [one for of_map in self._lists.values() for one in of_map]
        bridges = (str(own) for own in self._bridges if any(map(own.overlaps, listed)))
        return sorted(
            {*bridges, *(own for of_node in self._of_nodes.values() for _, own in of_node)}
        )

    def _excluded(self, node: NodeRecord) -> Iterator[tuple[tuple[str, str], str]]:
        for text in (node.address, *node.other_addresses):
            with suppress(ValueError):  # no packet has such a source
                own = ip_network(ip_address(text).packed)
                for name, listed in self._lists.items():
                    if own not in listed and any(_covers(one, own) for one in listed):
                        yield (name, str(own)), str(own)


def unverified_in(node_map: str, now: float) -> tuple[str, ...]:
    """The unverified subnets that have lately named a client, from HAProxy's listing of ``maps.NODE``."""
    seen = re.findall(r"^\S+ (\S+/[0-9]+) ([0-9]+)$", node_map, re.MULTILINE)
    recent = {subnet for subnet, at in seen if now - int(at) < REPORTED_SECONDS}
    return tuple(sorted(recent)[:UNVERIFIED_PROXIES_MAX])


def _overlaps(listed: Iterable[Subnet], of_tasks: Iterable[Subnet]) -> Iterator[str]:
    for subnet, own in product(listed, of_tasks):
        if _is_in(subnet, own):
            yield str(subnet)
        elif _covers(subnet, own):
            yield str(own)


def _is_in(inner: Subnet, outer: Subnet) -> bool:
    return inner.prefixlen >= outer.prefixlen and inner.network_address in outer


def _covers(listed: Subnet, own: Subnet) -> bool:
    """HAProxy also finds an IPv4 address in an IPv6 subnet such as ``::/0``."""
    if isinstance(own, IPv4Network) and isinstance(listed, IPv6Network):
        return listed.overlaps(IPv6Network(f"::ffff:{own[0]}/{96 + own.prefixlen}"))
    return _is_in(own, listed)
