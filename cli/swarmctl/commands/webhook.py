"""swarmctl webhook: set, inspect, test and rm."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from cli.swarmctl.client import current_client, on_unknown_endpoint
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.flags.arguments import duration
from cli.swarmctl.flags.declaration import argument, command, option, switch
from cli.swarmctl.flags.list_flags import INSPECT_FORMAT
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import show_objects

PATH: Final = "/swarmd/webhook"
INPUT_BYTES_MAX: Final = 16 * 1024


def _delay(text: str) -> int:
    if not 10**9 <= (nanoseconds := duration(text)) <= 3600 * 10**9:
        raise ValueError(f"invalid delay {text!r}: use a duration from 1s to 1h")
    return nanoseconds


@command(
    argument("url", "[URL]"),
    option(
        "--delay DURATION",
        "How long a problem must last, or be gone, before it is reported (default 1m)",
        read=_delay,
    ),
    option(
        "--format FORMAT",
        "Message format: json, slack, discord, teams, google-chat, mattermost or ntfy (default: chosen by the URL)",
        to="format_",
    ),
    option("--heartbeat URL", 'URL that the leader calls every minute; "" to remove it'),
    switch("--releases", "Also announce deploys and rollbacks when they end", default=None),
    switch("--no-test", "Store the URL without sending a test message"),
)
def set_(
    url: str | None,
    delay: int | None,
    format_: str | None,
    heartbeat: str | None,
    *,
    releases: bool | None,
    no_test: bool,
) -> None:
    """Set the URL that is called when a problem appears or clears.

    With - as one of the URLs, it is read from STDIN, which keeps it out of the shell's history.
    """
    if url == heartbeat == "-":
        raise wrong_usage("only one URL can be read from STDIN: set the other in a second command")
    if all(one is None for one in (url, delay, format_, heartbeat, releases)):
        raise wrong_usage("give a URL, or a flag such as --delay to change only that")
    body = {"URL": _read(url), "Delay": delay or 0, "Releases": releases}
    body |= {"Format": format_, "HeartbeatURL": _read(heartbeat)}
    with _supported():
        stored = current_client().post(PATH, body, test="false" if no_test else "true")
    for is_wanted, field, action in (
        (releases, "Releases", "announce releases"),
        (format_ not in (None, "json"), "Format", "send other formats"),
        (heartbeat, "Heartbeat", "send heartbeats"),
    ):
        if is_wanted and field not in stored:
            raise failure(
                f"the webhook is set, but this manager cannot {action}: upgrade all managers"
            )
    tested = "" if no_test or not (url or format_) else " It has accepted a test message."
    also = " Releases are announced too." if stored.get("Releases") else ""
    after = formatting.go_duration(stored["Delay"])
    chosen = "" if stored.get("Format", "json") == "json" else f" in the format {stored['Format']}"
    echo(f"Problems are reported to {stored['Receiver']}{chosen} after {after}.{also}{tested}")
    if (
        url and not format_ and stored.get("Format") == "mattermost"
    ):  # any program may have such a path
        echo(
            "WARNING: if this URL is not Mattermost's, add --format json to get each problem of a lost host",
            err=True,
        )
    if stored.get("Heartbeat"):
        echo(f"The leader calls {stored['Heartbeat']} every minute.")


def _read(url: str | None) -> str | None:
    if url != "-":
        return url
    text = sys.stdin.buffer.read(INPUT_BYTES_MAX).decode("utf-8-sig", "replace")
    if not text:  # which would remove the heartbeat
        raise failure("invalid webhook URL: STDIN is empty")
    return text


@command(INSPECT_FORMAT)
def inspect(format_: str | None) -> None:
    """Show the webhook's host, delay and last delivery."""
    with _supported():
        show_objects([current_client().get(PATH)], format_=format_, pretty=_pretty)


@command()
def test() -> None:
    """Send a test message, and a heartbeat if its URL is set."""
    with _supported():
        current_client().post(f"{PATH}/test")
    echo("The receiver has accepted a test message.")


@command()
def rm() -> None:
    """Remove the webhook."""
    with _supported():
        current_client().delete(PATH)
    echo("Removed the webhook.")


def _pretty(webhook: dict[str, Any]) -> str:
    fields = {
        "Receiver": webhook["Receiver"],
        "Format": webhook.get("Format", "json"),
        "Delay": formatting.go_duration(webhook["Delay"]),
        "Releases": "announced" if webhook.get("Releases") else "not announced",
        "Open problems": str(webhook["OpenProblems"]),
        "Last delivery": webhook["DeliveredAt"] or "none",
        "Error": webhook["Error"],
        "Heartbeat": " - ".join(filter(None, map(webhook.get, ("Heartbeat", "HeartbeatError")))),
    }
    return "\n".join(f"{name + ':':<15}{value}" for name, value in fields.items() if value)


@contextmanager
def _supported() -> Iterator[None]:
    with on_unknown_endpoint("this manager does not support webhooks: upgrade all managers"):
        yield
