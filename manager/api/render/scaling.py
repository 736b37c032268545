"""The autoscaler and the sleep of a service, for ``service inspect`` and the dashboard."""

from collections.abc import Callable
from typing import Any

from common.model.service import Service
from common.services.scaling import autoscale_of, is_asleep, sleep_after_seconds


def render_scaling(service: Service, time: Callable[[float], object]) -> dict[str, Any]:
    """Empty if the service has neither. ``time`` formats a timestamp."""
    autoscale = autoscale_of(service.spec)
    if autoscale is None and sleep_after_seconds(service.spec) is None:
        return {}
    bounds = {"Min": autoscale.replicas_min, "Max": autoscale.replicas_max} if autoscale else {}
    decisions = [
        {"At": time(one.at), "From": one.before, "To": one.after, "Reason": one.reason}
        for one in (service.scaling.decisions if service.scaling else ())
    ]
    return {**bounds, "Sleeping": is_asleep(service), "Decisions": decisions}
