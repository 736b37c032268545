"""Runs a one-off command of a service: creates its job, attaches to the container on its node, and removes the job."""

import math
import signal
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from http import HTTPStatus
from types import FrameType
from typing import Any, Final

import click

from cli.swarmctl.client import ApiError, CannotConnectError, Client, is_unknown_route
from cli.swarmctl.containers.foreground import (
    NOT_RUN,
    DetachedError,
    WaitError,
    attach_and_wait,
    attach_options,
    attach_query,
    exit_code_of_error,
)
from cli.swarmctl.errors import CommandError
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.output.display import echo
from cli.swarmctl.terminal.attach_loop import AttachOptions
from cli.swarmctl.terminal.terminal import TERMINATING, SignalExitError
from common.errors import SwarmdError
from common.model import task_errors
from common.system.stopwatch import Stopwatch

RENEW_SECONDS: Final = 3.0
"""The managers remove a job whose client is silent for 15 seconds."""
UNPLACED_SECONDS: Final = 10.0
"""How long the task may find no suitable node."""
STALLED_SECONDS: Final = 600.0
"""How long its status may stay the same while the client waits for the next state."""
QUIET_SECONDS: Final = 2.0
"""A shorter wait is not reported."""
POLL_SECONDS_MIN, POLL_SECONDS_MAX = 0.02, 0.5
_ENDED: Final = ("complete", "failed", "rejected", "shutdown", "orphaned", "remove")
Json = Mapping[str, Any]


@contextmanager
def exit_codes_of_run() -> Iterator[None]:
    """Errors exit with 125, so that they are not mistaken for the exit code of the command."""
    try:
        yield
    except ApiError as error:
        raise CommandError(f"Error response from daemon: {error}", NOT_RUN) from None
    except click.UsageError as error:
        error.exit_code = NOT_RUN  # type: ignore[misc]  # of this error only
        raise
    except (CannotConnectError, SwarmdError, click.ClickException) as error:
        raise _error(str(error)) from None
    except DetachedError:
        raise _error("detached from the command, which stops it") from None
    except CommandError as error:
        if error.exit_code == 1:
            error.exit_code = NOT_RUN
        raise


def run_one_off(client: Client, service: str, body: Json, stopwatch: Stopwatch) -> int:
    """Runs the command that ``body`` describes, and returns its exit code.

    Raises:
        CommandError: the command did not start, or its result is unknown.
        ApiError: swarmd returned an error.
    """
    how = attach_options(tty=body["Tty"], stdin=body["OpenStdin"], sig_proxy=True)
    failover = Failover(stopwatch)
    try:
        created = failover.call(lambda: client.post(f"/swarmd/services/{service}/run", body))
    except ApiError as error:
        if is_unknown_route(error):
            raise _error(
                "one-off commands are not supported by this manager, which runs an older release "
                "of swarmd: upgrade all managers"
            ) from None
        raise
    job = _Job(client, created, failover, stopwatch)
    with _exit_on_signals(), job.leased():
        for warning in created.get("Warnings") or ():
            echo(f"WARNING: {warning}", err=True)
        return job.run(how)


def _error(message: str, code: int = NOT_RUN) -> CommandError:
    return CommandError(f"Error: {message}", code)


@contextmanager
def _exit_on_signals() -> Iterator[None]:
    """Turns termination signals into an exception, so that the job is removed at once."""

    def end(number: int, _frame: FrameType | None) -> None:
        raise SignalExitError(number)

    wanted = (number for number in TERMINATING if signal.getsignal(number) is not signal.SIG_IGN)
    before = {number: signal.signal(number, end) for number in wanted}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


