"""The model of published ports and their backends."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from common.model.endpoint import ClientAddress, Protocol
from common.network import host_ports

Key = tuple[Protocol, int, str]
"""The key of a published port: protocol, number, and host address ("" for all addresses)."""
INLINE_BACKENDS_MAX = 4000
"""Work on more backends, counted over all ports, is done in a thread."""


class Backend(NamedTuple):
    """The address and port of a task or container, on a bridge of this node or on the ingress network.

    A tuple, since a port may have thousands of them, which are sorted and compared.
    """

    address: str
    port: int

    @property
    def is_ipv6(self) -> bool:
        """Whether it is reached over IPv6; else over IPv4."""
        return ":" in self.address


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishedPort:
    """A port of the host with its backends. Without backends, connections are refused.

    A dual-stack container is two backends: one for IPv4 clients and one for IPv6 clients.
    """

    protocol: Protocol
    port: int
    backends: tuple[Backend, ...] = ()
    address: str = ""
    """Of the host: published there only. "" is on all of them, 0.0.0.0 on all of IPv4, :: on all of IPv6."""
    client_address: ClientAddress = ClientAddress.HIDDEN
    """What backends on the ingress network see; those on this node's bridges see the client's own in any case."""
    is_sticky: bool = False
    """Connections of one client go to one backend as long as there are the same."""
    lost: tuple[Backend, ...] = ()
    """Backends on nodes that are down: connections to them are reset, while those to other removed backends go on."""
    suspected: tuple[Backend, ...] = ()
    """Backends on nodes that do not answer while others do: UDP flows that they have answered go on."""
    nearby: tuple[Backend, ...] = ()
    """The backends that get all connections, while at most ``nearby_connections_max`` are open."""
    nearby_connections_max: int = 0

    @property
    def uses_proxy_protocol(self) -> bool:
        """Whether all connections go through the userland proxy, which sends a PROXY protocol header."""
        return self.client_address is ClientAddress.PROXY_PROTOCOL and self.protocol is Protocol.TCP

    @property
    def proxy_backends(self) -> tuple[Backend, ...]:
        """The backends that the userland proxy uses: the IPv4 ones, unless there are none."""
        return tuple(one for one in self.backends if not one.is_ipv6) or self.backends


@dataclass(frozen=True, slots=True, kw_only=True)
class PortFault:
    """A port that could not be published, and why."""

    protocol: Protocol
    port: int
    reason: str
    """"port 8080/tcp is already in use on this host"."""
    address: str = ""


def has_many_backends(ports: Iterable[PublishedPort]) -> bool:
    """Whether work on each backend of these ports takes too long for the event loop."""
    return sum(len(port.backends) + len(port.lost) for port in ports) > INLINE_BACKENDS_MAX


def key_of(port: PublishedPort | PortFault) -> Key:
    """The key of a published port."""
    return port.protocol, port.port, port.address


def overlap(one: Key, other: Key) -> bool:
    """Whether both cannot be held at a time: the same port, on an address that both are on."""
    return one[:2] == other[:2] and host_ports.overlap(one[2], other[2])
