"""Stops all tasks of a stack for a rewind, and starts none: even one without volumes would use the wrong data. Pure."""

from typing import Final

from common.model.service import Service
from common.model.task import Task, TaskState, is_known_to_run
from common.routes.labels import LABEL
from common.services.jobs import pending_run, stack_of
from manager.orchestrator import runs
from manager.orchestrator.replicated import REMOVED_PER_LOOK_MAX
from manager.orchestrator.slot_rollouts import has_completed
from manager.orchestrator.slots import is_wanted
from manager.orchestrator.steps import remove
from manager.store.changes import SetDesiredState, Update
from manager.store.decision import Decision
from manager.store.state import State

LOOK_SECONDS: Final = 0.25
_WHY: Final = "stopped for a rewind"


def decide(state: State, service: Service, now: float) -> Decision:
    """Its slots are emptied, so that each gets a task of the then current revision, whatever its restart policy."""
    tasks = state.tasks_of_service(service.id)
    if service.job_status is not None:
        ended = (
            [Update(object=runs.ended(service, now, None, _WHY))] if pending_run(service) else []
        )
        stops = (
            SetDesiredState(task_id=task.id, state=TaskState.SHUTDOWN, why=_WHY)
            for task in tasks
            if is_wanted(task)
        )
        return Decision(changes=(*ended, *stops))
    changes = remove(task for task in tasks if not has_completed(task))[:REMOVED_PER_LOOK_MAX]
    if not changes:
        return Decision()
    # Requests that have begun need their database.
    waits = LABEL not in service.spec.labels and any(_routed_tasks(state, stack_of(service)))
    return Decision(changes=() if waits else changes, look_again_at=now + LOOK_SECONDS)


def _routed_tasks(state: State, stack: str) -> list[Task]:
    routed = (
        service for service in state.services_by_stack.of(stack) if LABEL in service.spec.labels
    )
    tasks = (task for service in routed for task in state.tasks_of_service(service.id))
    return [task for task in tasks if is_known_to_run(task, state.nodes)]
