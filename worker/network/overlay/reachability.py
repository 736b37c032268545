"""Overlay reachability: each node probes a few peers through the ingress network, and reports those that do not answer.

Probes are Ethernet frames that swarmd answers. They take the path of container traffic, but no rule about ICMP
affects them. Peers are chosen symmetrically, so that the managers can require both ends to report a broken path
(``manager/status/problems/addresses.py``).
"""

import logging
import os
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import closing
from dataclasses import dataclass
from typing import Final, Never, Protocol

from common.model.node import OVERLAY_PEERS_MAX, OverlayReport
from common.network.data_path import mesh_address
from common.protocol.network_records import NodeRecord
from common.system.clock import Clock
from worker.kernel.net.frames import Frames
from worker.network.overlay.firewall import MESH_LINK
from worker.network.overlay.plan import packed_mac

ROUND_SECONDS: Final = 1.0
LOST_MAX: Final = 10
"""Rounds without an answer after which a peer is reported. Rounds count, so a pause of this process is no failure."""
FRAMES_PER_ROUND_MAX: Final = 256
ETHER_TYPE: Final = 0x88B5
"""Reserved for local use (IEEE 802)."""
REQUEST, ANSWER = b"swarmd?", b"swarmd!"
_TOKEN_BYTES: Final = 8
_FRAME_BYTES: Final = len(REQUEST) + _TOKEN_BYTES

log = logging.getLogger(__name__)


def probed_peers(own: NodeRecord, nodes: Collection[NodeRecord]) -> Mapping[str, int]:
    """Node numbers by ID: in the ring of all nodes, two on each side and the one or two opposite."""
    ring = sorted((node.number, node.node_id) for node in nodes)
    at, size = ring.index((own.number, own.node_id)), len(ring)
    steps = (1, 2, size // 2)
    assert 2 * len(steps) == OVERLAY_PEERS_MAX  # noqa: S101 - managers read no more
    chosen = (ring[(at + side * step) % size] for step in steps for side in (1, -1))
    return {node_id: number for number, node_id in chosen if node_id != own.node_id}


class Link(Protocol):
    """Frames on the ingress network."""

    def send(self, mac: bytes, payload: bytes) -> None:
        """Sends a frame; it may get lost."""
        ...

    def receive(self) -> tuple[Iterable[tuple[bytes, bytes]], bool]:
        """The sender and payload of the frames since the last call, and whether these are all that arrived."""
        ...


@dataclass(slots=True)
class _Peer:
    number: int
    mac: bytes
    token: bytes
    """Random: only a receiver of the requests can answer."""
    lost: int = 0


class Prober:
    """Probes peers and answers their probes, round by round; it reads no clock."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._peers: dict[str, _Peer] = {}

    def round(self, peers: Mapping[str, int]) -> OverlayReport:
        """Answers requests, counts answers, and sends the next requests."""
        self._peers = {node_id: self._peer(node_id, number) for node_id, number in peers.items()}
        frames, is_complete = self._link.receive()
        answered = set()
        for mac, payload in dict.fromkeys(frames):
            if payload.startswith(REQUEST):
                self._link.send(mac, ANSWER + payload.removeprefix(REQUEST))
            elif payload.startswith(ANSWER):
                answered.add(payload.removeprefix(ANSWER))
        for peer in self._peers.values():
            if peer.token in answered:
                peer.lost = 0
            elif is_complete:  # a flood of frames must not make peers look unreachable
                peer.lost += 1
            self._link.send(peer.mac, REQUEST + peer.token)
        silent = sorted(node_id for node_id, peer in self._peers.items() if peer.lost > LOST_MAX)
        return OverlayReport(
            unreachable=tuple(silent), is_isolated=bool(silent) and len(silent) == len(peers)
        )

    def _peer(self, node_id: str, number: int) -> _Peer:
        known = self._peers.get(node_id)
        if known is not None and known.number == number:
            return known
        return _Peer(number, packed_mac(mesh_address(number)), os.urandom(_TOKEN_BYTES))


class MeshLink:
    """Implements ``Link`` on the host's link into the ingress network, which may be missing or created again."""

    def __init__(self) -> None:
        self._frames: Frames | None = None

    def send(self, mac: bytes, payload: bytes) -> None:
        """Sends a frame; without the link it is lost."""
        try:
            self._frames = self._frames or Frames(MESH_LINK, ETHER_TYPE)
            self._frames.send(mac, payload)
        except OSError as error:
            log.debug("cannot send an overlay probe", extra={"reason": error})

    def receive(self) -> tuple[Iterable[tuple[bytes, bytes]], bool]:
        """As ``Link.receive``."""
        if self._frames is None:
            return (), True
        try:
            frames = list(self._frames.receive(FRAMES_PER_ROUND_MAX, _FRAME_BYTES))
            return frames, len(frames) < FRAMES_PER_ROUND_MAX and not self._frames.dropped()
        except OSError as error:
            log.debug("cannot receive overlay probes", extra={"reason": error})
            self.close()
            return (), True

    def close(self) -> None:
        """Closes the socket; the next frame opens another."""
        if self._frames is not None:
            self._frames.close()
            self._frames = None


async def probe_overlay(
    peers: Callable[[], Mapping[str, int]], report: Callable[[OverlayReport], None], clock: Clock
) -> Never:
    """Runs until cancelled, and calls ``report`` whenever the result changes."""
    reported = OverlayReport()
    with closing(MeshLink()) as link:
        prober = Prober(link)
        while True:
            if (current := prober.round(peers())) != reported:
                reported = current
                log.info(
                    "unreachable over the overlay: %s", " ".join(current.unreachable) or "none"
                )
                report(current)
            await clock.sleep(ROUND_SECONDS)
