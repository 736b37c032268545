"""Follows a restore, and shows the progress of its volumes."""

from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import closing
from typing import Any, Final

from cli.swarmctl.client import Client
from cli.swarmctl.failover import Failover
from cli.swarmctl.output import formatting
from cli.swarmctl.output.live import LiveLines, with_bar
from common.system.stopwatch import Stopwatch

POLL_SECONDS: Final = 0.3
BLOCKED_SECONDS: Final = 3.0
"""How long all remaining volumes must have been blocked before the command gives up."""
PERCENT_STEP: Final = 10
"""Without a terminal, progress is logged in steps of this size."""
Restore = dict[str, Any]
_PHASES: Final = {
    "staged": "downloaded; waiting for other volumes, running jobs or a backup",
    "stopping": "stopping its tasks",
    "installing": "installing",
    "done": "restored",
    "skipped": "skipped",
    "failed": "not restored",
}


def selected(restore: Restore, names: Collection[str]) -> list[dict[str, Any]]:
    """All volumes, or those with ``names``. A swarm restore renames a volume that is named after its node."""
    volumes = restore["Volumes"]
    return [one for one in volumes if not names or {one["Name"], one["SavedName"]} & {*names}]


def unfinished(restore: Restore, names: Collection[str] = ()) -> list[dict[str, Any]]:
    """The volumes whose data is not in place, and that the user has not given up; all, or those with ``names``."""
    return [one for one in selected(restore, names) if one["Phase"] not in ("done", "skipped")]


def follow(
    client: Client, restore: Restore, names: Collection[str] = (), *, quiet: bool
) -> Restore:
    """Returns the restore once it has ended, or nothing more happens to these volumes without the user."""
    stopwatch, screen = Stopwatch(), LiveLines()
    failover, path = (
        Failover(stopwatch, has_reached_manager=True),
        f"/swarmd/restores/{restore['ID']}",
    )
    moving_at = stopwatch.read()
    with closing(screen):
        while True:
            if not quiet:
                _show(screen, restore)
            left = unfinished(restore, names)
            if not left or not all(one["Blocked"] for one in left):
                moving_at = stopwatch.read()
            is_blocked = stopwatch.read() >= moving_at + BLOCKED_SECONDS
            if restore["State"] != "running" or is_blocked or (names and not left):
                return restore
            stopwatch.sleep(POLL_SECONDS)
            restore = failover.call(lambda: client.get(path))


def labelled(restore: Restore) -> Iterator[tuple[str, dict[str, Any]]]:
    """Each volume after its name, with its former node if the name is not unique."""
    counts = Counter(one["Name"] for one in restore["Volumes"])
    for one in restore["Volumes"]:
        is_unique = counts[one["Name"]] == 1 or not one["LostNode"]
        yield one["Name"] if is_unique else f"{one['Name']}@{one['LostNode']}", one


def _show(screen: LiveLines, restore: Restore) -> None:
    lines, states = [], {}
    for name, volume in labelled(restore):
        head = f"{name} on {volume['Node']}" if volume["Node"] else name
        done, total = volume["BytesDone"], volume["BytesTotal"]
        if volume["Phase"] == "fetching":
            percent = 100 * done // max(total, 1) // PERCENT_STEP * PERCENT_STEP
            states[volume["ID"]] = f"{head}: downloading {formatting.size(total)}, {percent}%"
            sizes = f"{formatting.size(done)} of {formatting.size(total)}"
            lines.append(with_bar(f"{head}: downloading, {sizes}", done, total))
        else:
            text = _PHASES.get(volume["Phase"]) or volume["WaitsFor"]
            lines.append(f"{head}: {text or 'waiting'}")
            states |= {volume["ID"]: lines[-1]} if text else {}
    screen.show(lines, states)
