"""Parses the networks of a create request and of ``POST /networks/{id}/connect``. Pure."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from common.errors import ForbiddenError, InvalidInputError
from common.model.engine_json import parse
from common.model.network import Network
from common.network.addresses import ip_address
from common.network.etc_text import check_alias
from worker.api.parse.links import links_of
from worker.api.parse.wire import WireConnect, WireCreate, WireDisconnect, WireEndpoint
from worker.containers.network_connect import NETWORKS_MAX
from worker.network.attachment import DEFAULT_JOIN, Join
from worker.network.builtin import BRIDGE, BRIDGE_ID, HOST, NONE
from worker.network.endpoint_options import check_options, link_local_addresses

CONTAINER: Final = "container:"
ALIASES_MAX: Final = 64
"""Of one container on one network."""
_DEFAULT: Final = ("", "default")
_MAC: Final = re.compile(r"([0-9a-f]{2}[:-]){5}[0-9a-f]{2}", re.IGNORECASE)
_MULTICAST: Final = 1
"""The bit of a MAC address's first byte."""
FindNetwork = Callable[[str], Network | None]
"""A network of this node by name or id; None where it has none such."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Place:
    """A network that a request names: one of this node, or one that only the managers know."""

    reference: str
    own: Network | None

    @property
    def id(self) -> str:
        """The network's id; for a network of the cluster its name, which the managers resolve."""
        if self.own is not None:
            return self.own.id
        return BRIDGE_ID if self.reference == BRIDGE else self.reference

    @property
    def name(self) -> str:
        return self.own.spec.name if self.own else self.reference


def network_of(mode: str, endpoints: Iterable[str], find: FindNetwork) -> str:
    """Parses ``NetworkMode``, except "container:…". Without a mode, the container joins only its ``endpoints``."""
    if mode not in _DEFAULT:
        return _name(mode, find)
    names = [_name(reference, find) for reference in endpoints]
    return BRIDGE if not names or BRIDGE in names or HOST in names else names[0]


def joins_of(wire: WireCreate, network: str, find: FindNetwork) -> tuple[Join, ...]:
    """The networks of a new container, that of its network mode first; () for the default bridge alone.

    Raises:
        InvalidInputError: something that cannot be, in Docker's words.
    """
    given = wire.networking_config.endpoints_config
    endpoints = {_name(reference, find): endpoint for reference, endpoint in given.items()}
    if len(endpoints) < len(given):
        raise InvalidInputError("a network is specified more than once")
    others = [name for name in endpoints if name != network]
    is_alone = network in (HOST, NONE) or network.startswith(CONTAINER)
    if others and (is_alone or {HOST, NONE}.intersection(others)):
        raise InvalidInputError(
            f"Container cannot be connected to network endpoints: {', '.join([network, *others])}"
        )
    if is_alone:
        _check_no_links(network, wire, endpoints.get(network))
        _check_nothing(endpoints.get(network), wire.mac_address)
        return ()
    if len(endpoints) > NETWORKS_MAX:
        raise InvalidInputError(f"a container can be connected to at most {NETWORKS_MAX} networks")
    first = _with_mac(endpoints.get(network) or WireEndpoint(), wire.mac_address)
    first = replace(first, links=(*wire.host_config.links, *first.links))
    joins = [join_of(network, first, find)]
    joins += [join_of(name, endpoints[name] or WireEndpoint(), find) for name in others]
    return () if joins == [DEFAULT_JOIN] else tuple(joins)


def join_of(reference: str, endpoint: WireEndpoint, find: FindNetwork) -> Join:
    """Parses the settings for one network.

    Raises:
        InvalidInputError: something that cannot be, in Docker's words.
        ForbiddenError: it is a configuration of others.
    """
    place = _Place(reference=reference, own=find(reference))
    if place.name in (HOST, NONE):
        raise InvalidInputError(
            "container cannot be disconnected from host network or connected to host network"
            if place.name == HOST
            else "cannot connect to multiple networks with one of the networks in private (none) mode"
        )
    if place.own is not None and place.own.spec.config_only:
        raise ForbiddenError(f"cannot create endpoint on configuration-only network {place.name}")
    check_options(endpoint.driver_opts)
    if place.id == BRIDGE_ID:
        _check_default_bridge(endpoint)
    addresses = endpoint.ipam_config
    return Join(
        network_id=place.id,
        network_name=place.name,
        address=_address(addresses.ipv4_address if addresses else "", 4, place.own),
        address6=_address(addresses.ipv6_address if addresses else "", 6, place.own),
        mac_address=_mac(endpoint.mac_address),
        aliases=tuple(_aliases(endpoint)),
        driver_opts=dict(endpoint.driver_opts),
        gateway_priority=endpoint.gw_priority,
        links=links_of(endpoint.links),
        link_local=link_local_addresses(addresses.link_local_ips if addresses else ()),
    )


