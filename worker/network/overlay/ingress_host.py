"""The host's link into the ingress network, through which published ports reach tasks on all nodes.

The host reaches tasks by stand-in addresses (``network.data_path.stand_in``), since the tasks' own may be in use on its
LAN. The network's namespace translates them (``ingress_rules``).
"""

import ipaddress
import os
from collections.abc import Sequence
from pathlib import Path

from common.errors import ConflictError
from common.network.data_path import mesh_network, stand_in, stand_ins
from common.system.descriptors import closing_fd
from worker.kernel.namespaces import in_network_namespace
from worker.kernel.net import links, neighbours, vxlan
from worker.kernel.net.neighbours import Entry, Table
from worker.kernel.net.netlink_socket import NetlinkSocket
from worker.network.overlay.firewall import MESH_LINK
from worker.network.overlay.plan import Plan, packed_mac
from worker.network.overlay.segment import BRIDGE, MESH_PORT, Segment

_HERE = Path("/proc/thread-self/ns/net")
_VETH = "veth"
_SETTINGS = Path("/proc/sys/net/ipv4")
HOST_SETTINGS = {f"conf/{MESH_LINK}/arp_ignore": "1"}
"""The host answers tasks only for its mesh address: its other addresses may be those of tasks."""
INSIDE_SETTINGS = {"ip_forward": "1", f"conf/{BRIDGE}/accept_local": "1"}
"""The bridge would drop packets whose destination was rewritten, and packets of clients with the gateway's address."""


def ensure_link(segment: Segment, plan: Plan, host: NetlinkSocket) -> None:
    """Makes the link be there, up, with the node's mesh address and the ways to tasks.

    Raises:
        ConflictError: the host has an interface of that name which is not ours.
        OSError: the kernel refused.
    """
    if plan.mesh is None or not faults(segment, plan, host):
        return
    _ensure_pair(segment, plan, packed_mac(plan.mesh), host)
    index = links.index_of(host, MESH_LINK)
    host.run(links.add_addresses(index, [ipaddress.IPv4Interface((plan.mesh, 32))]))
    # Before the routes: ``faults`` reads no settings, so a later failure would not be retried.
    _write(HOST_SETTINGS)
    with in_network_namespace(segment.namespace):
        _write(INSIDE_SETTINGS)
    for gateway in _gateways(plan):
        host.run([neighbours.add(_neighbour(index, gateway, plan))])
        vxlan.add_route(
            host,
            index,
            stand_ins(gateway.network),
            source=plan.mesh,
            gateway=stand_in(gateway.ip),
        )
        # Earlier versions had a route to the tasks' own addresses.
        vxlan.delete_route(host, index, gateway.network)


def faults(segment: Segment, plan: Plan, host: NetlinkSocket) -> list[str]:
    """What of the link is not as it should be; nothing on networks that have none."""
    if plan.mesh is None:
        return []
    problem = _fault_of_link(segment, plan, plan.mesh, host) or _fault_of_way(plan, host)
    return [problem] if problem else []


def _fault_of_link(
    segment: Segment, plan: Plan, mesh: ipaddress.IPv4Address, host: NetlinkSocket
) -> str:
    outer, inner = vxlan.links(host).get(MESH_LINK), vxlan.links(segment.inside).get(MESH_PORT)
    if outer is None or inner is None:
        return "the host's link to the network is missing"
    if not outer.is_up or not inner.is_up or inner.master != segment.bridge:
        return "the host's link to the network is down"
    if outer.mac != packed_mac(mesh) or {outer.mtu, inner.mtu} != {plan.mtu}:
        return "the host's link to the network has the wrong MAC address or MTU"
    if vxlan.addresses(host).get(mesh) != outer.index:
        return "the host's link to the network is missing its address"
    return ""


def _fault_of_way(plan: Plan, host: NetlinkSocket) -> str:
    index = links.index_of(host, MESH_LINK)
    if not all(_leads(host, index, gateway, plan) for gateway in _gateways(plan)):
        return "the host's route to the network's tasks does not use its link"
    return ""


def _ensure_pair(segment: Segment, plan: Plan, mac: bytes, host: NetlinkSocket) -> None:
    """The link's two ends are there and up; connections live on where they were there before."""
    outer, inner = vxlan.links(host).get(MESH_LINK), vxlan.links(segment.inside).get(MESH_PORT)
    if outer is not None and not _is_ours(outer):
        raise ConflictError(f"interface {MESH_LINK} exists but was not created by swarmd")
    if outer is None or inner is None or outer.mac != mac:
        if outer is not None:
            links.delete(host, outer.index)
        links.delete(segment.inside, MESH_PORT)
        with closing_fd(os.open(_HERE, os.O_RDONLY | os.O_CLOEXEC)) as here:
            vxlan.create_pair(
                segment.inside, MESH_PORT, MESH_LINK, mac=mac, mtu=plan.mtu, namespace=here
            )
    vxlan.set_link(segment.inside, MESH_PORT, mtu=plan.mtu, master=segment.bridge)
    links.ignore_router_advertisements(MESH_LINK)
    vxlan.set_link(host, MESH_LINK, mtu=plan.mtu)


def _gateways(plan: Plan) -> Sequence[ipaddress.IPv4Interface]:
    """Those of the mesh, which is one of IPv4."""
    return [gateway for gateway in plan.gateways if isinstance(gateway, ipaddress.IPv4Interface)]


def _neighbour(index: int, gateway: ipaddress.IPv4Interface, plan: Plan) -> Entry:
    return Entry(Table.NEIGHBOURS, index, stand_in(gateway.ip).packed, plan.gateway_mac)


def _leads(host: NetlinkSocket, index: int, gateway: ipaddress.IPv4Interface, plan: Plan) -> bool:
    entry = _neighbour(index, gateway, plan)
    return (
        vxlan.route_link(host, stand_in(gateway.ip)) == index
        and neighbours.find(host, index, entry.key) == entry.value
    )


def _write(settings: dict[str, str]) -> None:
    for name, value in settings.items():
        (_SETTINGS / name).write_text(value)


def _is_ours(link: vxlan.Found) -> bool:
    prefix = packed_mac(mesh_network().network_address)[:4]
    return link.kind == _VETH and link.mac[:4] == prefix
