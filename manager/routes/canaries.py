"""Decides which tasks get a fixed share of a service's routed requests. Pure."""

from common.labels.table import CANARY_WEIGHT
from common.model.service import Outcome, Service
from common.model.task import Task, TaskState
from common.protocol.network_records import Canaries
from common.services.revisions import (
    awaits_promotion,
    current_revision,
    revisions_of,
    spec_of,
)
from manager.store.state import State


def is_weighted_canary(service: Service, task: Task) -> bool:
    """Whether the task is one of ``canaries_of`` until the promotion."""
    is_new = awaits_promotion(service) and task.revision == current_revision(service).number
    return is_new and CANARY_WEIGHT.value_in(service.spec.labels) is not None


def canaries_of(state: State, service: Service) -> Canaries | None:
    """None if requests are spread evenly over all tasks."""
    weight = CANARY_WEIGHT.value_in(service.spec.labels)
    found = _abandoned(state, service)
    if weight is None or not awaits_promotion(service):
        return Canaries(task_ids=tuple(sorted(found)), percent=0) if found else None
    found += (
        one.id for one in state.tasks_of_service(service.id) if is_weighted_canary(service, one)
    )
    return Canaries(task_ids=tuple(sorted(found)), percent=weight)


def _abandoned(state: State, service: Service) -> list[str]:
    """The previous revision's canaries stop a moment after it is replaced, and must not get a full share until then."""
    *earlier, current = revisions_of(service)
    if not earlier or current.outcome is not Outcome.PENDING:
        return []
    if CANARY_WEIGHT.value_in(spec_of(service, earlier[-1]).labels) is None:
        return []
    tasks = state.tasks_of_service(service.id)
    return [one.id for one in tasks if one.revision == earlier[-1].number and _is_extra(state, one)]


def _is_extra(state: State, task: Task) -> bool:
    incumbent = state.tasks.get(task.replacement.task_id) if task.replacement else None
    return incumbent is not None and incumbent.desired_state <= TaskState.RUNNING
