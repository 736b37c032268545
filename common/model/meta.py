"""The common fields of stored objects."""

from dataclasses import dataclass

from common.model.fields import Index, Timestamp


@dataclass(frozen=True, slots=True, kw_only=True)
class Stored:
    """The base class of stored objects; the store sets these fields when it applies an entry."""

    id: str
    version: Index = 0
    """Raft index of the last write; 0 for an object not stored yet."""
    created_at: Timestamp = 0.0
    updated_at: Timestamp = 0.0


def is_client_id(text: str) -> bool:
    """Whether a client may choose it as the id of a release or a clone."""
    return len(text) in range(16, 65) and text.isascii() and text.isalnum()
