"""The messages about volumes between the dispatcher and an agent. Each one replaces the previous one of its kind.

The manager sends ``VolumeAssignments`` once the swarm has enabled the feature. Only then does the agent send
``VolumeInventory`` and ``MoveReports``: at once in each session, and whenever their content changes.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from common.encoding.codec import tagged
from common.model.backup import PartDump, PartPhase, PartProgress
from common.model.fields import Seconds, Timestamp
from common.model.history import HistoryNote
from common.model.pair import PairReport, PairTerms
from common.model.read_check import ReadResult
from common.model.restore import AssignedRestore, RestoreProgress
from common.model.rewind import PointTerms, RewindOrder, archive_id
from common.model.standby import StandbyProgress
from common.model.volume import Comparison, MovePhase, MoveProgress, VolumeFacts
from common.restic.repository import Repository

PROTOCOL_OF_VOLUMES: Final = 6
"""The first protocol version with these messages."""
INVENTORY_MAX: Final = 10_000
"""Volumes in one ``VolumeInventory``."""
MOVE_REPORTS_MAX: Final = 256
"""The entries of each field of one ``MoveReports``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeInventory:
    """The named volumes of the node. Beyond ``INVENTORY_MAX``, assigned volumes and those of tasks come first."""

    volumes: tuple[VolumeFacts, ...] = ()
    is_truncated: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveReports:
    """The progress of the node's active moves, backup parts and restores by id. A move's source reports only errors.

    The stage INSTALLED is sent after an inventory that lists the installed volumes.
    """

    moves: Mapping[str, MoveProgress] = field(default_factory=dict)
    parts: Mapping[str, PartProgress] = field(default_factory=dict)
    restores: Mapping[str, RestoreProgress] = field(default_factory=dict)
    standbys: Mapping[str, StandbyProgress] = field(default_factory=dict)
    """A target lists one only after it has read its state from disk, and an activation after the inventory."""
    read_checks: Mapping[str, ReadResult] = field(default_factory=dict)
    leftovers: tuple[str, ...] = ()
    """The failed moves of which the node still has installed volumes."""
    comparisons: Mapping[str, Comparison] = field(default_factory=dict)
    local_sources: Mapping[str, StandbyProgress] = field(default_factory=dict)
    """The source's part of the standbys whose target is the same node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PairReports:
    """By standby. Only a manager that has assigned a pair is sent this."""

    pairs: Mapping[str, PairReport] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignedVolume:
    """What the swarm knows about a volume of the node. A prune removes it only if it is claimed without services."""

    name: str
    services: tuple[str, ...] = ()
    """Some of the services that refer to it, or would after a rollback."""
    is_claimed: bool = False
    """It has the data of an existing service, or has had a standby: if it disappears, no empty one takes its place."""
    stale: str = ""
    """Why it is stale, such as "it was moved to w2"; "" if it is not."""
    is_replaceable: bool = False
    """It is the source of a completed move: a move back may replace it."""
    is_expired: bool = False
    """Its week is over and newer data is confirmed: the agent removes it, unless a standalone container has it."""
    restated_at: Timestamp = 0.0
    """Of the copy's record. An agent that has seen a later one knows that the swarm's state was rolled back."""
    is_outdated: bool = False
    """``VolumeFacts.is_outdated`` of the record: it stays set until the user chooses a copy."""
    is_unconfirmed: bool = False
    """``VolumeFacts.is_unconfirmed`` of the record: unless the volume exists, it is missing."""
    history_note: HistoryNote | None = None
    """The agent merges it with what it remembers, and reports the result."""
    admits_readers: bool = False
    """It is stale, and a service that follows no volume mounts it read-only: such tasks may still start on it."""
    removed_clone_id: str = ""
    """This clone is being removed: the agent deletes the volume if it carries that id, once no container has it."""
    sealed_at: Timestamp = 0.0
    """If it is unwritten, no writer may start until an assignment from after this time calls it current."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SleepingService:
    """A sleeping service. What it uses on the node is in use, and so are the anonymous volumes of its slots."""

    service_id: str
    name: str
    image: str = ""
    """As its tasks named it; "" if they ran on other nodes."""
    volumes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveImage:
    """The image of a task that runs on the source. The target pulls it before the task stops."""

    task_id: str
    image: str
    registry_auth: str = field(default="", repr=False)
    pull_policy: str = ""


