"""The IP addresses on the cluster's networks and their holders, stored or only proposed."""

import ipaddress
from collections.abc import Collection, Iterable, Sequence

from common.model.network import Network
from common.model.service import Service
from common.model.task import Task, TaskState
from manager.allocator.address_pool import Address, AddressPool, Interface, TakenError

NetworkAddress = tuple[str, Address]
"""The id of a network and an address on it."""


class NoAddressError(Exception):
    """No address can be allocated: a sentence for the user, and the network that is exhausted."""

    def __init__(self, text: str, network_id: str) -> None:
        super().__init__(text)
        self.network_id = network_id


class AddressBook:
    """Allocated addresses by holder: the id of a task, or ``holder_of_service``.

    An allocation is proposed for one version of its holder, and the proposal may be committed as long as the
    holder has that version. Until then the addresses stay reserved, and deciding again gives the same ones.
    """

    def __init__(self) -> None:
        self._networks: dict[str, tuple[Network, list[AddressPool]]] = {}
        self._held: dict[str, dict[NetworkAddress, None]] = {}
        self._versions: dict[str, int] = {}
        """The version of each holder for which its addresses were allocated."""
        self._released: dict[str, None] = {}
        self._avoided: dict[str, list[tuple[AddressPool, Address]]] = {}

    def open(self, network: Network) -> None:
        """Adds a network that has a subnet; for a known one, its further subnets."""
        _, pools = self._networks.get(network.id, (network, []))
        if network.is_allocated and (not pools or len(pools) < len(network.subnets)):
            further = [AddressPool(config) for config in network.subnets[len(pools) :]]
            self._networks[network.id] = network, [*pools, *further]

    def settle(self) -> None:
        """Call it once all holders are known: allocation continues after the highest address in use."""
        for _, pools in self._networks.values():
            for pool in pools:
                pool.begin_after(pool.taken)

    def close(self, network_id: str) -> None:
        """Drops a removed network."""
        self._networks.pop(network_id, None)

    def held(self, holder: str, version: int) -> Iterable[NetworkAddress]:
        """The addresses that were allocated to this version of a holder."""
        return self._held.get(holder, ()) if self._versions.get(holder) == version else ()

    def follow(self, holder: str, version: int, stored: Iterable[NetworkAddress] = ()) -> None:
        """Replaces the addresses of a holder by the stored ones when its version has changed."""
        if self._versions.get(holder) != version:
            self._versions[holder] = version
            self.hold(holder, stored)

    def leave(self, holder: str) -> None:
        """Releases all addresses of a holder."""
        self._versions.pop(holder, None)
        self.hold(holder, ())

    def hold(self, holder: str, network_addresses: Iterable[NetworkAddress]) -> None:
        """Sets the addresses of a holder."""
        self._released.update(
            (network_id, None) for network_id, _ in self._hold(holder, network_addresses)
        )

    def avoid(self, node_id: str, network_addresses: Iterable[NetworkAddress]) -> None:
        """Sets the addresses that are reused last, because this node may still send to their former holders."""
        found = [(pool, one[1]) for one in network_addresses if (pool := self._pool(one))]
        for pool, address in found:
            pool.avoid(address)
        for pool, address in self._avoided.pop(node_id, ()):
            pool.stop_avoiding(address)
        if found:
            self._avoided[node_id] = found

    def take_released(self) -> list[str]:
        """The ids of the networks with released addresses since the last call."""
        freed = list(self._released)
        self._released.clear()
        return freed

    def _hold(
        self, holder: str, network_addresses: Iterable[NetworkAddress]
    ) -> list[NetworkAddress]:
        before, after = self._held.get(holder, {}), dict.fromkeys(network_addresses)
        for network_address in after:
            if network_address not in before and (pool := self._pool(network_address)) is not None:
                pool.hold(network_address[1])
        left = [network_address for network_address in before if network_address not in after]
        for network_address in left:
            if (pool := self._pool(network_address)) is not None:
                pool.release(network_address[1])
        if after:
            self._held[holder] = after
        else:
            self._held.pop(holder, None)
        return left

    def give(
        self,
        holder: str,
        version: int,
        networks: Iterable[Network],
        requested: Sequence[str] = (),
        without_ipv6: Collection[str] = (),
    ) -> list[tuple[Interface, ...]]:
        """Allocates an address of each family on each network; present addresses of the holder are kept.

        Args:
            holder: the holder of the addresses.
            version: on which version of the holder that is decided.
            networks: where.
            requested: the very addresses that it is to have, at most one of each family.
            without_ipv6: the ids of the networks on which it gets no IPv6 address.

        Raises:
            NoAddressError: one cannot be had; the holder has then what it had before.
        """
        self.follow(holder, version)
        before = [*self._held.get(holder, ())]
        given = []
        try:
            for network in networks:
                self.open(network)
                versions = {4} if network.id in without_ipv6 else {4, 6}
                given.append(self._give(holder, network, requested, versions))
        except NoAddressError:
            self._hold(holder, before)
            raise
        return given

    def _give(
        self, holder: str, network: Network, requested: Sequence[str], versions: set[int]
    ) -> tuple[Interface, ...]:
        known, pools = self._networks[network.id]
        had = [
            address
            for network_id, address in self._held.get(holder, ())
            if network_id == network.id
        ]
        given: list[Interface] = []
        for version in sorted(versions & {pool.subnet.version for pool in pools}):
            family = [pool for pool in pools if pool.subnet.version == version]
            if known.retired_subnets:
                family.sort(key=lambda pool: str(pool.subnet) in known.retired_subnets)
            own = next((address for address in had if address.version == version), None)
            interface = _pick(family, own, _wanted(requested, version), known)
            self._held.setdefault(holder, {})[network.id, interface.ip] = None
            given.append(interface)
        return tuple(given)

    def _pool(self, network_address: NetworkAddress) -> AddressPool | None:
        known = self._networks.get(network_address[0])
        pools = known[1] if known is not None else ()
        return next((pool for pool in pools if network_address[1] in pool.subnet), None)


