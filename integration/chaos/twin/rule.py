"""Judges what the clients of both stacks saw during one event. Pure."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import pairwise

from common.text.numbers import seconds

FREEZE_SECONDS = 3.0
HANDOVER_SECONDS = 20.0
FAILOVER_SECONDS, LEADER_FAILOVER_SECONDS = 40.0, 55.0


@dataclass(frozen=True)
class Outcome:
    """For one stack: the longest time without an acknowledged row, and the rows that it lacks afterwards."""

    down_seconds: float
    lost_rows: int = 0
    lost_seconds: float = 0.0
    """The span of the longest unbroken series of lost rows."""

    def __str__(self) -> str:
        span = f" ({self.lost_seconds:.1f} s)" if self.lost_rows else ""
        return f"{self.down_seconds:.0f} s, {self.lost_rows}{span}"


@dataclass(frozen=True, kw_only=True)
class Allowance:
    """What an event may cost the protected stack."""

    extra_seconds: float = FREEZE_SECONDS
    """Downtime beyond its twin's."""
    down_seconds: float | None = None
    """Replaces that by a limit of its own."""
    lost_seconds: float = 0.0


def printed_losses(output: str) -> list[float]:
    """The seconds of writes that ``stack protect`` names for a dead host, one that is cut off, and a dead swarmd."""
    hosts = r"up to (\w+) of writes \((\w+) if the host is cut off\)"
    found = re.search(hosts + r".*If swarmd itself dies.*?up to (\w+)", output, re.DOTALL)
    assert found, f"stack protect did not print the losses:\n{output}"
    return list(map(seconds, found.groups()))


def outcome_of(acknowledged: Mapping[int, float], found: set[int], since: float) -> Outcome:
    """``acknowledged`` has the time of each row, in order. Rows from before the event count as lost too."""
    gaps = (end - start for start, end in pairwise(acknowledged.values()) if end > since)
    longest, first_lost_at = 0.0, None
    for row, at in acknowledged.items():
        if row in found:
            first_lost_at = None
        elif first_lost_at is None:
            first_lost_at = at
        else:
            longest = max(longest, at - first_lost_at)
    return Outcome(max(gaps), len(acknowledged.keys() - found), longest)


def violations(protected: Outcome, twin: Outcome, allowed: Allowance) -> Iterator[str]:
    if twin.lost_rows:
        yield f"the twin lost {twin.lost_rows} rows"
    if protected.lost_rows and not allowed.lost_seconds:
        yield f"lost {protected.lost_rows} rows, and may lose none"
    elif protected.lost_seconds > allowed.lost_seconds:
        yield f"lost {protected.lost_seconds:.1f} s of writes, but {allowed.lost_seconds:g} s were printed"
    limit = allowed.down_seconds or twin.down_seconds + allowed.extra_seconds
    if protected.down_seconds > limit:
        yield f"down for {protected.down_seconds:.1f} s, and may be for {limit:.1f} s"
