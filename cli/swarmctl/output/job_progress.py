"""Waits until a run of a job or a migration has ended, and prints its progress and its failed tasks."""

from collections.abc import Sequence
from typing import Final, NamedTuple

import click

from cli.swarmctl.client import Client
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.output import formatting
from cli.swarmctl.output.convergence import Task, has_failed
from cli.swarmctl.output.failure_report import run_log_lines, with_log
from cli.swarmctl.output.job_text import Json, completions, job_kind, last_run, run_failure
from cli.swarmctl.output.live import LiveLines, with_bar
from cli.swarmctl.output.progress import MAX_LINES, poll_service
from cli.swarmctl.output.progress_deadline import ProgressDeadline
from common.labels.table import JOB_TIMEOUT
from common.system.stopwatch import Stopwatch

LISTING_SECONDS_MIN: Final = 1.0
LISTED_TASKS_PER_SECOND: Final = 50
"""Each poll reads only the service and its counters. Tasks are listed less often, the more there are."""
_RETRIES_FOREVER: Final = (
    "Failed tasks are retried without a limit; set one with --restart-max-attempts or --timeout."
)


class RunGoal(NamedTuple):
    """The run that a command waits for."""

    service_id: str
    name: str
    number: int
    timeout_seconds: float = 0.0


def wait_for_run(client: Client, goal: RunGoal, *, quiet: bool) -> None:
    """Returns when the run has succeeded. ``quiet`` hides the progress, but not the tasks that fail.

    Raises:
        click.ClickException: it failed, was superseded or removed, made no progress, or timed out. Exit code 1.
        CannotConnectError: swarmd is away for longer than a restart takes.
        KeyboardInterrupt: the user has stopped waiting; the run continues.
    """
    screen, stopwatch = None if quiet else LiveLines(), Stopwatch()
    poll_service(_RunWait(client, goal, screen, stopwatch).step, goal.name, screen, stopwatch)
    if not quiet:
        click.echo("job complete")


