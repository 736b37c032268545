"""Chooses the addresses that a node advertises and listens on (``--advertise-addr``, ``--listen-addr``). Pure."""

import ipaddress
from collections.abc import Mapping, Sequence

from common.errors import InvalidInputError
from common.network.addresses import DEFAULT_SWARM_PORT, ip_address

LOOPBACK = "127.0.0.1"
BROADCAST = "255.255.255.255"
PORT_MAX = 65535


def advertised(given: str, own: Mapping[str, Sequence[str]]) -> str:
    """The address to advertise. A given one need not be on this host: it may be translated by 1:1 NAT.

    Args:
        given: ``--advertise-addr``: an address or an interface, with or without ``:port``; or "".
        own: This host's addresses by interface, without the loopback and swarmd's own bridges.

    Raises:
        InvalidInputError: the address is invalid, or there are several to choose from.
    """
    if given:
        return _given_address(given, own)
    usable = {
        name: _preferred(addresses) for name, addresses in own.items() if _preferred(addresses)
    }
    choices = {name: address for name, address in usable.items() if ":" not in address} or usable
    if len(choices) > 1:
        listed = ", ".join(f"{address} on {name}" for name, address in sorted(choices.items()))
        raise InvalidInputError(
            "could not choose an IP address to advertise since this system has multiple addresses on different "
            f"interfaces ({listed})",
            hint="specify one with --advertise-addr",
        )
    return next(iter(choices.values()), LOOPBACK)


def _given_address(given: str, own: Mapping[str, Sequence[str]]) -> str:
    host = without_port(given)
    if host in own:
        address = _preferred(own[host])
        if not address:
            raise InvalidInputError(f"interface {host} has no address to advertise")
        return address
    try:
        wanted = ip_address(host)
    except ValueError:
        raise InvalidInputError(
            f"invalid advertise address {given!r}: not an IP address or an interface of this machine"
        ) from None
    if wanted.is_unspecified:
        raise InvalidInputError(
            "advertise address must be a non-zero IP address or network interface"
        )
    is_own = any(str(wanted) in addresses for addresses in own.values())
    if not is_own and (wanted.is_multicast or wanted.is_link_local or str(wanted) == BROADCAST):
        raise InvalidInputError(f"advertise address {host} cannot be the address of this machine")
    return str(wanted)


def listening(given: str, own: Mapping[str, Sequence[str]]) -> tuple[str, int]:
    """Where to listen for other nodes: ``address``, ``interface``, ``address:port`` or ``interface:port``.

    Raises:
        InvalidInputError: it is none of these, or the port is invalid.
    """
    host, port = without_port(given), port_of(given)
    if host in own:
        address = _preferred(own[host])
        if not address:
            raise InvalidInputError(f"interface {host} has no address to listen on")
        return address, port
    try:
        return str(ipaddress.ip_address(host)), port
    except ValueError:
        raise InvalidInputError(
            f"invalid listen address {given!r}: not an IP address or an interface of this machine"
        ) from None


def port_of(text: str, default: int = DEFAULT_SWARM_PORT) -> int:
    """The port in ``host:port``, or ``default`` when there is none.

    Raises:
        InvalidInputError: the port is invalid.
    """
    rest = text[len(without_port(text)) + (2 if text.startswith("[") else 0) :]
    if not rest:
        return default
    port = int(rest[1:]) if rest[1:].isdigit() else 0
    if not 0 < port <= PORT_MAX:
        raise InvalidInputError(f"invalid port in {text!r}")
    return port


def local_host(listen_host: str) -> str:
    """The address at which this host reaches its own listener. Behind NAT the advertised one may not lead back."""
    return {"": LOOPBACK, "0.0.0.0": LOOPBACK, "::": "::1"}.get(listen_host, listen_host)  # noqa: S104


def with_port(host: str, port: int) -> str:
    """``host:port``, or ``[host]:port`` of an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def without_port(text: str) -> str:
    """``host``, ``host:port`` or ``[v6]:port`` without the port."""
    if text.startswith("["):
        return text[1:].partition("]")[0]
    host, colon, port = text.rpartition(":")
    return host if colon and port.isdigit() and ":" not in host else text


def _preferred(addresses: Sequence[str]) -> str:
    """The first IPv4 address, else the first IPv6 one that is not link-local, else ""."""
    usable = [address for address in addresses if not ipaddress.ip_address(address).is_link_local]
    fours = [address for address in usable if ":" not in address]
    return next(iter(fours or usable), "")
