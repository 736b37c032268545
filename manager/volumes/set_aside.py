"""The names under which a recovery or a move keeps the data that it replaces, and a node what it may not delete."""

import re
from datetime import UTC, datetime
from typing import Final

from common.model.volume import StaleReason, VolumeCopy

_STEM_CHARS_MAX: Final = 220
"""Of the original name, so that the suffix fits."""
_SUFFIX: Final = re.compile(
    r"(?:-damaged(?=-standby))?-(replaced|standby|leftover)-([12][0-9]{7})-([0-9]{6})(-[0-9]+)?$"
)


def set_aside_name(name: str, now: float) -> str:
    """The name for the present data of a volume."""
    return f"{name[:_STEM_CHARS_MAX]}-replaced-{datetime.fromtimestamp(now, UTC):%Y%m%d-%H%M%S}"


def name_after_move(copy: VolumeCopy) -> str:
    """The name under which a move to its node keeps a copy that a recovery has replaced; "" for any other copy."""
    stale = copy.stale
    if stale is None or not stale.since or (copy.facts and copy.facts.options_digest):
        return ""
    is_replaced = stale.reason in (StaleReason.RECOVERED, StaleReason.REPLACED)
    return set_aside_name(copy.name, stale.since) if is_replaced else ""


def set_aside_at(name: str) -> float:
    """The time in such a name; 0.0 for any other. It outlasts the records that a rollback of the swarm loses."""
    found = _SUFFIX.search(name)
    try:
        return datetime.fromisoformat(f"{found[2]}T{found[3]}Z").timestamp() if found else 0.0
    except ValueError:  # the digits are no date
        return 0.0


def original_name(name: str) -> str:
    """The name without that suffix."""
    return _SUFFIX.sub("", name)


def set_aside_reason(name: str) -> StaleReason:
    """What such a name says about the origin of the data."""
    found = _SUFFIX.search(name)
    return StaleReason(found[1]) if found and found[1] != "replaced" else StaleReason.RECOVERED
