"""Decides which task reports enter the failure history of a service, and limits the output that Raft carries."""

from collections.abc import Callable
from typing import Final

from common.features import OUTCOMES, is_enabled
from common.model import task_errors
from common.model.failure import Failure
from common.model.node import node_name
from common.model.service import Service
from common.model.task import Task, TaskState, TaskStatus, restarts_after_success, shown_slot
from common.services.task_output import bounded_line, bounded_output
from manager.cluster.rate_limit import TokenBucket
from manager.store.state import State

ERROR_BYTES_MAX: Final = 512
NAME_BYTES_MAX: Final = 256
"""Of an image or a node."""
SERVICE_OUTPUTS_BURST: Final = 10
SERVICE_OUTPUTS_PER_SECOND: Final = 0.5
SWARM_OUTPUTS_BURST: Final = 200
SWARM_OUTPUTS_PER_SECOND: Final = 20.0
SERVICES_REMEMBERED_MAX: Final = 4096

AdmitOutput = Callable[[str], bool]
"""Whether one more output of the service with this id may be stored now."""


class OutputLimits:
    """A token bucket for each service and one for the swarm. Failures beyond them are stored without output."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._swarm = TokenBucket(SWARM_OUTPUTS_BURST, SWARM_OUTPUTS_PER_SECOND)
        self._services: dict[str, TokenBucket] = {}

    def admit(self, service_id: str) -> bool:
        """An ``AdmitOutput``. A service beyond its own limit takes nothing from the others."""
        bucket = self._services.pop(service_id, None) or TokenBucket(
            SERVICE_OUTPUTS_BURST, SERVICE_OUTPUTS_PER_SECOND
        )
        self._services[service_id] = bucket
        if len(self._services) > SERVICES_REMEMBERED_MAX:
            del self._services[next(iter(self._services))]  # the least recently used
        now = self._monotonic()
        return bucket.take(now) and self._swarm.take(now)


def failure_of(state: State, task: Task, status: TaskStatus, admit: AdmitOutput) -> Failure | None:
    """The failure that a reported status adds to the history of the task's service, if any."""
    if status.state <= TaskState.RUNNING or task.status.state > TaskState.RUNNING:
        return None
    service = state.services.get(task.service_id)
    if service is None or not _is_failure(service, task, status.state):
        return None
    if not is_enabled(state.cluster(), OUTCOMES):
        return None
    node, spec, output = state.nodes.get(task.node_id), task.spec.container_spec, status.output
    return Failure(
        task_id=task.id,
        state=status.state,
        slot=shown_slot(task),
        is_global=not task.slot,
        revision=task.revision,
        image=bounded_line(spec.image if spec else "", NAME_BYTES_MAX),
        node_id=task.node_id,
        node_name=bounded_line(node_name(node) if node else "", NAME_BYTES_MAX),
        running_at=task.running_at,
        exit_code=_exit_code(status),
        is_out_of_memory=status.is_out_of_memory,
        error=bounded_line(status.err, ERROR_BYTES_MAX),
        output=bounded_output(output) if output is not None and admit(service.id) else None,
        created_at=task.created_at,
        job_iteration=task.job_iteration,
    )


def _is_failure(service: Service, task: Task, end: TaskState) -> bool:
    job = service.job_status
    if end is TaskState.COMPLETE:
        is_wanted = task.desired_state <= TaskState.RUNNING
        return job is None and is_wanted and restarts_after_success(task)
    # The output of ``service run`` belongs to its client, and its job is removed at once.
    return end in (TaskState.FAILED, TaskState.REJECTED) and (job is None or job.one_off is None)


def _exit_code(status: TaskStatus) -> int | None:
    """Only of a program that exited by itself: an unhealthy one was stopped by its node."""
    has_exited = status.state is TaskState.COMPLETE or task_errors.has_exited(status.err)
    container = status.container_status
    return container.exit_code if has_exited and container is not None else None
