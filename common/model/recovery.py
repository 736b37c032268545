"""A recovery: gives the services of a lost node their data back, from standbys, backups or copies on other nodes."""

from dataclasses import dataclass, replace
from enum import StrEnum

from common.model.fields import Timestamp
from common.model.meta import Stored
from common.model.volume import Failover, VolumeUser


class SourceKind(StrEnum):
    """Where the data of a volume comes from."""

    BACKUP = "backup"
    COPY = "copy"
    EMPTY = "empty"
    STANDBY = "standby"


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveredVolume:
    """One volume of a recovery."""

    name: str
    users: tuple[VolumeUser, ...]
    """The slots that claim the recovered copy."""
    source: SourceKind
    source_id: str = ""
    """Of the backup, or of the node with the copy or the standby."""
    history_id: str = ""
    data_at: Timestamp = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveredGroup:
    """Volumes that are used together. They come from one moment, go to one node, and are switched in one entry."""

    volumes: tuple[RecoveredVolume, ...]
    target_id: str
    """Empty if no node can take another copy: their replicas or readers will use those of other nodes."""
    restore_id: str = ""
    move_id: str = ""
    """The move that follows the switch to a copy on another node than the target."""
    switched_at: Timestamp = 0.0
    error: str = ""
    """Why it was not switched. Its claims are then unchanged."""
    standby_id: str = ""
    activation_id: str = ""
    failover: Failover | None = None
    """Set if the managers have started it by themselves."""
    is_source_off: bool = False
    """The user has confirmed that, because a standby that cannot be reached may renew its leases. Needs ``pairs``."""
    sealed_at: Timestamp = 0.0
    """Since when the target is to start no writer, for a failback. This and the next two need ``pairs``."""
    next_seal_at: Timestamp = 0.0
    returned_at: Timestamp = 0.0
    is_rewound: bool = False
    """The standby has a rewind that the lost copies may lack. Needs ``rewinds``."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the volumes."""
        return tuple(volume.name for volume in self.volumes)

    @property
    def is_open(self) -> bool:
        """Whether it has neither been switched nor failed. Until then no task runs with its volumes."""
        return not (self.switched_at or self.error)


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovery(Stored):
    """The recovery of one node. A node has at most one record."""

    node_id: str
    node_name: str
    groups: tuple[RecoveredGroup, ...]
    migrations: tuple[str, ...] = ()
    """The names of those that it has started."""
    ended_at: Timestamp = 0.0
    error: str = ""
    returned: tuple[RecoveredGroup, ...] = ()
    """Those that a failback has taken out of ``groups``. Needs ``pairs``."""

    @property
    def is_active(self) -> bool:
        """Whether it has neither completed nor failed."""
        return not self.ended_at

    def with_group(self, old: RecoveredGroup, new: RecoveredGroup) -> "Recovery":
        """The recovery after a change of one group."""
        return replace(self, groups=tuple(new if group is old else group for group in self.groups))
