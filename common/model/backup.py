"""Backups: their settings, the record of each backup, and the parts that nodes work on while one runs."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, Protocol

from common.model.fields import Seconds, Timestamp
from common.model.history import History
from common.model.meta import Stored
from common.model.volume import VolumeUser

CONFIG_ID: Final = "backups"
"""The id of the only ``BackupConfig``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Retention:
    """How many complete backups to keep, as in ``restic forget``. All zero: keep every backup."""

    last: int = 0
    daily: int = 0
    weekly: int = 0
    monthly: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSpec:
    """The settings of ``swarmctl backup configure``."""

    repository: str = ""
    """A restic location; the repositories of the state and of the volumes are below it."""
    password_secret_id: str = ""
    env_secret_id: str = ""
    """A secret with lines ``NAME=VALUE`` for restic's storage backend; "" if there is none."""
    schedule: str = ""
    """A cron expression; "": only ``backup now`` starts a backup."""
    timezone: str = ""
    retention: Retention = field(default_factory=Retention)
    env_has_comments: bool = True
    """False once the storage has accepted the secret only as release 0.2.0 read it, with `` #`` as part of a value."""

    @property
    def secret_ids(self) -> tuple[str, ...]:
        """The secrets that it names."""
        return tuple(filter(None, (self.password_secret_id, self.env_secret_id)))


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupConfig(Stored):
    """The backup settings. It exists only while backups are turned on."""

    spec: BackupSpec
    next_run_at: Timestamp = 0.0
    """When the schedule starts the next backup; 0.0 without a schedule."""
    configured_at: Timestamp = 0.0
    """When the repository or the schedule was last changed."""
    checked_at: Timestamp = 0.0
    """When the last ``backup check`` ended."""
    check_error: str = ""
    """The damage that it found."""
    is_damage_in_data: bool = False
    """It was found with ``--read-data``, so only such a check can clear it."""
    is_paused: bool = False
    """The schedule starts nothing: the swarm was restored, and the original may still use the repository."""
    calendar_offset_seconds: float = 0.0
    """Calendar time minus swarm time, as used for ``next_run_at``."""


class Consistency(StrEnum):
    """How a volume is kept from changing while it is read."""

    FREEZE = "freeze"
    STOP = "stop"
    DUMP = "dump"


@dataclass(frozen=True, slots=True, kw_only=True)
class PartVolume:
    """A volume of a part, or a dump that is saved without one."""

    name: str
    series: str
    """Names its restic repository."""
    history: History | None = None
    data_at: Timestamp = 0.0
    """As in ``VolumeBackup``; both are set when the part begins."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PartDump:
    """A dump command of a part. It runs in the container of one task."""

    task_id: str
    volume: str
    """The name of the volume in whose repository the output is stored; at most one dump for each."""
    command: str
    series: str = ""
    """Identifies the planned ``DumpBackup``."""
    is_alone: bool = False
    """``volume`` names only a repository: the part saves no files, and reports the dump as its ``snapshot_id``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedVolume:
    """What an agent reports about a volume that it has saved."""

    name: str
    snapshot_id: str = ""
    """The restic snapshot of its files: 64 hexadecimal digits."""
    dump_snapshot_id: str = ""
    """The restic snapshot of the output of its dump command."""
    size_bytes: int = 0
    added_bytes: int = 0
    """What the repository did not have yet."""
    labels: Mapping[str, str] = field(default_factory=dict)
    """The labels of the volume on its node."""


