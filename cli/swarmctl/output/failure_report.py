"""Adds the last log lines of a task to the reason of a failure."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.output.log_stream import StreamError, frames
from common.operation import Row

LOG_LINES: Final = 10
REQUEST_SECONDS: Final = 5.0
"""The report must not hold up the failure: a task's node may be unreachable."""
_SLOTS_MAX: Final = 3


def with_log(client: Client, reason: str, task_ids: Iterable[str]) -> str:
    """The reason, and below it the end of the log of the first of these tasks that has one."""
    client = client.with_timeout(REQUEST_SECONDS)
    lines: Sequence[str] = next(filter(None, (_log_of(client, one) for one in task_ids)), ())
    return "\n".join([reason, *(f"  | {line}" for line in lines)])


def why_waiting(row: Row, rows: Iterable[Row]) -> str:
    """What a row that has not ended shows in its details, errors first."""
    details = [one for one in rows if one.parent == row.name]
    errors = [f"{one.name}: {one.text} ({one.error})" for one in details if one.error]
    lines = errors or [f"{one.name}: {one.text}" for one in details if one.state != "succeeded"]
    return ", ".join(lines[:_SLOTS_MAX]) or row.text


def _log_of(client: Client, task_id: str) -> list[str]:
    asked = {"stdout": "1", "stderr": "1", "tail": str(LOG_LINES)}
    try:
        task = client.get(f"/tasks/{task_id}", history="1")
        container = task["Spec"].get("ContainerSpec") or {}
        if container.get("Secrets"):
            return _masked_log(task.get("SwarmdFailure") or {}, task_id)
        stream = client.stream(f"/tasks/{task_id}/logs", **asked)
        chunks = stream if container.get("TTY") else (data for _, data in frames(stream))
        text = b"".join(chunks)
    except (ApiError, CannotConnectError, StreamError):
        return []
    return text.decode(errors="replace").splitlines()[-LOG_LINES:]


def _masked_log(failure: Mapping[str, Any], task_id: str) -> list[str]:
    """The lines that the task's node has saved. Its log is not masked, and errors end up in the output of CI."""
    if (lines := failure.get("Log")) is None:
        return [f"(the log may contain secrets: read it with `swarmctl service logs {task_id}`)"]
    return [line["Text"] for line in lines[-LOG_LINES:]]
