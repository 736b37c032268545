"""The table of downtime and loss. Times are marked where they miss the promise, and never fail a run."""

from collections.abc import Sequence
from typing import NamedTuple

DOWNTIME_SECONDS, LOSS_SECONDS = 40, 15
LEADER_SECONDS = 15
"""What the promise allows in addition if the lost host was the leader."""
_COLUMNS = ("STEP", "APPLICATION", "DOWNTIME", "PROMISE", "LOST WRITES", "THEY SPAN", "PROMISE", "")


class Row(NamedTuple):
    step: str
    application: str
    downtime: float
    lost: int
    span: float
    allowance: int | None = None
    """For a lost host: the seconds that the promise adds."""
    remark: str = ""

    def cells(self) -> tuple[str, ...]:
        def timed(seconds: float, promise: int) -> tuple[str, str]:
            if self.allowance is None:
                return f"{seconds:.1f} s", ""
            limit = promise + self.allowance
            return f"{seconds:.1f} s", f"{limit} s{' MISSED' if seconds > limit else ''}"

        downtime, span = timed(self.downtime, DOWNTIME_SECONDS), timed(self.span, LOSS_SECONDS)
        return (self.step, self.application, *downtime, str(self.lost), *span, self.remark)


def table(rows: Sequence[Row]) -> str:
    lines = [_COLUMNS, *(row.cells() for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return "\n".join("   ".join(map(str.ljust, line, widths)).rstrip() for line in lines)
