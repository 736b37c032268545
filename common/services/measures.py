"""What has to be measured of a service for its error rate, its autoscaler and its sleep. Pure."""

from enum import Enum, auto

from common.labels.table import MAX_ERROR_RATE, ROUTE
from common.model.service import Service
from common.services.scaling import autoscale_of, is_asleep, sleep_after_seconds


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
    autoscale, is_judged = autoscale_of(spec), MAX_ERROR_RATE.value_in(spec.labels) is not None
    # Whatever the target, a scale-down spares the tasks with requests.
    scales_by_traffic = autoscale and (autoscale.requests or ROUTE.name in spec.labels)
    measures = []
    if is_judged or sleep_after_seconds(spec) or scales_by_traffic:
        measures.append(Measure.TRAFFIC)
    if is_judged:
        measures.append(Measure.RESPONSES)
    if autoscale and autoscale.cpu:
        measures.append(Measure.CPU)
    return tuple(measures)
