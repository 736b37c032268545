"""A clone: a stack with another stack's release and a copy of its data. It needs the feature ``protection``."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from common.model.config import Config
from common.model.fields import Timestamp
from common.model.meta import Stored
from common.model.network import Network
from common.model.secret import Secret
from common.model.service import Outcome
from common.model.stack import Member

CLONE_LABEL: Final = "swarmd.clone"
"""On a volume: the id of the clone that it was copied for. Only a restore sets it."""


class ClonePhase(StrEnum):
    """Written by the leader; the API starts COPYING and REMOVING."""

    COPYING = "copying"
    """Its restore installs the volumes, and then the leader writes its objects and services."""
    READY = "ready"
    """Its release is started, and clients may deploy to it."""
    FAILED = "failed"
    """The copy has failed. It is removed, unless it has taken the place of an earlier clone."""
    REMOVING = "removing"
    REMOVED = "removed"
    """Only the record is left: of a rehearsal for the history, of a failed copy for its client."""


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
    number: int = 0
    """Counts the rehearsals of its source."""
    images: Mapping[str, str] = field(default_factory=dict)
    """After a success, the digest that each service of the clone ran, by name; "" if it is unknown."""
    deployed_id: str = ""
    """The id of the release ``deployed_as``."""
    task_starts: Mapping[str, Timestamp] = field(default_factory=dict)
    """While it is pending: when each migration and check was seen starting, by the id of its service."""
    deploys: bool = False
    """Its client is to deploy the release afterwards, so it fails as soon as its source changes."""
    needs_confirmation: bool = False
    """Its client has yet to check the routes, so it cannot succeed. It needs the feature ``rewinds``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Capture:
    """A release of the source, in the form that the clone gets."""

    members: tuple[Member, ...]
    object_ids: Mapping[str, str] = field(default_factory=dict)
    """The ids of the copies of its networks, secrets and configs, by the id of the original."""
    completed: tuple[str, ...] = ()
    """The names of the members that do not run again."""
    has_data: bool = False
    """The volumes have been read, so the source may change."""
    is_earlier: bool = False
    """It is that of a backup or a restore point. This and the following fields need the feature ``rewinds``."""
    networks: tuple[Network, ...] = ()
    secrets: tuple[Secret, ...] = field(default=(), repr=False)
    configs: tuple[Config, ...] = field(default=(), repr=False)

    @property
    def removed_originals(self) -> tuple[Network | Secret | Config, ...]:
        """The originals that only a backup still had."""
        return *self.networks, *self.secrets, *self.configs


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
    source_digest: str = ""
    """Changes with each release, revision and migration of the source."""
    capture: Capture | None = None
    """Until its release starts."""
    release_id: str = ""
    """The release that starts the source's services."""
    completed: tuple[str, ...] = ()
    """The services that this release does not run: ``Capture.completed``."""
    copied_from: str = ""
    warnings: tuple[str, ...] = ()
    replaces_id: str = ""
    """The clone that keeps the name until the new data is ready to be installed."""
    replaced_ids: tuple[str, ...] = ()
    """Earlier clones of its name, whose volumes it has taken over."""
    name_lost_at: Timestamp = 0.0
    """When a snapshot rollback returned its name to an older stack. It needs the feature ``guards``."""
    first_id: str = ""
    """Of the first of the clones that have replaced each other under its name. It needs the feature ``guards``."""

    @property
    def log_owner(self) -> str:
        """The id to which the logs of its tasks belong. A ``--replace`` keeps it."""
        return self.first_id or self.id

    @property
    def has_lost_name(self) -> bool:
        """Format 13 has no ``name_lost_at``, and stores a clone that replaces itself."""
        return bool(self.name_lost_at) or self.replaces_id == self.id

    @property
    def owns_name(self) -> bool:
        """Whether the stack of its name is its own, and not its predecessor's or an older one."""
        return not (self.replaces_id or self.has_lost_name)

    @property
    def stack_names(self) -> tuple[str, ...]:
        """The name that it occupies, if any."""
        return (self.name,) if self.owns_name and self.phase is not ClonePhase.REMOVED else ()
