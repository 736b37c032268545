"""swarmctl events: a stream of the daemon's events."""

import json
import time
from typing import Any

from cli.swarmctl.client import current_client
from cli.swarmctl.errors import wrong_usage
from cli.swarmctl.flags.declaration import command, option
from cli.swarmctl.flags.list_flags import FILTER, FORMAT, query
from cli.swarmctl.flags.moments import moment
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.template import TemplateError, render


@command(
    FILTER,
    FORMAT,
    option(
        "--since TIME", "Show all events created since a timestamp, or a relative time such as 10m"
    ),
    option("--until TIME", "Stream events until this timestamp"),
)
def events(
    filters: tuple[str, ...],
    format_: str | None,
    since: str | None,
    until: str | None,
) -> None:
    """Get real time events from the server."""
    times = {key: moment(text) for key, text in (("since", since), ("until", until)) if text}
    pending = b""
    for chunk in current_client().stream("/events", **times, **query(filters)):
        *lines, pending = (pending + chunk).split(b"\n")
        for line in lines:
            if line.strip():
                echo(_shown(json.loads(line), format_))


def _shown(event: dict[str, Any], format_: str | None) -> str:
    if format_ == "json":
        return json.dumps(event, separators=(",", ":"))
    if format_:
        try:
            return render(format_, event)
        except TemplateError as error:
            raise wrong_usage(str(error)) from None
    nano = event.get("timeNano", 0)
    actor = event.get("Actor", {})
    details = ", ".join(
        f"{key}={value}" for key, value in sorted(actor.get("Attributes", {}).items())
    )
    stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(nano // 10**9)) + f".{nano % 10**9:09d}Z"
    return f"{stamp} {event.get('Type')} {event.get('Action')} {actor.get('ID')}" + (
        f" ({details})" if details else ""
    )
