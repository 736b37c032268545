"""swarmctl stack rewind."""

from collections.abc import Iterator
from functools import partial
from typing import Any, Final

from cli.swarmctl.client import ApiError, Client, current_client, on_unknown_endpoint
from cli.swarmctl.compose.release import Release, stack_record
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.watch import follow_rollback
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags import list_flags
from cli.swarmctl.flags.declaration import argument, command, integer, option, switch
from cli.swarmctl.flags.moments import time_or_duration
from cli.swarmctl.flags.shared_flags import WAITING
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import show_list
from cli.swarmctl.prompt import confirm
from common.system.stopwatch import Stopwatch
from common.text.spans import exact_span
from common.text.wording import named

Json = dict[str, Any]
_UNSUPPORTED: Final = "this manager does not support stack rewind: upgrade swarmd"
_UNCHANGED: Final = "The data is unchanged, and the stack is no longer stopped."
_COLUMNS: Final = {"Time": "TIME", "Age": "AGE", "Release": "RELEASE", "Note": "NOTE"}
_UNCHANGED_SECONDS_MIN: Final = 60


@command(
    argument("stack"),
    option(
        "--at TIME",
        'Return to the last restore point before this time, or this long ago (e.g. "10m")',
    ),
    option("--before-release RELEASE", "Return to just before this release", read=integer(1)),
    switch("--undo", "Take the last rewind back, or cancel one that has not changed the data yet"),
    switch("-y --yes", "Do not prompt for confirmation"),
    option("--format", 'Format the list with a Go template, or as "json"', to="format_"),
    *WAITING,
)
def rewind(  # noqa: PLR0913 - one for each flag
    stack: str,
    at: str | None,
    before_release: int | None,
    format_: str | None,
    *,
    undo: bool,
    yes: bool,
    detach: bool,
    quiet: bool,
    wait_seconds: float,
) -> None:
    """Return a protected stack to an earlier time, with its data.

    Without --at, --before-release or --undo, it lists the restore points. A rewind stops the stack, and saves the
    present as a restore point. Then the volumes and the services return to the chosen one.
    """
    wanted = {
        "at": None if at is None else time_or_duration(at),
        "before-release": before_release,
        "undo": int(undo),
    }
    query = {name: str(value) for name, value in wanted.items() if value}
    if len(query) > 1 or (not query and (yes or detach)):
        raise wrong_usage("use one of --at, --before-release and --undo")
    client, failover, screen = current_client(), Failover(Stopwatch()), Screen(is_quiet=quiet)
    if undo and _cancel(client, failover, stack):
        screen.say(f"The rewind of stack {stack} was cancelled. {_UNCHANGED}")
        return
    with on_unknown_endpoint(_UNSUPPORTED):
        if not query:
            found = failover.call(partial(client.get, f"/swarmd/stacks/{stack}/restore-points"))
            screen.warn(found["Warnings"])
            rows = list(map(_row, found["Points"]))
            show_list(rows, _COLUMNS, format_=format_, quiet=quiet, key="Time", whole=True)
            return
        dry_run: Json = {**query, "dry-run": "1"}
        plan = failover.call(partial(client.post, f"/swarmd/stacks/{stack}/rewind", **dry_run))
    if names := sorted(_standalone_users(client, plan)):
        raise failure(
            f"the volumes are in use by {named('container', names)}, outside the stack: stop that first"
        )
    for line in () if quiet and yes else _plan_lines(stack, plan):
        echo(line)
    screen.warn([f"{what} is not rewound" for what in plan["NotCovered"]])
    if not yes:
        confirm("Nothing was changed.")
    release = Release.start(
        client, Failover(Stopwatch()), stack, "rewind", None, point=plan["ID"], **query
    )
    screen.say(f"Rewinding stack {stack} (release {release.state['Release']})")
    if not detach:
        _follow(client, release, screen, wait_seconds, is_undo=undo)


