"""The macvlan driver: containers get an interface with its own MAC address on a link of the host."""

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

from common.errors import NotFoundError
from worker.kernel.net import links, macvlan, vxlan
from worker.kernel.net.netlink_socket import NetlinkSocket
from worker.kernel.net.netns import NetworkNamespace
from worker.network.addressing import (
    MacAddresses,
    attachment_of,
    requested_addresses,
    with_prefixes,
)
from worker.network.attachment import Attachment, Join
from worker.network.ipam import AddressBook, IpAddress, Subnet
from worker.network.sandboxes import Sandboxes

PASSTHRU = "passthru"


@dataclass(frozen=True, slots=True, kw_only=True)
class Parent:
    """The parent of a macvlan network."""

    name: str
    """The link's name, not its index: the link is created again when its driver is reloaded."""
    mode: str
    subnets: tuple[Subnet, ...]
    mtu: int = 0
    is_internal: bool = False


class Macvlans:
    """Implements ``worker.network.drivers.Driver``."""

    def __init__(self, host: NetlinkSocket, sandboxes: Sandboxes) -> None:
        self._host, self._sandboxes = host, sandboxes
        self._networks: dict[str, tuple[Parent, AddressBook]] = {}
        self._macs: defaultdict[str, MacAddresses] = defaultdict(MacAddresses)
        """By network."""
        self._places: defaultdict[str, set[str]] = defaultdict(set)
        """The networks on which each container has had an address since it was last forgotten."""

    def put(self, network_id: str, parent: Parent, book: AddressBook) -> None:
        """Adds a network."""
        self._networks[network_id] = (parent, book)
        for container_id in book.owners():
            self._places[container_id].add(network_id)

    def drop(self, network_id: str) -> None:
        """Removes a network."""
        self._networks.pop(network_id, None)
        self._macs.pop(network_id, None)

    def users(self, network_id: str) -> Collection[str]:
        """Containers that have an address there."""
        found = self._networks.get(network_id)
        return found[1].owners() if found else ()

    def has(self, network_id: str) -> bool:
        """Whether it is a macvlan network of this node."""
        return network_id in self._networks

    def missing(self, network_id: str) -> str:
        """The name of the link that is to carry that network, if there is none; else ""."""
        found = self._networks.get(network_id)
        return found[0].name if found and not links.exists(self._host, found[0].name) else ""

    def needs_gateway(self, network_id: str) -> bool:
        """The gateway is one of the network outside, or there is to be none."""
        del network_id
        return False

    async def join(
        self, container_id: str, inside: NetworkNamespace, join: Join, interface: str
    ) -> Attachment:
        """Makes the container's interface, or finds it."""
        if join.network_id not in self._networks:
            raise NotFoundError(f"network {join.network_id} not found")
        parent, book = self._networks[join.network_id]
        self._places[container_id].add(join.network_id)
        addresses = book.allocate(container_id, requested_addresses(join))
        mac = ""  # "" in passthru mode: the container has the link's address
        if parent.mode != PASSTHRU:
            macs = self._macs[join.network_id]
            mac = macs.allocate(container_id, join.mac_address, addresses[0])
        wanted = macvlan.Macvlan(
            interface=interface,
            parent=links.index_of(self._host, parent.name),
            mode=parent.mode,
            mac_address=bytes.fromhex(mac.replace(":", "")),
            addresses=with_prefixes(join, addresses, parent.subnets),
            mtu=parent.mtu,
        )
        try:
            if not links.is_up_on(inside.socket, interface, 0):
                links.delete(inside.socket, interface)
                macvlan.connect(self._host, inside, wanted)
        except OSError:
            self._release(join.network_id, container_id)
            raise
        placed = attachment_of(join, addresses, parent.subnets, is_internal=parent.is_internal)
        return replace(placed, mac_address=mac, interface=interface)

    async def leave(
        self, container_id: str, inside: NetworkNamespace, attachment: Attachment
    ) -> None:
        """Takes the interface away and frees the address."""
        links.delete(inside.socket, attachment.interface)
        if attachment.network_id in self._networks:
            self._release(attachment.network_id, container_id)

    async def forget(self, container_id: str) -> None:
        """Its interfaces go with the namespace; the addresses are free, and rest for a while."""
        for network_id in self._places.pop(container_id, ()):
            if network_id in self._networks:
                self._release(network_id, container_id)

    async def keep_only(self, places: Mapping[str, Collection[str]]) -> None:
        """Removes the interfaces of all other containers, and releases their addresses."""
        for network_id, (_, book) in self._networks.items():
            for container_id in book.owners():
                if network_id not in places.get(container_id, ()):
                    if self._sandboxes.is_there(container_id):
                        with self._sandboxes.inside(container_id) as inside:
                            _unplug(inside, book.allocate(container_id))
                    self._release(network_id, container_id)

    def _release(self, network_id: str, container_id: str) -> None:
        self._networks[network_id][1].release(container_id)
        self._macs[network_id].release(container_id)


def _unplug(inside: NetworkNamespace, addresses: Collection[IpAddress]) -> None:
    """Deletes the interface with these addresses, whatever its name is."""
    ours = {index for found, index in vxlan.interfaces(inside.socket) if found.ip in addresses}
    for link in vxlan.links(inside.socket).values():
        if link.kind == macvlan.KIND and link.index in ours:
            links.delete(inside.socket, link.index)
