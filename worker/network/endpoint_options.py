"""Endpoint options: the interface's name, link-local addresses and sysctls."""

import ipaddress
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from common.errors import InvalidInputError
from common.network.addresses import ip_address
from common.network.driver_options import IFNAME_OPTION, SYSCTLS_OPTION
from worker.kernel.namespaces import in_network_namespace
from worker.kernel.net import links
from worker.kernel.net.interface_name import is_interface_name
from worker.kernel.net.netns import NetworkNamespace
from worker.network.attachment import Join

LINK_LOCAL_MAX: Final = 16
"""Addresses of one interface."""
_SYSCTL: Final = re.compile(
    r"net\.(ipv4|ipv6|mpls)\.(conf|neigh)\.(?:IFNAME|ifname)\.([a-z0-9_]{1,64})=([0-9 -]{1,64})"
)
"""Docker's client sends the whole option in small letters."""
_PREFIX_LENGTHS: Final = {4: 16, 6: 64}


def check_options(options: Mapping[str, str]) -> None:
    """Refuses a name or a setting that no interface can have. Options of other drivers mean nothing here.

    Raises:
        InvalidInputError: an option is invalid.
    """
    name = options.get(IFNAME_OPTION, "eth0")
    if not is_interface_name(name) or name == "lo":
        raise InvalidInputError(f"invalid interface name {name!r}")
    for text in _settings(options):
        if not _SYSCTL.fullmatch(text):
            raise InvalidInputError(
                f"invalid endpoint sysctl setting {text!r}",
                hint="use the form net.ipv4.conf.IFNAME.log_martians=1",
            )


def link_local_addresses(texts: Iterable[str]) -> tuple[str, ...]:
    """The addresses, each once.

    Raises:
        InvalidInputError: one is none that is link-local, or there are too many.
    """
    found: dict[str, None] = {}
    for text in texts:
        try:
            address = ip_address(text)
        except ValueError:
            address = None
        if address is None or not address.is_link_local:
            raise InvalidInputError(f"invalid link-local IP address: {text}")
        found[str(address)] = None
    if len(found) > LINK_LOCAL_MAX:
        raise InvalidInputError(f"more than {LINK_LOCAL_MAX} link-local addresses on one network")
    return tuple(found)


def interface_name(join: Join, otherwise: str) -> str:
    """What its interface is to be called."""
    return join.driver_opts.get(IFNAME_OPTION) or otherwise


def apply_options(inside: NetworkNamespace, interface: str, join: Join) -> None:
    """Applies the options to an existing interface. Can be repeated.

    Raises:
        OSError: the kernel refused.
    """
    if join.link_local:
        addresses = [ipaddress.ip_address(text) for text in join.link_local]
        with_lengths = [
            ipaddress.ip_interface(f"{address}/{_PREFIX_LENGTHS[address.version]}")
            for address in addresses
        ]
        if any(isinstance(address, ipaddress.IPv6Address) for address in addresses):
            with in_network_namespace(inside.descriptor):
                links.set_ipv6(interface, enabled=True)
        index = links.index_of(inside.socket, interface)
        inside.socket.run([*links.add_addresses(index, with_lengths)])
    settings = _settings(join.driver_opts)
    if settings:
        with in_network_namespace(inside.descriptor):
            for text in settings:
                _set(text, interface)


def _settings(options: Mapping[str, str]) -> list[str]:
    return [text for text in options.get(SYSCTLS_OPTION, "").split(",") if text]


def _set(text: str, interface: str) -> None:
    if found := _SYSCTL.fullmatch(text):
        family, kind, name, value = found.groups()
        Path("/proc/sys/net", family, kind, interface, name).write_text(value)
