"""The inside of a helper process that ``helper.py`` has started: its sockets, and how it reports an error."""

import json
import os
import socket
import sqlite3
import struct
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from common.encoding.error_lines import error_line
from common.errors import SwarmdError, SystemFailureError
from common.system.disk_space import is_disk_full
from worker.volumes.transfer.limits import limit_process
from worker.volumes.transfer.space import DISK_FULL_EXIT_CODE, DiskFullError, disk_full_error

CONTROL: Final = 1
"""The descriptor of the socket for lines of JSON."""


def run_helper(work: Callable[[socket.socket], None], *, is_source: bool) -> int:
    """Runs ``work`` with the socket that leads to the other node; returns the exit code."""
    limit_process(is_source=is_source)
    try:
        with as_swarmd_errors():
            work(socket.socket(fileno=0))
    except SwarmdError as error:
        sys.stderr.write(json.dumps(error_line(error)))
        return DISK_FULL_EXIT_CODE if isinstance(error, DiskFullError) else 1
    return 0


def run_steps(job: Callable[..., object]) -> int:
    """Creates a job from the daemon's first line. Each further line names a method, and is answered with its result."""

    def serve(_connection: socket.socket) -> None:
        with os.fdopen(CONTROL, "rb", closefd=False) as control:
            lines = map(json.loads, control)
            steps = job(**next(lines))
            for line in lines:
                say(result=getattr(steps, line.pop("step"))(**line))

    return run_helper(serve, is_source=True)


def say(**line: object) -> None:
    """Sends a short line to the daemon."""
    os.write(CONTROL, json.dumps(line).encode() + b"\n")


def limit_stalls(connection: socket.socket, seconds: int) -> None:
    """Makes a read or write fail with ``BlockingIOError`` after this long; 0 removes the limit."""
    for option in (socket.SO_RCVTIMEO, socket.SO_SNDTIMEO):
        connection.setsockopt(socket.SOL_SOCKET, option, struct.pack("ll", seconds, 0))


@contextmanager
def as_swarmd_errors() -> Iterator[None]:
    """Converts the errors of the disk, the index and the resource limits."""
    try:
        yield
    except sqlite3.Error as error:
        is_full = getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL
        kind = DiskFullError if is_full else SystemFailureError
        raise kind(f"cannot write the temporary index of files: {error}") from error
    except (OSError, OverflowError, MemoryError, RecursionError) as error:
        if is_disk_full(error):
            raise disk_full_error() from error
        reason = str(error) or type(error).__name__
        raise SystemFailureError(f"cannot copy the volume: {reason}") from error
