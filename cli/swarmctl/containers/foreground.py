"""Attaches to a container's process, waits for it, and maps errors to docker's exit codes."""

import os
import sys
from collections.abc import Callable
from contextlib import closing
from typing import Any

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.errors import CommandError, failure
from cli.swarmctl.output.log_stream import StreamError
from cli.swarmctl.terminal import terminal
from cli.swarmctl.terminal.attach_loop import (
    AttachOptions,
    End,
    RemoteProcess,
    raw_terminal,
    run_attach,
)
from common.engine_api.detach_keys import detach_sequence
from common.errors import InvalidInputError

NOT_RUN, NOT_EXECUTABLE, NOT_FOUND = 125, 126, 127
"""Docker's exit codes: error from the daemon, command not executable, command not found."""
_NO_SUCH_COMMAND = ("executable file not found", "no such file or directory")
_NO_SUCH_RIGHT = ("permission denied", "is a directory", "exec format error")


class DetachedError(CommandError):
    """The user typed the detach keys: attach and exec exit 1, run and start exit 0, as docker does."""

    def __init__(self) -> None:
        super().__init__("read escape sequence")


class WaitError(CommandError):
    """Waiting for the container failed; it may still be running."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"Error: {reason}", NOT_RUN)


def exit_code_of_error(message: str) -> int:
    """Docker's exit code for an error at the start: its CLI also goes by the system's text within the message."""
    text = message.lower()
    if any(words in text for words in _NO_SUCH_COMMAND):
        return NOT_FOUND
    return NOT_EXECUTABLE if any(words in text for words in _NO_SUCH_RIGHT) else NOT_RUN


def attach_options(
    *,
    tty: bool,
    stdin: bool,
    detach_keys: str | None = None,
    sig_proxy: bool = False,
    is_detached: bool = False,
) -> AttachOptions:
    """Options for attaching to a process.

    Raises:
        FailureError: a TTY is required but stdin is none, or the detach keys are invalid.
    """
    if not (terminal.HAS_POSIX_TERMINAL or is_detached):
        raise failure("swarmctl cannot attach on Windows: use --detach, WSL or the docker CLI")
    descriptor = _standard_input() if stdin else None
    if tty and descriptor is not None and not os.isatty(descriptor):
        raise CommandError("the input device is not a TTY")
    try:
        keys = detach_sequence(detach_keys or "")
    except InvalidInputError as error:
        raise failure(str(error)) from None
    return AttachOptions(tty=tty, stdin=descriptor, keys=keys, sig_proxy=sig_proxy and not tty)


def _standard_input() -> int:
    try:
        return sys.stdin.fileno()
    except (AttributeError, OSError, ValueError):  # stdin is closed
        return os.open(os.devnull, os.O_RDONLY)


def console_size() -> list[int] | None:
    """Rows and columns of the user's terminal."""
    try:
        found = terminal.size(sys.stdout.fileno())
    except (OSError, ValueError):
        return None
    return list(found) if found else None


def attach_query(*, stdin: bool, stdout: bool, stderr: bool, keys: str | None) -> dict[str, str]:
    """The query string of an attach."""
    given = {"stream": True, "stdin": stdin, "stdout": stdout, "stderr": stderr}
    asked = {name: "1" for name, wanted in given.items() if wanted}
    return asked | ({"detachKeys": keys} if keys else {})


def attach_and_wait(
    client: Client,
    container: str,
    how: AttachOptions,
    query: dict[str, str],
    *,
    condition: str = "",
    begin: Callable[[], Any] = lambda: None,
) -> int:
    """Attaches to a container, calls ``begin`` (which starts it), and returns its exit code.

    Raises:
        ApiError: swarmd returned an error.
        DetachedError: the user detached.
        WaitError: the exit code is not known.
    """
    path = f"/containers/{container}"
    wanted = {"condition": condition} if condition else {}
    with closing(client.post_upgrade(f"{path}/attach", **query)) as duplex:  # noqa: SIM117 - in this order
        with client.post_deferred(f"{path}/wait", **wanted) as ended, raw_terminal(how):
            begin()
            if (
                checked_stream(lambda: run_attach(duplex, how, RemoteProcess(client, path)))
                is End.DETACHED
            ):
                raise DetachedError
            return exit_code(ended)


def checked_stream(loop: Callable[[], End]) -> End:
    """Runs the attach loop and reports a broken stream.

    Raises:
        FailureError: the stream is broken.
        WaitError: the connection was lost.
    """
    try:
        return loop()
    except StreamError as error:
        raise failure(str(error)) from None
    except CannotConnectError as error:
        raise WaitError(str(error)) from None


def exit_code(ended: Callable[[], Any]) -> int:
    """Waits for a container's exit code.

    Raises:
        WaitError: the exit code is not known.
    """
    try:
        answer = ended() or {}
    except (ApiError, CannotConnectError) as error:
        raise WaitError(f"error waiting for container: {error}") from None
    failure = (answer.get("Error") or {}).get("Message")
    if failure:
        raise WaitError(str(failure))
    if "StatusCode" not in answer:
        raise WaitError("error waiting for container: lost the connection to swarmd")
    return int(answer["StatusCode"])
