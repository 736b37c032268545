"""Macvlan interfaces: containers on a link of the host, each with its own MAC address."""

from collections.abc import Sequence
from dataclasses import dataclass

from worker.kernel.namespaces import in_network_namespace
from worker.kernel.net import links
from worker.kernel.net.links import (
    IFINFO,
    IFLA_ADDRESS,
    IFLA_IFNAME,
    IFLA_INFO_DATA,
    IFLA_INFO_KIND,
    IFLA_LINK,
    IFLA_LINKINFO,
    IFLA_MTU,
    IFLA_NET_NS_FD,
    RTM_NEWLINK,
)
from worker.kernel.net.netlink_socket import (
    NLM_F_CREATE,
    NLM_F_EXCL,
    Message,
    NetlinkSocket,
    attribute,
    nested,
    text,
    u32,
)
from worker.kernel.net.netns import NetworkNamespace

KIND = "macvlan"
_IFLA_MACVLAN_MODE = 1
MODES = {"private": 1, "vepa": 2, "bridge": 4, "passthru": 8}


@dataclass(frozen=True, slots=True, kw_only=True)
class Macvlan:
    """The wanted state of a container's macvlan interface."""

    interface: str
    parent: int
    """Index."""
    mode: str
    mac_address: bytes
    """b"" for the parent's address (mode passthru)."""
    addresses: Sequence[links.Interface]
    mtu: int = 0
    """0: the parent's."""


def connect(host: NetlinkSocket, inside: NetworkNamespace, wanted: Macvlan) -> None:
    """Creates the interface in the container, and brings it up last.

    Raises:
        OSError: the kernel refused; nothing of it is left.
    """
    host.run([_create(wanted, inside.descriptor)])
    try:
        kernel = inside.socket
        has_ipv6 = any(address.version == 6 for address in wanted.addresses)  # noqa: PLR2004 - of IP
        with in_network_namespace(inside.descriptor):
            if has_ipv6:  # The network's own routers may advertise routes.
                links.accept_router_advertisements(wanted.interface)
            else:
                links.set_ipv6(wanted.interface, enabled=False)
        index = links.index_of(kernel, wanted.interface)
        addresses = links.add_addresses(index, wanted.addresses)
        kernel.run([links.loopback_up(), *addresses, links.up(wanted.interface)])
    except OSError:
        links.delete(inside.socket, wanted.interface)
        raise


def _create(wanted: Macvlan, namespace: int) -> Message:
    mode = u32(_IFLA_MACVLAN_MODE, MODES[wanted.mode])
    body = (
        IFINFO.pack(0, 0, 0, 0, 0)
        + text(IFLA_IFNAME, wanted.interface)
        + u32(IFLA_LINK, wanted.parent)
        + u32(IFLA_NET_NS_FD, namespace)
        + (attribute(IFLA_ADDRESS, wanted.mac_address) if wanted.mac_address else b"")
        + (u32(IFLA_MTU, wanted.mtu) if wanted.mtu else b"")
        + nested(IFLA_LINKINFO, text(IFLA_INFO_KIND, KIND), nested(IFLA_INFO_DATA, mode))
    )
    return Message(RTM_NEWLINK, body, NLM_F_CREATE | NLM_F_EXCL)
