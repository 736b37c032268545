"""Restore points, and what rewinds a standby and its source to one. They need the feature ``rewinds``."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from common.model.fields import Seconds, Timestamp
from common.model.meta import Stored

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
    """Each of these syncs becomes a point, and is not thinned out."""
    since: Timestamp = 0.0
    """The services last changed then, so the data of that time becomes a point at once."""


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


@dataclass(frozen=True, slots=True, kw_only=True)
class PointArchive(Stored):
    """Records where the restore points of a standby are, until a later standby has them."""

    standby_id: str
    node_id: str
    stack: str
    histories: Mapping[str, tuple[str, ...]]
    """For each volume, the ids of its history and of those that have continued it."""
    ended_at: Timestamp = 0.0
    """When the standby ended."""
    successor_id: str = ""
    """The standby that may read the points now."""
    error: str = ""
    """Why they were lost."""


def archive_id(standby_id: str) -> str:
    """The id of a standby's archive."""
    return f"{standby_id}.archive"
