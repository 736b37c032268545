"""Pure: path selection. It decides which paths to ping, which relay to use, and which endpoint to try next.

Time is counted in rounds of a second, so a pause of this process is no failure.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from common.network.data_path import WIREGUARD_PORTS
from common.protocol.network_records import NodeRecord
from worker.kernel.net.wireguard import Endpoint, PeerState
from worker.network.encryption.keys import SLOTS
from worker.network.encryption.relay import alias_subnet, device_subnet

DIRECT: Final = 0
"""In place of the number of a relay."""
MONITORED_MAX: Final = 48
RELAYS_MAX: Final = 7
MISSES_MAX: Final = 2
"""A path is down after this many rounds without a reply."""
IDLE_ROUNDS: Final = 5
"""Between two pings if nothing is urgent."""
URGENT_MISSES_MAX: Final = 30
REPLIES_MIN, REPLIES_MAX = 2, 64
"""The replies after which a direct path is used again. Each failure doubles the number."""
SEARCH_ROUNDS: Final = 3
"""Between two steps of the search for an endpoint."""
SLOW_STEPS: Final = 5
FAST_ATTEMPTS_MAX: Final = 12


def monitored_nodes(own: NodeRecord, others: Collection[NodeRecord]) -> Sequence[NodeRecord]:
    """The nodes whose paths are tested and kept open: relays first, then nodes behind NAT."""

    def rank(node: NodeRecord) -> tuple[bool, bool, int]:
        distance = node.number if node.is_relay else abs(node.number - own.number)
        return not node.is_relay, not node.is_outgoing_only, distance

    return sorted(others, key=rank)[:MONITORED_MAX]


@dataclass(slots=True)
class Ping:
    """The results of the pings on one path."""

    address: str
    misses: int = 0
    """Since the last reply."""
    replies: int = 0
    """Since the path was last down."""
    is_pending: bool = False

    @property
    def is_down(self) -> bool:
        """Whether the path has failed."""
        return self.misses >= MISSES_MAX

    def end_round(self, replied: Collection[str]) -> None:
        """Counts the reply, or its absence."""
        if self.address in replied:
            self.misses, self.replies = 0, self.replies + 1
        elif self.is_pending:
            self.misses += 1
            if self.is_down:
                self.replies = 0
        self.is_pending = False


@dataclass(slots=True)
class EndpointSearch:
    """Tries the endpoints of a silent peer in turn. It leaves a peer alone as long as anything arrives from it."""

    port: int
    new_addresses: list[str] = field(default_factory=list)
    """Those that the peer has just published."""
    _learned: Endpoint | None = None
    _received_bytes: int = 0
    _attempts: int = 0
    _steps: int = 0

    def step(self, own: NodeRecord, node: NodeRecord, state: PeerState) -> Endpoint | None:
        """The endpoint for a new handshake, if one is due."""
        if state.received_bytes != self._received_bytes:
            self._received_bytes, self._attempts, self._steps = state.received_bytes, 0, 0
            self._learned = state.endpoint
            return None
        self._steps += 1
        candidates = [Endpoint(address, self.port) for address in node.endpoints]
        if self._learned:
            candidates = [*dict.fromkeys((self._learned, *candidates))]
        # A rebooted manager cannot call a worker behind NAT, and WireGuard would wait for 15 seconds.
        if node.is_relay and not own.is_relay:
            first, wait = candidates[:1], 1
            candidates = [item for other in candidates[1:] for item in (*first, other)] or first
        elif state.received_bytes or self._attempts >= FAST_ATTEMPTS_MAX:
            wait = SLOW_STEPS  # An attempt ends the session, with which the peer may still roam.
        else:
            wait = 2  # This includes WireGuard's own retry, in case two handshakes have crossed.
        if self.new_addresses:
            found, self._learned = Endpoint(self.new_addresses.pop(0), self.port), None
        elif candidates and self._steps >= wait:
            found = candidates[self._attempts % len(candidates)]
            self._attempts += 1
        else:
            return None
        self._received_bytes = self._steps = 0
        return found


class Paths:
    """The paths to one node: a direct one on each device, and one through each relay."""

    def __init__(self, node: NodeRecord, relay: int = DIRECT) -> None:
        self.node, self.relay = node, relay
        self.direct = [Ping(str(device_subnet(slot)[node.number])) for slot in range(SLOTS)]
        self.searches = [EndpointSearch(port) for port in WIREGUARD_PORTS]
        self._relayed: dict[int, Ping] = {}
        self._replies_needed = REPLIES_MIN

    def follow(self, node: NodeRecord, relays: Collection[int]) -> None:
        """Sets the node's record and the numbers of the relays."""
        if node.endpoints != self.node.endpoints and not node.is_outgoing_only:
            for search in self.searches:
                search.new_addresses = [
                    new for new in node.endpoints if new not in self.node.endpoints
                ]
        self.node = node
        self._relayed = {
            relay: self._relayed.get(relay) or Ping(str(alias_subnet(relay)[node.number]))
            for relay in relays
            if relay != node.number
        }
        if self.relay and self.relay not in self._relayed:
            self.relay = min(
                self._relayed, key=lambda relay: self._relayed[relay].misses, default=DIRECT
            )

    def end_round(self, replied: Mapping[str, int], slot: int) -> None:
        """Chooses the path. ``replied`` has the order of the replies by address, so the fastest relay wins."""
        for ping in (*self.direct, *self._relayed.values()):
            ping.end_round(replied)
        for ping, search in zip(self.direct, self.searches, strict=True):
            if ping.address in replied:
                search.new_addresses.clear()
        direct = self.direct[slot]
        has_failed = self._relayed.get(self.relay, direct).is_down
        if direct.replies > 2 * REPLIES_MAX:
            self._replies_needed = REPLIES_MIN
        if not direct.misses and direct.replies >= (1 if has_failed else self._replies_needed):
            self.relay = DIRECT
        elif has_failed:
            working = [
                (replied[ping.address], relay)
                for relay, ping in self._relayed.items()
                if ping.address in replied
            ]
            if working:
                if self.relay == DIRECT:
                    self._replies_needed = min(2 * self._replies_needed, REPLIES_MAX)
                _, self.relay = min(working)

    def begin_round(self, own: NodeRecord, count: int, slot: int) -> Iterator[str]:
        """The addresses to ping in the round with this count."""
        node, direct = self.node, self.direct[slot]
        current = self._relayed.get(self.relay, direct)
        if current.misses > URGENT_MISSES_MAX and (count + node.number) % IDLE_ROUNDS:
            return
        is_fragile = self.relay or node.is_relay or node.is_outgoing_only or own.is_outgoing_only
        due = [current] if is_fragile else []
        due += (
            ping
            for ping in self.direct
            if (count + node.number) % IDLE_ROUNDS == 0
            or (not ping.is_down and (ping.misses or ping.replies < self._replies_needed))
        )
        # The current path gets a second ping, so that mere loss changes nothing.
        if current.misses:
            due += (direct, *self._relayed.values())
        for ping in due:
            ping.is_pending = True
            yield ping.address


def chosen_relays(
    own: NodeRecord, others: Collection[NodeRecord], monitored: Mapping[int, Paths], slot: int
) -> dict[int, int]:
    """The relay of each node that needs one, by number. Two workers that do not monitor NAT between them always do."""
    found = {number: paths.relay for number, paths in monitored.items() if paths.relay}
    working = [
        number
        for number, paths in monitored.items()
        if paths.node.is_relay and not paths.direct[slot].is_down
    ]
    for node in others if working and not own.is_relay else ():
        if (own.is_outgoing_only or node.is_outgoing_only) and node.number not in monitored:
            found[node.number] = working[node.number % len(working)]
    return found
