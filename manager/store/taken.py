"""The subnets in use: finds overlaps and free subnets without looking at all of them. Pure."""

import bisect
import contextlib
import functools
import ipaddress
from collections import Counter
from collections.abc import Iterable, Iterator

from common.model.network import Network

Subnet = ipaddress.IPv4Network | ipaddress.IPv6Network
SUBNETS_REMEMBERED = 20_000
"""The cache size for parsed subnets."""
SEARCHES_REMEMBERED = 1024
"""The routes of nodes split the pools into parts, which change with them."""
_Key = tuple[int, int]
"""First address and prefix length."""


class Taken:
    """Subnets in use, each with a description of its user; two users may have the same subnet.

    Two subnets are disjoint, or one contains the other. So a subnet overlaps with those that begin inside it, and with
    the few that contain it, which are looked up by their prefix lengths.
    """

    def __init__(self, subnets: Iterable[tuple[Subnet, str]] = ()) -> None:
        """Each subnet comes with a description: "10.0.1.0/24 of network web"."""
        self._users: dict[int, dict[_Key, list[str]]] = {4: {}, 6: {}}
        self._sorted: dict[int, list[_Key]] = {4: [], 6: []}
        self._lengths: dict[int, Counter[int]] = {4: Counter(), 6: Counter()}
        self._searched: dict[tuple[Subnet, int], int] = {}
        """Where the search for a free subnet goes on, by pool and prefix length: nothing before is free."""
        for subnet, user in subnets:
            self.add(subnet, user)

    def add(self, subnet: Subnet, user: str) -> None:
        """Adds a subnet in use."""
        version, key = subnet.version, _key(subnet)
        users = self._users[version].setdefault(key, [])
        if not users:
            bisect.insort(self._sorted[version], key)
            self._lengths[version][subnet.prefixlen] += 1
        users.append(user)

    def discard(self, subnet: Subnet, user: str) -> None:
        """Removes a subnet that was added for this user."""
        version, key = subnet.version, _key(subnet)
        users = self._users[version][key]
        users.remove(user)
        if users:
            return
        del self._users[version][key]
        known = self._sorted[version]
        del known[bisect.bisect_left(known, key)]
        self._lengths[version][subnet.prefixlen] -= 1
        if not self._lengths[version][subnet.prefixlen]:
            del self._lengths[version][subnet.prefixlen]
        for (pool, size), number in self._searched.items():
            if pool.version == version and key[0] < number:
                step = 1 << (pool.max_prefixlen - size)
                self._searched[pool, size] = max(key[0] // step * step, int(pool.network_address))

    def note(self, old: Network | None, new: Network | None) -> None:
        """Takes in a created, changed or deleted network."""
        if old is None or new is None or old.subnets != new.subnets:
            for subnet, user in in_use(old) if old else ():
                self.discard(subnet, user)
            for subnet, user in in_use(new) if new else ():
                self.add(subnet, user)

    def overlap(self, subnet: Subnet) -> str | None:
        """The user of a subnet that this one overlaps; None: it overlaps none."""
        found = self._overlapping(subnet.version, int(subnet.network_address), subnet.prefixlen)
        return None if found is None else self._users[subnet.version][found][0]

    def first_free(self, pool: Subnet, size: int) -> Subnet | None:
        """The first subnet of a pool with that prefix length which overlaps none; None: the pool is full."""
        bits, last = pool.max_prefixlen, int(pool.broadcast_address)
        step = 1 << (bits - size)
        number = self._searched.get((pool, size), int(pool.network_address))
        while number <= last:
            found = self._overlapping(pool.version, number, size)
            if found is None:
                break
            first, length = found
            end = max(first + (1 << (bits - length)), number + step)
            number = end if end % step == 0 else (end // step + 1) * step
        if len(self._searched) >= SEARCHES_REMEMBERED:
            self._searched.clear()
        self._searched[pool, size] = number
        return type(pool)((number, size)) if number <= last else None

    def _overlapping(self, version: int, first: int, length: int) -> _Key | None:
        users, bits = self._users[version], 32 if version == 4 else 128  # noqa: PLR2004
        for known in self._lengths[version]:
            if known <= length:
                key = first >> (bits - known) << (bits - known), known
                if key in users:
                    return key
        inside = self._sorted[version]
        at = bisect.bisect_left(inside, (first, 0))
        if at < len(inside) and inside[at][0] < first + (1 << (bits - length)):
            return inside[at]
        return None


def in_use(network: Network) -> Iterator[tuple[Subnet, str]]:
    """The subnets of a network, or the requested ones while none is allocated; invalid ones do not count."""
    for config in network.subnets or network.spec.ipam.configs:
        with contextlib.suppress(ValueError):  # applying an entry must not fail, whatever is in it
            yield parsed(config.subnet), f"{config.subnet} of network {network.spec.name}"


@functools.lru_cache(maxsize=SUBNETS_REMEMBERED)
def parsed(subnet: str) -> Subnet:
    """A subnet in CIDR notation, parsed once."""
    return ipaddress.ip_network(subnet)


def _key(subnet: Subnet) -> _Key:
    return int(subnet.network_address), subnet.prefixlen
