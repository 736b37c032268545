"""A pair: the source and the standby of a protected stack, which sync and renew leases without a leader.

``docs/contributors/pairs.md`` has the protocol, and why it is safe.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from common.model.fields import Seconds, Timestamp

GRANT_SECONDS: Final = 20.0
"""How long writers may run after the source has sent a request that its standby has granted."""
RENEW_SECONDS: Final = 1.0
"""Between two requests."""
PAUSE_SECONDS: Final = 5.0
"""A source pauses its writers after this long without a leader and without its standby."""
REBOOT_WAIT_SECONDS: Final = 300.0
"""How long a failover that would lose writes waits for the source, if both hosts were down."""
PROTECTED_FROZEN_SHARE_MAX: Final = 0.05
"""The share of the time for which syncs may freeze a protected stack: half a second at the usual interval."""
ENDED_TASKS_MAX: Final = 256
"""With more writers, a handover waits for their leases."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Grantor:
    """The standby whose node may renew the lease of a task."""

    standby_id: str
    pair_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class PairTerms:
    """What the leader tells both nodes."""

    id: str
    """A new one follows each revocation, so that no later grant resumes a task that the managers have given up."""
    interval_seconds: Seconds = 0.0
    """The longest between two routine syncs; 0.0: there are none."""
    is_revoked: bool = False
    """The target grants nothing, and asks the source to hand over."""
    is_fixed: bool = False
    """A service has asked for this interval, so the nodes do not shorten it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PairStatus:
    """What the target reports. It does not change while all is well."""

    fenced_id: str = ""
    """The revoked pair whose last grant has ended."""
    is_linked: bool = False
    """It reaches the source directly, and so can renew its leases."""
    has_rebooted: bool = False
    """Its host has booted since it last reached the source."""
    is_failing: bool = False
    """Its last sync has failed."""
    granted_within_seconds: Seconds = 0.0
    """With ``fenced_id``: all its grants ended at most this long after its latest sync began; 0.0: unknown."""
    needs_repair: bool = False
    """The source has reported a missed write other than ``repaired_id``, which is that of ``LatestSync``."""
    repaired_id: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pair:
    """The part of a ``Standby`` that makes it a pair."""

    terms: PairTerms
    status: PairStatus = field(default_factory=PairStatus)
    handed_over: tuple[str, ...] = ()
    """The writers that have ended before the last sync, which their node could tell only the target."""
    leases_end_at: Timestamp = 0.0
    """While the source is down: after this, writers run only on grants of this target; 0.0: unknown."""

    @property
    def is_fenced(self) -> bool:
        """Whether no task runs on a grant of the target, or ever will on one of this pair."""
        return self.terms.is_revoked and self.status.fenced_id == self.terms.id

    def revoked(self) -> "Pair":
        """With the order to stop granting."""
        return replace(self, terms=replace(self.terms, is_revoked=True))


@dataclass(frozen=True, slots=True, kw_only=True)
class SwarmMoment:
    """A lower bound of swarm time that a node can keep."""

    at: Timestamp = 0.0
    last_gap_at: Timestamp = 0.0
    """``SwarmTime.last_gap_at`` when a leader told it. A later gap may have been estimated too short."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LatestSync:
    """What the target knows about the data that it has."""

    began: SwarmMoment
    """The source has read the volumes after this."""
    volumes: Mapping[str, Timestamp]
    """The creation time of each on the source."""
    ended_tasks: tuple[str, ...] = ()
    """If no writer could run on the source when it began: those that had ended."""
    repaired_id: str = ""
    """The source's latest missed write before it began. All data has been read since."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PairReport:
    """From the target; the source sends only ``freezes``."""

    status: PairStatus | None = None
    sync: LatestSync | None = None
    sync_seconds: Seconds = 0.0
    size_bytes: int = 0
    freezes: tuple[Seconds, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncFigures:
    """The fields of a ``Standby`` that a routine sync changes. Managers share them without a Raft entry."""

    data_at: Timestamp
    ended_at: Timestamp
    size_bytes: int
    freezes: tuple[Seconds, ...]
