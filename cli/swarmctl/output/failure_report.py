"""Explains why a revision did not converge: the reason from the history, and the last log lines of its tasks."""

from collections.abc import Sequence
from typing import Final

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
    try:
        tasks = client.get("/tasks", **query((), **wanted))
    except (ApiError, CannotConnectError):
        return []
    logs = (_log_of(client, task) for task in _suspects(tasks, revision)[:LOG_TASKS_MAX])
    return next(filter(None, logs), [])


def with_log(reason: str, lines: Sequence[str]) -> str:
    """The message of a failure, with log lines below it."""
    return "\n".join([reason, *(f"  | {line}" for line in lines)])


def _suspects(tasks: Sequence[Task], revision: int) -> list[Task]:
    """The tasks of the revision that had a container and do not run: failed ones first, then the newest."""
    own = [
        task
        for task in tasks
        if revision in (0, task.get("SwarmdRevision"))
        and (task["Status"].get("ContainerStatus") or {}).get("ContainerID")
        and not runs(task)
    ]
    return sorted(own, key=lambda task: (has_failed(task), task["CreatedAt"]), reverse=True)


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
