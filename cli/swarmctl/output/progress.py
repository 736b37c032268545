"""Waits until a service has converged, and prints the progress."""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, TypeVar

import click

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.failover import FAILOVER_SECONDS, UNAVAILABLE
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.output.convergence import (
    Look,
    Task,
    Verdict,
    has_failed,
    judge,
    judge_replicas,
    last_failure,
    runs,
    superseded_failures,
    unfinished_rollout,
    without_past_update,
)
from cli.swarmctl.output.failure_report import failure_reason, last_log_lines, with_log
from cli.swarmctl.output.job_text import job_kind, last_run, next_run, run_failure
from cli.swarmctl.output.live import LiveLines, with_bar
from cli.swarmctl.output.progress_deadline import ProgressDeadline
from cli.swarmctl.volume_copies import NOT_FOUND
from common.labels.table import PROMOTE_AFTER
from common.system.stopwatch import Stopwatch, now

POLL_SECONDS = 0.1
VERIFY_SECONDS = 5.0
"""How long all tasks must run before a service without an update counts as converged (Docker's)."""
STUCK_SECONDS = 2.0
"""How long a failed slot may be without a new task before it counts as given up."""
REFUSED_SECONDS = 12.0
"""The same while there are nodes that were not asked yet: managers ask another one every five seconds, or sooner."""
RECONNECT_SECONDS = 15.0
"""How long swarmd may be away (a restart of it) while we wait."""
MAX_LINES = 20
"""Beyond so many tasks only the overall line and the errors are shown."""
_Outcome = TypeVar("_Outcome")


class Submission(NamedTuple):
    """What a command has submitted, and so what it waits for."""

    revision: int = 0
    """The ``SwarmdRevision`` of the response; 0 if the manager sent none."""
    replicas: int | None = None
    """The number of replicas, if the command has set it."""
    any_revision: bool = False
    """It has changed no task's spec: the replicas may run any revision."""
    ends_at_canaries: bool = False
    """It has asked for canaries: unless they are promoted automatically, it is done when they are ready."""


_UNKNOWN = Submission()


def wait_for_convergence(  # noqa: PLR0913 - options with defaults
    client: Client,
    service_id: str,
    *,
    name: str = "",
    quiet: bool,
    submission: Submission = _UNKNOWN,
    rollback_asked: bool = False,
    is_changed: bool = True,
    timeout_seconds: float = 0.0,
    stopwatch: Stopwatch | None = None,
) -> None:
    """Returns when the service has converged; without ``timeout_seconds``, the progress deadline is the limit.

    Unless ``is_changed``, earlier failures of tasks and updates are ignored, and it returns as soon as all tasks run.

    Raises:
        click.ClickException: it failed, was paused, rolled back, superseded or removed, or timed out. Exit code 1.
        CannotConnectError: swarmd is away for longer than a restart takes.
        KeyboardInterrupt: the user does not want to wait any longer, and has been told that the operation goes on.
    """
    screen = None if quiet else LiveLines()
    goal = _Goal(
        service_id, name or service_id, submission, rollback_asked, is_changed, timeout_seconds
    )
    stopwatch = stopwatch or Stopwatch()
    result = poll_service(_Wait(client, goal, screen, stopwatch).step, goal.name, screen, stopwatch)
    if result.warning:
        click.echo(f"WARNING: {result.warning}", err=True)
    if result.next_step:
        click.echo(result.next_step, err=quiet)
    elif not quiet:
        click.echo(f"verify: Service {name or service_id} converged")


def poll_service(
    step: Callable[[], _Outcome | None], name: str, screen: LiveLines | None, stopwatch: Stopwatch
) -> _Outcome:
    """Repeats ``step`` until it has a result, across leader elections and restarts of swarmd; closes the screen."""
    try:
        try:
            return _poll(step, name, stopwatch)
        finally:
            if screen is not None:
                screen.close()
    except (KeyboardInterrupt, CannotConnectError):
        click.echo(
            f"Operation continuing in background.\nUse `swarmctl service ps {name}` to check progress.",
            err=True,
        )
        raise


def _poll(step: Callable[[], _Outcome | None], name: str, stopwatch: Stopwatch) -> _Outcome:
    last_answer = stopwatch.read()
    while True:
        try:
            result = step()
        except CannotConnectError:
            if stopwatch.read() - last_answer > RECONNECT_SECONDS:
                raise
        except ApiError as error:
            if error.status == NOT_FOUND:
                raise click.ClickException(f"service {name} was removed") from None
            if error.status != UNAVAILABLE or stopwatch.read() - last_answer > FAILOVER_SECONDS:
                raise
        else:
            if result is not None:
                return result
            last_answer = stopwatch.read()
        stopwatch.sleep(POLL_SECONDS)


def able_nodes(client: Client) -> set[str]:
    """The nodes that take tasks."""
    return {
        str(node["ID"])
        for node in client.get("/nodes")
        if node["Status"]["State"] == "ready" and node["Spec"]["Availability"] == "active"
    }


