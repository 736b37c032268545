"""Reads a container's log from systemd's journal, through ``journalctl``."""

import asyncio
import json
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import AsyncGenerator, Callable
from typing import Final

from common.errors import os_errors
from worker.containers.logs import LogQuery, LogRecord

LINE_BYTES_MAX: Final = 1024 * 1024
"""A longer entry is skipped."""
_NANOSECONDS: Final = 10**9
STDOUT_PRIORITY: Final = "6"
STDERR_PRIORITY: Final = "3"
LOOK_SECONDS: Final = 0.5
"""After so long without a line a follower checks whether the container has ended."""


def journal_command(container_id: str, query: LogQuery, program: str = "journalctl") -> list[str]:
    """The ``journalctl`` command for a query; it prints a JSON object for each entry."""
    command = [program, "--quiet", "--output=json", "--all", "--no-pager"]
    if query.since_ns:
        command.append(f"--since=@{_in_seconds(query.since_ns)}")
    if query.until_ns:
        command.append(f"--until=@{_in_seconds(query.until_ns)}")
    if query.tail >= 0:
        command.append(f"--lines={query.tail}")
    elif query.follow:
        command.append("--lines=all")
    if query.follow:
        command.append("--follow")
    if not (query.stdout and query.stderr):
        command.append(f"PRIORITY={STDERR_PRIORITY if query.stderr else STDOUT_PRIORITY}")
    return [*command, f"CONTAINER_ID_FULL={container_id}"]


def _in_seconds(moment_ns: int) -> str:
    """With microseconds, as the journal counts."""
    seconds, nanos = divmod(moment_ns, _NANOSECONDS)
    return f"{seconds}.{nanos // 1000:06d}"


def record_of(line: bytes) -> LogRecord | None:
    """Parses an entry; None if it is not from a container."""
    try:
        entry = json.loads(line)
        message = entry["MESSAGE"]
        data = bytes(message) if isinstance(message, list) else str(message).encode()
        at = entry.get("SYSLOG_TIMESTAMP")
        when = int(at) if at else int(entry["__REALTIME_TIMESTAMP"]) * 1000
    except (ValueError, KeyError, TypeError):
        return None
    is_error = entry.get("PRIORITY") == STDERR_PRIORITY
    ending = b"" if entry.get("CONTAINER_PARTIAL_MESSAGE") == "true" else b"\n"
    return LogRecord(stream="stderr" if is_error else "stdout", at_ns=when, data=data + ending)


async def read_journal(
    container_id: str,
    query: LogQuery,
    *,
    has_ended: Callable[[], bool],
    program: str = "journalctl",
) -> AsyncGenerator[LogRecord, None]:
    """Yields the entries that a query asks for, oldest first; with ``follow`` until the container has ended.

    Raises:
        SystemFailureError: the program is not there.
    """
    command = journal_command(container_id, query, program)
    with os_errors(f"cannot read the journal: {command[0]}"):
        process = await asyncio.create_subprocess_exec(
            *command, stdin=DEVNULL, stdout=PIPE, stderr=DEVNULL, limit=LINE_BYTES_MAX
        )
    assert process.stdout is not None, "stdout is a pipe"  # noqa: S101 - our own mistake
    try:
        async for line in _lines(process.stdout, has_ended):
            record = record_of(line)
            if record is not None and record.at_ns >= query.since_ns:
                yield record
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def _lines(
    reader: asyncio.StreamReader, has_ended: Callable[[], bool]
) -> AsyncGenerator[bytes, None]:
    """Lines until the end of the output; a follower also stops one ``LOOK_SECONDS`` after the container has ended."""
    was_over = False
    while True:
        try:
            async with asyncio.timeout(LOOK_SECONDS):
                line = await reader.readline()
        except TimeoutError:
            if was_over:
                return
            was_over = has_ended()
        except ValueError:  # too long: it was thrown away
            continue
        else:
            if not line:
                return
            yield line