class _Job:
    """The temporary job of one command. It has one task."""

    def __init__(
        self, client: Client, created: Json, failover: Failover, stopwatch: Stopwatch
    ) -> None:
        self._client, self._failover, self._stopwatch = client, failover, stopwatch
        self._id, self._name = created["ID"], created["Name"]
        self._task_id, self._has_started = "", False

    @contextmanager
    def leased(self) -> Iterator[None]:
        """Renews the lease in a thread, and removes the job at the end."""
        done = threading.Event()
        threading.Thread(target=self._renew, args=(done,), daemon=True).start()
        try:
            yield
        finally:
            done.set()
            self._remove()

    def _renew(self, done: threading.Event) -> None:
        client = self._client.with_timeout(RENEW_SECONDS)
        while not done.wait(RENEW_SECONDS):
            try:
                client.post(f"/swarmd/services/{self._id}/run/renew")
            except (ApiError, CannotConnectError):
                continue  # if the lease expires, the command is stopped and `run` reports that

    def _remove(self) -> None:
        try:
            self._client.with_timeout(RENEW_SECONDS).delete(f"/services/{self._id}")
        except (ApiError, CannotConnectError) as error:
            if not isinstance(error, ApiError) or error.status != HTTPStatus.NOT_FOUND:
                echo(f"WARNING: {self._name} is removed when its lease expires: {error}", err=True)

    def run(self, how: AttachOptions) -> int:
        """Attaches before the start, so that no output is lost."""
        task = self._until("start", lambda status: status["State"] == "ready")
        node = self._client.on_node(task["NodeID"])
        container = task["Status"]["ContainerStatus"]["ContainerID"]
        has_stdin = how.stdin is not None
        if has_stdin and not node.get(f"/containers/{container}/json")["Config"]["StdinOnce"]:
            raise _error(
                f"node {task['NodeID']} runs an older release of swarmd, which cannot close the "
                "command's input: upgrade it, or use --interactive=false"
            )
        streams = attach_query(stdin=has_stdin, stdout=True, stderr=True, keys=None)
        try:
            code = attach_and_wait(
                node, container, how, streams, condition="next-exit", begin=self._start
            )
        except (WaitError, CannotConnectError, click.ClickException) as error:
            if how.tty or not self._has_started:
                raise
            raise self._finish_unattached(str(error).removeprefix("Error: ")) from None
        if code == 0:  # a command that is stopped early may exit with 0, too
            self._until("finish", lambda status: status["State"] == "complete")
        return code

    def _start(self) -> None:
        self._failover.call(lambda: self._client.post(f"/swarmd/services/{self._id}/run/start"))
        self._until("start", lambda status: status["State"] == "running" or _has_exited(status))
        self._has_started = True

    def _finish_unattached(self, cause: str) -> CommandError:
        """The connection breaks with every change of leader, which is no reason to kill a migration halfway."""
        echo(f"WARNING: the connection to the command was lost: {cause}", err=True)
        status = self._until("finish", _has_exited, stalled_seconds=math.inf)["Status"]
        code = status["ContainerStatus"].get("ExitCode", 0)
        message = f"the command exited with {code}, but its input and output may be incomplete"
        return _error(message, code or NOT_RUN)

    def _until(
        self,
        goal: str,
        is_reached: Callable[[Json], bool],
        stalled_seconds: float = STALLED_SECONDS,
    ) -> Json:
        """The task, once its status satisfies ``is_reached``; reports what it waits for."""
        pause, shown, seen = POLL_SECONDS_MIN, "", ""
        began = changed = self._stopwatch.read()
        while True:
            task = self._task(goal)
            status, now = task["Status"], self._stopwatch.read()
            if is_reached(status):
                return task
            reason = status.get("Err") or status.get("Message") or status["State"]
            if reason != seen:
                seen, changed = reason, now
            if status["State"] in _ENDED or task["DesiredState"] in ("shutdown", "remove"):
                raise _failure(goal, status)
            is_unplaced = not task.get("NodeID") and now - began >= UNPLACED_SECONDS
            if is_unplaced or now - changed >= stalled_seconds:
                raise _error(f"the command did not {goal} in {now - began:.0f} seconds: {reason}")
            if now - began >= QUIET_SECONDS and reason != shown:
                shown = reason
                echo(f"Waiting for {self._name} to {goal}: {reason}", err=True)
            self._stopwatch.sleep(pause)
            pause = min(max(POLL_SECONDS_MIN, (now - began) / 10), POLL_SECONDS_MAX)

    def _task(self, goal: str) -> Json:
        wanted = query((), service=[self._id])
        try:
            tasks: list[Json] = self._failover.call(lambda: self._client.get("/tasks", **wanted))
        except ApiError as error:
            if error.status == HTTPStatus.NOT_FOUND:
                raise _error(f"the command did not {goal}: {self._name} was removed") from None
            raise
        task = next((one for one in tasks if self._task_id in ("", one["ID"])), None)
        if task is None and self._task_id:
            raise _error(f"the command did not {goal}: its task was removed")
        if task is None:
            return {"DesiredState": "ready", "Status": {"State": "new"}}
        self._task_id = task["ID"]
        return task


def _has_exited(status: Json) -> bool:
    return status["State"] == "complete" or task_errors.has_exited(status.get("Err") or "")


def _failure(goal: str, status: Json) -> CommandError:
    reason = status.get("Err") or "its task was stopped, for example by a node drain"
    code = exit_code_of_error(reason) if task_errors.has_failed_to_start(reason) else NOT_RUN
    return _error(f"the command did not {goal}: {reason}", code)