class PartStage(StrEnum):
    """How far an agent is with a part."""

    COPYING = "copying"
    COPIED = "copied"
    """The first pass has ended: the services of ``BackupPart.stops`` can be stopped."""
    SAVED = "saved"
    """The final snapshots are in the repositories."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PartProgress:
    """What an agent reports about a part."""

    stage: PartStage = PartStage.COPYING
    bytes_done: int = 0
    bytes_total: int = 0
    volumes: tuple[SavedVolume, ...] = ()
    """Reported with the stage SAVED."""
    frozen_seconds: Seconds = 0.0
    error: str = ""
    """Why the part cannot continue."""


class PartPhase(StrEnum):
    """The state of a part; written by the leader."""

    WAITING = "waiting"
    """Its node is busy or disconnected, or the volumes are being moved. The agent does not know it yet."""
    COPYING = "copying"
    """The agent works while the services run. Without services to stop, it also makes the final pass."""
    STOPPING = "stopping"
    """The tasks of ``stops`` that mount the volumes stop, and none starts."""
    SYNCING = "syncing"
    """They have exited, and the agent makes the final pass."""
    DONE = "done"
    FAILED = "failed"


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupPart(Stored):
    """Volumes on one node that are used together, and are saved at once. It is deleted when its backup ends.

    A retry is a new part with a new id.
    """

    backup_id: str
    node_id: str
    volumes: tuple[PartVolume, ...]
    stops: tuple[str, ...] = ()
    """The ids of the services that are stopped for the final pass. All other writers are frozen."""
    dumps: tuple[PartDump, ...] = ()
    attempt: int = 1
    phase: PartPhase = PartPhase.WAITING
    phase_at: Timestamp = 0.0
    """When the phase began."""
    stopped_until: Timestamp = 0.0
    """When the leader ends the stop, whatever the agent reports; 0.0 if nothing was stopped."""
    stopped_seconds: Seconds = 0.0
    """How long the services were stopped."""
    error: str = ""
    """Why it failed."""
    progress: PartProgress = field(default_factory=PartProgress)
    """Written by the dispatcher."""

    @property
    def is_active(self) -> bool:
        """Whether it has neither completed nor failed."""
        return self.phase not in (PartPhase.DONE, PartPhase.FAILED)

    @property
    def is_assigned(self) -> bool:
        """Whether its agent works on it, and so needs the keys of its volumes."""
        return self.is_active and self.phase is not PartPhase.WAITING

    @property
    def stops_users(self) -> bool:
        """Whether the services of ``stops`` may not use the volumes now."""
        return self.phase in (PartPhase.STOPPING, PartPhase.SYNCING)


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeBackup:
    """A volume in a backup: its snapshots, or why it has none."""

    name: str
    series: str
    node_id: str = ""
    """The node of the copy in the backup's state snapshot."""
    node_name: str = ""
    users: tuple[VolumeUser, ...] = ()
    """The slots that have claimed the copy; none for global services and unpinned volumes."""
    services: tuple[str, ...] = ()
    """The names of the services that mount it."""
    labels: Mapping[str, str] = field(default_factory=dict)
    consistency: Consistency = Consistency.FREEZE
    snapshot_id: str = ""
    dump_snapshot_id: str = ""
    size_bytes: int = 0
    added_bytes: int = 0
    held_seconds: Seconds = 0.0
    """How long its services were frozen or stopped. Manifests and the API derive ``HeldSeconds`` from the name."""
    error: str = ""
    """Why it is not in the backup. It then has no snapshots."""
    history: History | None = None
    """None in backups of release 0.2.0, until the leader has adopted them."""
    data_at: Timestamp = 0.0
    """It has every write that was acknowledged before this time; 0.0: before the start of the backup."""
    is_given_up: bool = False
    """The user has given up its history, so only the retention policy keeps it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DumpBackup:
    """The output of one replica's dump command in a backup, or why it is missing."""

    service: str
    slot: str
    """As in the name of a task: a number, or the id of a global service's node."""
    series: str
    """Names its restic repository: that of ``volume``, or its own."""
    volume: str = ""
    """The volume with which it was saved, if any. Its sizes are then 0."""
    node_id: str = ""
    node_name: str = ""
    snapshot_id: str = ""
    size_bytes: int = 0
    added_bytes: int = 0
    error: str = ""
    stack: str = ""
    """The stack of its service; "" if there was none, or it is unknown. Then only administrators can read it."""
    grants: tuple[str, ...] = ()
    """What a credential of that stack needed for the task's spec, each as ``KIND=VALUE``."""
    needs_admin: bool = False
    """No grants covered that spec."""

    @property
    def shown_name(self) -> str:
        """What messages call it. No volume can have this name."""
        return f"dump of {self.service}.{self.slot}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageBackup:
    """An image in a backup, or why it is missing."""

    name: str
    """Its repository, such as "docker.io/library/web"."""
    digest: str
    """Of its manifest."""
    tags: tuple[str, ...] = ()
    """Full names, such as "docker.io/library/web:1"."""
    snapshot_id: str = ""
    """The restic snapshot of its archive, in the state's repository. Backups share it while the image is unchanged."""
    size_bytes: int = 0
    error: str = ""
    id: str = ""
    """For an image that a service names by its ID: that ID, as the service has it."""

    @property
    def shown_name(self) -> str:
        """What messages call it."""
        return self.id or next(iter(self.tags), f"{self.name}@{self.digest}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Excluded:
    """Data that a backup leaves out by design, such as a bind mount. It does not make the backup partial."""

    service: str
    source: str
    target: str
    reason: str


class BackupPhase(StrEnum):
    """The state of a backup; written by the leader."""

    PREPARING = "preparing"
    """The leader writes the state and the images. A wrong password or an outage therefore holds no service."""
    VOLUMES = "volumes"
    """The nodes work on the parts."""
    COMMITTING = "committing"
    """The leader confirms the snapshots of the volumes, and writes the manifest."""
    RETENTION = "retention"
    """The outcome is final. The leader removes expired backups."""
    ENDED = "ended"


class BackupOutcome(StrEnum):
    """The result of a backup."""

    RUNNING = "running"
    COMPLETE = "complete"
    PARTIAL = "partial"
    """It can be restored, but it lacks volumes, dumps or images."""
    FAILED = "failed"
    """It has no manifest, and cannot be restored."""


class BackupTimes(Protocol):
    """What the record and the manifest of a backup have in common."""

    @property
    def id(self) -> str:
        """Its id."""
        ...

    @property
    def started_at(self) -> Timestamp:
        """When it started."""
        ...

    @property
    def ended_at(self) -> Timestamp:
        """When its outcome became final."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Backup(Stored):
    """The record of a backup. The repository is authoritative: records of backups found there are added."""

    repository: str
    started_at: Timestamp
    is_scheduled: bool = False
    phase: BackupPhase = BackupPhase.PREPARING
    phase_at: Timestamp = 0.0
    """When the phase began."""
    outcome: BackupOutcome = BackupOutcome.RUNNING
    ended_at: Timestamp = 0.0
    """When the outcome became final."""
    error: str = ""
    """Why it failed."""
    snapshot_id: str = ""
    """The restic snapshot of the manifest."""
    state_snapshot_id: str = ""
    state_bytes: int = 0
    volumes: tuple[VolumeBackup, ...] = ()
    """The plan from the phase VOLUMES on; the results are added with the outcome."""
    images: tuple[ImageBackup, ...] = ()
    retention_error: str = ""
    """Why expired backups could not be removed afterwards."""
    is_expired: bool = False
    """Its snapshots are being removed; then the record is deleted."""
    removed: tuple[str, ...] = ()
    """The ids of the restorable backups that expired after this one."""
    excluded: tuple[Excluded, ...] = ()
    dumps: tuple[DumpBackup, ...] = ()
    """The plan, and then the results, like ``volumes``."""

    @property
    def is_active(self) -> bool:
        """Whether the leader still works on it."""
        return self.phase is not BackupPhase.ENDED

    @property
    def is_restorable(self) -> bool:
        """Whether it has a manifest."""
        has_manifest = self.outcome in (BackupOutcome.COMPLETE, BackupOutcome.PARTIAL)
        return has_manifest and not self.is_expired
