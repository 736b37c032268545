"""Shows swarm time as calendar time. Decisions use ``State.time`` instead."""

from common.model.engine_json import rfc3339, rfc3339_seconds, shown_time


def shown_date(moment: float) -> str:
    """For a field of the API."""
    return rfc3339(shown_time(moment))


def shown_date_seconds(moment: float) -> str:
    """For a message."""
    return rfc3339_seconds(shown_time(moment))
