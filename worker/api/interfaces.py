"""Interfaces of the node that the local half of the API uses."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from common.events import EventLog
from common.ids import IdSource
from common.model.network import Network, NetworkSpec
from common.system.clock import Clock


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiDependencies:
    """Clock, event log and source of ids."""

    clock: Clock
    events: EventLog
    new_id: IdSource


class NodeNetworks(Protocol):
    """The node's networks (``worker.network.node_network.NodeNetwork`` is it)."""

    def networks(self) -> Sequence[Network]:
        """The networks of this node only, with their subnets: bridge, host and none first."""
        ...

    def find(self, reference: str) -> Network | None:
        """One of these by id, name or the beginning of an id.

        Raises:
            InvalidInputError: the reference is ambiguous.
        """
        ...

    def overlaps(self, network_id: str) -> Sequence[str]:
        """A warning for each requested subnet of a bridge network that overlaps a route of the host."""
        ...

    def host_address(self) -> str:
        """The address at which containers reach the node."""
        ...

    def has_name(self, name: str) -> bool:
        """Whether one of these has this name."""
        ...

    async def create(self, network_id: str, spec: NetworkSpec) -> Network:
        """Creates a network of this node (bridge or macvlan); returns it with subnets and gateways.

        Raises:
            SwarmdError: it cannot be, or the machine refused; nothing of it is left.
        """
        ...

    async def remove(self, network_id: str) -> None:
        """Removes a network of this node.

        Raises:
            NotFoundError: there is no such network.
            ForbiddenError: every node has it, or containers are on it.
            SystemFailureError: the kernel refused; it can be removed again.
        """
        ...
