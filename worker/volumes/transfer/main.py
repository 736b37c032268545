"""The helper process of one side of a transfer: ``main.py send|receive|digest DIRECTORY``.

Its standard input is a socket to the daemon. The sender reads one byte for each pass and writes operations. The
receiver reads one byte and the operations of each pass, and writes lines of JSON to standard output: progress, or the
result of the pass. ``digest`` reads the whole tree, and writes one such line. An error goes to standard error.
"""

import os
import socket
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

sys.path.append(str(Path(__file__).resolve().parents[3]))

from common.errors import InvalidInputError, SwarmdError
from worker.volumes.transfer import inodes, messages
from worker.volumes.transfer.process import as_swarmd_errors, limit_stalls, run_helper, say
from worker.volumes.transfer.receiver import Receiver
from worker.volumes.transfer.sender import Sender, Settling

STALL_SECONDS_MAX: Final = 600
"""How long the source may send nothing during a pass."""


def _send(connection: socket.socket, directory: str) -> None:
    output = messages.Output(connection.sendall)
    try:
        with as_swarmd_errors():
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
    limit_stalls(connection, STALL_SECONDS_MAX)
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


def _digest(_connection: socket.socket, directory: str) -> None:
    root, discard = os.open(directory, inodes.DIRECTORY), messages.Output(lambda _: None)
    say(digest=Sender(root, discard, settling=Settling.EXCLUSIVE).walk()[0].hex())


def main() -> int:
    """Runs one side; returns the exit code."""
    role, directory = sys.argv[1:]
    work = {"send": _send, "receive": _receive, "digest": _digest}[role]
    return run_helper(partial(work, directory=directory), is_source=role == "send")


if __name__ == "__main__":
    sys.exit(main())
