"""What a paused update means for the service's requests."""

from common.model.service import Service, UpdateState
from common.model.task import keeps_running
from common.services.revisions import awaits_promotion, current_revision
from manager.cluster.reasons import swarmctl
from manager.orchestrator.slots import is_wanted
from manager.store.state import State


def still_serving(state: State, service: Service) -> tuple[str, ...]:
    """The advice, if any. Tasks that fail requests stay healthy, so a pause does not take them out."""
    is_suspect = current_revision(service).must_pass or service.rollout.unknown_since
    if not is_suspect or service.rollout.is_better_than_old or awaits_promotion(service):
        return ()
    tasks, number = state.tasks_of_service(service.id), current_revision(service).number
    running = {task.id for task in tasks if keeps_running(task)}
    new = (task for task in tasks if task.revision == number and is_wanted(task))
    if all(task.replacement and task.replacement.task_id in running for task in new):
        return ()  # the pause stops a task whose predecessor still runs
    rollback = swarmctl("service rollback", service.spec.name)
    return (f"the new tasks still get requests until you run `{rollback}`",)


def urgent_command(state: State, service: Service) -> str:
    """The rollback, if the new tasks still get requests and the route fails."""
    update, failure = service.update_status, state.route_failures.get(service.id)
    is_paused = update is not None and update.state is UpdateState.PAUSED
    is_failing = failure is not None and not failure.succeeding_since
    is_urgent = is_paused and is_failing and still_serving(state, service)
    return swarmctl("service rollback", service.spec.name) if is_urgent else ""
