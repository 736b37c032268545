"""Renders the fields that all stored objects have."""

from typing import Any

from common.model.meta import Stored
from manager.cluster.clock.display import shown_date


def head(item: Stored) -> dict[str, Any]:
    """``ID``, ``Version``, ``CreatedAt``, ``UpdatedAt``."""
    return {
        "ID": item.id,
        "Version": {"Index": item.version},
        "CreatedAt": shown_date(item.created_at),
        "UpdatedAt": shown_date(item.updated_at),
    }
