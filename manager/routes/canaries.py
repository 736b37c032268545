"""Decides which tasks get a fixed share of a service's routed requests. Pure."""

from common.labels.table import CANARY_WEIGHT
from common.model.service import Service
from common.model.task import Task, TaskState
from common.protocol.network_records import Canaries
from common.services.revisions import (
    awaits_promotion,
    current_revision,
    is_rollback,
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
    tasks = state.tasks_of_service(service.id)
    weight = CANARY_WEIGHT.value_in(service.spec.labels)
    if weight is not None and awaits_promotion(service):
        found = [task.id for task in tasks if is_weighted_canary(service, task)]
    elif is_rollback(service) and (number := _weighted_predecessor(service)):
        # They stop a moment after the rollback begins, and must not get a full share meanwhile.
        found = [one.id for one in tasks if one.revision == number and _is_extra(state, one)]
        weight = 0
    else:
        return None
    return Canaries(task_ids=tuple(sorted(found)), percent=weight)


def _weighted_predecessor(service: Service) -> int:
    """The number of the previous revision if it had a weight, or 0."""
    for revision in revisions_of(service)[-2:-1]:
        if CANARY_WEIGHT.value_in(spec_of(service, revision).labels) is not None:
            return revision.number
    return 0


def _is_extra(state: State, task: Task) -> bool:
    incumbent = state.tasks.get(task.replacement.task_id) if task.replacement else None
    return incumbent is not None and incumbent.desired_state <= TaskState.RUNNING
