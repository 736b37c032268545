"""The history of a volume: one unbroken sequence of writes. Two volumes of one name can belong to different ones."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from common.model.fields import Timestamp

REPLACED_MAX: Final = 16
"""Entries in ``HistoryNote.replaced``; the latest are kept."""


class Origin(StrEnum):
    """How a history began. A move begins none."""

    ADOPTED = "adopted"
    """Its data is from a release that recorded no histories."""
    EMPTY = "empty"
    IMPORT = "import"
    RESTORE = "restore"
    COPY = "copy"
    """Services were switched to an older copy, or took a copy of a volume that others keep using."""


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """Stored with each of its copies and backups, so it is known for as long as any of them exists."""

    id: str
    origin: Origin = Origin.ADOPTED
    began_at: Timestamp = 0.0
    """The store replaces 0.0 with the time of the entry."""
    node_name: str = ""
    """Where it began."""
    parent_id: str = ""
    """The history from which it branched, or which it replaced; "" if there was none."""
    branched_at: Timestamp = 0.0
    """The time of the parent's data with which it began; 0.0: it has none of that data."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryNote:
    """What a node remembers about a copy, for managers whose state is rolled back."""

    created_at: Timestamp
    """Of the volume that it describes. It does not apply to a later volume of that name."""
    history: History
    replaced: Mapping[str, Timestamp] = field(default_factory=dict)
    """When other copies of the volume became stale, by an opaque key."""


def merge_history_note(
    remembered: HistoryNote | None,
    assigned: HistoryNote | None,
    created_at: Timestamp,
    *,
    is_stale: bool,
) -> HistoryNote | None:
    """What a node remembers about its volume of that creation time after an assignment.

    ``is_stale``: a record that is not outdated calls the copy stale, so it no longer replaces any other.
    """
    known = [one for one in (assigned, remembered) if one and one.created_at == created_at]
    if not known:
        return None
    entries = sorted((at, key) for one in known for key, at in one.replaced.items())
    times = {key: at for at, key in entries}
    latest = sorted(times, key=lambda key: (times[key], key))[-REPLACED_MAX:]
    return HistoryNote(
        created_at=created_at,
        history=max((one.history for one in known), key=lambda history: history.began_at),
        replaced={} if is_stale else {key: times[key] for key in latest},
    )
