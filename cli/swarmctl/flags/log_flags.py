"""Flags of ``logs`` of containers and services, and the API's query for them."""

from collections.abc import Mapping
from typing import Final

from cli.swarmctl.flags.declaration import option, switch

LOGS: Final = (
    switch("-f --follow", "Follow log output"),
    option("-n --tail N", "Number of lines to show from the end of the logs", default="all"),
    option("--since TIME", "Show logs since a timestamp, or a relative time such as 10m"),
    option("--until TIME", "Show logs before a timestamp, or a relative time such as 10m"),
    switch("-t --timestamps", "Show timestamps"),
)


def log_query(given: Mapping[str, str | bool | None]) -> dict[str, str]:
    """The query for these flags: switches that are on, and times as seconds since the epoch."""
    asked = {"stdout": "1", "stderr": "1", "tail": str(given["tail"])}
    for name, value in given.items():
        if value is True:
            asked[name] = "1"
        elif value and name in ("since", "until"):
            from cli.swarmctl.flags.moments import moment  # noqa: PLC0415 - slow to load

            asked[name] = moment(str(value))
    return asked
