"""Rate limits on what nodes ask of a manager: sessions, messages and certificates."""

from collections import deque
from collections.abc import Collection
from typing import Final

REGISTRATIONS_MAX: Final = 3
"""Sessions that a node may open within ``REGISTRATIONS_SECONDS``; a further one is refused."""
REGISTRATIONS_SECONDS: Final = 8.0
CERTIFICATES_BURST: Final = 500
"""Certificates in a row: a whole cluster that joins at once."""
CERTIFICATES_PER_SECOND: Final = 50.0
"""Certificates in the long run: signing one holds the event loop for less than a millisecond."""
RENEWALS_BURST: Final = 12
"""Renewals in a row of one node: its role and the cluster's root may change."""
RENEWAL_SECONDS: Final = 30.0
"""Seconds to one renewal of a node in the long run."""
NODES_REMEMBERED_MIN: Final = 1024
"""Nodes whose renewals are counted before the counts of removed nodes are dropped."""


class TokenBucket:
    """A token bucket: tokens come at a constant rate, and those not taken are kept up to ``burst``."""

    def __init__(self, burst: float, per_second: float) -> None:
        self._burst, self._per_second = burst, per_second
        self._tokens, self._at = float(burst), 0.0

    def take(self, now: float, amount: float = 1.0) -> bool:
        """Takes tokens at the moment ``now`` (monotonic); False: there are too few, and none is taken."""
        self._refill(now)
        if self._tokens < amount:
            return False
        self._tokens -= amount
        return True

    def reserve(self, amount: float, now: float) -> float:
        """Takes that many tokens, ahead of time if need be; gives the seconds to wait for them (0.0: none)."""
        self._refill(now)
        self._tokens -= amount
        return max(0.0, -self._tokens / self._per_second)

    def _refill(self, now: float) -> None:
        self._tokens = min(self._burst, self._tokens + (now - self._at) * self._per_second)
        self._at = now


class RenewalLimits:
    """A token bucket per node, so that one node in a loop does not slow down the others."""

    def __init__(self) -> None:
        self._buckets: dict[str, TokenBucket] = {}

    def take(self, node_id: str, now: float, nodes: Collection[str]) -> bool:
        """Whether this node may renew once more at the moment ``now``; ``nodes`` are the nodes of the cluster."""
        if len(self._buckets) >= 2 * max(NODES_REMEMBERED_MIN, len(nodes)):
            self._buckets = {known: one for known, one in self._buckets.items() if known in nodes}
        bucket = self._buckets.get(node_id)
        if bucket is None:
            bucket = self._buckets[node_id] = TokenBucket(RENEWALS_BURST, 1 / RENEWAL_SECONDS)
        return bucket.take(now)


class RegistrationLimits:
    """When each node has registered lately: a sliding window."""

    def __init__(self) -> None:
        self._at: dict[str, deque[float]] = {}

    def admit(self, node_id: str, now: float) -> bool:
        """Counts a registration; False: there were too many, and this one does not count."""
        at = self._at.setdefault(node_id, deque(maxlen=REGISTRATIONS_MAX))
        while at and at[0] <= now - REGISTRATIONS_SECONDS:
            at.popleft()
        if len(at) >= REGISTRATIONS_MAX:
            return False
        at.append(now)
        return True

    def exhaust(self, node_id: str, now: float) -> None:
        """Refuses a node that broke the protocol for ``REGISTRATIONS_SECONDS``."""
        self._at[node_id] = deque([now] * REGISTRATIONS_MAX, maxlen=REGISTRATIONS_MAX)

    def forget(self, node_id: str) -> None:
        """Drops a node that was removed from the swarm."""
        self._at.pop(node_id, None)
