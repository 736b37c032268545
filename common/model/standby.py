"""A standby: a copy on another node of volumes that are used together, which syncs keep up to date.

The source reads the volumes only after a request of the leader, or in a pair of the target. So the time of the request
is a lower bound for the time of the data, and no wall clock is trusted.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final

from common.model.fields import Seconds, Timestamp
from common.model.history import History
from common.model.meta import Stored
from common.model.pair import Pair, PairStatus, SyncFigures
from common.model.rewind import PointRequest, PointTerms, RestorePoint, RewindOrder
from common.model.volume import Staleness

FREEZES_KEPT: Final = 10
LAST_SYNC_SECONDS_MAX: Final = 120.0
"""How long a command or a host's shutdown waits for the last sync, once the writers have stopped."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeTracking:
    """That of a standby's source. Routine syncs do not change it."""

    why_not: str | None = None
    """Why syncs read the changed files completely; "" if they do not, and None before the first."""
    has_missed_write: bool = False
    """It is off on that node for this reason."""
    needs_repair: bool | None = None
    """No sync has read all data since a missed write. None: unknown, because swarmd has restarted."""
    missed_id: str = ""
    """Identifies that node's latest missed write."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StandbyProgress:
    """What the source or the target reports about a standby."""

    ended_id: str = ""
    """The last sync or activation in which this node has finished its part, with or without success.

    The standby's own id confirms that the target has deleted it.
    """
    error: str = ""
    """Why that failed on this node."""
    is_full: bool = False
    """It failed for lack of disk space on this node."""
    frozen_seconds: Seconds = 0.0
    """From the source: how long that sync has frozen the writers, even if it failed."""
    has_data: bool = False
    """From the target: it has a complete sync on its disk, which it can install or has installed."""
    size_bytes: int = 0
    """From the target: of all volumes in that sync."""
    image_error: str = ""
    """From the target: why it lacks one of the images. Syncs continue without it."""
    is_damaged: bool = False
    """From the target: it has had a complete sync, which no longer passes its checks.
    From the source: the result of a rewind differs from its point."""
    tracking: ChangeTracking | None = None
    """From the source; stored as ``Standby.tracking``. None from releases before 0.5.0."""
    points: tuple[RestorePoint, ...] = ()
    """From the target, oldest first."""
    points_bytes: int = 0
    """What they took on its disk when ``points`` last changed."""
    points_dropped_at: Timestamp = 0.0
    """When it last deleted points before their time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StandbyVolume:
    """One volume of a standby."""

    name: str
    history: History
    created_at: Timestamp
    """As in ``VolumeFacts``. A volume with another creation time has other data, and is not copied."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplacedData:
    """What the target has under the name of a volume before an activation."""

    keeps_as: str = ""
    """The name under which it is kept; "": it is deleted."""
    history: History | None = None
    data_at: Timestamp = 0.0
    is_given_up: bool = False
    """The user has decided against it, and is not asked again under its new name."""
    stale: Staleness | None = None
    """The mark of an earlier failover, which says what that has lost, or of a move. Needs ``pairs``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Activation:
    """One attempt of a recovery to make a standby the volumes of its target."""

    id: str
    started_at: Timestamp
    replaced: Mapping[str, ReplacedData]
    """By the name of each volume to install."""


