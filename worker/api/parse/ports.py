"""Parses exposed and published ports. Pure."""

import re
from collections.abc import Iterable, Mapping
from typing import Final

from common.errors import InvalidInputError, NotImplementedHereError
from common.network.addresses import ip_address
from worker.api.parse.wire import WirePortBinding
from worker.containers.record import PortBinding

PORTS_MAX: Final = 65_535
PUBLISHED_MAX: Final = 4_096
"""Ports of one container that are exposed or published; a range counts for each of its ports."""
_PORT: Final = re.compile(r"(\d{1,5})(?:-(\d{1,5}))?(?:/([a-zA-Z]+))?")
_HOST_PORT: Final = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")
_PROTOCOLS: Final = ("tcp", "udp", "sctp")


def exposed_of(keys: Iterable[str]) -> tuple[str, ...]:
    """Parses ``ExposedPorts``: "80/tcp", "53/udp", "8000-8010"; returns each port as "80/tcp".

    Raises:
        InvalidInputError: not a port.
        NotImplementedHereError: of another protocol.
    """
    found: dict[str, None] = {}
    for key in keys:
        first, last, protocol = _parsed(key)
        for port in range(first, last + 1):
            found[f"{port}/{protocol}"] = None
            if len(found) > PUBLISHED_MAX:
                raise InvalidInputError(f"more than {PUBLISHED_MAX} ports are exposed")
    return tuple(found)


def bindings_of(
    requested: Mapping[str, tuple[WirePortBinding, ...] | None],
) -> tuple[PortBinding, ...]:
    """Parses ``PortBindings``; a port with an empty list is published on a free port of the host.

    Raises:
        InvalidInputError: not a port, or not an address.
        NotImplementedHereError: it could be, but not here.
    """
    found = []
    for key, bindings in requested.items():
        first, last, protocol = _parsed(key)
        if first != last:
            raise NotImplementedHereError(
                f"publishing the range {key} as one binding is not available",
                hint="specify each port separately",
            )
        found += [
            _binding(first, protocol, binding) for binding in bindings or (WirePortBinding(),)
        ]
    if len(found) > PUBLISHED_MAX:
        raise InvalidInputError(f"more than {PUBLISHED_MAX} ports are published")
    return tuple(found)


def _binding(port: int, protocol: str, binding: WirePortBinding) -> PortBinding:
    try:
        host_ip = str(ip_address(binding.host_ip, may_have_zone=True)) if binding.host_ip else ""
    except ValueError:
        raise InvalidInputError(f"invalid IP address: {binding.host_ip}") from None
    first, last = _host_ports(binding.host_port)
    return PortBinding(
        port=port, protocol=protocol, host_ip=host_ip, host_port=first, host_port_last=last
    )


def _host_ports(text: str) -> tuple[int, int]:
    """Parses ``HostPort``: "" or "0" is any port, "8080", or "8080-8090"; the second number is 0 for one port."""
    found = _HOST_PORT.fullmatch(text or "0")
    first, last = (int(found[1]), int(found[2] or found[1])) if found else (0, -1)
    if not first <= last <= PORTS_MAX or (first != last and not first):
        raise InvalidInputError(f"invalid port specification: {text!r}")
    return first, last if last != first else 0


def _parsed(key: str) -> tuple[int, int, str]:
    found = _PORT.fullmatch(key)
    if found is None:
        raise InvalidInputError(f"invalid port specification: {key!r}")
    first, last = int(found[1]), int(found[2] or found[1])
    if not 0 < first <= last <= PORTS_MAX:
        raise InvalidInputError(f"invalid port specification: {key!r}")
    protocol = (found[3] or "tcp").lower()
    if protocol not in _PROTOCOLS:
        raise InvalidInputError(f"invalid port specification: {key!r}: unknown protocol")
    return first, last, protocol