class _RunWait:
    """Polls a job until the manager has stored the outcome of one run."""

    def __init__(
        self, client: Client, goal: RunGoal, screen: LiveLines | None, stopwatch: Stopwatch
    ) -> None:
        self._client, self._goal, self._screen, self._stopwatch = client, goal, screen, stopwatch
        self._deadline = ProgressDeadline(client, stopwatch)
        self._started = stopwatch.read()
        self._next_listing = self._started + LISTING_SECONDS_MIN
        self._reported: set[str] = set()
        self._has_explained_retries = False
        self._last_trouble = ""

    def step(self) -> Json | None:
        """The run once it has succeeded; None while it is pending."""
        service = self._service()
        run = self._own_run(service)
        if run and run == last_run(service):
            self._show(service, run)
        if run.get("Outcome") == "succeeded":
            return run
        if run.get("Outcome") in ("failed", "superseded"):
            raise self._failure(run_failure(self._goal.name, run), service, run)
        if self._stopwatch.read() >= self._next_listing:
            self._check_tasks(service)
        seconds = self._goal.timeout_seconds
        if seconds and self._stopwatch.read() - self._started >= seconds:
            raise self._gave_up(f"not complete after {seconds:g} seconds", service)
        return None

    def _service(self) -> Json:
        """Only the list of services has the counters."""
        listed = self._client.get(
            "/services", status="true", **query((), id=[self._goal.service_id])
        )
        if not listed:
            raise click.ClickException(f"service {self._goal.name} was removed")
        service: Json = listed[0]
        return service

    def _own_run(self, service: Json) -> Json:
        """Empty if a stale read predates the run."""
        latest, number = last_run(service), self._goal.number
        if not job_kind(service):
            raise click.ClickException(
                f"run {number} of {self._goal.name} was superseded: the service is no longer a job"
            )
        if latest.get("Run", -1) <= number:
            return latest if latest.get("Run") == number else {}
        runs: list[Json] = self._client.get(f"/swarmd/services/{self._goal.service_id}/runs")
        own = next((run for run in runs if run["Run"] == number), None)
        if own is None:
            raise click.ClickException(
                f"the outcome of run {number} of {self._goal.name} is no longer stored"
            )
        return own

    def _show(self, service: Json, run: Json) -> None:
        if self._screen is None:
            return
        completed, total = completions(service)
        overall = f"job progress: {completed} out of {total} complete"
        picture = [with_bar(overall, completed, total)]
        if run["Outcome"] == "pending":
            running = (service.get("ServiceStatus") or {}).get("RunningTasks", 0)
            picture.append(f"active tasks: {running}")
        self._screen.show(picture, {"overall": overall})

    def _check_tasks(self, service: Json) -> None:
        """Reports the tasks that fail or cannot start, and applies the progress deadline."""
        wanted = {"service": [self._goal.service_id]}
        if service.get("JobStatus"):
            wanted["_up-to-date"] = ["true"]
        listed: list[Task] = self._client.get("/tasks", **query((), **wanted))
        pause = max(LISTING_SECONDS_MIN, len(listed) / LISTED_TASKS_PER_SECOND)
        self._next_listing = self._stopwatch.read() + pause
        tasks = [task for task in listed if task.get("SwarmdRun", 0) == self._goal.number]
        tasks.sort(key=lambda task: str(task["CreatedAt"]))
        troubles = map(_trouble, tasks) if tasks else [_why_no_task(service)]
        for trouble in filter(None, troubles):
            self._last_trouble = trouble
            if trouble not in self._reported and len(self._reported) < MAX_LINES:
                self._reported.add(trouble)
                self._report(trouble)
        is_looping = _retries_forever(service) and any(map(has_failed, tasks))
        if is_looping and not self._has_explained_retries:
            self._has_explained_retries = True
            self._report(with_log(_RETRIES_FOREVER, self._log(service, {})))
        self._check_deadline(service, tasks, is_looping=is_looping)

    def _check_deadline(self, service: Json, tasks: Sequence[Task], *, is_looping: bool) -> None:
        """A task may run for any time. Waiting for a node and an endless crash loop are limited."""
        if JOB_TIMEOUT.name in (service["Spec"].get("Labels") or {}):
            return
        # A task is "starting" until its healthcheck passes, which that of a job's image may never do.
        is_running = any(task["Status"]["State"] in ("starting", "running") for task in tasks)
        if is_running and not is_looping:
            self._deadline.reset()
        expired = self._deadline.expired(service, tasks, frozenset(map(_milestone, tasks)))
        if expired and not is_running:
            raise self._gave_up(expired, service)

    def _report(self, text: str) -> None:
        if self._screen is not None and self._screen.is_live:
            self._screen.say(text)
        else:
            click.echo(text, err=True)

    def _gave_up(self, reason: str, service: Json) -> click.ClickException:
        why = self._last_trouble or "{} out of {} complete".format(*completions(service))
        run = f"run {self._goal.number} of {self._goal.name}"
        return self._failure(f"{reason}: {why}; {run} continues in the background", service, {})

    def _failure(self, reason: str, service: Json, run: Json) -> click.ClickException:
        return click.ClickException(with_log(reason, self._log(service, run)))

    def _log(self, service: Json, run: Json) -> list[str]:
        return run_log_lines(self._client, service, self._goal.number, run.get("TaskID", ""))


def _trouble(task: Task) -> str:
    """Why the task has failed or does not start. Tasks that wait for the same thing share a line."""
    status = task["Status"]
    if has_failed(task):
        why = status.get("Err") or status.get("Message", "")
        return f"task {formatting.short(task['ID'])} {status['State']}: {why}"
    return f"{status['State']}: {status['Err']}" if status.get("Err") else ""


def _why_no_task(service: Json) -> str:
    """Tasks of a global mode are created only for eligible nodes, so no pending task has the reason."""
    is_global = not service["Spec"]["Mode"].keys().isdisjoint(("Global", "GlobalJob"))
    no_node = "waiting for a ready, active node that satisfies the constraints" if is_global else ""
    return str((service.get("SwarmdRollout") or {}).get("WaitsFor") or no_node)


def _milestone(task: Task) -> str:
    """The same for each attempt of a slot on a node, so that a crash loop is not progress."""
    status = task["Status"]
    return f"{task.get('Slot', 0)} {task.get('NodeID')} {status['State']} {formatting.progress(status)}"


def _retries_forever(service: Json) -> bool:
    """Only plain jobs do: the manager limits the attempts of migrations and scheduled runs."""
    spec = service["Spec"]
    policy = spec["TaskTemplate"].get("RestartPolicy") or {}
    is_limited = (
        policy.get("Condition") == "none"
        or policy.get("MaxAttempts")
        or JOB_TIMEOUT.name in (spec.get("Labels") or {})
    )
    return job_kind(service) == "job" and not is_limited
