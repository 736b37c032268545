"""The assignment kind of load: which services the nodes measure, and what becomes of their reports."""

from collections.abc import Iterable, Sequence
from functools import partial

from common.model.service import Service
from common.protocol.load_messages import (
    LOAD_ENTRIES_MAX,
    PROTOCOL_OF_LOAD,
    LoadReport,
    MeasureLoad,
    RequestsHeld,
)
from common.services.measures import Measure, measures_of
from common.services.scaling import is_asleep
from common.system.clock import Clock
from manager.autoscaling.measurements import Measurements
from manager.autoscaling.transitions import woken
from manager.dispatcher.assignments.exchange import AssignmentKind, ReportKind
from manager.dispatcher.status_writer import StatusUpdate
from manager.routes.routers import is_router
from manager.store.changes import Update
from manager.store.state import State
from manager.store.watch import Changed


def load_kind(measurements: Measurements, clock: Clock) -> AssignmentKind:
    """Measurements stay in memory. Queued requests wake their service at once, without a turn of a control loop."""

    def measured(state: State, node_id: str, report: LoadReport) -> Sequence[StatusUpdate]:
        measurements.take(state, node_id, report)
        return ()

    def wake(service_id: str, state: State) -> Update | None:
        if not _is_asleep(state, service_id):
            return None
        return Update(object=woken(state.services[service_id], "woken by a request", clock.now()))

    def queued(state: State, node_id: str, report: RequestsHeld) -> Sequence[StatusUpdate]:
        named = dict.fromkeys(report.service_ids if is_router(state, node_id) else ())
        return [
            StatusUpdate(key=one, change=partial(wake, one))
            for one in named
            if _is_asleep(state, one)
        ]

    return AssignmentKind(
        protocol=PROTOCOL_OF_LOAD,
        affected_nodes=_affected_nodes,
        assigner=_Assigner,
        reports=(
            ReportKind(
                message=RequestsHeld,
                entries=lambda one: len(one.service_ids),
                entries_max=LOAD_ENTRIES_MAX,
                updates=queued,
            ),
            ReportKind(
                message=LoadReport,
                entries=lambda one: max(len(one.traffic), len(one.responses), len(one.cpu)),
                entries_max=LOAD_ENTRIES_MAX,
                updates=measured,
            ),
        ),
    )


class _Assigner:
    """All nodes get the same lists, so these do not change when a task or a router does."""

    _is_used = False

    async def __call__(self, state: State, _node_id: str) -> MeasureLoad | None:
        index = state.services_by_measure
        self._is_used |= bool(index.keys())
        if not self._is_used:
            return None
        traffic, responses, cpu = (
            tuple(sorted(one.id for one in index.of(measure)))
            for measure in (Measure.TRAFFIC, Measure.RESPONSES, Measure.CPU)
        )
        return MeasureLoad(traffic=traffic, responses=responses, cpu=cpu)


def _affected_nodes(state: State, changed: Changed) -> Iterable[str]:
    old, new = changed.old, changed.new
    before = measures_of(old) if isinstance(old, Service) else ()
    after = measures_of(new) if isinstance(new, Service) else ()
    return state.nodes if before != after else ()


def _is_asleep(state: State, service_id: str) -> bool:
    return service_id in state.services and is_asleep(state.services[service_id])
