"""Keeps containers frozen until its standard input closes or its time is up, so that a freeze never outlives swarmd.

Arguments: the cgroup parent, the directory of cgroup links, the seconds, the ids to freeze, and the ids that are
paused already (both separated by commas). It prints "freezing", and "frozen" once nothing runs. After thawing it
prints "intact" if standard input closed in time and all were still frozen.
"""

import os
import select
import sys
import time
from _signal import SIGTERM, signal  # type: ignore[import-not-found]
from contextlib import ExitStack, suppress

sys.path.append(os.path.realpath(__file__).rsplit("/", 3)[0])

from worker.kernel.cgroup.detect import open_cgroups

TYPE_CHECKING = False  # typing, pathlib and signal would double the time to start
if TYPE_CHECKING:
    from worker.kernel.cgroup.interface import Cgroups

_POLL_SECONDS = 0.002


def freeze_until_released(
    cgroups: "Cgroups", seconds: float, ids: list[str], paused: list[str]
) -> bool:
    """Freezes, waits and thaws; returns whether the freeze was intact."""
    deadline = _now() + seconds
    _say("freezing")
    with ExitStack() as thaws:
        for one in ids:
            thaws.callback(_thaw, cgroups, one)
        while not all([cgroups.freeze(one) for one in ids]):  # noqa: C419 - asks all of them at once
            if _is_released(_POLL_SECONDS) or _now() > deadline:
                return False
            if not all(map(cgroups.processes, ids)):
                return False
        _say("frozen")
        is_in_time = _is_released(max(0.0, deadline - _now()))
        return is_in_time and all(map(cgroups.is_frozen, ids + paused))


def _now() -> float:
    return time.monotonic()  # noqa: TID251 - this process has no event loop


def _thaw(cgroups: "Cgroups", container_id: str) -> None:
    with suppress(FileNotFoundError):  # it has exited
        cgroups.thaw(container_id)


def _is_released(seconds: float) -> bool:
    return bool(select.select([0], [], [], seconds)[0])


def _say(word: str) -> None:
    with suppress(BrokenPipeError):
        os.write(1, f"{word}\n".encode())


if __name__ == "__main__":
    signal(SIGTERM, lambda *_: sys.exit(1))
    parent, links, limit, *lists = sys.argv[1:]
    running, already_paused = ([one for one in text.split(",") if one] for text in lists)
    if freeze_until_released(
        open_cgroups(parent, links=links), float(limit), running, already_paused
    ):
        _say("intact")
    os._exit(0)
