"""The helper process of one side of a transfer: ``main.py send|receive DIRECTORY``.

Its standard input is a socket to the daemon. The sender reads one byte for each pass and writes operations. The
receiver reads one byte and the operations of each pass, and writes lines of JSON: progress, or the result of the pass.
An error goes to standard error.
"""

import json
import os
import socket
import sqlite3
import struct
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

sys.path.append(str(Path(__file__).resolve().parents[3]))

from common.encoding.codec import CodecError
from common.encoding.error_lines import error_line
from common.errors import InvalidInputError, SwarmdError, SystemFailureError
from worker.volumes.transfer import inodes, messages
from worker.volumes.transfer.limits import limit_process
from worker.volumes.transfer.receiver import Receiver
from worker.volumes.transfer.sender import Sender

STALL_SECONDS_MAX: Final = 600
"""How long the source may send nothing during a pass."""


def _send(connection: socket.socket, directory: str) -> None:
    output = messages.Output(connection)
    try:
        with _as_swarmd_errors():
            sender = Sender(os.open(directory, inodes.DIRECTORY), output)
            while request := connection.recv(1):
                if request not in (messages.COPY, messages.FINISH):
                    raise InvalidInputError("invalid request from the target node")
                sender.run_pass(is_final=request == messages.FINISH)
    except SwarmdError as error:
        with suppress(OSError):  # the daemon is gone
            output.send(messages.Failure(str(error)))
            output.flush()
        raise


def _receive(connection: socket.socket, directory: str) -> None:
    def say(**line: Any) -> None:  # noqa: ANN401 - JSON
        connection.sendall(json.dumps(line).encode() + b"\n")

    with _as_swarmd_errors():
        limit = struct.pack("ll", STALL_SECONDS_MAX, 0)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, limit)
        receiver = Receiver(
            os.open(directory, inodes.DIRECTORY),
            messages.operations(connection),
            lambda progress: say(progress=progress),
        )
        while _await_pass(connection):
            say(result=receiver.run_pass())


def _await_pass(connection: socket.socket) -> bool:
    """Waits without a limit: the daemon starts each pass with one byte."""
    while True:
        with suppress(BlockingIOError):
            return bool(connection.recv(1))


@contextmanager
def _as_swarmd_errors() -> Iterator[None]:
    try:
        yield
    except CodecError as error:
        raise messages.protocol_error(error.message[:200]) from error
    except sqlite3.Error as error:
        raise SystemFailureError(f"cannot write the temporary index of files: {error}") from error
    except (OSError, OverflowError, MemoryError, RecursionError) as error:
        reason = str(error) or type(error).__name__
        raise SystemFailureError(f"cannot copy the volume: {reason}") from error


def main() -> int:
    """Runs one side; returns the exit code."""
    role, directory = sys.argv[1:]
    limit_process()
    try:
        (_send if role == "send" else _receive)(socket.socket(fileno=0), directory)
    except SwarmdError as error:
        sys.stderr.write(json.dumps(error_line(error)))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
