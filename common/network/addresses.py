"""IP addresses and networks as users and other nodes write them.

Python's own functions take any text at all behind ``%`` for an IPv6 zone, and give it back as part of the address.
"""

import ipaddress
import re
from dataclasses import dataclass
from typing import Final

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Network = ipaddress.IPv4Network | ipaddress.IPv6Network
Interface = ipaddress.IPv4Interface | ipaddress.IPv6Interface

DEFAULT_SWARM_PORT: Final = 2377
DEFAULT_LISTEN_ADDR: Final = f"0.0.0.0:{DEFAULT_SWARM_PORT}"
_ZONE: Final = re.compile(r"[\w.@+-]{1,15}")
"""The name or number of an interface."""


@dataclass(frozen=True, slots=True)
class AddressPool:
    """An address pool for local networks: ``base`` is split into subnets of prefix length ``size``."""

    base: str
    size: int


def ip_address(text: str, *, may_have_zone: bool = False) -> Address:
    """An address; with a zone only where that is asked for, and only a link-local one, which needs it.

    Raises:
        ValueError: it is none.
    """
    address = ipaddress.ip_address(text)
    _, percent, zone = text.partition("%")
    if percent and not (may_have_zone and address.is_link_local and _ZONE.fullmatch(zone)):
        raise ValueError(f"{text!r} has a zone")
    return address


def ip_network(text: str, *, strict: bool = True) -> Network:
    """A network.

    Raises:
        ValueError: it is none.
    """
    _refuse_zone(text)
    return ipaddress.ip_network(text, strict=strict)


def ip_interface(text: str) -> Interface:
    """An address with the length of its network's prefix.

    Raises:
        ValueError: it is none.
    """
    _refuse_zone(text)
    return ipaddress.ip_interface(text)


def _refuse_zone(text: str) -> None:
    if "%" in text:
        raise ValueError(f"{text!r} has a zone")


def is_loopback(host: str) -> bool:
    """Whether the host of a URL is this machine."""
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host == "localhost"