def network_address(network_id: str, address: str) -> NetworkAddress:
    """The key of an address that is stored with its prefix length."""
    return network_id, ipaddress.ip_interface(address).ip


def _wanted(requested: Sequence[str], version: int) -> Address | None:
    addresses = map(ipaddress.ip_address, requested)
    return next((address for address in addresses if address.version == version), None)


def _pick(
    pools: Sequence[AddressPool], own: Address | None, wanted: Address | None, network: Network
) -> Interface:
    wanted_address = own or wanted
    if wanted_address is None:
        for give in (*(pool.give for pool in pools), *(pool.give_avoided for pool in pools)):
            if (given := give()) is not None:
                return given
        subnets = ", ".join(str(pool.subnet) for pool in pools)
        raise NoAddressError(
            f"no free address on network {network.spec.name} ({subnets})", network.id
        )
    for pool in pools:
        if wanted_address in pool.subnet:
            if own is not None:
                return ipaddress.ip_interface(f"{own}/{pool.subnet.prefixlen}")
            try:
                return pool.take(wanted_address)
            except TakenError as error:
                raise NoAddressError(f"{error} ({network.spec.name})", network.id) from error
    raise NoAddressError(
        f"address {wanted_address} is not in any subnet of network {network.spec.name}", network.id
    )


def has_released(task: Task) -> bool:
    """Whether the task has released its addresses: it ended, or it was orphaned."""
    return task.status.state > TaskState.RUNNING


def addresses_of_task(task: Task) -> Sequence[NetworkAddress]:
    """The addresses of a task."""
    if has_released(task):
        return ()
    return [
        network_address(attachment.network_id, address)
        for attachment in task.networks
        for address in attachment.addresses
    ]


def addresses_of_service(service: Service) -> Sequence[NetworkAddress]:
    """The virtual IPs of a service."""
    return [network_address(one.network_id, one.addr) for one in service.endpoint.virtual_ips]
