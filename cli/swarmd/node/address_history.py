"""Where this node's addresses were last seen, and which address replaces one that the host has lost.

A node follows a change only within an interface. Otherwise traffic for a private link that is down, such as WireGuard,
would move to a public one.
"""

import ipaddress
import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from cli.swarmd.node.state_directory import Membership
from common.encoding.codec import CodecError, decode, encode
from common.model.node import NodeAddresses
from common.system.files import replace_durably

FORMER_MAX: Final = 4
"""Former addresses that a manager remembers until all nodes know its current one."""

HostAddresses = Mapping[str, Sequence[str]]
"""This host's addresses by interface."""

log = logging.getLogger("swarmd.node")


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """Where an address was when the node began to use it."""

    interface: str
    others: tuple[str, ...] = ()
    """The other addresses of the interface at that time. They serve other purposes, and never replace this one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AddressHistory:
    """What a node remembers about its addresses. Stored; append fields only."""

    origins: Mapping[str, Origin] = field(default_factory=dict)
    """By address in use. An address that this host never had (NAT) has no entry."""
    cluster_address: str = ""
    """``Membership.cluster_address`` at the last start."""
    former: tuple[str, ...] = ()
    """Earlier values of ``cluster_address`` that other nodes may still use, oldest first."""


def _in_use(membership: Membership) -> list[str]:
    addresses = (membership.address, membership.data_path_address, membership.listen_host)
    return list(dict.fromkeys(filter(None, addresses)))


def has_address(own: HostAddresses, address: str) -> bool:
    """Whether an interface has the address."""
    return any(address in addresses for addresses in own.values())


def recorded(history: AddressHistory, membership: Membership, own: HostAddresses) -> AddressHistory:
    """The history of a member that starts with these addresses."""
    origins = {}
    for address in _in_use(membership):
        origin = history.origins.get(address)
        interface = next((name for name, found in own.items() if address in found), None)
        if interface is not None and (origin is None or origin.interface != interface):
            others = tuple(other for other in own[interface] if other != address)
            origin = Origin(interface=interface, others=others)
        if origin is not None:
            origins[address] = origin
    current = membership.cluster_address
    former = dict.fromkeys((*history.former, history.cluster_address))
    kept = [one for one in former if one not in {"", current}] if membership.member_id else []
    return AddressHistory(
        origins=origins, cluster_address=current, former=tuple(kept[-FORMER_MAX:])
    )


def lost_addresses(history: AddressHistory, own: HostAddresses) -> list[str]:
    """The addresses in use that this host had, and no longer has."""
    return [address for address in history.origins if not has_address(own, address)]


def followed(history: AddressHistory, membership: Membership, own: HostAddresses) -> Membership:
    """The membership with each lost address replaced, if its interface has exactly one new address of that family."""
    successors = {}
    for address in lost_addresses(history, own):
        origin = history.origins[address]
        candidates = [
            other
            for other in own.get(origin.interface, ())
            if other not in origin.others
            and (":" in other) == (":" in address)
            and not ipaddress.ip_address(other).is_link_local
        ]
        if len(candidates) == 1:
            successors[address] = candidates[0]
    data_path = membership.data_path_address
    return replace(
        membership,
        address=successors.get(membership.address, membership.address),
        data_path_address=successors.get(data_path, data_path),
        listen_host=successors.get(membership.listen_host, membership.listen_host),
    )


def reported(history: AddressHistory, membership: Membership, lost: Sequence[str]) -> NodeAddresses:
    """The addresses in the node's description."""
    return NodeAddresses(
        advertised=membership.address,
        lost=lost[0] if lost else "",
        former=history.former[-1] if history.former else "",
        owns_data_path=membership.data_path_address in history.origins,
    )


class HistoryFile:
    """``<data-root>/swarm/addresses``. A node works without it, so failures are only logged."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def read(self) -> AddressHistory:
        """The history; an empty one if there is none."""
        try:
            return decode(AddressHistory, self._path.read_bytes())
        except FileNotFoundError:
            return AddressHistory()
        except (OSError, CodecError) as error:
            log.warning("cannot read %s: %s", self._path, error)
            return AddressHistory()

    def write(self, history: AddressHistory) -> None:
        """Writes the history durably, if it has changed."""
        try:
            if history != self.read():
                replace_durably(self._path, encode(history))
        except OSError as error:
            log.warning("cannot write %s: %s", self._path, error)

    def remove(self) -> None:
        """Removes the file."""
        self._path.unlink(missing_ok=True)
