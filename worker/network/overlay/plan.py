"""Pure: the wanted links of an overlay network on this host."""

import ipaddress
from dataclasses import dataclass, replace

from common.model.network import CHECKSUM_OPTION, MTU_OPTION, Network
from common.model.traffic import TrafficStage
from common.network.data_path import (
    VXLAN_OVERHEAD,
    WIREGUARD_OVERHEAD,
    Transport,
    mac_of,
    mesh_address,
)
from common.protocol.network_records import NetworkRecord, NodeRecord
from worker.kernel.net.links import MTU_MIN_IPV6
from worker.kernel.net.vxlan import Address, Interface, Vxlan

IPV6_OVERHEAD = 20
"""Bytes that an outer header of IPv6 has more than one of IPv4."""
MTU_MIN = 68
MTU_DIGITS_MAX = 9
"""Of the MTU option; larger values would have no effect."""
PROBE_VNI = 0
"""No network can have it."""
DEVICE, SWITCHED_DEVICE = DEVICES = "vx0", "vx1"
"""The VXLAN device that a network's own options ask for, and the one that the swarm's encryption adds."""
_IPV6 = 6


@dataclass(frozen=True, slots=True, kw_only=True)
class Underlay:
    """The physical network between the nodes."""

    address: Address
    """Of this host; unspecified if the data path address is not on any link (NAT)."""
    mtu: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The wanted links of one network."""

    vxlan: Vxlan
    mtu: int
    gateways: tuple[Interface, ...]
    """Of the bridge: the same on all hosts."""
    gateway_mac: bytes
    is_encrypted: bool = False
    offloads_checksums: bool = True
    mesh: ipaddress.IPv4Address | None = None
    """This node's address where the network carries the routing mesh."""
    device: str = DEVICE
    """The name of ``vxlan``, the device that sends."""
    receiver: Vxlan | None = None
    """During a switch: the device of the other transport. It has no entries, so it sends nothing."""
    route_mtu: int = 0
    """If links accept more than fits through WireGuard: the size of the packets that containers send."""

    @property
    def other_device(self) -> str:
        """The name of ``receiver``."""
        return SWITCHED_DEVICE if self.device == DEVICE else DEVICE


def sends_encrypted(network: Network, own: NodeRecord | None) -> bool:
    """Whether this node sends the network's traffic through WireGuard."""
    return network.is_encrypted or (own is not None and own.stage >= TrafficStage.SENDING)


def plan_of(record: NetworkRecord, own: NodeRecord, underlay: Underlay) -> Plan | None:
    """The wanted links; None until the managers have assigned everything that they need."""
    network = record.network
    gateways = gateways_of(network)
    if not gateways or not network.vni or not own.number:
        return None
    is_encrypted = sends_encrypted(network, own)
    local = mesh_address(own.number) if is_encrypted else underlay.address
    plan = Plan(
        vxlan=Vxlan(vni=network.vni, port=record.data_path_port, local=local),
        mtu=mtu_of(network, underlay, is_encrypted=is_encrypted),
        gateways=gateways,
        gateway_mac=packed_mac(gateways[0].ip),
        is_encrypted=is_encrypted,
        offloads_checksums=network.spec.driver.options.get(CHECKSUM_OPTION, "").lower() != "off",
        mesh=mesh_address(own.number) if network.spec.ingress else None,
        device=DEVICE if is_encrypted == network.is_encrypted else SWITCHED_DEVICE,
    )
    if network.is_encrypted or own.stage < TrafficStage.ACCEPTING:
        return plan
    is_switching = own.stage is not TrafficStage.ENCRYPTED
    # Clients of published ports keep the MSS that they have negotiated, so the ingress network keeps its links' MTU.
    if not is_switching and not network.spec.ingress:
        return plan
    other = underlay.address if is_encrypted else mesh_address(own.number)
    return replace(
        plan,
        receiver=replace(plan.vxlan, local=other) if is_switching else None,
        mtu=mtu_of(network, underlay, is_encrypted=False),
        route_mtu=mtu_of(network, underlay, is_encrypted=True),
    )


def probe_plan(transport: Transport, own: NodeRecord, underlay: Underlay) -> Plan:
    """The links for the probes of a transport. The bridge has the node's MAC address, and no IP address."""
    is_encrypted, mesh = transport is Transport.WIREGUARD, mesh_address(own.number)
    local = mesh if is_encrypted else underlay.address
    return Plan(
        # Traffic cannot rely on fragments. Once the host has learned the path MTU, VXLAN rejects larger packets
        # with an ICMP error, which does not reach the sender of a translated connection.
        vxlan=Vxlan(vni=PROBE_VNI, port=own.probe_port, local=local, forbids_fragments=True),
        mtu=max(_full_mtu(underlay, is_encrypted=is_encrypted), MTU_MIN),
        gateways=(),
        gateway_mac=packed_mac(mesh),
        is_encrypted=is_encrypted,
    )


def wire_overhead(transport: str, own: NodeRecord) -> int:
    """The bytes that a transport adds to a packet of this node."""
    wireguard = WIREGUARD_OVERHEAD - IPV6_OVERHEAD if transport == Transport.WIREGUARD else 0
    return VXLAN_OVERHEAD + wireguard + (IPV6_OVERHEAD if ":" in own.address else 0)


def _full_mtu(underlay: Underlay, *, is_encrypted: bool) -> int:
    outer = IPV6_OVERHEAD if underlay.address.version == _IPV6 else 0
    return underlay.mtu - VXLAN_OVERHEAD - (WIREGUARD_OVERHEAD if is_encrypted else outer)


def gateways_of(network: Network) -> tuple[Interface, ...]:
    """Its gateways with prefix lengths, that of IPv4 first."""
    found = [
        ipaddress.ip_interface((config.gateway, ipaddress.ip_network(config.subnet).prefixlen))
        for config in network.subnets
        if config.gateway
    ]
    return tuple(sorted(found, key=lambda gateway: gateway.version))


def mtu_of(network: Network, underlay: Underlay, *, is_encrypted: bool) -> int:
    """What fits through the underlay; the network's option can only lower it."""
    fits = _full_mtu(underlay, is_encrypted=is_encrypted)
    asked = network.spec.driver.options.get(MTU_OPTION, "")
    if asked.isascii() and asked.isdecimal() and len(asked) <= MTU_DIGITS_MAX:
        fits = min(fits, int(asked))
    has_ipv6 = any(gateway.version == _IPV6 for gateway in gateways_of(network))
    return max(fits, MTU_MIN_IPV6 if has_ipv6 else MTU_MIN)


def packed_mac(address: Address) -> bytes:
    """The MAC address derived from an IP address, packed."""
    return bytes.fromhex(mac_of(address).replace(":", ""))
