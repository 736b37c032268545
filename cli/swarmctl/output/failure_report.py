"""Explains why a revision or a job's run failed: the reason from the history, and the last log lines of its tasks."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.output.convergence import Look, Task, has_failed, runs, why_replaced
from cli.swarmctl.output.log_stream import StreamError, frames

LOG_LINES: Final = 10
LOG_TASKS_MAX: Final = 3
"""How many tasks are tried until one has a log."""
REQUEST_SECONDS: Final = 5.0
"""The report must not hold up the failure: a task's node may be unreachable."""


def failure_reason(client: Client, service_id: str, look: Look, submitted: int) -> str:
    """Why the look has failed. If the submitted revision was replaced, only the history has the cause."""
    if not look.replaced_by:
        return look.reason
    try:
        history = client.with_timeout(REQUEST_SECONDS).get(
            f"/swarmd/services/{service_id}/revisions"
        )
    except (ApiError, CannotConnectError) as error:
        return f"{look.reason} (its history is not available: {error})"
    reason, current = why_replaced(history, submitted), history[-1]
    if current["Restores"] and current["Outcome"] == "failed":
        return f"{reason}; the rollback failed as well: {current['Reason']}"
    return reason


def last_log_lines(client: Client, service_id: str, revision: int = 0) -> list[str]:
    """The end of the log of the revision's task that failed last, else of one that does not run yet.

    Revision 0 stands for the tasks that are up to date. The result is empty if no such task has a readable log.
    """
    client = client.with_timeout(REQUEST_SECONDS)
    wanted = {"service": [service_id]} | ({} if revision else {"_up-to-date": ["true"]})
    tasks = _listed(client, wanted)
    own = [task for task in tasks if revision in (0, task.get("SwarmdRevision"))]
    return _first_log(client, [task for task in own if not runs(task)])


def run_log_lines(client: Client, service: Mapping[str, Any], run: int, task_id: str) -> list[str]:
    """The end of the log of the task that decided a run; without one, of the run's task that failed or started last."""
    client = client.with_timeout(REQUEST_SECONDS)
    if task_id:
        return _log_of(client, {"ID": task_id, "Spec": service["Spec"]["TaskTemplate"]})
    tasks = _listed(client, {"service": [service["ID"]]})
    own = [task for task in tasks if task.get("SwarmdRun", 0) == run]
    return _first_log(client, [task for task in own if task["Status"]["State"] != "complete"])


def with_log(reason: str, lines: Sequence[str]) -> str:
    """The message of a failure, with log lines below it."""
    return "\n".join([reason, *(f"  | {line}" for line in lines)])


def _listed(client: Client, wanted: Mapping[str, list[str]]) -> list[Task]:
    try:
        tasks: list[Task] = client.get("/tasks", **query((), **wanted))
    except (ApiError, CannotConnectError):
        return []
    return tasks


def _first_log(client: Client, tasks: Sequence[Task]) -> list[str]:
    """Tries the tasks that had a container: failed ones first, then the newest."""
    started = [
        one for one in tasks if (one["Status"].get("ContainerStatus") or {}).get("ContainerID")
    ]
    started.sort(key=lambda task: (has_failed(task), task["CreatedAt"]), reverse=True)
    return next(filter(None, (_log_of(client, task) for task in started[:LOG_TASKS_MAX])), [])


def _log_of(client: Client, task: Task) -> list[str]:
    container = task.get("Spec", {}).get("ContainerSpec") or {}
    asked = {"stdout": "1", "stderr": "1", "tail": str(LOG_LINES)}
    try:
        stream = client.stream(f"/tasks/{task['ID']}/logs", **asked)
        chunks = stream if container.get("TTY") else (data for _, data in frames(stream))
        text = b"".join(chunks)
    except (ApiError, CannotConnectError, StreamError):
        return []
    return text.decode(errors="replace").splitlines()[-LOG_LINES:]
