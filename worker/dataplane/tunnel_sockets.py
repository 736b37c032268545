"""TCP between nodes through WireGuard, which also reaches a node that accepts no connection from outside."""

import errno
import socket
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from common.model.traffic import TrafficStage
from common.network.addresses import ip_address
from common.network.data_path import mesh_address, mesh_network
from common.protocol.acceptor import bound_tcp
from common.protocol.network_records import NodeRecord, Record
from worker.kernel.namespaces import in_network_namespace_at

PORT: Final = 51_842
"""Of the peer listener at each mesh address. It is no port of the host."""


class TunnelSockets:
    """A part of the data path that creates sockets in WireGuard's namespace while all nodes run WireGuard."""

    def __init__(self, namespace: Callable[[], Path | None], node_id: Callable[[], str]) -> None:
        self._namespace, self._node_id = namespace, node_id
        self._records: Mapping[str, Record] = {}
        self._path: Path | None = None
        self.binding: tuple[str, int] | None = None
        """This node's ``host:port`` and the namespace's inode. If either changes, a listener must bind again."""
        self.on_binding: Callable[[], None] = lambda: None

    async def sync(self, records: Mapping[str, Record], changed: Collection[str]) -> None:  # noqa: ARG002 - a Part's
        """Follows the stage of this node's record."""
        self._records = records
        await self.check()

    async def check(self) -> None:
        """Notices a namespace that was replaced."""
        own = self._node(self._node_id())
        self._path = path = self._namespace() if own else None
        binding = (self.address(self._node_id()), path.stat().st_ino) if path else None
        if binding != self.binding:
            self.binding = binding
            self.on_binding()

    async def differences(self) -> Sequence[tuple[str, str]]:
        """Always empty: it configures nothing in the kernel."""
        return ()

    def _node(self, node_id: str) -> NodeRecord | None:
        node = self._records.get(f"node/{node_id}")
        return node if isinstance(node, NodeRecord) and node.stage > TrafficStage.PLAIN else None

    def address(self, node_id: str) -> str:
        """``host:port`` of a node's peer listener in the tunnel; "" if there is none."""
        node = self._node(node_id)
        return f"{mesh_address(node.number)}:{PORT}" if node and self._path else ""

    def best_address(self, node_id: str, outside: str) -> str:
        """The address outside the tunnel, which is faster, unless the node accepts no connection there."""
        node = self._node(node_id)
        return (self.address(node_id) if node and node.is_outgoing_only else "") or outside

    def peers(self) -> list[str]:
        """The ids of the other nodes in the tunnel."""
        ids = (node.node_id for node in self._records.values() if isinstance(node, NodeRecord))
        return [key for key in ids if key != self._node_id() and self.address(key)]

    def new_socket(self, found: tuple[int, int, int, str, Any]) -> socket.socket:
        """A socket for an entry of ``getaddrinfo``, in the namespace that has a route to it."""
        family, kind, protocol, _, (host, port, *_) = found
        if port != PORT or ip_address(host) not in mesh_network():
            return socket.socket(family, kind, protocol)
        with in_network_namespace_at(self._open_path()):
            return socket.socket(family, kind, protocol)

    def bind(self, address: str) -> socket.socket:
        """Binds a socket in the tunnel."""
        with in_network_namespace_at(self._open_path()):
            return bound_tcp(address, may_be_missing=True)

    def _open_path(self) -> Path:
        if self._path is None:
            raise OSError(errno.ENETDOWN, "WireGuard is not running")
        return self._path