def _cancel(client: Client, failover: Failover, stack: str) -> bool:
    """Cancels a rewind that has not changed anything yet; False if there is none."""
    for latest in (stack_record(client, stack, failover) or {}).get("Releases", ())[-1:]:
        if (
            latest["Outcome"] == "pending"
            and latest.get("Rewind")
            and not latest["Rewind"]["Committed"]
        ):
            failover.call(partial(client.post, f"/swarmd/releases/{latest['ID']}/fail"))
            return True
    return False


def _standalone_users(client: Client, plan: Json) -> Iterator[str]:
    """Managers do not know these containers. Their node refuses the rewind too, but only once the stack has stopped."""
    for group in plan["Groups"]:
        wanted = list_flags.query((), volume=group["Volumes"])
        try:
            found = client.on_node(group["NodeID"]).get("/containers/json", **wanted)
        except ApiError:
            continue  # the node checks it later
        others = (item for item in found if "com.docker.swarm.task.id" not in item["Labels"])
        yield from (item["Names"][0].lstrip("/") for item in others)


def _row(point: Json) -> Json:
    oldest = max(point["Groups"], key=lambda group: group["AgeSeconds"])
    notes = []
    if point["BeforeRelease"]:
        notes.append(
            f"before release {point['BeforeRelease']}{' (a rewind)' * point['BeforeRewind']}"
        )
    if point["AgeSeconds"] - oldest["AgeSeconds"] >= _UNCHANGED_SECONDS_MIN:
        notes.append(f"unchanged until {oldest['WrittenUntil']}")
    return point | {"Age": exact_span(point["AgeSeconds"]), "Note": ", ".join(notes)}


def _plan_lines(stack: str, plan: Json) -> Iterator[str]:
    release = f" and release {plan['Release']}" if plan["Release"] else ""
    release += f", from before release {plan['BeforeRelease']}" if plan["BeforeRelease"] else ""
    yield f"Stack {stack} stops, and returns to its restore point {plan['Time']}{release}:"
    for group in plan["Groups"]:
        yield (
            f"  the writes to {named('volume', group['Volumes'])} since {group['WrittenUntil']} "
            f"({exact_span(group['AgeSeconds'])} ago) are given up"
        )
    yield from (f"  {line}" for line in plan["Changes"])
    yield "Access settings and route passwords stay as they are. The present becomes a restore point first."


def _follow(
    client: Client, release: Release, screen: Screen, seconds: float, *, is_undo: bool
) -> None:
    stack = release.state["Stack"]
    try:
        reason = follow_rollback(client, release, screen, Stopwatch(), seconds)
    except KeyboardInterrupt:
        screen.close()
        echo(
            f"\nThe rewind continues in the background. `swarmctl stack rewind --undo {stack}` takes it back.",
            err=True,
        )
        raise
    finally:
        screen.close()
    if not reason:
        screen.say(
            f"The stack {stack} was rewound. {_way_back(client, release, screen, is_undo=is_undo)}"
        )
        return
    if release.read()["Outcome"] == "pending":
        raise failure(
            f"{reason}\nThe rewind continues in the background: see `swarmctl stack history {stack}`."
        )
    if release.state["Rewind"]["Committed"]:
        way_back = _way_back(client, release, screen, is_undo=is_undo)
        raise failure(f"the stack {stack} was rewound, but did not converge: {reason}\n{way_back}")
    raise failure(f"the rewind failed: {reason}\n{_UNCHANGED}")


def _way_back(client: Client, release: Release, screen: Screen, *, is_undo: bool) -> str:
    """A node may have been lost meanwhile, and with it the point of the present."""
    stack, number = release.state["Stack"], release.state["Release"]
    found = Failover(Stopwatch()).call(
        partial(client.get, f"/swarmd/stacks/{stack}/restore-points")
    )
    if all(point["BeforeRelease"] != number for point in found["Points"]):
        screen.warn(found["Warnings"])
        return "The restore point from before that is not available now."
    flag = f"--before-release {number}" if is_undo else "--undo"
    return f"`swarmctl stack rewind {flag} {stack}` takes that back."