def _covered(nodes: Sequence[dict[str, Any]], tasks: Sequence[Task]) -> int:
    """How many of the nodes a global service covers."""
    able = {
        node["ID"]
        for node in nodes
        if node["Status"]["State"] == "ready" and node["Spec"]["Availability"] != "drain"
    }
    used = {task.get("NodeID") for task in tasks if task["Status"]["State"] != "shutdown"}
    return len(used & able) or len(able)


class Patience:
    """How long what looks at one service show must last until it is its outcome."""

    def __init__(self, stopwatch: Stopwatch, nodes: Callable[[], set[str]]) -> None:
        self._stopwatch, self._nodes = stopwatch, nodes
        self._same: tuple[Verdict | None, float] = (None, 0.0)
        self._refused: tuple[frozenset[str], float] = (frozenset(), 0.0)
        """Nodes that could not run a task, and when the last of them was found."""
        self.lasts = 0.0
        """For how long the verdict has been the last one."""

    def outcome(self, look: Look, verify_seconds: float = VERIFY_SECONDS) -> Verdict:
        """CONVERGED, FAILED, or WAITING as long as it is neither."""
        moment = self._stopwatch.read()
        if self._same[0] is not look.verdict:
            self._same = (look.verdict, moment)
        self.lasts = moment - self._same[1]
        match look.verdict:
            case Verdict.RUNNING if self.lasts >= verify_seconds:
                return Verdict.CONVERGED
            case Verdict.STUCK if self._is_given_up(look):
                return Verdict.FAILED
            case Verdict.CONVERGED | Verdict.FAILED:
                return look.verdict
            case _:
                return Verdict.WAITING

    def _is_given_up(self, look: Look) -> bool:
        """Whether a slot is stuck for good: not while its tasks may go to a node that was not asked yet."""
        nodes, since = self._refused
        if not look.refused_by <= nodes:
            nodes, since = self._refused = nodes | look.refused_by, self._stopwatch.read()
        if self.lasts < STUCK_SECONDS:
            return False
        if not look.refused_by or self._nodes() <= nodes:
            return True
        return min(self.lasts, self._stopwatch.read() - since) >= REFUSED_SECONDS


class _Goal(NamedTuple):
    """The arguments of ``wait_for_convergence`` that say what to wait for."""

    service_id: str
    name: str
    submission: Submission
    rollback_asked: bool
    is_changed: bool
    timeout_seconds: float


class _Result(NamedTuple):
    """What is left to say after a wait that succeeded."""

    warning: str = ""
    next_step: str = ""


