"""A clone: a stack with another stack's release and a copy of its data. It needs the feature ``protection``."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from common.model.fields import Timestamp
from common.model.meta import Stored
from common.model.service import Outcome

CLONE_LABEL: Final = "swarmd.clone"
"""On a volume: the id of the clone that it was copied for. Only a restore sets it."""


class ClonePhase(StrEnum):
    """Written by the leader; the API starts COPYING and REMOVING."""

    COPYING = "copying"
    """Its restore installs the volumes. It has no running task."""
    READY = "ready"
    """Its release is started, and clients may deploy to it."""
    FAILED = "failed"
    REMOVING = "removing"
    REMOVED = "removed"
    """Only the record of a rehearsal is left, for the history."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Migration:
    """A migration or a check that has run in a rehearsal."""

    service: str
    seconds: float
    is_check: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Rehearsal:
    """What makes a clone temporary."""

    message: str = ""
    keeps_failed: bool = False
    release_id: str = ""
    """The release that is tried on the clone."""
    outcome: Outcome = Outcome.PENDING
    reason: str = ""
    migrations: tuple[Migration, ...] = ()
    ended_at: Timestamp = 0.0
    deployed_as: int = 0
    """The number of the source's release that followed it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Clone(Stored):
    """The client chooses the id, so that it can repeat its request."""

    name: str
    """Of its stack."""
    source: str
    source_release: int = 0
    backup_id: str = ""
    allows_outbound: bool = False
    phase: ClonePhase = ClonePhase.COPYING
    restore_id: str = ""
    """Of its volumes; "" if it has none."""
    data_at: Timestamp = 0.0
    error: str = ""
    author: str = ""
    commit: str = ""
    rehearsal: Rehearsal | None = None

    @property
    def stack_names(self) -> tuple[str, ...]:
        """The name that it occupies, if any."""
        return () if self.phase is ClonePhase.REMOVED else (self.name,)
