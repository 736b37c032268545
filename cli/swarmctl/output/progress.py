"""Waits until a service has converged, and prints the progress."""

import shutil
import sys
from collections.abc import Callable
from typing import Any, NamedTuple

import click

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.failover import FAILOVER_SECONDS, UNAVAILABLE
from cli.swarmctl.output.convergence import (
    Look,
    Verdict,
    has_failed,
    judge,
    last_failure,
    without_past_update,
)
from cli.swarmctl.output.live import LiveLines
from common.stopwatch import Stopwatch

POLL_SECONDS = 0.1
VERIFY_SECONDS = 5.0
"""How long all tasks must run before a service without an update counts as converged (Docker's)."""
STUCK_SECONDS = 2.0
"""How long a failed slot may be without a new task before it counts as given up."""
REFUSED_SECONDS = 12.0
"""The same while there are nodes that were not asked yet: managers ask another one every five seconds, or sooner."""
RECONNECT_SECONDS = 15.0
"""How long swarmd may be away (a restart of it) while we wait."""
BAR_WIDTH, BAR_WIDTH_MIN = 40, 8
MAX_LINES = 20
"""Beyond so many tasks only the overall line and the errors are shown."""


def wait_for_convergence(  # noqa: PLR0913 - options with defaults
    client: Client,
    service_id: str,
    *,
    name: str = "",
    quiet: bool,
    rollback_asked: bool = False,
    is_changed: bool = True,
    timeout_seconds: float = 0.0,
    stopwatch: Stopwatch | None = None,
) -> None:
    """Returns when the service has converged; a ``timeout_seconds`` of 0 means no limit.

    Unless ``is_changed``, earlier failures of tasks and updates are ignored, and it returns as soon as all tasks run.

    Raises:
        click.ClickException: it failed, paused, was rolled back or timed out; the message says why. Exit code 1.
        CannotConnectError: swarmd is away for longer than a restart takes.
        KeyboardInterrupt: the user does not want to wait any longer, and has been told that the operation goes on.
    """
    screen = None if quiet else _Screen()
    goal = _Goal(service_id, rollback_asked, is_changed, timeout_seconds)
    wait = _Wait(client, goal, screen, stopwatch or Stopwatch())
    try:
        wait.follow()
    except KeyboardInterrupt:
        _close(screen)
        _say_that_it_goes_on(name or service_id)
        raise
    except CannotConnectError:
        _close(screen)
        _say_that_it_goes_on(name or service_id)
        raise
    finally:
        _close(screen)
    if not quiet:
        click.echo(f"verify: Service {name or service_id} converged")


def _close(screen: "_Screen | None") -> None:
    if screen is not None:
        screen.close()


def _say_that_it_goes_on(name: str) -> None:
    click.echo(
        f"Operation continuing in background.\nUse `swarmctl service ps {name}` to check progress.",
        err=True,
    )


def able_nodes(client: Client) -> set[str]:
    """The nodes that take tasks."""
    return {
        str(node["ID"])
        for node in client.get("/nodes")
        if node["Status"]["State"] == "ready" and node["Spec"]["Availability"] == "active"
    }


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
    rollback_asked: bool
    is_changed: bool
    timeout_seconds: float


