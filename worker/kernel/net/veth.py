"""Veth pairs: one end on a bridge, the other one, configured, in a container's network namespace."""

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
    IFLA_LINKINFO,
    IFLA_MASTER,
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

INSIDE_NAME = "eth0"
_IFLA_INFO_SLAVE_KIND, _IFLA_INFO_SLAVE_DATA = 4, 5
_VETH_INFO_PEER = 1
_IFLA_BRPORT_MODE, _IFLA_BRPORT_ISOLATED = 4, 33


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    """The wanted state of a container's link."""

    name: str
    """Of the bridge's end."""
    bridge: int
    """Index."""
    mtu: int
    mac_address: bytes
    """Of the container's end."""
    addresses: Sequence[links.Interface]
    interface: str = INSIDE_NAME
    """Name of the container's end."""
    is_isolated: bool = False
    """It exchanges nothing with other isolated ports of the bridge."""


def connect(host: NetlinkSocket, inside: NetworkNamespace, link: Link) -> None:
    """Creates the pair. The bridge's end joins the bridge last, so ``is_connected`` means that it is complete.

    Args:
        host: a socket of the namespace that the bridge is in.
        inside: the container's.
        link: what it is to be.

    Raises:
        OSError: the kernel refused; something of it may exist.
    """
    has_ipv6 = any(address.version == 6 for address in link.addresses)  # noqa: PLR2004 - of IP
    host.run([_create(link, inside.descriptor), *links.without_link_local(link.name, link.mtu)])
    kernel = inside.socket
    if not has_ipv6:
        with in_network_namespace(inside.descriptor):
            links.set_ipv6(link.interface, enabled=False)
    kernel.run([links.loopback_up(), links.up(link.interface)])
    index = links.index_of(kernel, link.interface)
    kernel.run(links.add_addresses(index, link.addresses))
    host.run([links.up(link.name, u32(IFLA_MASTER, link.bridge)), _port(link)])


def disconnect(host: NetlinkSocket, name: str) -> None:
    """Deletes the pair. An unknown one has no effect."""
    links.delete(host, name)


def exists(host: NetlinkSocket, name: str) -> bool:
    """Whether there is a link of that name."""
    return links.exists(host, name)


def is_connected(host: NetlinkSocket, name: str, bridge: int) -> bool:
    """Whether the link exists in full and is on this bridge."""
    return links.is_up_on(host, name, bridge)


def _create(link: Link, namespace: int) -> Message:
    inside_end = (
        IFINFO.pack(0, 0, 0, 0, 0)
        + text(IFLA_IFNAME, link.interface)
        + u32(IFLA_NET_NS_FD, namespace)
        + attribute(IFLA_ADDRESS, link.mac_address)
        + u32(IFLA_MTU, link.mtu)
    )
    body = (
        IFINFO.pack(0, 0, 0, 0, 0)
        + text(IFLA_IFNAME, link.name)
        + u32(IFLA_MTU, link.mtu)
        + nested(
            IFLA_LINKINFO,
            text(IFLA_INFO_KIND, "veth"),
            nested(IFLA_INFO_DATA, attribute(_VETH_INFO_PEER, inside_end)),
        )
    )
    return Message(RTM_NEWLINK, body, NLM_F_CREATE | NLM_F_EXCL)


def _port(link: Link) -> Message:
    """A container may reach itself through its published port: the bridge sends a frame back where it came from."""
    settings = attribute(_IFLA_BRPORT_MODE, b"\1")
    if link.is_isolated:
        settings += attribute(_IFLA_BRPORT_ISOLATED, b"\1")
    slave = nested(
        IFLA_LINKINFO,
        text(_IFLA_INFO_SLAVE_KIND, "bridge"),
        nested(_IFLA_INFO_SLAVE_DATA, settings),
    )
    return Message(RTM_NEWLINK, IFINFO.pack(0, 0, 0, 0, 0) + text(IFLA_IFNAME, link.name) + slave)
