"""The flag, request and columns that ``service stats`` and ``node stats`` share."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from cli.swarmctl.client import Client, on_unknown_endpoint
from cli.swarmctl.errors import CommandError
from cli.swarmctl.flags.arguments import duration
from cli.swarmctl.flags.declaration import option
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo

Json = Mapping[str, Any]
SECONDS_MIN, SECONDS_MAX = 15, 7200
UNKNOWN: Final = "-"
COLUMNS: Final = {
    "CPUPerc": "CPU %",
    "CPUAvgPeak": "CPU AVG / PEAK",
    "MemUsage": "MEM USAGE / LIMIT",
    "MemPeak": "MEM PEAK",
    "NetIO": "NET IN / OUT",
}


def _window(text: str) -> int:
    seconds = duration(text) // 10**9
    if not SECONDS_MIN <= seconds <= SECONDS_MAX:
        raise ValueError(f"invalid period {text!r}: use a duration from 15s to 2h")
    return seconds


SINCE: Final = option(
    "--since DURATION", "Period of the averages and peaks (default 2h)", read=_window
)


def history(client: Client, path: str, seconds: int | None) -> Json:
    """The usage of a service or a node, without series."""
    with on_unknown_endpoint("this manager does not record usage: upgrade all managers"):
        found: Json = client.get(
            f"/swarmd/usage/{path}", seconds=str(seconds or SECONDS_MAX), points="0"
        )
    return found


def exit_on(errors: Sequence[str]) -> None:
    """Prints the errors, and exits with 1 if there are any."""
    for error in errors:
        echo(f"Error: {error}", err=True)
    if errors:
        raise CommandError(exit_code=1)


def usage_fields(usage: Json, memory_limit: float | None) -> dict[str, str]:
    """The fields of ``COLUMNS``."""
    current, average, peak = usage["Current"], usage["Average"], usage["Peak"]
    return {
        "CPUPerc": cell(_percent, current["CPU"]),
        "CPUAvgPeak": cell(_percent, average["CPU"], peak["CPU"]),
        "MemUsage": cell(formatting.binary_size, current["Memory"], memory_limit or None),
        "MemPeak": cell(formatting.binary_size, peak["Memory"]),
        "NetIO": cell(_rate, current["NetworkRx"], current["NetworkTx"]),
    }


def cell(show: Callable[[float], str], *values: float | None) -> str:
    """Values that may be unknown, separated by slashes."""
    return " / ".join(UNKNOWN if value is None else show(value) for value in values)


def _percent(cores: float) -> str:
    return f"{cores * 100:.2f}%"


def _rate(bytes_per_second: float) -> str:
    return f"{formatting.size(bytes_per_second, digits=3)}/s"
