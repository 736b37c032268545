"""Copies the disk rate of a cgroup to its descendants, which in cgroup v1 do not inherit it.

Argument: the cgroup's directory in the blkio hierarchy.
"""

import contextlib
import os
import sys
import time
from pathlib import Path
from typing import Final

FILES: Final = ("blkio.throttle.read_bps_device", "blkio.throttle.write_bps_device")
_PAUSE_SECONDS: Final = 0.2


def write_rule(group: Path, rule: str) -> None:
    """Sets "MAJOR:MINOR RATE" in a cgroup and below it."""
    for directory, _, _ in os.walk(group):
        for name in FILES:
            with contextlib.suppress(OSError):  # the container has been removed
                path = Path(directory, name)
                if rule not in path.read_text().splitlines():  # a write resets the budget
                    path.write_text(rule)


def main() -> None:
    """Closes its output once it is ready, and runs until it is killed or the cgroup is gone."""
    group = Path(sys.argv[1])
    os.closerange(1, 3)
    while rule := (group / FILES[0]).read_text().strip():
        write_rule(group, rule)
        time.sleep(_PAUSE_SECONDS)


if __name__ == "__main__":
    main()
