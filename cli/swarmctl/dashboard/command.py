"""The command ``swarmctl dashboard``."""

import os
import sys

from cli.swarmctl.client import ApiError, current_client, is_unknown_endpoint
from cli.swarmctl.errors import failure
from cli.swarmctl.flags.declaration import command, integer, option, switch

CHECK_SECONDS = 30.0


@command(
    option("-p --port PORT", "Port on 127.0.0.1 (default: a free one)", read=integer(1, 65535)),
    switch("--read-only", "Refuse all actions, whatever the connection may do"),
    switch("--no-open", "Only print the login link; do not start a browser"),
)
def dashboard(port: int | None, *, read_only: bool, no_open: bool) -> None:
    """Open a dashboard of the swarm in the browser.

    Serves the page on 127.0.0.1 until interrupted, and prints a login link that works once. The page has the
    rights of this command's connection.
    """
    from cli.swarmctl.dashboard.launch import run  # noqa: PLC0415 - aiohttp is slow to load

    client = current_client()
    try:
        with client.with_timeout(CHECK_SECONDS).download("/swarmd/overview"):
            pass
    except ApiError as error:
        if is_unknown_endpoint(error):
            raise failure(
                "this node runs a release without the dashboard: upgrade it to swarmd 0.2.0 or later, "
                "or use an upgraded manager (-H)"
            ) from None
        raise
    run(client, port or 0, program_words(sys.argv[1:]), read_only=read_only, opens=not no_open)


def program_words(arguments: list[str], name: str = "dashboard") -> list[str]:
    """``swarmctl`` and the flags before ``name``, for suggested commands. A credential's text is left out."""
    words = (
        arguments[: len(arguments) - 1 - arguments[::-1].index(name)] if name in arguments else []
    )
    shown = ["swarmctl"]
    for word in words:
        parts = word.split("=", 1) if word.startswith("--access=") else [word]
        for part in parts:
            is_text = shown[-1] == "--access" and not os.path.isfile(part)  # noqa: PTH113 - it may be too long for a path
            shown.append("FILE" if is_text else part)
    return shown
