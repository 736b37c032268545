"""Lengths of time in messages."""

import math
import re

_STEPS = (
    (60, 1, "second"),
    (3600, 60, "minute"),
    (48 * 3600, 3600, "hour"),
    (14 * 86400, 86400, "day"),
)
_WEEK, _MONTH, _YEAR = 7 * 86400, 30 * 86400, 365 * 86400


def span(seconds: float) -> str:
    """A length of time in docker's words ("About a minute", "3 hours")."""
    if seconds < 1:
        return "Less than a second"
    for limit, unit, word in _STEPS:
        if seconds < limit:
            count = int(seconds / unit)
            if count == 1:
                return {
                    "second": "1 second",
                    "minute": "About a minute",
                    "hour": "About an hour",
                }.get(word, "1 day")
            return f"{count} {word}s"
    if seconds < 2 * _MONTH:
        return f"{int(seconds / _WEEK)} weeks"
    return (
        f"{int(seconds / _MONTH)} months"
        if seconds < 2 * _YEAR
        else f"{int(seconds / _YEAR)} years"
    )


def exact_span(seconds: float) -> str:
    """A length of time as flags take it ("2m5s"), rounded up to a second."""
    minutes, rest = divmod(math.ceil(max(seconds, 0.0)), 60)
    parts = zip((*divmod(minutes, 60), rest), "hms", strict=True)
    return "".join(f"{count}{unit}" for count, unit in parts if count) or "0s"


def days_as_hours(text: str) -> str:
    """Go's durations have no days, so "2d12h" becomes "48h12h"."""
    return re.sub(r"^([0-9]{1,3})d", lambda days: f"{int(days[1]) * 24}h", text)


def lost_writes(seconds: float, cut_off_seconds: float) -> str:
    """What a failover gives up if a host dies, and if it is only cut off."""
    text = f"up to {exact_span(seconds)} of writes" if seconds else "no writes"
    is_more = math.ceil(cut_off_seconds) > math.ceil(seconds)
    return f"{text} ({exact_span(cut_off_seconds)} if the host is cut off)" if is_more else text
