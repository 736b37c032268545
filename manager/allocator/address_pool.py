"""The address pool of one subnet (IPAM)."""

import ipaddress
from collections import Counter, OrderedDict
from collections.abc import Iterable

from common.model.network import IpamConfig

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Interface = ipaddress.IPv4Interface | ipaddress.IPv6Interface
IPV4_HOSTS_PREFIX_MAX = 30
"""IPv4 subnets up to this prefix length have a network and a broadcast address, which are never allocated."""


class TakenError(Exception):
    """A requested address cannot be allocated: a sentence for the user."""


class AddressPool:
    """Allocates addresses in ascending order, then reuses released ones, the oldest first.

    An address is thus reused as late as possible, so that clients do not mistake its new holder for the former
    one. Allocation takes constant time.
    """

    def __init__(self, config: IpamConfig) -> None:
        self.subnet = ipaddress.ip_network(config.subnet)
        self._range = _bounds(self.subnet, config.ip_range)
        reserved = [config.gateway, *config.auxiliary_addresses.values()]
        self._reserved = {int(ipaddress.ip_address(text)) for text in reserved if text}
        self._taken: dict[int, int] = {}
        """Addresses in use, with the number of holders: more than one only if they were allocated so before."""
        self._avoided: Counter[int] = Counter()
        """How many of these holders only want the address to stay unused."""
        self._start = self._range[0]
        self._passed = 0
        """The number of addresses that were passed, from ``_start`` on, with wrap-around."""
        self._returned: OrderedDict[int, None] = OrderedDict()

    def begin_after(self, numbers: Iterable[int]) -> None:
        """Starts allocation after the highest of these addresses."""
        first, last = self._range
        inside = [number for number in numbers if first <= number <= last]
        self._start = first if not inside else max(inside) + 1
        if self._start > last:
            self._start = first
        self._passed = 0
        self._returned.clear()

    @property
    def taken(self) -> Iterable[int]:
        """The addresses in use, as integers."""
        return self._taken

    @property
    def size(self) -> int:
        """The number of addresses in the range, including those that are never allocated."""
        return self._range[1] - self._range[0] + 1

    def give(self) -> Interface | None:
        """Allocates the next free address; None when the range is exhausted."""
        number = self._next()
        if number is None:
            return None
        self._taken[number] = 1
        return self._interface(number)

    def give_avoided(self) -> Interface | None:
        """Allocates an address that is only avoided, for want of a free one."""
        for number, count in self._avoided.items():
            if self._taken[number] == count:
                self._taken[number] += 1
                return self._interface(number)
        return None

    def avoid(self, address: Address) -> None:
        """Keeps ``give`` from reusing an address."""
        self.hold(address)
        self._avoided[int(address)] += 1

    def stop_avoiding(self, address: Address) -> None:
        """Undoes one ``avoid``."""
        self.release(address)
        self._avoided[int(address)] -= 1
        if not self._avoided[int(address)]:
            del self._avoided[int(address)]

    def take(self, address: Address) -> Interface:
        """Allocates the given address.

        Raises:
            TakenError: it is not to be had.
        """
        number = int(address)
        if address not in self.subnet or not self._is_of_a_host(number):
            raise TakenError(
                f"address {address} is not an assignable address of subnet {self.subnet}"
            )
        if number in self._reserved:
            raise TakenError(
                f"address {address} is reserved on its network, as the gateway or an auxiliary address"
            )
        if number in self._taken:
            raise TakenError(f"address {address} is already in use on its network")
        self.hold(address)
        return self._interface(number)

    def hold(self, address: Address) -> None:
        """Marks an address as taken."""
        number = int(address)
        self._taken[number] = self._taken.get(number, 0) + 1
        self._returned.pop(number, None)

    def release(self, address: Address) -> None:
        """Releases an address of one holder."""
        number = int(address)
        left = self._taken.pop(number) - 1
        if left:
            self._taken[number] = left
        elif self._was_passed(number) and number not in self._reserved:
            self._returned[number] = None

    def _next(self) -> int | None:
        first, last = self._range
        while self._passed < self.size:
            number = self._start + self._passed
            if number > last:
                number = first + (number - last - 1)
            self._passed += 1
            if self._is_free(number):
                return number
        return self._returned.popitem(last=False)[0] if self._returned else None

    def _is_free(self, number: int) -> bool:
        return (
            number not in self._taken
            and number not in self._reserved
            and self._is_of_a_host(number)
        )

    def _is_of_a_host(self, number: int) -> bool:
        if self.subnet.prefixlen == self.subnet.max_prefixlen:
            return True
        if isinstance(self.subnet, ipaddress.IPv6Network):
            return number != int(self.subnet.network_address)
        if self.subnet.prefixlen > IPV4_HOSTS_PREFIX_MAX:
            return True
        ends = int(self.subnet.network_address), int(self.subnet.broadcast_address)
        return number not in ends

    def _was_passed(self, number: int) -> bool:
        first, last = self._range
        if not first <= number <= last:
            return False
        return (number - self._start) % self.size < self._passed

    def _interface(self, number: int) -> Interface:
        if isinstance(self.subnet, ipaddress.IPv4Network):
            return ipaddress.IPv4Interface((number, self.subnet.prefixlen))
        return ipaddress.IPv6Interface((number, self.subnet.prefixlen))


def _bounds(
    subnet: ipaddress.IPv4Network | ipaddress.IPv6Network, ip_range: str
) -> tuple[int, int]:
    part = ipaddress.ip_network(ip_range) if ip_range else subnet
    return int(part.network_address), int(part.broadcast_address)
