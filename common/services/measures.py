"""What has to be measured of a service for its error rate, its autoscaler and its sleep. Pure."""

from enum import Enum, auto
from typing import Final

from common.labels.table import AUTOSCALE, MAX_ERROR_RATE, ROUTE, SLEEP_AFTER
from common.model.service import Service
from common.services.scaling import autoscale_of, is_asleep, sleep_after_seconds

_MEASURING_LABELS: Final = (AUTOSCALE.name, MAX_ERROR_RATE.name, SLEEP_AFTER.name)


class Measure(Enum):
    """One kind of report."""

    TRAFFIC = auto()
    RESPONSES = auto()
    CPU = auto()
    QUEUED_REQUESTS = auto()
    """The only one that is not polled."""


def measures_of(service: Service) -> tuple[Measure, ...]:
    """Responses are also counted between rollouts, so that the next one has a baseline."""
    spec = service.spec
    if not spec.labels or service.job_status is not None:
        return ()
    if is_asleep(service):
        return (Measure.QUEUED_REQUESTS,)
    if spec.labels.keys().isdisjoint(_MEASURING_LABELS):
        return ()
    autoscale, is_judged = autoscale_of(spec), MAX_ERROR_RATE.value_in(spec.labels) is not None
    # Whatever the target, a scale-down spares the tasks with requests.
    scales_by_traffic = autoscale and (autoscale.requests or ROUTE.name in spec.labels)
    needs = (
        (Measure.TRAFFIC, is_judged or sleep_after_seconds(spec) or scales_by_traffic),
        (Measure.RESPONSES, is_judged),
        (Measure.CPU, autoscale and autoscale.cpu),
    )
    return tuple(measure for measure, is_needed in needs if is_needed)