def connect_of(raw: Any) -> tuple[str, WireEndpoint]:  # noqa: ANN401
    """Parses the body of ``POST /networks/{id}/connect``.

    Raises:
        InvalidInputError: it is none.
    """
    wire: WireConnect = parse(WireConnect, _object(raw), "NetworkConnectRequest")
    if not wire.container:
        raise InvalidInputError("no container specified: NetworkConnectRequest.Container is empty")
    return wire.container, wire.endpoint_config or WireEndpoint()


def disconnect_of(raw: Any) -> WireDisconnect:  # noqa: ANN401
    """Parses the body of ``POST /networks/{id}/disconnect``.

    Raises:
        InvalidInputError: it is none.
    """
    wire: WireDisconnect = parse(WireDisconnect, _object(raw), "NetworkDisconnectRequest")
    if not wire.container:
        raise InvalidInputError(
            "no container specified: NetworkDisconnectRequest.Container is empty"
        )
    return wire


def _object(raw: Any) -> Mapping[str, Any]:  # noqa: ANN401
    if not isinstance(raw, Mapping):
        raise InvalidInputError("invalid JSON: the request body must be an object")
    return raw


def _name(reference: str, find: FindNetwork) -> str:
    if reference in _DEFAULT:
        return BRIDGE
    return _Place(reference=reference, own=find(reference)).name


def _with_mac(endpoint: WireEndpoint, mac_address: str) -> WireEndpoint:
    """Adds the top-level MAC address, which clients before API 1.44 send."""
    if not mac_address or endpoint.mac_address == mac_address:
        return endpoint
    if endpoint.mac_address:
        raise InvalidInputError(
            "the container-wide MAC address must match the endpoint-specific MAC address "
            "for the main network, or be left empty"
        )
    return replace(endpoint, mac_address=mac_address)


def _check_no_links(network: str, wire: WireCreate, endpoint: WireEndpoint | None) -> None:
    if wire.host_config.links or (endpoint is not None and endpoint.links):
        kind = "container" if network.startswith(CONTAINER) else network
        raise InvalidInputError(
            f"conflicting options: {kind} type networking can't be used with links. "
            "This would result in undefined behavior"
        )


def _check_nothing(endpoint: WireEndpoint | None, mac_address: str) -> None:
    """Refuses endpoint settings for a container without a network interface of its own."""
    if mac_address:
        raise InvalidInputError("conflicting options: mac-address and the network mode")
    if endpoint is None:
        return
    _check_default_bridge(endpoint)
    if endpoint.mac_address:
        raise InvalidInputError("conflicting options: mac-address and the network mode")


def _check_default_bridge(endpoint: WireEndpoint) -> None:
    addresses = endpoint.ipam_config
    if addresses is not None and (addresses.ipv4_address or addresses.ipv6_address):
        raise InvalidInputError(
            "user specified IP address is supported on user defined networks only"
        )
    if endpoint.aliases:
        raise InvalidInputError(
            "network-scoped alias is supported only for containers in user defined networks"
        )


def _address(text: str, version: int, own: Network | None) -> str:
    if not text:
        return ""
    try:
        address = ip_address(text)
    except ValueError:
        address = None
    if address is None or address.version != version:
        raise InvalidInputError(f"invalid IPv{version} address: {text}")
    if own is not None and not any(config.subnet for config in own.spec.ipam.configs):
        raise InvalidInputError(
            "user specified IP address is supported only when connecting to networks "
            "with user configured subnets"
        )
    return str(address)


def _mac(text: str) -> str:
    if not text:
        return ""
    if not _MAC.fullmatch(text) or int(text[:2], 16) & _MULTICAST:
        raise InvalidInputError(f"{text} is not a valid mac address")
    return text.lower().replace("-", ":")


def _aliases(endpoint: WireEndpoint) -> Iterator[str]:
    if len(endpoint.aliases) > ALIASES_MAX:
        raise InvalidInputError(f"more than {ALIASES_MAX} aliases on one network")
    for alias in dict.fromkeys(endpoint.aliases):
        check_alias(alias)
        yield alias
