"""A service's endpoint: published ports and virtual IPs."""

from dataclasses import dataclass, field
from enum import StrEnum

from common.model.fields import NOT_ZERO, called


class Protocol(StrEnum):
    """Transport protocol of a port."""

    TCP = "tcp"
    UDP = "udp"
    SCTP = "sctp"


class PublishMode(StrEnum):
    """Where a published port answers: on every node (ingress), or only where a task runs (host)."""

    INGRESS = "ingress"
    HOST = "host"


class ClientAddress(StrEnum):
    """Which client address a task sees behind a port of the routing mesh."""

    HIDDEN = ""
    """The address of the node that was asked, as with Docker."""
    PRESERVED = "preserve"
    """The client's own, as the source of its packets."""
    PROXY_PROTOCOL = "proxy-protocol"
    """The client's own, in a PROXY protocol v2 header ahead of the data (TCP only)."""


class EndpointMode(StrEnum):
    """How a service's name resolves: to one virtual address, or to its tasks' addresses."""

    VIP = "vip"
    DNSRR = "dnsrr"


@dataclass(frozen=True, slots=True, kw_only=True)
class PortConfig:
    """One published port. ``published_port`` 0 asks the allocator for a dynamic one (30000-32767)."""

    __repeated__ = True  # common.encoding.codec: equal long tuples decode to the same object

    name: str = ""
    protocol: Protocol = Protocol.TCP
    target_port: int = 0
    published_port: int = field(default=0, metadata=NOT_ZERO)
    publish_mode: PublishMode = PublishMode.INGRESS
    client_address: ClientAddress = ClientAddress.HIDDEN
    """Of mode ingress. Not in Docker's API: clients that drop it say it by the service's label
    ``swarmd.publish.<published or target port>.client-address``, or ``swarmd.publish.client-address`` for all."""

    @property
    def host_ip(self) -> str:
        """The one address of the host that it is published at; "" is all."""
        return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostPort(PortConfig):
    """A port of mode host at one address of the host.

    It is shown, and never asked for: clients that drop the address would open the port to everyone.
    ``network.host_ports`` has the label that asks for it. The address is no field of ``PortConfig``, for nodes of both
    releases compare checksums of records that have ports.
    """

    host_ip: str = called("HostIP", default="")


@dataclass(frozen=True, slots=True, kw_only=True)
class EndpointSpec:
    """What the user asks for."""

    mode: EndpointMode = EndpointMode.VIP
    ports: tuple[PortConfig, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class VirtualIp:
    """A service's virtual address on one network."""

    network_id: str = ""
    addr: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """The allocated endpoint: written by the allocator only."""

    spec: EndpointSpec = field(default_factory=EndpointSpec)
    ports: tuple[PortConfig, ...] = ()
    virtual_ips: tuple[VirtualIp, ...] = called("VirtualIPs", default=())
    err: str = ""
    """Why ports or virtual IPs that the service needs are missing; "" once it has them. Not in Docker's API."""
