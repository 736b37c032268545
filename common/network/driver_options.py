"""Options of network drivers (``docker network create -o``): supported, ignored and rejected ones."""

import ipaddress
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from common.errors import InvalidInputError, NotImplementedHereError
from common.model.network import CHECKSUM_OPTION, ENCRYPTED_OPTION, MTU_OPTION, OVERLAY
from common.text.numbers import digits

BRIDGE_DRIVER: Final = "bridge"
MACVLAN_DRIVER: Final = "macvlan"
_RESERVED: Final = ("com.docker.network.", "swarmd.")
_BRIDGE: Final = "com.docker.network.bridge."
NAME_OPTION: Final = f"{_BRIDGE}name"
ICC_OPTION: Final = f"{_BRIDGE}enable_icc"
MASQUERADE_OPTION: Final = f"{_BRIDGE}enable_ip_masquerade"
HOST_BINDING_OPTION: Final = f"{_BRIDGE}host_binding_ipv4"
"""The address of the host at which ports are published that name none."""
IPV4_OPTION: Final = "com.docker.network.enable_ipv4"
IPV6_OPTION: Final = "com.docker.network.enable_ipv6"
"""Both are heeded where the request itself says nothing of that version of IP."""
PARENT_OPTION: Final = "parent"
MODE_OPTION: Final = "macvlan_mode"
VNI_OPTION: Final = "com.docker.network.driver.overlay.vxlanid_list"
"""The VXLAN id of an overlay network; by default the managers choose it."""
VNI_MAX: Final = (1 << 24) - 1
IFNAME_OPTION: Final = "com.docker.network.endpoint.ifname"
SYSCTLS_OPTION: Final = "com.docker.network.endpoint.sysctls"
"""Such as "net.ipv4.conf.IFNAME.log_martians=1,net.ipv6.conf.IFNAME.accept_ra=0"."""
ENDPOINT_OPTIONS: Final = frozenset({IFNAME_OPTION, SYSCTLS_OPTION})
"""The driver options of a container's or a service's attachment to a network."""
OPTIONS_MAX: Final = 256
"""Of a network."""

_OF_ALL: Final = frozenset({MTU_OPTION, IPV4_OPTION, IPV6_OPTION})
HEEDED: Final[Mapping[str, frozenset[str]]] = {
    BRIDGE_DRIVER: _OF_ALL | {NAME_OPTION, ICC_OPTION, MASQUERADE_OPTION, HOST_BINDING_OPTION},
    MACVLAN_DRIVER: _OF_ALL | {PARENT_OPTION, MODE_OPTION},
    OVERLAY: _OF_ALL | {ENCRYPTED_OPTION, CHECKSUM_OPTION, VNI_OPTION},
}
"""By driver."""
_ONLY_AS: Final[Mapping[str, Collection[str]]] = {
    f"{_BRIDGE}gateway_mode_ipv4": ("", "nat"),
    f"{_BRIDGE}gateway_mode_ipv6": ("", "nat"),
    f"{_BRIDGE}inhibit_ipv4": ("", "0", "f", "false"),
    "com.docker.network.container_iface_prefix": ("", "eth"),
}
"""Options of Docker's that are taken with these values alone: what happens here anyway."""
_WITHOUT_EFFECT: Final = frozenset({f"{_BRIDGE}default_bridge", VNI_OPTION})
_TRUE: Final = ("1", "t", "true")
_FALSE: Final = ("0", "f", "false")
_COMPARED_MAX: Final = 100
"""Characters of an option that are compared with the known ones."""
_LIKENESS_MIN: Final = 0.8
"""From 0 to 1: "encrpyted" is "encrypted" by 0.89."""


def ignored_options(driver: str, options: Mapping[str, str]) -> Sequence[str]:
    """Options that are kept and shown, and have no effect: a user's own, as with Docker.

    Raises:
        NotImplementedHereError: Docker gives it a meaning that it has not here. To ignore it could open what is to be
            closed.
        InvalidInputError: a known one is misspelt.
    """
    if len(options) > OPTIONS_MAX:
        raise InvalidInputError(f"more than {OPTIONS_MAX} driver options")
    known = HEEDED.get(driver, frozenset())
    ignored = []
    for option, value in sorted(options.items()):
        if option in known or value.lower() in _ONLY_AS.get(option, ()):
            continue
        if option.startswith(_RESERVED) and option not in _WITHOUT_EFFECT:
            raise NotImplementedHereError(
                f"option {option} with value {value!r} is not supported by driver {driver}",
                hint=f"supported options: {', '.join(sorted(known))}",
            )
        import difflib  # noqa: PLC0415 - only needed for errors

        meant = difflib.get_close_matches(option[:_COMPARED_MAX], known, n=1, cutoff=_LIKENESS_MIN)
        if meant and option not in _WITHOUT_EFFECT:
            raise InvalidInputError(
                f"unknown option {option} for driver {driver}", hint=f"did you mean {meant[0]}?"
            )
        ignored.append(option)
    return ignored


def requested_vnis(options: Mapping[str, str]) -> list[int]:
    """The VXLAN ids that an overlay network asks for. Docker has one for each subnet; the first is used here.

    Raises:
        InvalidInputError: one is not a VXLAN id.
    """
    text = options.get(VNI_OPTION, "")
    if not text:
        return []
    vnis = [digits(part) or 0 for part in text[:_COMPARED_MAX].split(",")]
    if len(text) > _COMPARED_MAX or not all(0 < vni <= VNI_MAX for vni in vnis):
        raise InvalidInputError(
            f"invalid value for '{VNI_OPTION}': {text}", hint=f"use a number from 1 to {VNI_MAX}"
        )
    return vnis


def is_on(options: Mapping[str, str], option: str) -> bool:
    """Whether an option is on, as it is by default.

    Raises:
        InvalidInputError: its value is neither yes nor no.
    """
    value = options.get(option, "true").lower()
    if value not in (*_TRUE, *_FALSE):
        raise InvalidInputError(f"invalid value for '{option}': {value}")
    return value in _TRUE


def host_binding(options: Mapping[str, str]) -> str:
    """The address of the host at which ports are published that name none; "" for all of them.

    Raises:
        InvalidInputError: it is none of IPv4.
    """
    text = options.get(HOST_BINDING_OPTION, "")
    try:
        address = ipaddress.IPv4Address(text or 0)
    except ValueError:
        raise InvalidInputError(f"invalid value for '{HOST_BINDING_OPTION}': {text}") from None
    return "" if address.is_unspecified else str(address)
