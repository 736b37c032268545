"""IP address management: free subnets, the allocation of their addresses, and their owners on disk."""

import hashlib
import ipaddress
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from common.errors import ForbiddenError, InvalidInputError, SwarmdError, SystemFailureError
from common.network.addresses import AddressPool

IpAddress = ipaddress.IPv4Address | ipaddress.IPv6Address
IpNetwork = ipaddress.IPv4Network | ipaddress.IPv6Network

RESTING_MAX = 1024
"""Addresses freed last, kept back as long as any other is free: neighbours and connections may still remember them."""


@dataclass(frozen=True, slots=True)
class Subnet:
    """A subnet of a network on this node."""

    network: IpNetwork
    gateway: IpAddress
    """The bridge's own address."""
    ip_range: IpNetwork | None = None
    """The range for automatic addresses; None: the whole subnet."""
    reserved: tuple[IpAddress, ...] = ()
    """Never allocated."""

    @property
    def version(self) -> int:
        """Of IP."""
        return self.network.version

    @property
    def prefix_length(self) -> int:
        """Of the subnet."""
        return self.network.prefixlen

    @staticmethod
    def of(network: IpNetwork) -> "Subnet":
        """A subnet whose gateway is the first address."""
        return Subnet(network, network.network_address + 1)


class AddressAllocator:
    """Allocates the addresses of one subnet in order; never the gateway's or a reserved one."""

    def __init__(self, subnet: Subnet, used: Iterable[IpAddress] = ()) -> None:
        self.subnet = subnet
        self._kept = {int(subnet.gateway), *map(int, subnet.reserved)}
        self._first, self._last = _bounds(subnet)
        self._used = {int(address) for address in used}
        self._resting: deque[int] = deque(maxlen=RESTING_MAX)
        inside = [value for value in self._used if self._first <= value <= self._last]
        self._cursor = max(inside, default=self._first - 1)

    def allocate(self) -> IpAddress:
        """Allocates the next address that was not released lately, else the one that was released longest ago.

        Raises:
            SystemFailureError: all are in use.
        """
        resting = set(self._resting)
        value = next((value for value in self._in_turn() if value not in resting), None)
        if value is None:
            if not self._resting:
                network = self.subnet.ip_range or self.subnet.network
                raise SystemFailureError(f"no free address is left in {network}")
            value = self._resting.popleft()
        self._used.add(value)
        self._cursor = value
        return self._address(value)

    def take(self, address: IpAddress) -> None:
        """Allocates a given address.

        Raises:
            InvalidInputError: it is reserved, or not of this subnet.
            ForbiddenError: another container has it.
        """
        subnet, value = self.subnet, int(address)
        if address not in subnet.network or value in (
            int(subnet.network.network_address),
            *((int(subnet.network.broadcast_address),) if subnet.version == 4 else ()),  # noqa: PLR2004 - of IP
        ):
            raise InvalidInputError(
                f"invalid address {address}: it does not belong to the network's subnet {subnet.network}"
            )
        if value in self._used or value in self._kept:
            raise ForbiddenError(
                "Address already in use", hint=f"{address} in subnet {subnet.network}"
            )
        self._used.add(value)
        if value in self._resting:
            self._resting.remove(value)

    def free(self, address: IpAddress) -> None:
        """Releases an address. Releasing a free one has no effect."""
        value = int(address)
        if value in self._used:
            self._used.remove(value)
            if self._first <= value <= self._last and value not in self._kept:
                self._resting.append(value)

    def _in_turn(self) -> Iterable[int]:
        """The free addresses in order, starting behind the last one allocated."""
        after = range(self._cursor + 1, self._last + 1)
        before = range(self._first, min(self._cursor, self._last) + 1)
        used, kept = self._used, self._kept
        return (
            value
            for turn in (after, before)
            for value in turn
            if value not in used and value not in kept
        )

    def _address(self, value: int) -> IpAddress:
        is_4 = self.subnet.version == 4  # noqa: PLR2004 - of IP
        return ipaddress.IPv4Address(value) if is_4 else ipaddress.IPv6Address(value)


def _bounds(subnet: Subnet) -> tuple[int, int]:
    """The first and last automatic address."""
    network = subnet.network
    first, last = int(network.network_address) + 1, int(network.broadcast_address)
    if network.version == 4:  # noqa: PLR2004 - the last one is the broadcast address
        last -= 1
    part = subnet.ip_range
    if part is None:
        return first, last
    return max(first, int(part.network_address)), min(last, int(part.broadcast_address))


SEPARATOR = ","


