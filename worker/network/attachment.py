"""The attachment of a container to a network: the request, the result, and the sandbox with all attachments."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from common.model.task import SHORT_ID_LENGTH
from worker.network.builtin import BRIDGE, BRIDGE_ID


@dataclass(frozen=True, slots=True, kw_only=True)
class Join:
    """A request to attach a container to a network."""

    network_id: str
    network_name: str = ""
    address: str = ""
    """IPv4 address without a prefix length; "": any. A task's addresses are assigned by the managers."""
    address6: str = ""
    mac_address: str = ""
    aliases: tuple[str, ...] = ()
    driver_opts: Mapping[str, str] = field(default_factory=dict)
    gateway_priority: int = 0
    """Of several networks with a way out, the one with the highest has the default route (then the first by name)."""
    task_id: str = ""
    """The managers' task that stands for this attachment; "" on a network of this node alone."""
    links: Mapping[str, str] = field(default_factory=dict)
    """The container's ``--link`` aliases on this network, with the names that they stand for."""
    link_local: tuple[str, ...] = ()
    """Further link-local addresses of the interface, such as 169.254.8.8."""
    without_ipv6: bool = False
    """IPv6 is disabled in the container: its interface gets no IPv6 address."""
    needs_gateway: bool = False
    """The container gets the gateway bridge even if the network is internal, so that the host can reach it."""


DEFAULT_JOIN = Join(network_id=BRIDGE_ID, network_name=BRIDGE)
"""Of a container that names no network."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Attachment:
    """A container's interface on a network."""

    network: str = "bridge"
    address: str = ""
    """"" without a network of its own."""
    prefix_length: int = 0
    gateway: str = ""
    mac_address: str = ""
    network_id: str = ""
    """"" for what was recorded before there were more networks than one."""
    interface: str = "eth0"
    address6: str = ""
    prefix_length6: int = 0
    gateway6: str = ""
    aliases: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    """All names by which other containers on this network find it: container name, short id, aliases, hostname."""
    driver_opts: Mapping[str, str] = field(default_factory=dict)
    task_id: str = ""
    """As in ``Join``."""
    gateway_priority: int = 0
    """As in ``Join``."""
    links: Mapping[str, str] = field(default_factory=dict)
    """As in ``Join``."""
    host_binding: str = ""
    """As of its bridge."""
    link_local: tuple[str, ...] = ()
    """As in ``Join``."""

    @property
    def interfaces(self) -> tuple[str, ...]:
        """Its addresses with their prefix lengths."""
        found = ((self.address, self.prefix_length), (self.address6, self.prefix_length6))
        return tuple(f"{address}/{length}" for address, length in found if address)


@dataclass(frozen=True, slots=True, kw_only=True)
class Sandbox:
    """The network sandbox of a container."""

    namespace: str
    """Path of the network namespace."""
    attachment: Attachment
    """The one with the default route, by which the host reaches it: that may be the gateway bridge. Else the first.

    Without an address where it is on no network.
    """
    nameservers: tuple[str, ...] = ()
    """For /etc/resolv.conf: the host's, without loopback ones."""
    search: tuple[str, ...] = ()
    attachments: tuple[Attachment, ...] = ()
    """All of its networks; the gateway bridge is not among them."""

    @property
    def has_name_server(self) -> bool:
        """Whether the container has a DNS server of its own.

        It has one on all networks but the default bridge, there only if it has links, and if it could reach none of the
        host's nameservers: its own DNS server queries them from the host.
        """
        return not self.nameservers or any(
            found.links or found.network_id not in ("", BRIDGE_ID) for found in self.attachments
        )


def names_of(container_id: str, name: str, aliases: Sequence[str]) -> tuple[str, ...]:
    """The names by which other containers find a container."""
    known = (name, *aliases, container_id[:SHORT_ID_LENGTH])
    return tuple(dict.fromkeys(filter(None, known)))


def default_gateway(attachments: Sequence[Attachment], version: int) -> Attachment | None:
    """The attachment whose gateway gets the default route of IPv4 or IPv6.

    The highest priority wins, then the first network by name.
    """
    ways = [found for found in attachments if gateway_of(found, version)]
    return min(ways, key=lambda found: (-found.gateway_priority, found.network), default=None)


def gateway_of(attachment: Attachment, version: int) -> str:
    """The gateway of IPv4 or IPv6; "" if there is none."""
    return attachment.gateway if version == 4 else attachment.gateway6  # noqa: PLR2004 - of IP
