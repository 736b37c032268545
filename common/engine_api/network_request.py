"""``POST /networks/create``: parses the request; and finds networks by id, name or id prefix."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from common.errors import ForbiddenError, InvalidInputError
from common.model.engine_json import parse
from common.model.fields import called
from common.model.network import GATEWAY_NETWORK, NODE_NETWORKS, OVERLAY, SWARM, IpamConfig, Network
from common.network.driver_options import IPV4_OPTION, IPV6_OPTION, is_on
from common.text.matches import listed

PREDEFINED: Final = NODE_NETWORKS | {"default", GATEWAY_NETWORK}
NAME_MAX_CHARACTERS: Final = 255
CONTAINER: Final = "container:"
"""Prefix of the network mode that shares another container's network namespace."""
SUBNETS_MAX: Final = 16
AUXILIARY_ADDRESSES_MAX: Final = 4096
_NAME: Final = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")
"""Names of swarm networks. Local networks may have any printable name, as with Docker."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WireIpam:
    """Engine API ``IPAM``."""

    driver: str = ""
    options: Mapping[str, str] = field(default_factory=dict)
    config: tuple[IpamConfig, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class WireReference:
    """Engine API ``ConfigReference``."""

    network: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class WireNetwork:
    """Engine API ``NetworkCreateRequest``."""

    name: str = ""
    check_duplicate: bool = False
    driver: str = ""
    scope: str = ""
    enable_ipv4: bool | None = called("EnableIPv4", default=None)
    enable_ipv6: bool | None = called("EnableIPv6", default=None)
    internal: bool = False
    attachable: bool = False
    ingress: bool = False
    config_only: bool = False
    config_from: WireReference | None = None
    ipam: WireIpam | None = called("IPAM", default=None)
    options: Mapping[str, str] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_of_the_cluster(self) -> bool:
        """Whether it is a swarm network and not local to this node."""
        return self.driver == OVERLAY or self.scope == SWARM or self.ingress


def parse_network(raw: Any) -> WireNetwork:  # noqa: ANN401
    """Parses the request, and validates the name.

    Raises:
        InvalidInputError: the body or the name is invalid.
        ForbiddenError: the name is predefined.
    """
    if not isinstance(raw, Mapping | None):
        raise InvalidInputError("invalid JSON: the request body must be an object")
    wire = _with_versions(parse(WireNetwork, raw or {}, "NetworkCreateRequest"))
    _check_name(wire)
    configs = wire.ipam.config if wire.ipam else ()
    if sum(len(config.auxiliary_addresses) for config in configs) > AUXILIARY_ADDRESSES_MAX:
        raise InvalidInputError(f"more than {AUXILIARY_ADDRESSES_MAX} auxiliary addresses")
    if wire.name in PREDEFINED:
        raise ForbiddenError(f"operation is not permitted on predefined {wire.name} network")
    return wire


def _check_name(wire: WireNetwork) -> None:
    name = wire.name
    if not name.strip():
        raise InvalidInputError("name is required")
    if len(name) > NAME_MAX_CHARACTERS or not name.isprintable() or name.startswith(CONTAINER):
        raise InvalidInputError(f"invalid network name {name!r}")
    if wire.is_of_the_cluster and not _NAME.fullmatch(name):
        raise InvalidInputError(
            f"invalid network name {name!r}: letters, digits, _, . and - are allowed"
        )


def _with_versions(wire: WireNetwork) -> WireNetwork:
    """Applies the driver options for IPv4 and IPv6 if the request does not set them."""
    if wire.enable_ipv4 is None and IPV4_OPTION in wire.options:
        wire = replace(wire, enable_ipv4=is_on(wire.options, IPV4_OPTION))
    if wire.enable_ipv6 is None and IPV6_OPTION in wire.options:
        wire = replace(wire, enable_ipv6=is_on(wire.options, IPV6_OPTION))
    return wire


def find_network(networks: Iterable[Network], reference: str) -> Network | None:
    """The network with this id, name or unique id prefix.

    Raises:
        InvalidInputError: the reference is ambiguous.
    """
    known = list(networks)
    for one in known:
        if reference == one.id:
            return one
    found = [one for one in known if one.spec.name == reference]
    found = found or [one for one in known if reference and one.id.startswith(reference)]
    if len(found) > 1:
        matches = listed([(one.id, one.spec.name) for one in found])
        raise InvalidInputError(
            f"network {reference} is ambiguous ({len(found)} matches found): {matches}"
        )
    return found[0] if found else None
