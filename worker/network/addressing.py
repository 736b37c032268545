"""The attachment of a container to a bridge or macvlan network, and the MAC addresses of such a network."""

import hashlib
import ipaddress
import logging
from collections.abc import Sequence
from typing import Final

from common.network.data_path import mac_of
from worker.kernel.net.links import Interface
from worker.network.attachment import Attachment, Join
from worker.network.ipam import IpAddress, Subnet


def requested_addresses(join: Join) -> Sequence[IpAddress]:
    """The requested addresses."""
    return [ipaddress.ip_address(text) for text in (join.address, join.address6) if text]


def with_prefixes(
    join: Join, addresses: Sequence[IpAddress], subnets: Sequence[Subnet]
) -> Sequence[Interface]:
    """The addresses of the interface, with the prefix lengths of their subnets."""
    return [
        ipaddress.ip_interface(f"{address}/{subnet.prefix_length}")
        for address, subnet in zip(addresses, subnets, strict=True)
        if not (join.without_ipv6 and isinstance(address, ipaddress.IPv6Address))
    ]


def attachment_of(
    join: Join, addresses: Sequence[IpAddress], subnets: Sequence[Subnet], *, is_internal: bool
) -> Attachment:
    """The attachment; without a gateway on an internal network."""
    found = {
        subnet.version: (address, subnet)
        for address, subnet in zip(addresses, subnets, strict=True)
    }
    of4, of6 = found.get(4), None if join.without_ipv6 else found.get(6)
    return Attachment(
        network=join.network_name,
        network_id=join.network_id,
        address=str(of4[0]) if of4 else "",
        prefix_length=of4[1].prefix_length if of4 else 0,
        gateway=str(of4[1].gateway) if of4 and not is_internal else "",
        address6=str(of6[0]) if of6 else "",
        prefix_length6=of6[1].prefix_length if of6 else 0,
        gateway6=str(of6[1].gateway) if of6 and not is_internal else "",
        aliases=join.aliases,
        driver_opts=join.driver_opts,
        task_id=join.task_id,
    )


_OWN_PREFIX: Final = "06:42:"
"""Locally administered, and none that follows from an address (``mac_of``)."""
_log = logging.getLogger("swarmd.network")


class MacAddresses:
    """The MAC addresses of one network. After a restart of swarmd, running containers register theirs again."""

    def __init__(self) -> None:
        self._owners: dict[str, str] = {}
        self._given: dict[str, str] = {}

    def allocate(self, container_id: str, requested: str, address: IpAddress) -> str:
        """Returns the requested MAC address, else one derived from the IP address.

        The same container gets the same address again. If another container has it, a unique one is returned. A
        container that is created again often requests the address of its predecessor, which may be derived from an IP
        address that another container has by now.
        """
        if container_id not in self._given:
            wanted = requested.lower() or mac_of(address)
            owner = self._owners.get(wanted)
            if owner is not None:
                _log.info("container %s already has MAC address %s", owner, wanted)
                wanted = _own(container_id)
            self._given[container_id] = wanted
            self._owners[wanted] = container_id
        return self._given[container_id]

    def release(self, container_id: str) -> None:
        """Releases the container's address. An unknown container has no effect."""
        given = self._given.pop(container_id, None)
        if given is not None:
            del self._owners[given]


def _own(container_id: str) -> str:
    return _OWN_PREFIX + hashlib.sha256(container_id.encode()).digest()[:4].hex(":")
