"""The webhook that is called when a problem appears or clears, and what it has announced."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from common.model.fields import Timestamp
from common.model.meta import Stored

WEBHOOK_ID: Final = "default"
"""A swarm has at most one webhook."""
DEFAULT_DELAY_SECONDS: Final = 60.0


class Format(StrEnum):
    """What the receiver accepts."""

    JSON = "json"
    SLACK = "slack"
    DISCORD = "discord"
    TEAMS = "teams"
    GOOGLE_CHAT = "google-chat"
    MATTERMOST = "mattermost"
    NTFY = "ntfy"


@dataclass(frozen=True, slots=True, kw_only=True)
class Alert:
    """A problem of ``swarmctl status``. ``type``, ``id`` and ``kind`` identify it."""

    type: str
    id: str
    kind: str
    name: str = ""
    state: str = ""
    reasons: tuple[str, ...] = ()
    severity: str = ""
    command: str = ""
    incident: str = ""
    """The id of the lost node whose incident people are shown instead. Needs the feature ``protection``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseSummary:
    """A release of a stack, or a revision of a service that no such release created."""

    type: str
    name: str
    number: int
    outcome: str
    """An ``Outcome``; "rolled-back" for a rollback that has succeeded."""
    started_at: Timestamp = 0.0
    author: str = ""
    message: str = ""
    commit: str = ""
    reason: str = ""
    images: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseCursor:
    """Up to where releases have been announced: those that had ended at a Raft index."""

    index: int
    last_ended: Mapping[str, str] = field(default_factory=dict)
    """By stack, the id of its last release that had ended."""
    pending_revisions: Mapping[str, int] = field(default_factory=dict)
    """By service id, the revision that had begun but not ended."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Notification:
    """One call. Every attempt has the same id and, unless the receiver refuses it, the same content."""

    id: str
    created_at: Timestamp = 0.0
    appeared: tuple[Alert, ...] = ()
    cleared: tuple[Alert, ...] = ()
    releases: tuple[ReleaseSummary, ...] = ()

    @property
    def size(self) -> int:
        """The number of changes."""
        return len(self.appeared) + len(self.cleared) + len(self.releases)


@dataclass(frozen=True, slots=True, kw_only=True)
class Webhook(Stored):
    """The API writes the URLs, ``format``, ``delay_seconds`` and the first cursor; the leader writes the rest."""

    url: str = field(repr=False)
    """A secret: it is in no response, event or log."""
    delay_seconds: float = DEFAULT_DELAY_SECONDS
    """How long a problem must last, or be gone, before it is announced."""
    announced: tuple[Alert, ...] = ()
    """The open problems that the receiver knows once ``pending`` is delivered. Only an incident keeps its state."""
    pending: Notification | None = None
    """Stored before it is sent, so that the next leader neither loses it nor creates another."""
    delivered_at: Timestamp = 0.0
    error: str = ""
    """Why the last attempt failed."""
    release_cursor: ReleaseCursor | None = None
    """None if releases are not announced. This and the following fields need the feature ``outcomes``."""
    format: Format = Format.JSON
    heartbeat_url: str = field(default="", repr=False)
    """The leader calls it every minute. A secret too."""
    heartbeat_error: str = ""
