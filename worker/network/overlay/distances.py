"""Decides from round trips which nodes are near and which are far, for the leader's sites. Pure.

A responder says how long a probe has waited in its daemon. That claim can keep a busy node from being far, but never
makes a node near: only the measured time does, which a responder cannot shorten.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from common.model.node import DISTANCES_MAX, Distances
from common.protocol.network_records import NodeRecord

NEAR_SECONDS, FAR_SECONDS = 0.005, 0.010
CLEARLY_FAR_SECONDS: Final = 0.025
"""A shorter delay may be a queue, so it has to last ``_CAUTION`` times as long."""
FIRST_SECONDS, CHANGE_SECONDS, CHANGE_SECONDS_MAX = 1.0, 8.0, 3600.0
"""How long all round trips must be long: on a new path, and on one that was near."""
SAMPLES_MIN, SAMPLES_MAX = 8, 100
UNDECIDED_ROUNDS: Final = 30
"""After these, an anchor that is not near no longer keeps a node from starting a site of its own."""
_CAUTION: Final = 4


@dataclass(slots=True)
class Distance:
    """The verdict on one path. A single short round trip proves that it is near."""

    is_near: bool | None = None
    _change_seconds: float = CHANGE_SECONDS
    _samples: int = 0
    _long_samples: int = 0
    _long_since: float = 0.0
    _shortest: float = 0.0

    def add(self, seconds: float, busy_seconds: float, now: float, *, shares_site: bool) -> None:
        """Takes in a round trip, of which the responder claims ``busy_seconds``."""
        self._samples += 1
        if seconds <= NEAR_SECONDS:
            if self.is_near is False:  # flap damping, as for a link that is often congested
                self._change_seconds = min(self._change_seconds * _CAUTION, CHANGE_SECONDS_MAX)
            self.is_near = True
        if (delay := seconds - busy_seconds) <= FAR_SECONDS:
            self._long_samples = 0
            return
        if not self._long_samples:
            self._long_since, self._shortest = now, delay
        self._long_samples += 1
        self._shortest = min(self._shortest, delay)
        needed = self._change_seconds if self.is_near or shares_site else FIRST_SECONDS
        if self._shortest < CLEARLY_FAR_SECONDS:
            needed *= _CAUTION
        if self._long_samples >= SAMPLES_MIN and now - self._long_since >= needed:
            self.is_near = False

    @property
    def needs_samples(self) -> bool:
        """Whether a verdict is missing or in doubt, so that the path should be probed out of turn."""
        if self.is_near is None:
            return self._samples < SAMPLES_MAX
        return self.is_near and 0 < self._long_samples < SAMPLES_MAX


class SiteSurvey:
    """The distances that the leader needs of this node."""

    def __init__(self) -> None:
        self._site = 0
        self._watched: Mapping[str, int] = {}
        """The site of each node whose distance is reported, by ID."""
        self._distances: dict[str, Distance] = {}
        self._rounds = 0

    def follow(
        self, own: NodeRecord, nodes: Collection[NodeRecord], peers: Collection[str]
    ) -> None:
        """An anchor watches all nodes, and another node the anchors. While there are none, it watches its peers."""
        others = [node for node in nodes if own.finds_sites and node.node_id != own.node_id]
        anchors = [node for node in others if node.is_anchor]
        ring = [node for node in others if node.node_id in peers]
        watched = {
            node.node_id: node.site for node in (others if own.is_anchor else anchors or ring)
        }
        if (own.site, watched) != (self._site, self._watched):
            self._site, self._watched, self._rounds = own.site, watched, 0
        known = self._distances
        self._distances = {node.node_id: known.get(node.node_id) or Distance() for node in others}

    @property
    def is_active(self) -> bool:
        """Whether it needs the kernel's timestamps, which cost a little for every packet of the host."""
        return bool(self._distances)

    def add(self, node_id: str, seconds: float, busy_seconds: float, now: float) -> None:
        """Takes in a round trip. A negative one results from a step of the wall clock."""
        if seconds >= 0 and (distance := self._distances.get(node_id)):
            distance.add(seconds, busy_seconds, now, shares_site=self._shares_site(node_id))

    def needs_samples(self, node_id: str) -> bool:
        """Whether the node should be probed again at once."""
        return node_id in self._watched and self._distances[node_id].needs_samples

    def round(self) -> Collection[str]:
        """Counts a round of probes. Returns the nodes to probe in it: a node without a site looks for one."""
        self._rounds += 1
        return () if self._site else [key for key, site in self._watched.items() if site]

    def report(self) -> Distances:
        """Only what the sites do not say yet. So it is empty on one LAN, and once they are settled."""
        near, far = [], []
        is_overdue = not self._site and self._rounds > UNDECIDED_ROUNDS
        for node_id, site in sorted(self._watched.items(), key=lambda item: item[::-1]):
            if is_near := self._distances[node_id].is_near:
                if not self._shares_site(node_id):
                    near.append(node_id)
            elif self._site in (0, site) and (is_near is False or (site and is_overdue)):
                far.append(node_id)
        if not (far or self._site or any(self._watched.values())):
            return Distances()
        return Distances(near=tuple(near[:DISTANCES_MAX]), far=tuple(far[:DISTANCES_MAX]))

    def _shares_site(self, node_id: str) -> bool:
        return bool(self._site) and self._watched.get(node_id) == self._site
