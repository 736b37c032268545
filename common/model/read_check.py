"""A read check: before a copy is deleted, a node with newer data confirms that it can read that data."""

from collections.abc import Mapping
from dataclasses import dataclass

from common.model.fields import Timestamp
from common.model.meta import Stored


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadResult:
    """What a node reports after a read check."""

    error: str = ""
    """Why it could not read one of the volumes."""
    empty: tuple[str, ...] = ()
    """The volumes without any file. They replace no copy that has files."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadCheck(Stored):
    """Its id is random and is drawn after the decision to delete, so no earlier report can answer it."""

    subject_id: str
    """The id of the standby, the copy or the failed move whose data is to be deleted."""
    subject_node_id: str
    node_id: str
    """The holder of the newer data."""
    volumes: Mapping[str, Timestamp]
    """The volumes to read, each with its creation time."""
    result: ReadResult | None = None
    """Written by the dispatcher, once."""
