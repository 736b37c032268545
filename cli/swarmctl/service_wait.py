"""Waits for the rollout of a service or the run of a job, and turns its status into messages and an exit code."""

from functools import partial
from typing import Final, NamedTuple

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.docker_wait import ServiceWait, run_status
from cli.swarmctl.errors import failure
from cli.swarmctl.failover import Failover
from cli.swarmctl.follow import Operation, follow, has_stopped
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.failure_report import why_waiting, with_log
from cli.swarmctl.output.job_text import job_kind, last_run, next_run, run_failure
from cli.swarmctl.output.shown_warnings import shown_warnings
from cli.swarmctl.output.status_screen import StatusScreen
from cli.swarmctl.volume_copies import NOT_FOUND
from common.operation import OperationState, Status
from common.system.stopwatch import Stopwatch, now

VERIFY_SECONDS_MAX: Final = 6.0
_BACKGROUND: Final = (
    "Operation continuing in background.\nUse `swarmctl service ps {}` to check progress."
)


class Submission(NamedTuple):
    """What a command has submitted, and so what it waits for."""

    revision: int | None = None
    """0 if the manager keeps none. None: the command has changed no task's spec, so any revision will do."""
    replicas: int | None = None
    """The number of replicas, if the command has set it."""
    ends_at_canaries: bool = False
    """It has asked for canaries: unless they are promoted automatically, it is done when they are ready."""
    is_rollback: bool = False


_UNCHANGED: Final = Submission()


def wait_for_convergence(
    client: Client,
    service_id: str,
    *,
    name: str,
    quiet: bool,
    submission: Submission = _UNCHANGED,
    timeout_seconds: float = 0.0,
) -> None:
    """Returns when the service has converged; without ``timeout_seconds``, the progress deadline is the limit.

    Raises:
        FailureError: it failed, was paused, rolled back, superseded or removed, or timed out. Exit code 1.
    """
    revision, replicas, ends_at_canaries, is_rollback = submission
    numbers = {"revision": revision, "replicas": replicas, "canaries": int(ends_at_canaries)}
    parameters = {key: str(value) for key, value in numbers.items() if value is not None}
    older = ServiceWait(client, service_id, Stopwatch(), revision)
    older.is_rollback = is_rollback

    def fallback() -> Status:
        row = older.row("overall progress")
        state, reason = row.state, row.error
        if state is OperationState.PAUSED:
            state = OperationState.SUCCEEDED if ends_at_canaries else OperationState.RUNNING
            reason = f"The canaries are healthy. Run `swarmctl service promote {name}`."
        rows = () if older.is_job else (row._replace(error=""),)
        return Status("rollout", service_id, state, reason, rows=rows)

    operation = Operation("" if revision == 0 else "rollout", service_id, parameters, "", fallback)
    status = _follow(client, operation, name, timeout_seconds, quiet=quiet)
    _require_success(client, status, f"not converged after {timeout_seconds:g} seconds: {{}}")
    if status.reason:
        echo(status.reason, err=quiet)
    elif not status.rows:
        _report_no_run(client, service_id, name, quiet=quiet)
    elif not quiet:
        echo(f"verify: Service {name} converged")


def wait_for_run(
    client: Client, service_id: str, number: int, *, name: str, quiet: bool, timeout_seconds: float
) -> None:
    """Returns when the run has succeeded. ``quiet`` hides the progress, but not the tasks that fail.

    Raises:
        FailureError: it failed, was superseded or removed, made no progress, or timed out. Exit code 1.
    """
    fallback = partial(run_status, client, service_id, name, number)
    operation = Operation("run", service_id, {"run": str(number)}, "", fallback)
    status = _follow(client, operation, name, timeout_seconds, quiet=quiet)
    late = f"not complete after {timeout_seconds:g} seconds: {{}}"
    _require_success(client, status, f"{late}; run {number} of {name} continues in the background")
    if not quiet:
        echo("job complete")


def _follow(
    client: Client, operation: Operation, name: str, seconds: float, *, quiet: bool
) -> Status:
    """A timeout replaces the progress deadline, and does not cut short the verification of tasks that all run."""
    parameters = {**operation.parameters, "deadline": "0" if seconds else "1"}
    operation = operation._replace(parameters=parameters, background=_BACKGROUND.format(name))
    screen = StatusScreen(is_quiet=quiet, printed=shown_warnings())
    try:
        status = follow(client, operation, screen, timeout_seconds=seconds)
        if _is_verifying(status):
            status = follow(
                client,
                operation,
                screen,
                until=lambda status: not _is_verifying(status),
                timeout_seconds=VERIFY_SECONDS_MAX,
            )
    except ApiError as error:
        if error.status == NOT_FOUND:
            raise failure(f"service {name} was removed") from None
        raise
    return status


def _is_verifying(status: Status) -> bool:
    return not has_stopped(status) and any(row.name == "verify" for row in status.rows)


def _require_success(client: Client, status: Status, timed_out: str) -> None:
    if status.state is OperationState.SUCCEEDED:
        return
    reason, rows = status.reason, status.rows
    if not has_stopped(status):
        why = [*status.warnings, *status.notes[-1:]]
        why = why or [f"waiting for {one}" for one in status.waits_for]
        why = why or [why_waiting(one, rows) for one in rows[:1]]
        reason = timed_out.replace("{}", "; ".join(why), 1)
    raise failure(with_log(client, reason, rows[0].log_tasks if rows else ()))


def _report_no_run(client: Client, service_id: str, name: str, *, quiet: bool) -> None:
    """For a job or a migration of which the command has started no run."""
    failover = Failover(Stopwatch(), has_reached_manager=True)
    service = failover.call(lambda: client.get(f"/services/{service_id}"))
    if (run := last_run(service)).get("Outcome") == "failed":
        echo(f"WARNING: {run_failure(name, run)}", err=True)
    if job_kind(service) == "scheduled":
        echo(f"Next run: {next_run(service, now())}", err=quiet)
    else:
        echo(f"No new run of {name} was started.", err=quiet)
