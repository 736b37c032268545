"""Restores from a backup: of some volumes, or of all volumes of a swarm that was restored onto new hosts."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from common.model.backup import ImageBackup
from common.model.fields import Seconds, Timestamp
from common.model.history import History
from common.model.meta import Stored
from common.model.node import Role
from common.model.volume import VolumeUser


@dataclass(frozen=True, slots=True, kw_only=True)
class LostNode:
    """A node of the swarm at the time of the backup."""

    id: str
    name: str
    role: Role = Role.WORKER
    labels: Mapping[str, str] = field(default_factory=dict)
    successor_name: str = ""
    """The name of the node that replaces it: its own, unless the user has chosen another."""
    successor_id: str = ""
    """That node, once it has joined and has been given the labels."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Restore(Stored):
    """A restore operation. Each of its volumes is a ``VolumeRestore``."""

    backup_id: str
    repository: str
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The credentials of the storage; cleared when it ends."""
    is_swarm: bool = False
    """It never fails: each volume is retried until it is in place, or until the user skips it."""
    lost_nodes: tuple[LostNode, ...] = ()
    node_wait_seconds: Seconds = 0.0
    """For this long after the last join, volumes wait for a node of their own. 0.0: any suitable node will do."""
    stopped_at: Timestamp = 0.0
    """When the users of the volumes that it replaces were told to stop; 0.0: they were not."""
    ended_at: Timestamp = 0.0
    error: str = ""
    """Why it failed."""
    missing_images: tuple[ImageBackup, ...] = ()
    """Those that a swarm restore could not load."""
    recovery_id: str = ""
    """The recovery that it is part of."""

    @property
    def is_active(self) -> bool:
        """Whether it has neither completed nor failed."""
        return not self.ended_at


class RestorePhase(StrEnum):
    """The state of one volume; written by the leader."""

    WAITING = "waiting"
    """For a node, its turn, a retry or the user's decision. No agent works on it."""
    FETCHING = "fetching"
    """The agent restores the snapshot into a staging directory. The volume is unchanged."""
    INSTALLING = "installing"
    """No task runs with the volume, and the agent makes the staging directory the volume."""
    DONE = "done"
    SKIPPED = "skipped"
    """The user has chosen to start without the data."""
    FAILED = "failed"


class RestoreStage(StrEnum):
    """How far an agent is with a volume."""

    FETCHING = "fetching"
    STAGED = "staged"
    INSTALLED = "installed"


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreProgress:
    """What an agent reports about a volume."""

    stage: RestoreStage = RestoreStage.FETCHING
    bytes_done: int = 0
    error: str = ""
    """Why this attempt cannot continue."""
    data_at: Timestamp = 0.0
    """From the stage STAGED on, the instant that a local copy has."""
    bytes_total: int = 0
    """Of a local copy, once the agent has measured it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalSource:
    """Volumes of the restoring node that are copied from one instant. Each of them has the same ``LocalSource``.

    The agent starts once all are assigned. If one fails, all do; a retry needs a new attempt for each.
    """

    volumes: Mapping[str, Timestamp]
    """The creation time of each on its own node. A volume with another one has other data."""
    standby_id: str = ""
    """They are read from this standby, which the restoring node keeps."""
    point_id: str = ""
    """As they were at this restore point of the standby. Needs ``rewinds``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CloneTarget:
    """The clone that a volume is restored for."""

    id: str
    """The value of the volume's ``CLONE_LABEL``."""
    stack: str
    replaced_ids: tuple[str, ...] = ()
    """Earlier clones of that name. The agent replaces only a volume that carries one of these ids, or ``id``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreSource:
    """The snapshot of a volume in a backup; or, with ``local``, a volume of the node, and no backup or snapshot."""

    backup_id: str
    volume: str
    """Its name in the backup."""
    series: str
    snapshot_id: str
    key: str = field(default="", repr=False)
    """The password of the series' repository; cleared when the restore has ended."""
    size_bytes: int = 0
    labels: Mapping[str, str] = field(default_factory=dict)
    history_id: str = ""
    data_at: Timestamp = 0.0
    local: LocalSource | None = None
    """Only with ``clone``. The agent then takes the labels from the volume that it copies."""
    clone: CloneTarget | None = None
    """This and ``local`` need the feature ``protection``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeRestore(Stored):
    """One volume of a restore."""

    restore_id: str
    name: str
    """The volume to create or replace."""
    source: RestoreSource | None = None
    """None: the backup lacks it, and ``error`` says why."""
    replaces: bool = False
    """Whether existing data under that name may be replaced."""
    node_id: str = ""
    """The target; "" until the leader has chosen one."""
    lost_node_id: str = ""
    """In a swarm restore, the node that had it."""
    group: str = ""
    """Volumes with the same group are used together, and go to one node."""
    users: tuple[VolumeUser, ...] = ()
    """The slots that claim the restored copy."""
    services: tuple[str, ...] = ()
    """The names of the services that use it."""
    name_template: str = ""
    """For a volume that is named after its node: its name with the node's placeholders. ``name`` follows the target."""
    residents: tuple[VolumeUser, ...] = ()
    """The slots that ran with such a volume. They have no claim, so their first tasks are sent to its node."""
    completed_jobs: Mapping[str, int] = field(default_factory=dict)
    """By service id, the run of each global job that had completed with it. The new node does not repeat that run."""
    phase: RestorePhase = RestorePhase.WAITING
    may_be_installed: bool = False
    """An attempt has reached the phase INSTALLING, so the volume may have changed."""
    failures: int = 0
    """Consecutive failed attempts."""
    attempt: int = 0
    """Counts the assignments to an agent, so that reports about an earlier one are ignored."""
    retry_at: Timestamp = 0.0
    error: str = ""
    """Why the last attempt failed, or why there is no source."""
    waits_for: str = ""
    """Why it is in the phase WAITING, and what the user can do about it."""
    is_blocked: bool = False
    """It is unlikely to proceed until the user acts."""
    progress: RestoreProgress = field(default_factory=RestoreProgress)
    """Written by the dispatcher."""
    keeps_as: str = ""
    """The name under which the node keeps the data that it replaces; "": that data is deleted."""
    kept_history: History | None = None
    kept_data_at: Timestamp = 0.0
    """The history and the time of that data."""
    is_kept_given_up: bool = False
    standby_seconds: Seconds = 0.0
    has_had_standby: bool = False
    standby_labels: Mapping[str, Seconds] = field(default_factory=dict)
    failover_service_id: str = ""
    standby_stack: str = ""
    """In a swarm restore, this and the four fields before it are those of the lost ``VolumeCopy``."""

    @property
    def is_finished(self) -> bool:
        """Whether nothing more happens to it."""
        return self.phase in (RestorePhase.DONE, RestorePhase.SKIPPED, RestorePhase.FAILED)

    @property
    def is_assigned(self) -> bool:
        """Whether an agent works on it, and so needs its key."""
        return self.phase in (RestorePhase.FETCHING, RestorePhase.INSTALLING)

    @property
    def attempt_id(self) -> str:
        """The id of the present attempt in assignments and reports."""
        return f"{self.id}.{self.attempt}"


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignedRestore:
    """A volume that an agent is to restore. It has credentials, and is never written to the node's disk."""

    id: str
    """``VolumeRestore.attempt_id``."""
    volume_restore_id: str
    """Recorded in the installed volume, so that a restarted agent does not install it twice."""
    name: str
    source: RestoreSource
    repository: str
    """The location below which the series has its repository."""
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    replaces: bool = False
    may_install: bool = False
    keeps_as: str = ""
    """``VolumeRestore.keeps_as``. An empty volume is not kept."""
