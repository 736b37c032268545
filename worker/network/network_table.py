"""The networks that are on a node, found by id, name, bridge and subnet without a look at all others."""

import ipaddress
from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from common.engine_api.network_request import find_network
from common.model.network import Network
from common.network.driver_options import BRIDGE_DRIVER, NAME_OPTION
from worker.network.ipam import AddressRange, IpNetwork, range_of


def bridge_name(network: Network) -> str:
    """Of a bridge's interface; "" for a network of another driver."""
    if network.spec.driver.name != BRIDGE_DRIVER:
        return ""
    return network.spec.driver.options.get(NAME_OPTION) or f"br-{network.id[:12]}"


class NetworkTable:
    """The node's own networks and those that it has made for the cluster, in the order in which they came."""

    def __init__(self, networks: Iterable[Network] = ()) -> None:
        self._by_id: dict[str, Network] = {}
        self._own: dict[str, Network] = {}
        """Those that are not the cluster's."""
        self._by_name: defaultdict[str, dict[str, Network]] = defaultdict(dict)
        self._by_bridge: defaultdict[str, dict[str, Network]] = defaultdict(dict)
        self._ranges: dict[int, list[AddressRange]] = {4: [], 6: []}
        """The subnets in order, by version of IP."""
        for network in networks:
            self.put(network)

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[Network]:
        return iter([*self._by_id.values()])

    def put(self, network: Network) -> None:
        """Adds a network, or replaces it."""
        self.drop(network.id)
        self._by_id[network.id] = network
        if not network.is_of_the_cluster:
            self._own[network.id] = network
        self._by_name[network.spec.name][network.id] = network
        self._by_bridge[bridge_name(network)][network.id] = network
        for version, subnet in _subnets(network):
            insort(self._ranges[version], subnet)

    def drop(self, network_id: str) -> None:
        """Removes a network. An unknown one has no effect."""
        network = self._by_id.pop(network_id, None)
        if network is None:
            return
        self._own.pop(network_id, None)
        for index, key in (
            (self._by_name, network.spec.name),
            (self._by_bridge, bridge_name(network)),
        ):
            del index[key][network_id]
            if not index[key]:
                del index[key]
        for version, subnet in _subnets(network):
            del self._ranges[version][bisect_left(self._ranges[version], subnet)]

    def get(self, network_id: str) -> Network | None:
        """By its full id."""
        return self._by_id.get(network_id)

    def own(self) -> Sequence[Network]:
        """All but the cluster's."""
        return [*self._own.values()]

    def find(self, reference: str) -> Network | None:
        """One that is not the cluster's: by id, name or the beginning of an id.

        Raises:
            InvalidInputError: the reference is ambiguous.
        """
        found = self._own.get(reference)
        named = [one for one in self.named(reference) if one.id in self._own]
        if found is None and len(named) == 1:
            return named[0]
        return found or find_network(self._own.values(), reference)

    def named(self, name: str) -> Sequence[Network]:
        """Those of a name, also the cluster's."""
        return [*self._by_name.get(name, {}).values()]

    def on_bridge(self, name: str) -> Network | None:
        """The network whose bridge has this name."""
        return next(iter(self._by_bridge.get(name, {}).values()), None)

    def ranges(self, version: int) -> Sequence[AddressRange]:
        """All subnets of a version of IP, in order."""
        return self._ranges[version]

    def overlaps(self, subnet: IpNetwork) -> bool:
        """Whether a network has addresses of this subnet."""
        first, last = range_of(subnet)
        return any(start <= last and end >= first for start, end in self._ranges[subnet.version])


def _subnets(network: Network) -> Iterator[tuple[int, AddressRange]]:
    for config in network.subnets:
        subnet = ipaddress.ip_network(config.subnet)
        yield subnet.version, range_of(subnet)
