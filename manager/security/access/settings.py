"""Validates the settings of the API port, and derives the addresses that clients dial. Pure."""

import ipaddress
import re
from collections.abc import Iterable
from typing import Final

from common.access.grants import PORT_MAX
from common.errors import InvalidInputError
from common.ids import ID_LENGTH
from common.model.access import ApiSettings
from common.model.endpoint import Protocol
from common.pki.identity import ROLE_OF_UNIT
from manager.allocator.published_ports import DYNAMIC_PORT_MAX, DYNAMIC_PORT_MIN
from manager.store.state import State

NAMES_MAX: Final = 32
NAME_CHARACTERS_MAX: Final = 253
_LABEL: Final = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_DNS_NAME: Final = re.compile(rf"{_LABEL}(?:\.{_LABEL})*")
_NODE_ID: Final = re.compile(rf"[a-z0-9]{{{ID_LENGTH}}}")


def checked_settings(
    state: State, port: int, names: Iterable[str], manager_addresses: Iterable[str]
) -> ApiSettings:
    """The settings, with each name in its canonical spelling.

    Raises:
        InvalidInputError: a value is invalid, or a service or a manager can have the port.
    """
    if not 0 <= port <= PORT_MAX or DYNAMIC_PORT_MIN <= port <= DYNAMIC_PORT_MAX:
        raise InvalidInputError(
            f"invalid API port {port}",
            hint=f"use 0 to close it, or a port outside of {DYNAMIC_PORT_MIN}-{DYNAMIC_PORT_MAX}, "
            "which are assigned to services",
        )
    if any(address.endswith(f":{port}") for address in manager_addresses):
        raise InvalidInputError(
            f"port {port} is the port on which nodes connect to the managers",
            hint="choose another, such as 2376",
        )
    for service in state.services_with_port(Protocol.TCP, port) if port else ():
        raise InvalidInputError(f"port {port} is published by service {service.spec.name}")
    checked = tuple(dict.fromkeys(map(_name, names)))
    if len(checked) > NAMES_MAX:
        raise InvalidInputError(f"the API can have at most {NAMES_MAX} names")
    return ApiSettings(port=port, names=checked)


def client_addresses(settings: ApiSettings, manager_addresses: Iterable[str]) -> list[str]:
    """``host:port`` in the order in which a client tries them: the names, then the managers."""
    hosts = [*settings.names, *(one.rpartition(":")[0].strip("[]") for one in manager_addresses)]
    return [
        f"[{host}]:{settings.port}" if ":" in host else f"{host}:{settings.port}"
        for host in dict.fromkeys(hosts)
    ]


def _name(text: str) -> str:
    name = text.lower().removesuffix(".")
    try:
        return str(ipaddress.ip_address(name.strip("[]").replace("%", "!")))  # no zones
    except ValueError:
        pass
    if len(name) > NAME_CHARACTERS_MAX or not _DNS_NAME.fullmatch(name):
        raise InvalidInputError(
            f"invalid API name {text[:100]!r}",
            hint="use a DNS name or an IP address, without a scheme or a port",
        )
    if name in ROLE_OF_UNIT or _NODE_ID.fullmatch(name):
        raise InvalidInputError(f"the API name {name} is reserved for the certificates of nodes")
    return name
