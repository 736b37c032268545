"""Overlay probes: the decisions that give reachability, round-trip time and path MTU.

Probes are Ethernet frames that swarmd echoes. They take the path of container traffic, but no rule about ICMP affects
them. A few peers get a small probe in every round. They are chosen symmetrically, so that the managers can require both
ends to report a broken path. All nodes take turns to be measured, at a rate that does not depend on their number.
"""

import os
from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from common.engine_api.network_report import INGRESS
from common.model.node import OVERLAY_PEERS_MAX, Distances, OverlayReport
from common.network.data_path import Transport
from common.protocol.network_records import NodeRecord
from worker.network.overlay.distances import SiteSurvey
from worker.network.overlay.path_mtu import BASE_MTU, SMALL, MtuSearch
from worker.network.overlay.plan import wire_overhead

LOST_MAX: Final = 10
"""Rounds without an answer after which a peer is reported. Rounds count, so a pause of this process is no failure."""
SILENT_ROUNDS: Final = 3
REPEATS: Final = 5
"""Probes in each round while an answer is missing, so that mere loss changes no report."""
MEASURE_ROUNDS: Final = 10
"""From one routine measurement of a path to the next, at least."""
SEARCHES_MAX: Final = 4
"""At the same time; their probes fit into a socket's buffer."""
ROUND_TRIPS_KEPT: Final = 8
ETHER_TYPE: Final = 0x88B5
"""Reserved for local use (IEEE 802)."""
REQUEST, ANSWER = b"swarmd?", b"swarmd!"
_TOKEN_BYTES: Final = 8
HEADER_BYTES: Final = len(REQUEST) + _TOKEN_BYTES
_WAIT_BYTES, _WAIT_SECONDS_MAX = 4, 3600.0
"""After its header, an answer has the microseconds for which the request has waited in the responder."""


