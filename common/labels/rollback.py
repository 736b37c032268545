"""The column ``rollback`` of the label table. ``manager.orchestrator.label_rollback`` applies it. Pure."""

from enum import Enum


class Rollback(Enum):
    """What a rollback does with a label of a service. The value describes it on the reference page.

    A label is kept only if the restored spec has what it needs.
    """

    RESTORED = "restored"
    """It gets the value of the restored spec, or is removed."""
    LIKE_REPLICAS = "like replicas"
    """A change that creates no revision also applies to the earlier revisions. These labels change together."""
    KEPT_IF_TRUE = "kept if true"
    """No rollback turns it off."""
    SETTING = "setting"
    """It says how the service is operated. A rollback keeps it, and so does a deploy of files that never had it."""
