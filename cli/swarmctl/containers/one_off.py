"""Runs a one-off command of a service: creates its job, attaches to the container on its node, and removes the job."""

import signal
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from http import HTTPStatus
from types import FrameType
from typing import Any, Final

from cli.swarmctl.client import ApiError, CannotConnectError, Client, is_unknown_endpoint
from cli.swarmctl.containers.foreground import (
    NOT_RUN,
    DetachedError,
    WaitError,
    attach_and_wait,
    attach_options,
    attach_query,
    exit_code_of_error,
)
from cli.swarmctl.errors import CommandError, FailureError, UsageError
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.follow import Operation, follow
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.status_screen import StatusScreen
from cli.swarmctl.secret_variables import check_variables
from cli.swarmctl.swarm_info import SwarmInfo
from cli.swarmctl.terminal.attach_loop import AttachOptions
from cli.swarmctl.terminal.terminal import TERMINATING, SignalExitError
from common.errors import SwarmdError
from common.model import task_errors
from common.operation import OperationState, Row, Status
from common.system.stopwatch import Stopwatch

RENEW_SECONDS: Final = 3.0
"""The managers remove a job whose client is silent for 15 seconds."""
_DONE: Final = {
    "prepare": ("ready",),
    "start": ("running", "complete"),
    "complete": ("complete",),
    "exit": ("complete",),
}
_ENDED: Final = ("complete", "failed", "rejected", "shutdown", "orphaned", "remove")
Json = Mapping[str, Any]


@contextmanager
def exit_codes_of_run() -> Iterator[None]:
    """Errors exit with 125, so that they are not mistaken for the exit code of the command."""
    try:
        yield
    except ApiError as error:
        raise CommandError(f"Error response from daemon: {error}", NOT_RUN) from None
    except UsageError as error:
        error.exit_code = NOT_RUN
        raise
    except (CannotConnectError, SwarmdError, FailureError) as error:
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
    failover.call(lambda: check_variables(SwarmInfo(client), body.get("Env") or ()))
    try:
        created = failover.call(lambda: client.post(f"/swarmd/services/{service}/run", body))
    except ApiError as error:
        if is_unknown_endpoint(error):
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
        self._task_id, self._is_start_sent, self._has_started = "", False, False
        self._screen = StatusScreen(is_quiet=True)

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
        self._follow("prepare")
        task = self._task()
        node = self._client.on_node(task["NodeID"])
        container = task["Status"]["ContainerStatus"]["ContainerID"]
        has_stdin = how.stdin is not None
        inspect = partial(node.get, f"/containers/{container}/json")
        if has_stdin and not self._failover.call(inspect)["Config"]["StdinOnce"]:
            raise _error(
                f"node {task['NodeID']} runs an older release of swarmd, which cannot close the "
                "command's input: upgrade it, or use --interactive=false"
            )
        streams = attach_query(stdin=has_stdin, stdout=True, stderr=True, keys=None)
        attach = partial(
            attach_and_wait, node, container, how, streams, condition="next-exit", begin=self._start
        )
        try:
            # No input is read before the start, so until then the streams can be opened again.
            code = self._failover.call(attach, may_repeat=lambda: not self._is_start_sent)
        except (WaitError, CannotConnectError, FailureError) as error:
            if how.tty or not self._has_started:
                raise
            raise self._finish_unattached(str(error).removeprefix("Error: ")) from None
        if code == 0:  # a command that is stopped early may exit with 0, too
            self._follow("complete")
        return code

    def _start(self) -> None:
        self._is_start_sent = True
        self._failover.call(lambda: self._client.post(f"/swarmd/services/{self._id}/run/start"))
        self._follow("start")
        self._has_started = True

    def _finish_unattached(self, cause: str) -> CommandError:
        """The connection breaks with every change of leader, which is no reason to kill a migration halfway."""
        echo(f"WARNING: the connection to the command was lost: {cause}", err=True)
        self._follow("exit")
        code = self._task()["Status"]["ContainerStatus"].get("ExitCode", 0)
        message = f"the command exited with {code}, but its input and output may be incomplete"
        return _error(message, code or NOT_RUN)

    def _follow(self, step: str) -> None:
        """Waits until the task has done this step; the managers report what it waits for."""
        failed = f"the command did not {'start' if step in ('prepare', 'start') else 'finish'}"
        parameters = {"step": step, "task": self._task_id}
        fallback = partial(self._from_older_manager, step, failed)
        operation = Operation("one-off", self._id, parameters, "", fallback)
        try:
            status = follow(self._client, operation, self._screen, stopwatch=self._stopwatch)
        except ApiError as error:
            if error.status == HTTPStatus.NOT_FOUND:
                raise _error(f"{failed}: {self._name} was removed") from None
            raise
        if status.state is not OperationState.SUCCEEDED:
            cause = "".join(row.error for row in status.rows)
            is_start = task_errors.has_failed_to_start(cause)
            raise _error(status.reason, exit_code_of_error(cause) if is_start else NOT_RUN)
        self._task_id = status.rows[0].name

    def _task(self) -> Json:
        task: Json = self._failover.call(lambda: self._client.get(f"/tasks/{self._task_id}"))
        return task

    def _from_older_manager(self, step: str, failed: str) -> Status:
        """Follows the task's state, without a deadline."""
        tasks = self._client.get("/tasks", **query((), service=[self._id]))
        task = next((one for one in tasks if self._task_id in ("", one["ID"])), None)
        if task is None and not self._task_id:
            return Status("one-off", self._id, OperationState.RUNNING)
        found = task["Status"] if task else {"State": "remove"}
        error, state = found.get("Err", ""), OperationState.RUNNING
        if found["State"] in _DONE[step] or (
            step in ("start", "exit") and task_errors.has_exited(error)
        ):
            state = OperationState.SUCCEEDED
        elif found["State"] in _ENDED:
            state = OperationState.FAILED
        reason = f"{failed}: {error or 'its task was stopped'}"
        return Status(
            "one-off",
            self._id,
            state,
            reason,
            rows=(Row(task["ID"] if task else "", "", error=error),),
        )