class _Wait:
    """Looks again and again until there is a verdict."""

    def __init__(
        self, client: Client, goal: _Goal, screen: LiveLines | None, stopwatch: Stopwatch
    ) -> None:
        self._client, self._id, self._screen = client, goal.service_id, screen
        self._stopwatch, self._goal, self._submission = stopwatch, goal, goal.submission
        self._patience = Patience(stopwatch, lambda: able_nodes(client))
        self._deadline = ProgressDeadline(client, stopwatch)
        self._started = stopwatch.read()
        self._earlier_failures: set[str] | None = None
        self._written = ""
        """The manager's time of the service's last change, at the first look."""
        self._has_announced_canaries = False
        self._service: dict[str, Any] = {}
        self._tasks: list[Task] = []

    def step(self) -> _Result | None:
        """One look at the service; None if the wait continues."""
        self._service = self._client.get(f"/services/{self._id}")
        if job_kind(self._service):
            return _without_run(self._service, self._goal.name)
        look = self._look()
        verify_seconds = VERIFY_SECONDS if self._goal.is_changed else 0.0
        outcome = self._patience.outcome(look, verify_seconds)
        if self._screen is not None:
            picture = _picture(look, verify_seconds - self._patience.lasts)
            self._screen.show(picture, {"overall": _overall(look)}, look.troubles)
        is_replaced = look.replaced_by or look.rolling_back
        if self._submission.replicas not in (None, look.wanted) and not is_replaced:
            raise click.ClickException(
                f"another client changed the number of replicas from {self._submission.replicas} to {look.wanted}"
            )
        if outcome is Verdict.CONVERGED:
            return _Result(warning=self._rollout_warning())
        if outcome is Verdict.FAILED:
            raise self._failure(self._reason(look))
        if look.are_canaries_ready and (result := self._at_canaries(look)):
            return result
        self._check_timeout(look)
        return None

    def _look(self) -> Look:
        service, submission = self._service, self._submission
        tasks = self._without_earlier_failures(self._listed(**{"_up-to-date": ["true"]}))
        is_updating = (service.get("UpdateStatus") or {}).get("State") == "updating"
        outdated: list[Task] = []
        if submission.any_revision or (submission.revision > 1 and not is_updating):
            outdated = self._listed(**{"_up-to-date": ["false"]})
        nodes = self._client.get("/nodes") if "Global" in service["Spec"]["Mode"] else []
        if submission.any_revision:
            self._tasks = [*tasks, *self._still_relevant(outdated)]
            return judge_replicas(service, self._tasks, _covered(nodes, self._tasks))
        self._tasks = tasks
        return judge(
            service if self._goal.is_changed else without_past_update(service),
            tasks,
            _covered(nodes, tasks),
            rollback_asked=self._goal.rollback_asked,
            submitted=submission.revision,
            outdated=outdated,
            known_nodes=nodes,
        )

    def _listed(self, **filters: Sequence[str]) -> list[Task]:
        found: list[Task] = self._client.get("/tasks", **query((), **filters, service=[self._id]))
        return found

    def _without_earlier_failures(self, tasks: list[Task]) -> list[Task]:
        """Failures from before the command do not count, except the last one of a slot that was given up."""
        if self._earlier_failures is None:
            self._earlier_failures = set()
            if not self._goal.is_changed:
                self._earlier_failures = {task["ID"] for task in tasks if has_failed(task)}
            elif self._submission != _UNKNOWN:
                self._earlier_failures = superseded_failures(tasks)
        return [task for task in tasks if task["ID"] not in self._earlier_failures]

    def _still_relevant(self, outdated: list[Task]) -> list[Task]:
        """The tasks of earlier revisions that still matter: wanted, completed, or failed since the write."""
        written = self._written = self._written or str(self._service.get("UpdatedAt", ""))
        return [
            task
            for task in outdated
            if task["DesiredState"] in ("ready", "running")
            or task["Status"]["State"] == "complete"
            or (has_failed(task) and task["CreatedAt"] >= written)
        ]

    def _at_canaries(self, look: Look) -> _Result | None:
        """Ends the wait at canaries that the command asked for; else says once what it waits for."""
        spec, revision = self._service["Spec"], self._submission.revision
        delay = (spec.get("Labels") or {}).get(PROMOTE_AFTER.name)
        ready = f"The canaries of revision {revision} are healthy."
        promote = f"`swarmctl service promote {spec['Name']}`"
        if self._submission.ends_at_canaries and delay is None:
            if look.running < min(look.canaries, look.wanted):
                return None
            return _Result(
                next_step=f"{ready} Run {promote} to update all replicas, "
                f"or `swarmctl service rollback {spec['Name']}` to remove them."
            )
        if not self._has_announced_canaries:
            self._has_announced_canaries = True
            until = promote if delay is None else f"their promotion after {delay}"
            if self._screen is None:
                click.echo(f"{ready} Waiting for {until}.", err=True)
            else:
                self._screen.say(f"{ready} Waiting for {until}.")
        return None

    def _check_timeout(self, look: Look) -> None:
        """Tasks that all run are verified to the end. The managers apply the deadline to their own rollouts."""
        if look.verdict is Verdict.RUNNING:
            return
        if seconds := self._goal.timeout_seconds:
            if self._stopwatch.read() - self._started < seconds:
                return
            reason = f"not converged after {seconds:g} seconds: {look.why_waiting()}"
        elif look.is_under_way and self._submission.revision:
            self._deadline.reset()
            return
        elif expired := self._deadline.expired(self._service, self._tasks, look.milestones):
            reason = f"{expired}: {look.why_waiting()}"
        else:
            return
        raise self._failure(self._reason(look) if look.replaced_by else reason)

    def _reason(self, look: Look) -> str:
        if self._submission.revision:
            return failure_reason(self._client, self._id, look, self._submission.revision)
        if look.rolling_back and (failure := last_failure(self._listed())):
            return look.reason if failure in look.reason else f"{look.reason}: {failure}"
        return look.reason

    def _failure(self, reason: str) -> click.ClickException:
        revision = self._submission.revision
        if self._submission.any_revision:
            troubled = [task for task in self._tasks if not runs(task)]
            newest = max(troubled, key=lambda task: str(task["CreatedAt"]), default={})
            revision = newest.get("SwarmdRevision", 0)
            if rollout := unfinished_rollout(self._service):
                reason += f"; {rollout}"
        lines = last_log_lines(self._client, self._id, revision) if revision else []
        return click.ClickException(with_log(reason, lines))

    def _rollout_warning(self) -> str:
        rollout = unfinished_rollout(self._service) if self._submission.any_revision else ""
        return (
            rollout
            and f"service {self._goal.name}: {rollout}; replicas may run an earlier revision"
        )


def _without_run(service: dict[str, Any], name: str) -> _Result:
    """The result for a job or a migration if the command has started no run, so that there is nothing to wait for."""
    run = last_run(service)
    warning = run_failure(name, run) if run.get("Outcome") == "failed" else ""
    if job_kind(service) == "scheduled":
        return _Result(warning, f"Next run: {next_run(service, now())}")
    return _Result(warning, f"No new run of {name} was started.")


def _picture(look: Look, left: float) -> list[str]:
    lines = [f"rollback: {look.reason}"] if look.rolling_back and look.reason else []
    lines.append(with_bar(_overall(look), look.running, look.wanted))
    lines += look.states if look.wanted <= MAX_LINES else look.troubles[:MAX_LINES]
    if look.verdict is Verdict.RUNNING:
        lines.append(
            f"verify: Waiting {max(0, round(left))} seconds to verify that tasks are stable..."
        )
    return lines


def _overall(look: Look) -> str:
    doing = "rolling back update: " if look.rolling_back else ""
    return f"overall progress: {doing}{look.running} out of {look.wanted} tasks"
