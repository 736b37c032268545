"""What the source's helper and the daemon have in common."""

from typing import Final, NamedTuple

ROUNDS_MAX: Final = 16
"""Of one volume in one sync. Targets of every release refuse more."""


class Committed(NamedTuple):
    """The result of a sync, in types that JSON has."""

    cursor: int
    """With change tracking: the indexes have all writes up to this one."""
    is_settled: bool
    """Each write that it has not read changes a stamp."""
