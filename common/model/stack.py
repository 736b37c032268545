"""A stack and its releases."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from common.errors import InvalidInputError
from common.model.fields import Timestamp
from common.model.meta import Stored
from common.model.protection import Protection
from common.model.service import Outcome, PinnedImage, ServiceSpec
from common.model.volume import VolumeGuard

STACK_LABEL: Final = "com.docker.stack.namespace"
"""On a service, network, secret or config: the name of its stack."""
_NAME: Final = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,62}")


def check_stack_name(name: str) -> None:
    """Refuses an invalid name with ``InvalidInputError``."""
    if not _NAME.fullmatch(name):
        raise InvalidInputError(f"invalid stack name: {name[:100]!r}")


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedSettings:
    """The settings of the routes, volumes and name that a service has given up."""

    name: str
    labels: Mapping[str, str]
    """Its settings and its routes."""
    file_settings: tuple[str, ...] = ()
    data: tuple[str, ...] = ()
    """Its ``written_data``."""
    is_updated: bool = False
    """Its spec has changed since its creation."""
    release_id: str = ""
    """The release that has removed it or taken its routes, if any."""
    is_of_routes: bool = False
    """The service has stayed, and has only lost routes."""
    subjects: tuple[str, ...] = ()
    """What the settings belong to: ``HOST/PATH``, members of ``data``, and "service NAME". No other record of the
    stack has the same subject. Empty before the feature ``releases``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stack(Stored):
    """A stack; its id is its name. Its releases are separate objects, so that a write carries only one of them."""

    release_ids: tuple[str, ...] = ()
    """Oldest first. Only the last one can be pending."""
    removed: tuple[SavedSettings, ...] = ()
    """Oldest first. Empty until the stack has had a setting."""
    protection: Protection | None = None
    """Needs the feature ``protection``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """One service in a release."""

    name: str
    service_id: str
    revision: int
    submitted_at: Timestamp = 0.0
    spec: ServiceSpec | None = None
    """Saved in a good release, which may outlive the revision and the service; None if it is too large."""
    image: PinnedImage = field(default_factory=PinnedImage)
    volume_guard: VolumeGuard | None = None
    image_name: str = ""
    """The image of its spec, without a digest if it has a tag."""
    file_settings: tuple[str, ...] | None = None
    """As ``Service.file_settings``; saved with the spec, but not by release 0.3.0."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Release(Stored):
    """One deploy or rollback of a stack. The client chooses the id, and sends it with each write."""

    stack: str
    number: int
    message: str = ""
    outcome: Outcome = Outcome.PENDING
    """UNTESTED: the state that was found at the start of a release, with a service that is not known to be good."""
    reason: str = ""
    """Why it failed or was superseded."""
    members: tuple[Member, ...] = ()
    """The services that it has written; in a good release or a rollback's target, all services of the stack."""
    is_submitted: bool = False
    """All of its services have been written."""
    is_atomic: bool = False
    """If it fails, the leader starts a rollback to ``previous``."""
    previous: int = 0
    """The number of the good release that it replaces, or that a rollback returns to; 0: no services."""
    is_rollback: bool = False
    undoes: int = 0
    """For an automatic rollback, the number of the release that failed."""
    failed_service: str = ""
    """The name of the member that made it fail."""
    is_unchanged: bool = False
    """It is good, and has the same services as the good release directly before it."""
    author: str = ""
    """As ``Revision.author``."""
    commit: str = ""
    has_recovered: bool = False
    """It failed, but its services had converged when the next release started. That makes it good."""
    warnings: tuple[str, ...] = ()
    """Of a rollback: the replica counts that it changes, and the schedules that it leaves suspended.
    Of a deploy: see ``may_have_kept_settings``."""
    protected_routes: tuple[str, ...] = ()
    """``HOST/PATH`` of the protected routes that it will write. Until then, no shorter route serves them."""

    @property
    def may_have_kept_settings(self) -> bool:
        """Whether the specs of a deploy may have more settings than its files.

        Any warning marks that, because a leader of release 0.3.0 would drop a new field. A needless mark only makes
        the next deploy keep a setting.
        """
        return bool(self.warnings)