class _Wait:
    """Looks again and again until there is a verdict."""

    def __init__(
        self, client: Client, goal: _Goal, screen: "_Screen | None", stopwatch: Stopwatch
    ) -> None:
        self._client, self._id, self._screen = client, goal.service_id, screen
        self._stopwatch, self._goal = stopwatch, goal
        self._patience = Patience(stopwatch, lambda: able_nodes(client))
        self._started = self._last_answer = stopwatch.read()
        self._earlier_failures: set[str] | None = None

    def follow(self) -> None:
        """Returns when it has converged; raises when it will not."""
        verify_seconds = VERIFY_SECONDS if self._goal.is_changed else 0.0
        while True:
            look = self._look()
            if look is not None:
                outcome = self._patience.outcome(look, verify_seconds)
                if self._screen is not None:
                    self._screen.show(look, verify_seconds - self._patience.lasts)
                if outcome is Verdict.CONVERGED:
                    return
                if outcome is Verdict.FAILED:
                    raise click.ClickException(self._reason(look))
                self._check_timeout(look)
            self._stopwatch.sleep(POLL_SECONDS)

    def _check_timeout(self, look: Look) -> None:
        """Tasks that all run are verified to the end."""
        seconds = self._goal.timeout_seconds
        is_over = seconds and self._stopwatch.read() - self._started >= seconds
        if is_over and look.verdict is not Verdict.RUNNING:
            raise click.ClickException(
                f"not converged after {seconds:g} seconds: {look.why_waiting()}"
            )

    def _look(self) -> Look | None:
        """One look, or None while swarmd is away or the swarm has no leader."""
        try:
            service = self._client.get(f"/services/{self._id}")
            tasks = self._tasks('"_up-to-date":{"true":true},')
            if not self._goal.is_changed:
                service, tasks = without_past_update(service), self._without_earlier_failures(tasks)
            nodes = self._nodes(service, tasks)
        except CannotConnectError:
            if self._stopwatch.read() - self._last_answer > RECONNECT_SECONDS:
                raise
            return None
        except ApiError as error:
            is_late = self._stopwatch.read() - self._last_answer > FAILOVER_SECONDS
            if error.status != UNAVAILABLE or is_late:
                raise
            return None
        self._last_answer = self._stopwatch.read()
        return judge(service, tasks, nodes, rollback_asked=self._goal.rollback_asked)

    def _without_earlier_failures(self, tasks: list[dict[str, Any]]) -> list[dict[str, Any]]:
        if self._earlier_failures is None:
            self._earlier_failures = {task["ID"] for task in tasks if has_failed(task)}
        return [task for task in tasks if task["ID"] not in self._earlier_failures]

    def _tasks(self, more: str = "") -> list[dict[str, Any]]:
        wanted = f'{{{more}"service":{{"{self._id}":true}}}}'
        found: list[dict[str, Any]] = self._client.get("/tasks", filters=wanted)
        return found

    def _nodes(self, service: dict[str, Any], tasks: list[dict[str, Any]]) -> int:
        """How many nodes a global service covers."""
        if "Global" not in service["Spec"]["Mode"]:
            return 0
        nodes = self._client.get("/nodes")
        able = {node["ID"] for node in nodes if node["Status"]["State"] == "ready"}
        return len({task["NodeID"] for task in tasks if task.get("NodeID") in able}) or len(able)

    def _reason(self, look: Look) -> str:
        if look.rolling_back and (failure := last_failure(self._tasks())):
            return look.reason if failure in look.reason else f"{look.reason}: {failure}"
        return look.reason


class _Screen:
    """On a terminal the lines are redrawn (rich); elsewhere each change is a new line."""

    def __init__(self) -> None:
        self._shown: set[str] = set()
        self._last = ""
        self._drawn: list[str] = []
        self._live = LiveLines() if sys.stdout.isatty() else None

    def close(self) -> None:
        """Leaves the last picture standing."""
        if self._live is not None:
            self._live.close()
            self._live = None

    def show(self, look: Look, left: float) -> None:
        """Shows one look; ``left`` is how long the tasks are still watched when all run."""
        if self._live is None:
            self._print(look)
            return
        lines = _picture(look, left)
        if lines != self._drawn:
            self._drawn = lines
            self._live.draw(lines)

    def _print(self, look: Look) -> None:
        overall = _overall(look)
        if overall != self._last:
            self._last = overall
            click.echo(overall)
        for line in look.troubles:
            if line not in self._shown and len(self._shown) < MAX_LINES:
                self._shown.add(line)
                click.echo(line)


def _picture(look: Look, left: float) -> list[str]:
    lines = [f"rollback: {look.reason}"] if look.rolling_back and look.reason else []
    room = shutil.get_terminal_size().columns - len(_overall(look))
    lines.append(_overall(look) + bar(look.running, look.wanted, room))
    lines += look.states if look.wanted <= MAX_LINES else look.troubles[:MAX_LINES]
    if look.verdict is Verdict.RUNNING:
        lines.append(
            f"verify: Waiting {max(0, round(left))} seconds to verify that tasks are stable..."
        )
    return lines


def _overall(look: Look) -> str:
    doing = "rolling back update: " if look.rolling_back else ""
    return f"overall progress: {doing}{look.running} out of {look.wanted} tasks"


def bar(done: int, total: int, columns: int) -> str:
    """A progress bar after a space, in at most so many columns; "" if they are too few."""
    width = min(BAR_WIDTH, columns - len(" []"))
    if width < BAR_WIDTH_MIN or not total:
        return ""
    full = width * min(done, total) // total
    return f" [{'=' * full}{' ' * (width - full)}]"