class AddressBook:
    """The addresses of one network's containers, one of each subnet; they survive a restart.

    Each container has a symbolic link, named by its id, whose target are its addresses. Creating a link is atomic, so
    there are no half-written entries, and its cost does not depend on their number.
    """

    def __init__(self, directory: Path, subnets: Sequence[Subnet]) -> None:
        """Reads what is there; entries of other subnets are of the past and are removed."""
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._directory = directory
        self._entries: dict[str, tuple[IpAddress, ...]] = {}
        for link in directory.iterdir():
            addresses = _addresses(link)
            if _fits(addresses, subnets):
                self._entries[link.name] = addresses
            else:
                link.unlink()
        self._allocators = [
            AddressAllocator(subnet, (entry[attachment_of] for entry in self._entries.values()))
            for attachment_of, subnet in enumerate(subnets)
        ]

    def owners(self) -> frozenset[str]:
        """Containers that have an address."""
        return frozenset(self._entries)

    def has(self, container_id: str) -> bool:
        """Whether a container has an address."""
        return container_id in self._entries

    def allocate(
        self, container_id: str, wanted: Sequence[IpAddress] = ()
    ) -> tuple[IpAddress, ...]:
        """Allocates the container's addresses, on disk before it returns. Calling it again returns the same addresses.

        Args:
            container_id: the container.
            wanted: requested addresses, at most one of each subnet.

        Raises:
            InvalidInputError: none of the subnets has such an address.
            ForbiddenError: another container has it.
            SystemFailureError: all addresses are in use.
            OSError: the disk refused.
        """
        if container_id in self._entries:
            known = self._entries[container_id]
            if set(wanted) <= set(known):
                return known
            self.release(container_id)
        addresses = self._allocate(wanted)
        try:
            (self._directory / container_id).symlink_to(SEPARATOR.join(map(str, addresses)))
        except OSError:
            self._free(addresses)
            raise
        self._entries[container_id] = addresses
        return addresses

    def release(self, container_id: str) -> None:
        """Releases the container's addresses. An unknown container has no effect."""
        (self._directory / container_id).unlink(missing_ok=True)
        self._free(self._entries.pop(container_id, ()))

    def _allocate(self, wanted: Sequence[IpAddress]) -> tuple[IpAddress, ...]:
        requested_addresses: dict[int, IpAddress] = {address.version: address for address in wanted}
        missing = requested_addresses.keys() - {
            allocator.subnet.version for allocator in self._allocators
        }
        if missing:
            address = requested_addresses[min(missing)]
            raise InvalidInputError(
                f"invalid address {address}: the network has no IPv{address.version} subnet"
            )
        made: list[IpAddress] = []
        try:
            for allocator in self._allocators:
                version = allocator.subnet.version
                if version in requested_addresses:
                    allocator.take(requested_addresses[version])
                made.append(
                    requested_addresses[version]
                    if version in requested_addresses
                    else allocator.allocate()
                )
        except SwarmdError:
            self._free(made)
            raise
        return tuple(made)

    def _free(self, addresses: Sequence[IpAddress]) -> None:
        for allocator, address in zip(self._allocators, addresses, strict=False):
            allocator.free(address)


def _fits(addresses: Sequence[IpAddress], subnets: Sequence[Subnet]) -> bool:
    return (
        bool(addresses)
        and len(addresses) == len(subnets)
        and all(
            address in subnet.network for address, subnet in zip(addresses, subnets, strict=True)
        )
    )


def _addresses(link: Path) -> tuple[IpAddress, ...]:
    try:
        return tuple(map(ipaddress.ip_address, str(link.readlink()).split(SEPARATOR)))
    except (OSError, ValueError):
        return ()


AddressRange = tuple[int, int]
"""The first and the last address of a subnet, as numbers."""


def range_of(network: IpNetwork) -> AddressRange:
    """The addresses of a subnet."""
    return int(network.network_address), int(network.broadcast_address)


LEAST_TELLING_PREFIX = 2
"""Shorter prefixes are default routes (/0, or /1 as VPNs set them), and say nothing about used addresses."""


DEFAULT_POOLS: Sequence[AddressPool] = (
    *(AddressPool(f"172.{second}.0.0/16", 16) for second in range(17, 32)),
    AddressPool("192.168.0.0/16", 20),
)
"""Docker's."""


def choose_subnet(
    pools: Iterable[AddressPool],
    taken: Iterable[IpNetwork],
    ranges: Iterable[AddressRange] = (),
) -> ipaddress.IPv4Network:
    """The first subnet of the pools that overlaps nothing in ``taken`` and none of the ranges.

    Raises:
        SystemFailureError: there is none.
    """
    telling = (
        range_of(network)
        for network in taken
        if isinstance(network, ipaddress.IPv4Network) and network.prefixlen >= LEAST_TELLING_PREFIX
    )
    occupied = sorted([*ranges, *telling])
    for pool in pools:
        base = ipaddress.ip_network(pool.base)
        if isinstance(base, ipaddress.IPv4Network):
            found = _first_free(base, pool.size, occupied)
            if found is not None:
                return found
    raise SystemFailureError(
        "every subnet of the address pools overlaps a route or an address of this host",
        hint="specify another pool with --default-address-pool",
    )


def overlapped_by(subnet: IpNetwork, taken: Iterable[IpNetwork]) -> IpNetwork | None:
    """The first of ``taken`` that overlaps the subnet."""
    return next(
        (
            network
            for network in taken
            if network.version == subnet.version
            and network.prefixlen >= LEAST_TELLING_PREFIX
            and subnet.overlaps(network)
        ),
        None,
    )


def own_subnet6(network_id: str) -> ipaddress.IPv6Network:
    """A subnet of unique local addresses (RFC 4193), derived from the network's id."""
    digest = hashlib.sha256(f"subnet of {network_id}".encode()).digest()
    return ipaddress.IPv6Network((b"\xfd" + digest[:5] + bytes(10), 64))


def _first_free(
    base: ipaddress.IPv4Network, prefix_length: int, occupied: Iterable[AddressRange]
) -> ipaddress.IPv4Network | None:
    """The first subnet of that length that overlaps no occupied range: first and last addresses, in order."""
    size = 1 << (base.max_prefixlen - prefix_length)
    start = int(base.network_address)
    for first, last in occupied:
        if first >= start + size:
            break
        if last >= start:
            start = (last // size + 1) * size
    if start + size - 1 > int(base.broadcast_address):
        return None
    return ipaddress.IPv4Network((start, prefix_length))
