"""Parses the HTTP header ``Retry-After``. Pure."""

from datetime import UTC
from email.utils import parsedate_to_datetime
from typing import Final

_SECONDS_MAX: Final = 100 * 365 * 86_400.0


def retry_after(value: str, now: float) -> float | None:
    """The delay in seconds; None if the value is neither a number of seconds nor a date."""
    text = value.strip()
    if text.isascii() and text.isdigit():
        return min(float(text[:15]), _SECONDS_MAX)
    try:
        moment = parsedate_to_datetime(text)
        at = (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()
    except (ValueError, TypeError, OverflowError):
        return None
    return min(max(at - now, 0.0), _SECONDS_MAX)
