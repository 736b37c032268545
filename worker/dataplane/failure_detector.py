"""Failure detector: finds nodes that do not answer, by ICMP echo requests.

Nodes that answer are probed about twice a second, and one that owes an answer in each round. A node is suspected after
several lost requests in a row. Requests count, not seconds, so that a pause of this process is no failure of others. A
node that has never answered, such as one behind a firewall, is never suspected.
"""

import ipaddress
import logging
import os
import socket
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Final, Never, Protocol

from common.errors import SwarmdError, SystemFailureError
from common.network.data_path import mesh_network, stand_ins
from common.system.clock import Clock
from worker.balancer.rules import MESH_LINK
from worker.kernel.namespaces import in_network_namespace_at
from worker.kernel.net.icmp_echo import Echo

ROUND_SECONDS = 0.2
"""An answer that takes longer counts for the next request."""
ROUNDS_BETWEEN = 3
"""From one request to the next where all is well."""
LOST_MAX = 5
"""Requests in a row without an answer, after which a node is suspected."""
BACK_ANSWERS = 3
"""Requests in a row with an answer, after which it is suspected no more."""
ASKED_AT_ONCE_MAX = 500
"""Nodes probed in one round; with more healthy nodes, each is probed less often."""
ADDRESSES_KEPT_MAX = 4096
_IPV6 = 6
_STAND_INS: Final = stand_ins(ipaddress.IPv4Network("0.0.0.0/4"))
"""The host's addresses for tasks on the ingress network (``common.network.data_path.stand_in``)."""
_WIREGUARD: Final = "wireguard"
"""Stands for the devices that lead to mesh addresses."""
_log = logging.getLogger(__name__)

Peers = Mapping[str, Sequence[str]]
"""The addresses to probe by node id. One answer is enough."""


class Link(Protocol):
    """Sends echo requests and receives the replies."""

    def ask(self, address: str) -> None:
        """Sends one; it may get lost."""
        ...

    def answers(self) -> Iterable[str]:
        """The addresses that have replied since the last call."""
        ...


@dataclass(slots=True)
class _Peer:
    """The state of one node."""

    addresses: Sequence[str]
    is_asked: bool = False
    """A request was sent in the last round."""
    is_judged: bool = False
    """It has answered before."""
    is_suspected: bool = False
    lost: int = 0
    answered: int = 0
    """Requests in a row."""
    rests: int = 0
    """Rounds until the next probe."""


@dataclass(slots=True)
class FailureDetector:
    """The decisions of the failure detector, round by round; it reads no clock."""

    link: Link
    _peers: dict[str, _Peer] = field(default_factory=dict)

    @property
    def suspected(self) -> frozenset[str]:
        """The nodes that do not answer."""
        return frozenset(node for node, peer in self._peers.items() if peer.is_suspected)

    def round(self, peers: Peers) -> None:
        """Takes in answers, judges by them, and sends the next requests."""
        self._follow(peers)
        heard = frozenset(self.link.answers())
        for node_id, peer in self._peers.items():
            is_heard = not heard.isdisjoint(peer.addresses)
            if peer.is_asked or is_heard:
                self._judge(node_id, peer, is_heard=is_heard)
            if peer.rests:
                peer.rests -= 1
                continue
            peer.is_asked = True
            # Further addresses matter only if the first one does not answer.
            is_well = peer.is_judged and not peer.lost
            for address in peer.addresses[:1] if is_well else peer.addresses:
                self.link.ask(address)

    def _follow(self, peers: Peers) -> None:
        for node_id in self._peers.keys() - peers.keys():
            del self._peers[node_id]
        for node_id, addresses in peers.items():
            if node_id in self._peers:
                self._peers[node_id].addresses = addresses
            else:  # Spreads the first probes over several rounds.
                rests = len(self._peers) % self._rounds_between
                self._peers[node_id] = _Peer(addresses, rests=rests)

    @property
    def _rounds_between(self) -> int:
        """From one request to the next where all is well."""
        return max(ROUNDS_BETWEEN, len(self._peers) // ASKED_AT_ONCE_MAX)

    def _judge(self, node_id: str, peer: _Peer, *, is_heard: bool) -> None:
        peer.is_asked = False
        if is_heard:
            peer.is_judged, peer.lost = True, 0
            peer.answered += 1
            if not peer.is_suspected:
                peer.rests = self._rounds_between - 1
            elif peer.answered >= BACK_ANSWERS:
                peer.is_suspected = False
                _log.info("a node is responding again", extra={"node": node_id})
            return
        peer.answered = 0
        peer.lost += 1
        if peer.is_judged and not peer.is_suspected and peer.lost >= LOST_MAX:
            peer.is_suspected = True
            _log.warning(
                "a node is not responding: new connections prefer tasks on other nodes",
                extra={"node": node_id},
            )


@lru_cache(maxsize=ADDRESSES_KEPT_MAX)
def _family_and_device(address: str) -> tuple[socket.AddressFamily, str]:
    """Cached: parsing an address costs as much as sending the request."""
    asked = ipaddress.ip_address(address)
    family = socket.AF_INET6 if asked.version == _IPV6 else socket.AF_INET
    if asked in mesh_network():
        return family, _WIREGUARD
    return family, MESH_LINK if asked in _STAND_INS else ""


class EchoRequests:
    """Implements ``Link``: nodes are probed from the host, tasks through the host's link to the ingress network."""

    def __init__(self, encrypted: Callable[[], Path | None] = lambda: None) -> None:
        """``encrypted`` returns the namespace of the WireGuard devices."""
        self._encrypted = encrypted
        self._sockets: dict[tuple[socket.AddressFamily, str], Echo] = {}
        self._identifier = os.getpid()

    def ask(self, address: str) -> None:
        """Sends one; where that cannot be done now, it is as good as lost."""
        family, device = _family_and_device(address)
        try:
            if (family, device) not in self._sockets:
                self._sockets[family, device] = self._open(family, device)
            self._sockets[family, device].ask(address)
        except (OSError, SwarmdError) as error:
            _log.debug("cannot send an echo request", extra={"to": address, "reason": error})
            self._close(family, device)  # The link may have been created again.

    def answers(self) -> Iterator[str]:
        """The addresses that have replied since the last call."""
        for opened in tuple(self._sockets.values()):
            yield from opened.answers()

    def close(self) -> None:
        """Closes all sockets."""
        for place in tuple(self._sockets):
            self._close(*place)

    def _open(self, family: socket.AddressFamily, device: str) -> Echo:
        if device != _WIREGUARD:
            return Echo(family, self._identifier, device)
        if (namespace := self._encrypted()) is None:
            raise SystemFailureError("WireGuard is not available on this node")
        with in_network_namespace_at(namespace):
            return Echo(family, self._identifier, "")

    def _close(self, family: socket.AddressFamily, device: str) -> None:
        if (opened := self._sockets.pop((family, device), None)) is not None:
            opened.close()


async def detect_failures(
    peers: Callable[[], Peers],
    suspect: Callable[[frozenset[str]], Awaitable[None]],
    clock: Clock,
    encrypted: Callable[[], Path | None],
) -> Never:
    """Runs the failure detector until cancelled, and calls ``suspect`` whenever the suspected nodes change."""
    with closing(EchoRequests(encrypted)) as link:
        detector = FailureDetector(link)
        reported: frozenset[str] = frozenset()
        while True:
            detector.round(peers())
            if detector.suspected != reported:
                reported = detector.suspected
                await suspect(reported)
            await clock.sleep(ROUND_SECONDS)
