"""Restore points, and what rewinds a standby and its source to one. They need the feature ``rewinds``."""

from dataclasses import dataclass
from typing import Final

from common.model.fields import Seconds, Timestamp

POINTS_MAX: Final = 160
"""Of one standby."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RestorePoint:
    """An earlier generation that a standby's node can restore. The times are swarm time."""

    id: str
    """That of its sync."""
    began_at: Timestamp
    read_at: Timestamp
    """Its data is of one instant between these two times."""
    unchanged_until: Timestamp | None = None
    """The source still had this data at that time; None while no sync has found a change."""
    lacks: tuple[str, ...] = ()
    """The standby's volumes that it does not have, because they have joined later."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PointTerms:
    """Which restore points the node keeps."""

    keep_seconds: Seconds
    """After ``unchanged_until``. It applies to all points."""
    pinned: tuple[str, ...] = ()
    """Each of these syncs becomes a point, and is not thinned out. The latest is last, and is the last to give way."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RewindOrder:
    """Both nodes stage the changes from the standby's generation to a point, and apply them once it is committed.

    Meanwhile there is no sync. An order that is withdrawn before its commit changes nothing.
    """

    id: str
    """It becomes the sync id of the resulting generation."""
    point_id: str
    present_id: str
    """The point that was taken after the writers had stopped."""
    is_committed: bool = False

    @property
    def step_id(self) -> str:
        """What each node reports as ``StandbyProgress.ended_id``."""
        return f"{self.id}.{'apply' if self.is_committed else 'stage'}"


@dataclass(frozen=True, slots=True, kw_only=True)
class PointRequest:
    """A release waits for a restore point."""

    release_id: str
    sync_id: str = ""
    """The latest sync that was requested for it."""
