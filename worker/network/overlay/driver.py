"""The overlay driver: connects containers to overlay networks, with the addresses that the managers assigned."""

import ipaddress
from collections.abc import Collection, Mapping

from common.errors import InvalidInputError
from common.network.data_path import mesh_network
from worker.kernel.namespaces import in_network_namespace
from worker.kernel.net import links, neighbours, veth, vxlan
from worker.kernel.net.netns import NetworkNamespace
from worker.kernel.net.route_mtu import set_route_mtu
from worker.network.attachment import Attachment, Join
from worker.network.bridge_driver import NAME_PREFIX, link_name
from worker.network.overlay.overlays import Overlays
from worker.network.overlay.plan import Plan, packed_mac
from worker.network.overlay.segment import Segment
from worker.network.sysctls import BLACK_HOLE_DETECTION, PROC_SYS


class OverlayDriver:
    """Implements ``worker.network.drivers.Driver``."""

    def __init__(self, overlays: Overlays) -> None:
        self._overlays = overlays

    def has(self, network_id: str) -> bool:
        """Whether it is an overlay network of this node. If it could not be set up, ``join`` says why."""
        overlays = self._overlays
        return overlays.record(network_id) is not None or overlays.namespace(network_id) is not None

    def needs_gateway(self, network_id: str) -> bool:
        """Whether the network is not internal: overlays have no gateway to other networks."""
        network = self._overlays.record(network_id)
        return network is not None and not network.spec.internal

    async def join(
        self, container_id: str, inside: NetworkNamespace, join: Join, interface: str
    ) -> Attachment:
        """Creates the container's interface with its assigned addresses.

        Raises:
            UnavailableError: this node has no record of the network yet.
            InvalidInputError: the addresses are none of the network's, or it asks for a MAC of its own.
        """
        segment = self._overlays.segment(join.network_id)
        plan = segment.plan
        assert plan is not None  # noqa: S101 - ``segment`` gives only such
        addresses = addresses_of(join, plan)
        link = veth.Link(
            name=link_name(container_id),
            bridge=segment.bridge,
            mtu=plan.mtu,
            mac_address=packed_mac(addresses[0].ip),
            addresses=addresses,
            interface=interface,
        )
        if not _is_done(segment, inside, link):
            veth.disconnect(segment.inside, link.name)
            veth.connect(segment.inside, inside, link)
            _detect_black_holes(inside)
        # Otherwise a container that sends one frame from this MAC address would get the traffic to it.
        port = links.index_of(segment.inside, link.name)
        segment.inside.run([neighbours.pin(port, packed_mac(addresses[0].ip))])
        if plan.mesh is not None:
            index = links.index_of(inside.socket, interface)
            vxlan.add_route(inside.socket, index, mesh_network())
        if plan.route_mtu:
            set_route_mtu(inside.socket, links.index_of(inside.socket, interface), plan.route_mtu)
        return _attachment(join, link)

    async def leave(
        self, container_id: str, inside: NetworkNamespace, attachment: Attachment
    ) -> None:
        """Takes the interface away; its address is the managers'."""
        del inside  # The end of the link on the bridge takes the other along.
        segment = self._overlays.segments().get(attachment.network_id)
        if segment is not None:
            veth.disconnect(segment.inside, link_name(container_id))

    async def forget(self, container_id: str) -> None:
        """Nothing to release: the container's links are deleted with its namespace."""

    async def keep_only(self, places: Mapping[str, Collection[str]]) -> None:
        """Removes the links of all other containers."""
        for network_id, segment in self._overlays.segments().items():
            keep = {
                link_name(container_id)
                for container_id, networks in places.items()
                if network_id in networks
            }
            for name in vxlan.links(segment.inside):
                if name.startswith(NAME_PREFIX) and name not in keep:
                    veth.disconnect(segment.inside, name)


def addresses_of(join: Join, plan: Plan) -> list[vxlan.Interface]:
    """The container's addresses with prefix lengths, IPv4 first.

    Raises:
        InvalidInputError: there is none, or one that is not of the network's subnets.
    """
    found: list[vxlan.Interface] = []
    for text in filter(None, (join.address, "" if join.without_ipv6 else join.address6)):
        address = ipaddress.ip_address(text)
        subnet = next(
            (gateway.network for gateway in plan.gateways if address in gateway.network), None
        )
        if subnet is None:
            raise InvalidInputError(f"{text} is not in a subnet of network {join.network_name}")
        found.append(ipaddress.ip_interface((address, subnet.prefixlen)))
    if not found:
        raise InvalidInputError(f"no address was assigned on network {join.network_name}")
    if join.mac_address and not _is_of_the_network(join.mac_address, plan):
        raise InvalidInputError("a custom MAC address is not supported on an overlay network")
    return found


def _detect_black_holes(inside: NetworkNamespace) -> None:
    """MSS clamping comes too late for an open connection whose path narrows."""
    with in_network_namespace(inside.descriptor):
        for name, value in BLACK_HOLE_DETECTION.items():
            (PROC_SYS / name).write_text(value)


def _is_of_the_network(mac: str, plan: Plan) -> bool:
    """Whether the MAC address is derived from an address of the network.

    A container that is created again requests the MAC address of its predecessor. That is accepted, but it gets the one
    that is derived from its own address.
    """
    packed, gateway = bytes.fromhex(mac.replace(":", "")), plan.gateways[0]
    address = ipaddress.ip_address(gateway.ip.packed[:-4] + packed[-4:])
    return address in gateway.network and packed == packed_mac(address)


def _is_done(segment: Segment, inside: NetworkNamespace, link: veth.Link) -> bool:
    if not veth.is_connected(segment.inside, link.name, link.bridge):
        return False
    present = vxlan.links(inside.socket).get(link.interface)
    if present is None or present.mac != link.mac_address or present.mtu != link.mtu:
        return False
    known = vxlan.addresses(inside.socket)
    return all(known.get(address.ip) == present.index for address in link.addresses)


def _attachment(join: Join, link: veth.Link) -> Attachment:
    of_version = {address.version: address for address in link.addresses}
    four, six = of_version.get(4), of_version.get(6)
    return Attachment(
        network=join.network_name,
        network_id=join.network_id,
        address=str(four.ip) if four else "",
        prefix_length=four.network.prefixlen if four else 0,
        address6=str(six.ip) if six else "",
        prefix_length6=six.network.prefixlen if six else 0,
        mac_address=link.mac_address.hex(":"),
        interface=link.interface,
        aliases=join.aliases,
        driver_opts=join.driver_opts,
        task_id=join.task_id,
    )