def probed_peers(own: NodeRecord, nodes: Collection[NodeRecord]) -> Mapping[str, int]:
    """Node numbers by ID: in the ring of all nodes, two on each side and the one or two opposite."""
    ring = sorted((node.number, node.node_id) for node in nodes)
    at, size = ring.index((own.number, own.node_id)), len(ring)
    steps = (1, 2, size // 2)
    assert 2 * len(steps) == OVERLAY_PEERS_MAX  # noqa: S101 - managers read no more
    chosen = (ring[(at + side * step) % size] for step in steps for side in (1, -1))
    return {node_id: number for number, node_id in chosen if node_id != own.node_id}


def probed_nodes(
    own: NodeRecord, nodes: Collection[NodeRecord], *, has_ingress: bool
) -> Mapping[str, tuple[Mapping[str, int], Collection[str]]]:
    """The arguments of ``Prober.follow`` for each transport that has other nodes."""
    ring = probed_peers(own, nodes)
    found: dict[str, tuple[Mapping[str, int], Collection[str]]] = {}
    for transport in Transport:
        members = [node for node in nodes if transport in node.probed_transports]
        if transport in own.probed_transports and len(members) > 1:
            others = {node.node_id: node.number for node in members if node is not own}
            # VXLAN shares its ring, and its list in the report, with the earlier releases.
            is_plain = transport is Transport.VXLAN
            found[transport] = others, ring if is_plain else probed_peers(own, members)
    older = {
        node.node_id: node.number
        for node in nodes
        if node.node_id in ring and not (node.probe_port and own.probe_port)
    }
    return {**found, INGRESS: (older, older)} if older and has_ingress else found


@dataclass(slots=True)
class Path:
    """What is known about the path to one node."""

    number: int
    mtu: int = 0
    """0 until it is measured."""
    round_trips: tuple[float, ...] = ()
    """The latest, in seconds. The shortest includes the least waiting for a busy swarmd."""
    measured_round: int = 0


@dataclass(slots=True)
class _Peer:
    lost: int = 0
    has_answered: bool = False


class _Probe(NamedTuple):
    node_id: str
    sent_at: float
    size: int
    search: MtuSearch | None


class Prober:
    """Probes other nodes and answers their probes."""

    def __init__(
        self, send: Callable[[int, bytes], None], now: Callable[[], float], full_mtu: int
    ) -> None:
        """``send`` takes a node number and a payload. With a ``full_mtu`` of 0, nothing is measured."""
        self._send, self._now, self._full_mtu = send, now, full_mtu
        self.paths: OrderedDict[str, Path] = OrderedDict()
        """By node ID, in the order of their next routine measurement."""
        self.limits: dict[str, int] = {}
        """The MTU of each path that is not known to carry packets of full size."""
        self.peers: dict[str, _Peer] = {}
        self.survey = SiteSurvey()
        self._ids: dict[int, str] = {}
        self._due: OrderedDict[str, None] = OrderedDict()
        self._searches: dict[str, MtuSearch] = {}
        self._sent: deque[dict[bytes, _Probe]] = deque([{}], maxlen=LOST_MAX)
        """Of the latest rounds, by a random token: only the receiver of a probe can answer it, and only once."""
        self._round = 0

    def follow(self, nodes: Mapping[str, int], peers: Collection[str]) -> None:
        """Sets the numbers of the other nodes by ID, and which of them are peers."""
        for node_id in [key for key, path in self.paths.items() if nodes.get(key) != path.number]:
            for table in (self.paths, self.limits, self.peers, self._due, self._searches):
                table.pop(node_id, None)
        self._ids = {number: node_id for node_id, number in nodes.items()}
        for node_id, number in nodes.items():
            if node_id not in self.paths:
                self.paths[node_id] = Path(number)
                self._limit(node_id, BASE_MTU)
                self.measure(node_id)
        before = self.peers
        self.peers = {key: before.get(key) or _Peer() for key in sorted(peers) if key in nodes}
        for node_id in self.peers.keys() - before.keys():
            self._probe(node_id)

    def measure(self, node_id: str) -> None:
        """Has a path measured out of turn."""
        if self._full_mtu and node_id in self.paths and node_id not in self._searches:
            self._due[node_id] = None

    @property
    def is_measuring(self) -> bool:
        """Whether ``step`` has work."""
        return bool(self._searches or self._due)

    def round(self, *, is_complete: bool) -> None:
        """Probes the peers. If received frames were dropped, as in a flood, no answer counts as lost."""
        self._round += 1
        self._sent.appendleft({})
        for node_id, peer in self.peers.items():
            for _ in range(REPEATS if 0 < peer.lost <= LOST_MAX else 1):
                self._probe(node_id)
            peer.lost += is_complete
        for node_id in self.survey.round():
            if node_id in self.paths:
                self._probe(node_id)
        oldest = next(iter(self.paths), "")
        if oldest and self._round - self.paths[oldest].measured_round >= MEASURE_ROUNDS:
            self.measure(oldest)

    def step(self) -> None:
        """Sends the next probes of the measurements."""
        self._searches = {key: item for key, item in self._searches.items() if not item.has_expired}
        while self._due and len(self._searches) < SEARCHES_MAX:
            node_id, _ = self._due.popitem(last=False)
            path, full = self.paths[node_id], self._full_mtu
            path.measured_round = self._round
            self.paths.move_to_end(node_id)
            self._searches[node_id] = MtuSearch(full=full, expected=path.mtu or full)
        for node_id, search in self._searches.items():
            for size in search.step():
                self._probe(node_id, size, search)

    def receive(self, number: int, payload: bytes, waited_seconds: float = 0.0) -> None:
        """Takes in a frame from the node with this number, which has waited so long for this process."""
        padding_at = HEADER_BYTES + _WAIT_BYTES
        if payload.startswith(ANSWER):
            token = payload[len(ANSWER) : HEADER_BYTES]
            probe = next((sent.pop(token) for sent in self._sent if token in sent), None)
            if probe and probe.node_id in self.paths:
                busy_seconds = int.from_bytes(payload[HEADER_BYTES:padding_at]) / 1e6
                self._answered(probe, self._now() - waited_seconds, busy_seconds)
        elif payload.startswith(REQUEST) and (node_id := self._ids.get(number)):
            answer = ANSWER + payload[len(REQUEST) : HEADER_BYTES]
            if self._full_mtu:  # earlier releases expect the header alone
                answer += round(min(waited_seconds, _WAIT_SECONDS_MAX) * 1e6).to_bytes(_WAIT_BYTES)
            self._send(number, answer + payload[padding_at:])
            # It may have dropped the first probes, before it knew of this node.
            if node_id in self.peers and not self.peers[node_id].has_answered:
                self._probe(node_id)
            if not self.paths[node_id].mtu:
                self.measure(node_id)

    def unreachable(self) -> list[str]:
        """The peers that have long been silent."""
        return [node_id for node_id, peer in self.peers.items() if peer.lost > LOST_MAX]

    def silent(self) -> list[str]:
        """The peers that may be about to become unreachable."""
        return [key for key, peer in self.peers.items() if SILENT_ROUNDS < peer.lost <= LOST_MAX]

    def answering(self) -> list[str]:
        """The peers that have answered lately."""
        peers = self.peers.items()
        return [node_id for node_id, peer in peers if peer.has_answered and peer.lost <= LOST_MAX]

    def _probe(self, node_id: str, size: int = SMALL, search: MtuSearch | None = None) -> None:
        token = os.urandom(_TOKEN_BYTES)
        self._sent[0][token] = _Probe(node_id, self._now(), size, search)
        self._send(self.paths[node_id].number, (REQUEST + token).ljust(size, b"\0"))

    def _answered(self, probe: _Probe, arrived_at: float, busy_seconds: float) -> None:
        node_id, sent_at, size, search = probe
        path = self.paths[node_id]
        if node_id in self.peers:
            self.peers[node_id] = _Peer(has_answered=True)
        if self._full_mtu:
            path.round_trips = (*path.round_trips, self._now() - sent_at)[-ROUND_TRIPS_KEPT:]
            self.survey.add(node_id, arrived_at - sent_at, busy_seconds, arrived_at)
        if search is not None and search is self._searches.get(node_id):
            search.answered(size)
            if mtu := search.result:
                del self._searches[node_id]
                path.mtu = mtu
                self._limit(node_id, mtu)
        if self.survey.needs_samples(node_id):
            self.measure(node_id)

    def _limit(self, node_id: str, mtu: int) -> None:
        if mtu < self._full_mtu:
            self.limits[node_id] = mtu
        else:
            self.limits.pop(node_id, None)


def overlay_report(
    own: NodeRecord, probers: Mapping[str, Prober], failed: Collection[str], before: OverlayReport
) -> OverlayReport:
    """The report for the managers. The transports whose probers have ``failed`` are not among ``probers``."""
    narrow = (
        (mtu + wire_overhead(name, own), node_id)
        for name, prober in probers.items()
        for node_id, mtu in prober.limits.items()
        if prober.paths[node_id].mtu
    )
    narrow_mtu, narrow_peer = min(narrow, default=(0, ""))
    encrypted = probers.get(Transport.WIREGUARD)
    unreachable, is_isolated = _unreachable(
        [item for item in probers.values() if item is not encrypted]
    )
    cut_off, is_encrypted_isolated = _unreachable([encrypted] if encrypted else [])
    awaited: tuple[str, ...] | None = None
    if encrypted and before.encrypted_awaited != ():
        awaited = tuple(sorted(encrypted.peers.keys() - {*cut_off, *encrypted.answering()}))
    elif Transport.WIREGUARD in own.probed_transports and Transport.WIREGUARD not in failed:
        awaited = ()
    measuring = probers.get(Transport.VXLAN, encrypted)
    return OverlayReport(
        distances=measuring.survey.report() if measuring else Distances(),
        unreachable=unreachable,
        is_isolated=is_isolated,
        encrypted_unreachable=cut_off,
        is_encrypted_isolated=is_encrypted_isolated,
        encrypted_awaited=awaited,
        narrow_peer=narrow_peer,
        narrow_mtu=narrow_mtu,
        silent=tuple(sorted({key for prober in probers.values() for key in prober.silent()})),
    )


def _unreachable(probers: Collection[Prober]) -> tuple[tuple[str, ...], bool]:
    """The unreachable peers, and whether this node is isolated. A new peer does not end that before it answers."""
    silent = tuple(sorted(node_id for prober in probers for node_id in prober.unreachable()))
    return silent, bool(silent) and not any(prober.answering() for prober in probers)
