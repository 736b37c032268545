"""The failure history in the API. It has log lines, so its endpoints have the permission of ``…/logs``.

Docker's endpoints include it only with ``history=1``: Docker's clients expect a deleted task to be gone.
"""

from collections.abc import Iterator
from typing import Any, Final

from aiohttp import web

from common.access.permissions import caller_of
from common.engine_api.http import flag
from common.errors import NotFoundError
from common.model.container_spec import ContainerSpec
from common.model.engine_json import rfc3339_of_ns
from common.model.failure import Failure
from common.model.service import Service
from common.model.task import ContainerStatus, Task, TaskSpec, TaskState, TaskStatus
from manager.api.removed_tasks import RemovedTaskCache
from manager.cluster.clock.display import shown_date
from manager.store.state import State

_RESTARTED: Final = "exited with code 0 and was restarted"


def wants_history(request: web.Request) -> bool:
    """Whether the client asks for the failure history too."""
    return flag(request, "history")


def failure_of(state: State, task: Task) -> Failure | None:
    """The entry of a task in its service's history."""
    if task.status.state <= TaskState.RUNNING:
        return None
    return next((one for one in state.failures_of(task.service_id) if one.task_id == task.id), None)


def deleted_tasks(state: State, service_id: str) -> Iterator[Task]:
    """The tasks of a service that only its history still has, oldest first."""
    service = state.services.get(service_id)
    if service is not None:
        for failure in state.failures_of(service_id):
            if failure.task_id not in state.tasks:
                yield _as_task(service, failure)


def find_task(request: web.Request, state: State, removed: RemovedTaskCache) -> Task:
    """The task that the path names; with ``history=1`` also a deleted one, by its id or a unique prefix.

    A removed task whose log was just read is found by its whole id without ``history=1``, too.

    Raises:
        NotFoundError: there is none.
    """
    reference = request.match_info["id"]
    try:
        return state.find_task(reference)
    except NotFoundError:
        found = [
            _as_task(state.services[history.id], failure)
            for history in (state.failure_histories.values() if wants_history(request) else ())
            for failure in history.failures
            if failure.task_id.startswith(reference)
        ] or removed.find(
            state, reference, by_prefix=wants_history(request), is_admin=caller_of(request).is_admin
        )
        if len(found) != 1:
            raise
        return found[0]


def _as_task(service: Service, failure: Failure) -> Task:
    """Of its spec, only the image is known, and the terminal that decides the format of its log."""
    present, code = service.spec.task_template.container_spec, failure.exit_code
    counts_from_zero = failure.job_iteration is not None and not failure.is_global
    return Task(
        id=failure.task_id,
        created_at=failure.created_at,
        updated_at=failure.at,
        service_id=service.id,
        service_name=service.spec.name,
        service_labels=service.spec.labels,
        slot=failure.slot + counts_from_zero,
        job_iteration=failure.job_iteration,
        revision=failure.revision,
        spec=TaskSpec(
            container_spec=ContainerSpec(image=failure.image, tty=bool(present and present.tty))
        ),
        node_id=failure.node_id,
        desired_state=TaskState.SHUTDOWN,
        status=TaskStatus(
            timestamp=failure.at,
            state=failure.state,
            err=failure.error,
            container_status=None if code is None else ContainerStatus(exit_code=code),
        ),
    )


def render_failure(failure: Failure) -> dict[str, Any]:
    """One entry. ``Log`` is null if no output was stored."""
    output = failure.output
    return {
        "TaskID": failure.task_id,
        "Slot": None if failure.is_global else failure.slot,
        "Time": shown_date(failure.at),
        "State": failure.state.name.lower(),
        "Revision": failure.revision,
        "Image": failure.image,
        "NodeID": failure.node_id,
        "NodeName": failure.node_name,
        "ExitCode": failure.exit_code,
        "OOMKilled": failure.is_out_of_memory,
        "Error": _RESTARTED if failure.state is TaskState.COMPLETE else failure.error,
        "HealthOutput": output.health if output else "",
        "Log": None
        if output is None
        else [
            {"Time": rfc3339_of_ns(line.at_ns), "Stream": line.stream, "Text": line.text}
            for line in output.log
        ],
    }
