"""Reads the last log lines of a task that has ended, for its error and for its service's failure history."""

import asyncio
from collections.abc import Iterator, Sequence
from typing import Final

from common.errors import SwarmdError
from common.model.task import OutputLine, TaskOutput
from common.services.task_output import LOG_LINES_MAX, RAW_LINE_MAX, bounded_output
from worker.agent.interfaces import Containers
from worker.containers.logs import LogQuery, LogRecord

READ_SECONDS_MAX: Final = 2.0
"""A slow disk or journal must not delay the task's replacement."""


async def last_lines(
    containers: Containers, container_id: str, secrets: Sequence[bytes] = ()
) -> tuple[OutputLine, ...]:
    """The end of the container's log, as plain text without the secrets; empty if it cannot be read. Writes nothing."""
    # A secret may begin in the record before the first one that is kept.
    query = LogQuery(tail=LOG_LINES_MAX + bool(secrets))
    try:
        async with asyncio.timeout(READ_SECONDS_MAX):
            records = [record async for record in containers.logs(container_id, query)]
    except (SwarmdError, OSError, TimeoutError):  # such as a log driver that keeps nothing here
        return ()
    lines = _masked(records, secrets)
    log = await asyncio.to_thread(lambda: tuple(lines)) if secrets and records else tuple(lines)
    return bounded_output(TaskOutput(log=log)).log


def _masked(records: Sequence[LogRecord], secrets: Sequence[bytes]) -> Iterator[OutputLine]:
    """Each stream is masked as a whole, because the log splits a long line into several records."""
    from worker.containers.secret_masking import SecretMask  # noqa: PLC0415 - only after a failure

    mask, offsets = SecretMask(secrets), {record.stream: 0 for record in records}
    streams = {
        name: b"".join(record.data for record in records if record.stream == name)
        for name in offsets
    }
    for record in records:
        start, size = offsets[record.stream], len(record.data)
        offsets[record.stream] += size
        data = mask.apply(streams[record.stream], start, start + min(size, RAW_LINE_MAX))
        text = data.decode(errors="replace")
        yield OutputLine(text=text, at_ns=record.at_ns, is_stderr=record.stream == "stderr")