class StopStage(StrEnum):
    """How far the writes of tasks that stop have come."""

    STOPPING = "stopping"
    """A task has not reported its end."""
    STOPPED = "stopped"
    REQUESTED = "requested"
    """A sync has been requested since."""
    SYNCED = "synced"
    """Such a sync has succeeded: it is the last sync. Or none is needed, because a renamed service runs again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stop:
    """The stop of tasks that write to the volumes of a standby."""

    stage: StopStage
    at: Timestamp = 0.0
    """When the leader found that they had ended."""


class FailoverOutlook(StrEnum):
    """What the other control loops can expect of a standby if its source is not ready."""

    POSSIBLE = "possible"
    """Its node reserves room for the services."""
    IMMINENT = "imminent"
    """Also, tasks on its node keep away from the volumes that it will replace."""
    REFUSED = "refused"


@dataclass(frozen=True, slots=True, kw_only=True)
class Standby(Stored):
    """One standby of a group of volumes. A group has a second one while the first is being replaced."""

    volumes: tuple[StandbyVolume, ...]
    source_id: str
    target_id: str
    source: StandbyProgress = field(default_factory=StandbyProgress)
    target: StandbyProgress = field(default_factory=StandbyProgress)
    """This and ``source`` are written by the dispatcher."""
    data_at: Timestamp = 0.0
    """It has every write that was acknowledged before this time: the start of the last sync that succeeded."""
    sync_id: str = ""
    """The sync in progress."""
    started_at: Timestamp = 0.0
    ended_at: Timestamp = 0.0
    """When a sync last started, and when one last ended."""
    failures: int = 0
    """Consecutive failed syncs."""
    error: str = ""
    """Why the last sync failed."""
    avoided: Mapping[str, Timestamp] = field(default_factory=dict)
    """The nodes on which other standbys of these volumes have failed recently, and when."""
    fenced_at: Timestamp = 0.0
    """Since when the source is down and no task can write there; 0.0: one can."""
    activation: Activation | None = None
    """Once it is set there is no further sync: the target may have installed some volumes."""
    freezes: tuple[Seconds, ...] = ()
    """Those of the source's last ``FREEZES_KEPT`` syncs, the latest last. Written by the dispatcher."""
    failed_ids: tuple[str, ...] = ()
    """The last few syncs that have failed. The source's report of one may arrive after its end."""
    deleting: tuple[StandbyVolume, ...] = ()
    """The former ``volumes`` of one that is to be deleted. It then has neither volumes nor a source."""
    removed_at: Timestamp = 0.0
    """Since when one of its volumes is gone from a source that is up."""
    stops: Mapping[str, Stop] = field(default_factory=dict)
    """The planned stops, by the name of the service. Each that is not synced prevents a failover."""
    idle: Stop | None = None
    """The stop of all writers, planned or not; None while a task can write."""
    interrupted: Mapping[str, str] = field(default_factory=dict)
    """While the source is down: the ids of the services that still wrote there, by name. Needs ``protection``."""
    is_early: bool = False
    """The latest sync was requested for an exit, before the share of freezes allowed it. Needs ``protection``."""
    outlook: FailoverOutlook = FailoverOutlook.POSSIBLE
    """Changes only while the source is down or has lost the volumes. Needs ``protection``."""
    joining: tuple[StandbyVolume, ...] = ()
    """New volumes of its group. Syncs copy them too, and the first that succeeds adds them. Needs ``protection``."""
    is_deleted_by_user: bool = False
    """A user has asked for the ``deleting``, so it needs no newer data. Needs ``guards``."""
    pair: Pair | None = None
    """Needs ``pairs``."""
    tracking: ChangeTracking = field(default_factory=ChangeTracking)
    """Written by the dispatcher. Needs ``pairs``."""
    point_terms: PointTerms | None = None
    """None: it keeps no restore points. This and the following fields need ``rewinds``."""
    point_request: PointRequest | None = None
    rewind: RewindOrder | None = None
    """A committed one stays until both nodes have applied it."""
    stack: str = ""
    """The stack whose restore points it keeps."""
    locked_by: str = ""
    """The release that is rewinding its volumes."""

    def is_done(self, report: StandbyProgress) -> bool:
        """Whether the node with this report has completed the present step of ``rewind``."""
        return (
            self.rewind is not None and report.ended_id == self.rewind.step_id and not report.error
        )

    @property
    def has_committed_rewind(self) -> bool:
        """Whether a node may have yet to apply a rewind that can no longer be given up."""
        return self.rewind is not None and self.rewind.is_committed

    @property
    def is_locked(self) -> bool:
        """Whether nothing but a rewind or a recovery may use its volumes, or end it."""
        return bool(self.locked_by or (self.rewind and not self.is_done(self.source)))

    @property
    def owes_point(self) -> bool:
        """Whether ``point_request`` needs a new sync."""
        return self.point_request is not None and self.point_request.sync_id in (
            "",
            *self.failed_ids,
        )

    @property
    def is_local(self) -> bool:
        """Whether it is on the node of its source, and so serves only for restore points."""
        return self.source_id == self.target_id

    @property
    def is_deleting(self) -> bool:
        """Whether this is only the order to delete the data. Without one, its target keeps that as volumes."""
        return bool(self.deleting)

    @property
    def is_complete(self) -> bool:
        """Whether the target has the data of a whole sync."""
        return bool(self.data_at) and self.target.has_data and not self.is_deleting

    @property
    def needs_repair(self) -> bool:
        """Whether it may lack a missed write. Without a leader, only the target learns of that, and of the repair."""
        tracking, status = self.tracking, self.pair.status if self.pair else PairStatus()
        is_repaired = status.repaired_id == tracking.missed_id != ""
        return status.needs_repair or (bool(tracking.needs_repair) and not is_repaired)

    @property
    def has_last_writes(self) -> bool:
        """Whether no task has written anything that the target lacks."""
        return self.is_complete and self.idle is not None and self.idle.stage is StopStage.SYNCED

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the volumes, sorted."""
        return tuple(volume.name for volume in self.volumes)

    @property
    def figures(self) -> SyncFigures:
        """What routine syncs change."""
        return SyncFigures(
            data_at=self.data_at,
            ended_at=self.ended_at,
            size_bytes=self.target.size_bytes,
            freezes=self.freezes,
        )

    def with_figures(self, new: SyncFigures) -> "Standby":
        """The same version with other figures."""
        target = replace(self.target, size_bytes=new.size_bytes)
        return replace(
            self, data_at=new.data_at, ended_at=new.ended_at, target=target, freezes=new.freezes
        )

    def volume(self, name: str) -> StandbyVolume:
        """One of its volumes."""
        return self.volumes[self.names.index(name)]
