"""Times of ``--since`` and ``--until``: a duration back, a date, or seconds since the epoch."""

import re
from datetime import datetime
from typing import Final

from cli.swarmctl.errors import wrong_usage
from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.arguments import NANO
from common.system.stopwatch import now
from common.text.spans import days_as_hours

_SECONDS: Final = re.compile(r"\d+(\.\d+)?", re.ASCII)
_DATE: Final = re.compile(
    r"(\d{4}-\d\d-\d\d)(?:[T ](?!24)(\d\d(?::\d\d(?::\d\d)?)?)(?:\.(\d{1,9}))?)?(Z|[+-]\d\d:?\d\d)?",
    re.ASCII,
)
"""A day, the time without and with its fraction of a second, and the zone. Only Python 3.14 would accept hour 24."""


def moment(text: str) -> str:
    """Seconds since the epoch of a time (such seconds, a date, RFC 3339; local without a zone) or a duration back."""
    if _SECONDS.fullmatch(text):
        return text
    try:
        seconds, nanoseconds = divmod(round(now() * NANO) - arguments.duration(text), NANO)
    except ValueError:
        return _of_date(text)
    return f"{seconds}.{nanoseconds:09d}"


def time_or_duration(text: str) -> str:
    """As ``moment``, but a duration stays one: the manager counts it by the swarm's clock."""
    if re.fullmatch(r"[0-9]{1,8}", text):
        raise wrong_usage(f"invalid time {text!r}: add a unit, as in {text}m")
    if re.fullmatch(r"[0-9]{2}(:[0-9]{2}){1,2}", text):
        return moment(f"{datetime.fromtimestamp(now()).astimezone():%F}T{text}")
    text = days_as_hours(text)
    try:
        arguments.duration(text)
    except ValueError:
        return moment(text)
    return text


def _of_date(text: str) -> str:
    found = _DATE.fullmatch(text)
    try:
        day, clock, fraction, zone = found.groups("") if found else ("", "", "", "")
        whole = datetime.fromisoformat(f"{day}T{clock or '00'}{zone}")
    except ValueError:
        raise wrong_usage(
            f"invalid time {text!r}: use a relative time (10m), a date, RFC 3339 or seconds since the epoch"
        ) from None
    return f"{round(whole.timestamp())}.{fraction:0<9}"
