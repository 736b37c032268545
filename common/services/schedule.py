"""Cron schedules of jobs and backups: computes the next instant. Pure."""

from collections.abc import Mapping
from datetime import UTC, datetime, tzinfo
from functools import lru_cache
from itertools import islice
from typing import Final

from common.labels.table import SCHEDULE, SCHEDULE_TIMEZONE

EXPRESSION_LENGTH_MAX: Final = 1000
_PAST_INSTANTS_MAX: Final = 3600
"""In the hour that is repeated when clocks go back, the library may start with instants that have passed."""
_FORMAT: Final = 'use MINUTE HOUR DAY MONTH WEEKDAY, such as "0 3 * * *", or a name such as @daily'
_NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


def next_instant(labels: Mapping[str, str], after: float) -> float:
    """The first instant of the schedule that is later than ``after``.

    Raises:
        ValueError: the expression or the time zone is invalid, or the expression matches no date.
    """
    text, zone = labels[SCHEDULE.name], labels.get(SCHEDULE_TIMEZONE.name, "")
    return next_cron_instant(text, zone, after, (SCHEDULE.name, SCHEDULE_TIMEZONE.name))


def next_cron_instant(text: str, zone: str, after: float, names: tuple[str, str]) -> float:
    """As ``next_instant``; ``names`` are those of the expression and of the time zone in messages."""
    from cronsim import CronSim, CronSimError  # noqa: PLC0415 - only schedules need it

    text = text.strip()
    invalid = f'{names[0]}: invalid cron expression "{text[:100]}"'
    if len(text) > EXPRESSION_LENGTH_MAX:
        raise ValueError(f"{invalid}: longer than {EXPRESSION_LENGTH_MAX} characters")
    if text.startswith(("TZ=", "CRON_TZ=")):
        raise ValueError(f"{invalid}: set the time zone with {names[1]}")
    start = datetime.fromtimestamp(int(after), time_zone(zone, names[1]))
    try:
        instants = CronSim(_NICKNAMES.get(text.lower(), text), start)
        for instant in islice(instants, _PAST_INSTANTS_MAX):
            if instant.timestamp() > after:
                return instant.timestamp()
    except CronSimError as error:
        raise ValueError(f"{invalid}: {str(error).lower()}; {_FORMAT}") from None
    raise ValueError(f"{invalid}: it matches no date")


@lru_cache(maxsize=64)
def time_zone(name: str, setting: str) -> tzinfo:
    """From the package ``tzdata`` and not from the host, so that all managers know the same zones and rules."""
    if name in ("", "UTC"):
        return UTC
    from importlib.resources import files  # noqa: PLC0415 - only schedules need it
    from zoneinfo import ZoneInfo  # noqa: PLC0415

    package = files("tzdata")
    if name not in package.joinpath("zones").read_text().split():
        raise ValueError(
            f'{setting}: unknown time zone "{name[:100]}"; use a name such as Europe/Berlin'
        )
    with package.joinpath(f"zoneinfo/{name}").open("rb") as file:
        return ZoneInfo.from_file(file, name)
