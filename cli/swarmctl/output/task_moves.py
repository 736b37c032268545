"""Waits until the tasks of a rebalance run on their new nodes."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import click

from cli.swarmctl.client import current_client
from cli.swarmctl.failover import FAILOVER_SECONDS, Failover
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.output.convergence import Task, judge_replicas, last_failure, runs
from cli.swarmctl.output.progress_deadline import ProgressDeadline
from common.system.stopwatch import Stopwatch

POLL_SECONDS: Final = 0.25
Json = Mapping[str, Any]


def move_result(move: Json, tasks: Sequence[Task]) -> str | None:
    """None while a move is in progress, "" once it has succeeded, else why it has failed. Pure."""
    old = next((task for task in tasks if task["ID"] == move["TaskID"]), None)
    slot = [task for task in tasks if task.get("Slot") == move["Slot"] and task is not old]
    if old is not None and old["DesiredState"] == "running":
        if old.get("SwarmdMoveTo"):
            return None
        later = [task for task in slot if task["CreatedAt"] > old["CreatedAt"]]
        return last_failure(later) or "the move was cancelled"
    running = next(filter(runs, slot), None)
    if running is not None:
        is_back = old is not None and running.get("NodeID") == old.get("NodeID")
        return f"its replacement runs on {move['From']} again" if is_back else ""
    if any(task["DesiredState"] in ("ready", "running") for task in slot):
        return None
    return last_failure(slot) or "the replica was removed"


class MoveWait:
    """Follows the moves of one service."""

    def __init__(
        self,
        service_id: str,
        name: str,
        moves: Sequence[Json],
        *,
        quiet: bool,
        timeout_seconds: float,
    ) -> None:
        self._id, self._name = service_id, name
        self._quiet, self._timeout_seconds = quiet, timeout_seconds
        self._client = current_client().with_timeout(FAILOVER_SECONDS)
        self._stopwatch = Stopwatch()
        self._started = self._stopwatch.read()
        self._deadline = ProgressDeadline(self._client, self._stopwatch)
        self._left = list(moves)
        self._failures: list[str] = []

    def run(self) -> None:
        """Returns when every task has moved.

        Raises:
            click.ClickException: one has not.
        """
        failover = Failover(self._stopwatch, has_reached_manager=True)
        try:
            while self._left:
                self._stopwatch.sleep(POLL_SECONDS)
                failover.call(self._step)
        except KeyboardInterrupt:
            click.echo("The moves continue in the background.", err=True)
            raise
        if self._failures:
            raise click.ClickException("; ".join(self._failures))

    def _step(self) -> None:
        service = self._client.get(f"/services/{self._id}")
        tasks = self._client.get("/tasks", **query((), service=[self._id]))
        for move in tuple(self._left):
            result, name = move_result(move, tasks), f"{self._name}.{move['Slot']}"
            if result is None:
                continue
            self._left.remove(move)
            if result:
                self._failures.append(f"{name} did not move: {result}")
            elif not self._quiet:
                click.echo(f"{name}: moved")
        if self._left:
            self._check_timeout(service, tasks)

    def _check_timeout(self, service: Json, tasks: Sequence[Task]) -> None:
        look = judge_replicas(service, tasks, 0)
        if seconds := self._timeout_seconds:
            is_over = self._stopwatch.read() - self._started >= seconds
            expired = f"not finished after {seconds:g} seconds" if is_over else ""
        else:
            milestones = look.milestones | {f"{len(self._left)} moves"}
            expired = self._deadline.expired(service, tasks, milestones, is_paced=True)
        if expired:
            raise click.ClickException(
                "; ".join([*self._failures, f"{expired}: {look.why_waiting()}"])
            )
