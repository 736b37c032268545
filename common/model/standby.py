"""A standby: a copy on another node of volumes that are used together, which passes keep up to date.

The leader requests every pass, and the source reads the volumes only after that. So the time of the request is a lower
bound for the time of the data, and no node's clock is trusted.
"""

from dataclasses import dataclass, field

from common.model.fields import Seconds, Timestamp
from common.model.history import History
from common.model.meta import Stored


@dataclass(frozen=True, slots=True, kw_only=True)
class StandbyProgress:
    """What the source or the target reports about a standby."""

    ended_id: str = ""
    """The last pass or promotion in which this node has finished its part, with or without success."""
    error: str = ""
    """Why that failed on this node."""
    is_full: bool = False
    """It failed for lack of disk space on this node."""
    frozen_seconds: Seconds = 0.0
    """From the source: how long that pass has frozen the writers, even if it failed."""
    has_data: bool = False
    """From the target: it has a complete pass on its disk, which it can install or has installed."""
    size_bytes: int = 0
    """From the target: of all volumes in that pass."""
    image_error: str = ""
    """From the target: why it lacks one of the images. Passes continue without it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StandbyVolume:
    """One volume of a standby."""

    name: str
    history: History
    created_at: Timestamp
    """As in ``VolumeFacts``. A volume with another creation time has other data, and is not copied."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Standby(Stored):
    """One standby of a group of volumes. A group has a second one while the first is being replaced."""

    volumes: tuple[StandbyVolume, ...]
    source_id: str
    target_id: str
    source: StandbyProgress = field(default_factory=StandbyProgress)
    target: StandbyProgress = field(default_factory=StandbyProgress)
    """This and ``source`` are written by the dispatcher."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the volumes, sorted."""
        return tuple(volume.name for volume in self.volumes)
