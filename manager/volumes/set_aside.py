"""The names under which a recovery keeps the data that it replaces, and a node a standby that is not assigned."""

import re
from datetime import UTC, datetime
from typing import Final

_STEM_CHARS_MAX: Final = 220
"""Of the original name, so that the suffix fits."""
_SUFFIX: Final = re.compile(r"-(replaced|standby)-([12][0-9]{7})-([0-9]{6})(-[0-9]+)?$")


def set_aside_name(name: str, now: float) -> str:
    """The name for the present data of a volume."""
    return f"{name[:_STEM_CHARS_MAX]}-replaced-{datetime.fromtimestamp(now, UTC):%Y%m%d-%H%M%S}"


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


def is_standby_name(name: str) -> bool:
    """Whether it is a name that a node gives to a standby."""
    found = _SUFFIX.search(name)
    return found is not None and found[1] == "standby"
