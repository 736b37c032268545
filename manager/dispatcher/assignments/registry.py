"""The assignment kinds that the dispatcher sends besides tasks."""

from common.system.clock import Clock
from manager.autoscaling.measurements import Measurements
from manager.dispatcher.assignments import volumes
from manager.dispatcher.assignments.exchange import AssignmentKind
from manager.dispatcher.assignments.failing_routes import FailingRoutes
from manager.dispatcher.assignments.host_checks import HOST_CHECKS
from manager.dispatcher.assignments.load import load_kind


def assignment_kinds(
    measurements: Measurements, failing_routes: FailingRoutes, clock: Clock
) -> tuple[AssignmentKind, ...]:
    """In the order in which they are sent."""
    return (
        volumes.volume_kind(clock),
        load_kind(measurements, clock),
        failing_routes.kind,
        HOST_CHECKS,
    )
