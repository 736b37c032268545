"""What a reader gets in place of a log that is gone: a notice, and the lines in the failure history. Pure."""

from typing import Final

from common.model.engine_json import NANOSECONDS, in_nanoseconds, shown_time
from common.model.failure import Failure
from common.model.task import Task
from common.protocol.messages import LogLine
from manager.dispatcher.logbroker.broker import INCOMPLETE, Selection

DELETED: Final = b"swarmd: the log of this task is gone: it is beyond the task history limit\n"
NOT_ASKED: Final = (
    b"swarmd: this task was removed: add `--since 168h` to ask its node for its log\n"
)
UNREAD: Final = b"swarmd: the log of this task could not be read from its node\n"
_SAVED: Final = b"; its last lines were saved\n"


def node_removed(name: str) -> bytes:
    """The notice for a task of a removed node."""
    return f"swarmd: the log of this task is gone: its node {name} was removed\n".encode()


def warning_line(task_id: str, reason: str, now: float) -> LogLine:
    """Says why lines may be missing."""
    data = f"{INCOMPLETE}: {reason}\n".encode()
    return LogLine(task_id=task_id, stream="stderr", at=now, data=data)


def in_place_of_log(
    task: Task, notice: bytes, failure: Failure | None, selection: Selection
) -> list[LogLine]:
    """Nothing if the selection could have had no line of this task."""
    since_ns, until_ns = selection.since_ns, selection.until_ns or float("inf")
    ended_ns = in_nanoseconds(shown_time(task.status.applied_at) or task.status.timestamp)
    if (
        not selection.tail
        or ended_ns < since_ns
        or in_nanoseconds(shown_time(task.created_at)) > until_ns
    ):
        return []
    saved = [
        line
        for line in (failure.output.log if failure and failure.output else ())
        if since_ns <= line.at_ns <= until_ns
        and (selection.stderr if line.is_stderr else selection.stdout)
    ]
    if selection.tail > 0:
        saved = saved[-selection.tail :]
    lines = [_line(task, one.stream, one.at_ns, f"{one.text}\n".encode()) for one in saved]
    if selection.stderr:
        at_ns, text = (saved[0].at_ns, notice.rstrip() + _SAVED) if saved else (ended_ns, notice)
        lines.insert(0, _line(task, "stderr", at_ns, text))
    return lines


def _line(task: Task, stream: str, at_ns: int, data: bytes) -> LogLine:
    return LogLine(task_id=task.id, stream=stream, at=at_ns / NANOSECONDS, at_ns=at_ns, data=data)