class Leftovers(StrEnum):
    """What the target of a failed move does with the volumes that it has installed."""

    DELETE = "delete"
    """The source has confirmed that it can read its own. Managers of release 0.3.0 and earlier know nothing else."""
    WAIT = "wait"
    KEEP = "keep"
    """It sets them aside under other names."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignedMove:
    """A move in which the node takes part. It permits the target to read these volumes while the move is active.

    The target also gets moves that have ended, for a week: it keeps what it installed for one that is ``DONE``, and
    follows ``leftovers`` for one that has ``FAILED``.
    """

    id: str
    volumes: tuple[str, ...]
    phase: MovePhase
    source_id: str
    target_id: str
    source_address: str = ""
    """``host:port`` at which the source serves other nodes; "": only through the managers."""
    images: tuple[MoveImage, ...] = ()
    standby_id: str = ""
    """The target has this standby of the same volumes, so only the difference is sent."""
    leftovers: Leftovers = Leftovers.DELETE
    keeps_as: Mapping[str, str] = field(default_factory=dict)
    """The volumes of which the target has an old copy or a reader's, each with the name under which it keeps that."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignedActivation:
    """Asks the target to make a standby its volumes. Each gets the standby's id as its ``restore_id``."""

    id: str
    keeps_as: Mapping[str, str]
    """The volumes to install, each with the name under which the data that it replaces is kept; "": it is deleted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignedStandby:
    """A standby in which the node takes part. The target turns one that is no longer listed into volumes."""

    id: str
    volumes: Mapping[str, Timestamp]
    """The creation time of each volume on the source. Without any, the target deletes the standby."""
    source_id: str
    """It changes when the volumes move to a third node."""
    target_id: str
    source_address: str = ""
    """As in ``AssignedMove``."""
    sync_id: str = ""
    """The sync to make, once. It permits the target to read the volumes. Another id or "" cancels the previous sync."""
    images: tuple[MoveImage, ...] = ()
    activation: AssignedActivation | None = None
    has_last_writes: bool = False
    """For the source: the standby has everything that was written before the last writer stopped."""
    empty_volumes: tuple[str, ...] = ()
    """With the order to delete it: the target keeps it after all if it has files in one of these volumes."""
    joining: tuple[str, ...] = ()
    """Those of ``volumes`` that the next sync adds. The standby is complete without them."""
    pair: PairTerms | None = None
    point_terms: PointTerms | None = None
    """None: the target deletes its restore points."""
    rewind: RewindOrder | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignedArchive:
    """A ``PointArchive`` that the node keeps as its source, or receives. One that is not listed is deleted."""

    standby_id: str
    source_id: str
    source_address: str = ""
    needs_copy: bool = False
    """The standby's trees may soon become volumes."""
    ended_at: Timestamp = 0.0
    successor_id: str = ""
    target_id: str = ""
    """The node of the successor."""

    @property
    def id(self) -> str:
        """The id of the archive."""
        return archive_id(self.standby_id)


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignedReadCheck:
    """Asks the node to read volumes now, because an older copy of them is to be deleted."""

    id: str
    volumes: Mapping[str, Timestamp]
    """The creation time of each. A volume with another one has other data."""
    unchanged_since: Mapping[str, Timestamp] = field(default_factory=dict)
    """The check fails if one of these volumes has changed later, by the node's clock. Needs ``pairs``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignedComparison:
    """Asks the node to read the old copy of a failover in full. The times are by its clock."""

    name: str
    created_at: Timestamp
    digest: str
    synced_at: Timestamp


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignedPart:
    """Volumes that the agent saves at once. It has credentials, and is never written to the node's disk."""

    id: str
    backup_id: str
    phase: PartPhase
    repositories: Mapping[str, Repository]
    """By the name of the volume. Empty if the backup settings have become unusable."""
    freeze_seconds: Seconds
    """How long the writers may stay frozen."""
    stops: tuple[str, ...] = ()
    """The ids of the services that the leader stops before the phase SYNCING."""
    dumps: tuple[PartDump, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeAssignments:
    """All assigned volumes of the node, and the work on them. Only nodes with the feature get parts and restores."""

    volumes: tuple[AssignedVolume, ...] = ()
    moves: tuple[AssignedMove, ...] = ()
    parts: tuple[AssignedPart, ...] = ()
    restores: tuple[AssignedRestore, ...] = ()
    standbys: tuple[AssignedStandby, ...] = ()
    sleeping_services: tuple[SleepingService, ...] = ()
    read_checks: tuple[AssignedReadCheck, ...] = ()
    comparisons: Mapping[str, AssignedComparison] = field(default_factory=dict)
    archives: tuple[AssignedArchive, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class SendVolumes:
    """Asks the source of a move to dial back with this id: the target cannot reach it directly."""

    request_id: str
    move_id: str
    """Or the id of a standby."""


tagged(VolumeInventory, PairReports, MoveReports, VolumeAssignments, SendVolumes)
