"""swarmctl route logs."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from cli.swarmctl.client import current_client, on_unknown_endpoint
from cli.swarmctl.errors import exit_with
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.declaration import argument, command, integer, option, repeatable, switch
from cli.swarmctl.flags.list_flags import FORMAT
from cli.swarmctl.flags.moments import moment
from cli.swarmctl.output.display import echo, echo_as_is
from cli.swarmctl.output.table import list_lines
from common.metrics.requests import SLOW_SECONDS
from common.metrics.statuses import status_ranges
from common.routes.hosts import route_host
from common.system.stopwatch import Stopwatch
from common.text.plain_text import one_line

Json = Mapping[str, Any]
PATH: Final = "/swarmd/routes/logs"
POLL_SECONDS: Final = 1.0
RESPONSE_SECONDS: Final = 60.0
"""After this, a follower takes its manager for lost."""
_COLUMNS: Final = {
    "Time": "TIME",
    "Node": "NODE",
    "Client": "CLIENT",
    "Result": "STATUS",
    "Duration": "DURATION",
    "Method": "METHOD",
    "URL": "URL",
    "Target": "TASK",
    "Reason": "REASON",
}
_OLDER_MANAGER: Final = "this manager does not list requests: upgrade all managers"


def _status(text: str) -> str:
    status_ranges(text)
    return text


def _tail(text: str) -> int | None:
    return None if text == "all" else integer(0)(text)


@command(
    argument("host", "[HOST]", read=route_host, completes="host"),
    switch("-f --follow", "Follow log output"),
    option("-n --tail N", "Number of requests to show from the end", default="all", read=_tail),
    option("--since TIME", "Show requests since a timestamp, or a relative time such as 10m"),
    repeatable(
        "--status STATUS",
        "Only show these statuses, such as 5xx or 404,502; 0 is no response",
        read=_status,
    ),
    option(
        "--slower-than DURATION",
        "Only show requests whose response began later than this, such as 500ms",
        read=arguments.duration,
    ),
    option("--service SERVICE", "Only show the requests of this service"),
    option("--stack STACK", "Only show the requests of this stack"),
    FORMAT,
)
def logs(*, follow: bool, tail: int | None, format_: str | None, **given: Any) -> None:  # noqa: ANN401
    """Show recent requests from all routers, oldest first.

    Routers keep failed and slow requests, and with the access log all others. Exits with 1 if a router does not report.
    """
    asked = {
        **{name: given[name] for name in ("host", "service", "stack")},
        "since": given["since"] and moment(given["since"]),
        "status": ",".join(given["status"]),
        "slower-than": given["slower_than"] and str(given["slower_than"] / arguments.NANO),
        "tail": None if tail is None else str(tail),
    }
    query = {name: value for name, value in asked.items() if value}
    with on_unknown_endpoint(_OLDER_MANAGER):
        found = current_client().get(PATH, **query)
        _show(found["Requests"], format_, has_heading=True)
        missing = _warn_of_routers(found, {})
        if "since" in query or not (follow or found["Requests"]):
            _warn_of_gaps(found)
        for note in _notes(found, query, follows=follow):
            echo(note, err=True)
        if follow:
            _follow(found, query, format_, missing)
    if missing:
        raise exit_with(1)


def _follow(
    found: Json, query: Mapping[str, str], format_: str | None, missing: Mapping[str, str]
) -> None:
    """The cursor moves only with a complete response, so a repeated request loses and repeats nothing."""
    client, stopwatch = current_client().with_timeout(RESPONSE_SECONDS), Stopwatch()
    failover, was_cut = Failover(stopwatch, has_reached_manager=True), False
    while True:
        if not found["HasMore"]:
            stopwatch.sleep(POLL_SECONDS)
        had_all = found["HasAll"]
        found = failover.call(partial(client.get, PATH, **query, after=found["Cursor"]))
        if found["IsCut"] and not was_cut:
            echo(
                "WARNING: requests are missing: they came faster than a router keeps them", err=True
            )
        was_cut = found["IsCut"]
        _show(found["Requests"], format_, has_heading=False)
        missing = _warn_of_routers(found, missing)
        _warn_of_gaps(found)
        if had_all and not found["HasAll"]:
            echo(_only_some(found), err=True)


def _warn_of_routers(found: Json, known: Mapping[str, str]) -> dict[str, str]:
    """Prints what has changed; returns the routers that are missing."""
    missing = {one_line(one["Node"]): one_line(one["Reason"]) for one in found["Unavailable"]}
    for node, reason in missing.items():
        if node not in known:
            echo(f"WARNING: the requests of router {node} are missing: {reason}", err=True)
    if found["HasMore"]:  # some routers were not asked
        return {**known, **missing}
    for node in sorted(known.keys() - missing.keys()):
        echo(f"Router {node} is no longer missing.", err=True)
    return missing


def _warn_of_gaps(found: Json) -> None:
    """With the access log, a router still has what it wrote before it stopped."""
    verb = "may be" if found["AccessLog"] else "are"
    for gap in found["Gaps"]:
        end = f"{gap['To'][:19]}Z"
        period = f"from {gap['From'][:19]}Z to {end}" if gap["From"] else f"before {end}"
        echo(
            f"WARNING: router {one_line(gap['Node'])} restarted or became a router: "
            f"its requests {period} {verb} missing",
            err=True,
        )


def _notes(found: Json, query: Mapping[str, str], *, follows: bool) -> list[str]:
    if not found["Routers"]:
        return ["No node is a router. See `swarmctl route ls` and `swarmctl route settings`."]
    notes, count = [], len(found["Requests"])
    if not count and not follows:
        scope = "The routers that reported" if found["Unavailable"] else "The routers"
        kind = "requests" if found["HasAll"] else "failed or slow requests"
        match = " that match" if query.keys() - {"tail"} else ""
        if len(found["Unavailable"]) < found["Routers"] and query.get("tail") != "0":
            notes.append(f"{scope} have no recent {kind}{match}.")
    if found["IsCut"] and str(count) != query.get("tail"):
        notes.append(
            "WARNING: older requests are missing: a list is limited, and routers keep only recent ones. "
            "Narrow it with HOST, --since, --status or --slower-than."
        )
    return notes if found["HasAll"] else [*notes, _only_some(found)]


def _only_some(found: Json) -> str:
    if found["AccessLog"]:
        return "The access log is not running on every router: some keep only failed and slow requests."
    return (
        f"Only failed requests and those that took {SLOW_SECONDS:g}s or more are kept. "
        "To keep all, run `swarmctl swarm update --route-access-log`."
    )


def _show(requests: Sequence[Json], format_: str | None, *, has_heading: bool) -> None:
    """A line for each request, which is never cut to the terminal."""
    rows = [*map(_row, requests)]
    if format_:
        lines = list_lines(rows, _COLUMNS, format_=format_, whole=True)
        has_table = format_.partition(" ")[0] == "table"
        lines = lines[1:] if has_table and not has_heading else lines
    else:
        lines = [
            "{Time} {Node} {Client} {Result:>3} {Duration:>7} {Method} {URL} {Target} {Reason}".format_map(
                {key: value or "-" for key, value in row.items()} | {"Reason": row["Reason"]}
            ).rstrip()
            for row in rows
        ]
    if lines:
        echo_as_is("\n".join(lines))  # the rows have no control characters


def _row(request: Json) -> dict[str, Any]:
    row = {key: one_line(one) if isinstance(one, str) else one for key, one in request.items()}
    grpc = f"/grpc-{row['GrpcStatus']}" if row["GrpcStatus"] else ""
    is_plain = row["Outcome"] == "answered" or request["Status"] >= 500 or grpc  # noqa: PLR2004
    return row | {
        "Time": f"{row['Time'][:23]}Z",
        "Result": f"{row['Status'] or '-'}{grpc}",
        "Duration": f"{row['Seconds'] * 1000:.0f}ms",
        "URL": row["Host"] + row["Path"],
        "Target": row["Task"] or row["Service"],
        "Reason": row["Reason"] or ("" if is_plain else row["Outcome"]),
    }
