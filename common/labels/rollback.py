"""The column ``rollback`` of the label table. ``manager.orchestrator.label_rollback`` applies it. Pure."""

from enum import Enum
from typing import NamedTuple


class Rollback(Enum):
    """What a rollback does with a label of a service. The value describes it on the reference page.

    A label is kept only if the restored spec has what it needs.
    """

    RESTORED = "restored"
    """It gets the value of the restored spec, or is removed."""
    LIKE_REPLICAS = "like replicas"
    """A change that creates no revision also applies to the earlier revisions. These labels change together."""
    KEPT_IF_MISSING = "kept if missing"
    """It stays if the service returns to a revision in which it is absent or off."""
    KEPT_IF_TRUE = "kept if true"
    """No rollback turns it off."""


class WarnsOfRemoval(NamedTuple):
    """As ``RESTORED``, but the user is warned if a rollback or an update has removed the label."""

    noun: str
    """What the service no longer has."""


RollbackRule = Rollback | WarnsOfRemoval
