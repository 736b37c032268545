"""swarmctl node drain: starts a drain, and waits until the node runs no tasks and its volumes have moved."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import click

from cli.swarmctl.client import ApiError, Client, current_client
from cli.swarmctl.commands.node import node_id, update_node
from cli.swarmctl.errors import CommandError, failure
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags.declaration import argument, command, option, switch
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import each, exit_on_failure
from cli.swarmctl.output.tasks import TaskNames
from cli.swarmctl.output.volume_moves import Move, MoveScreen, is_active, volumes_of
from cli.swarmctl.volume_copies import NOT_FOUND, volume_copies
from common.labels.table import DRAIN_DEADLINE
from common.services import volume_labels
from common.system.stopwatch import Stopwatch
from common.text.wording import abridged

POLL_SECONDS = 0.5
EXPLAIN_SECONDS: Final = 3.0
"""A drain that takes longer says what holds it up."""
BLOCKED_SECONDS: Final = 10.0
"""How long a volume may be blocked: that is also its state between a failed move and the retry."""
BLOCKED_TIMES_MAX: Final = 3
"""How often a volume may become blocked, for moves that fail every time."""
_NAMED_MAX: Final = 5
"""The most tasks and volumes that a message names."""
_OCCUPYING: Final = ("assigned", "accepted", "preparing", "ready", "starting", "running")
"""States of tasks that are on a node, or will be."""
Json = Mapping[str, Any]


def _deadline(text: str) -> str:
    DRAIN_DEADLINE.type.parse(text)
    return text


@command(
    argument("nodes", "NODE..."),
    switch("-d --detach", "Exit immediately instead of waiting for the tasks to stop"),
    option(
        "--volumes",
        "Move volumes with their tasks, or stop the tasks until the node is active again",
        choices=("move", "wait"),
        default="move",
    ),
    option(
        f"--{DRAIN_DEADLINE.flag} DURATION",
        f"Stop the remaining tasks after this time; stored as a node label (default {DRAIN_DEADLINE.default})",
        read=_deadline,
    ),
)
def drain(nodes: tuple[str, ...], volumes: str, deadline: str | None, *, detach: bool) -> None:
    """Move all tasks and their volumes off one or more nodes.

    Waits until the nodes are empty. Each service replaces its tasks with its update parallelism and order.
    To schedule tasks on a node again, run "node update --availability active NODE".
    """
    moves_volumes = volumes != volume_labels.WAIT
    drained, failed = each(
        nodes, lambda name: (name, _drain(name, deadline, moves_volumes=moves_volumes))
    )
    is_unfinished = False
    for name, node in [] if detach else drained:
        if node["Status"]["State"] == "down":
            echo(f"{name} is drained; it is down, so its tasks stop when it reconnects")
            continue
        try:
            DrainWait(current_client(), name, node["ID"], moves_volumes=moves_volumes).run()
        except click.ClickException as error:
            error.show()
            is_unfinished = True
    exit_on_failure(failed, named=True)
    if is_unfinished:
        raise CommandError(exit_code=1)


def _drain(name: str, deadline: str | None, *, moves_volumes: bool) -> dict[str, Any]:
    """Starts the drain; returns the node as it was before."""
    node: dict[str, Any] = current_client().get(f"/nodes/{node_id(name)}")
    labels = dict(node["Spec"].get("Labels") or {})
    if deadline is not None:
        labels[DRAIN_DEADLINE.name] = deadline
    if moves_volumes:
        labels.pop(volume_labels.DRAIN_VOLUMES, None)
    else:
        labels[volume_labels.DRAIN_VOLUMES] = volume_labels.WAIT
    spec = {**node["Spec"], "Availability": "drain", "Labels": labels}
    if moves_volumes and node["Status"]["State"] == "down":
        update_node(node, spec, **{"abandon-volumes": "1"})
    elif spec != {"Labels": {}, **node["Spec"]}:
        update_node(node, spec)
    return node


class DrainWait:
    """Follows the drain of one node."""

    def __init__(self, client: Client, name: str, node_id: str, *, moves_volumes: bool) -> None:
        self._client, self._name, self._id = client, name, node_id
        self._moves_volumes = moves_volumes
        self._stopwatch = Stopwatch()
        self._started = self._stopwatch.read()
        self._failover = Failover(self._stopwatch)
        self._screen = MoveScreen(err=True)
        self._task_names = TaskNames(resolve=True)
        self._moves: set[str] = set()
        self._waiting: Sequence[str] = ()
        self._explained: set[str] = set()
        self._blocked_since: float | None = None
        self._times_blocked = 0

    def run(self) -> None:
        """Returns when the node is empty.

        Raises:
            click.ClickException: a volume cannot move, the node went down, or the drain was cancelled.
        """
        try:
            while not self._failover.call(self._is_empty):
                self._stopwatch.sleep(POLL_SECONDS)
        except KeyboardInterrupt:
            self._screen.close()
            echo(f"The drain of {self._name} continues in the background.", err=True)
            raise
        finally:
            self._screen.close()
        echo(f"{self._name} has no tasks")

    def _is_empty(self) -> bool:
        node = self._client.get(f"/nodes/{self._id}")
        copies = self._copies_to_move()
        occupying = self._tasks()
        tasks = sorted(map(self._task_names.task, occupying))
        self._show_moves(copies)
        if not tasks and not copies:
            return True
        left = [*tasks, *(f"volume {copy['Name']}" for copy in copies)]
        if node["Status"]["State"] == "down":
            raise failure(
                f"node {self._name} went down before the drain finished; still there: {_listed(left)}"
            )
        if node["Spec"]["Availability"] != "drain":
            raise failure(f"the drain of node {self._name} was cancelled")
        if len(left) != len(self._waiting):
            self._waiting = left
            self._screen.say(f"{self._name}: waiting for {_listed(left)}")
        self._explain_pace(node, occupying, copies)
        self._check_blocked(_only_blocked(copies, tasks))
        return False

    def _copies_to_move(self) -> list[dict[str, Any]]:
        copies = volume_copies(self._client, node=self._id) if self._moves_volumes else []
        return [one for one in copies if one["State"] in ("current", "moving") and one["Services"]]

    def _tasks(self) -> list[Json]:
        tasks = self._client.get("/tasks", **query((), node=[self._id]))
        return [task for task in tasks if task["Status"]["State"] in _OCCUPYING]

    def _explain_pace(self, node: Json, tasks: Sequence[Json], copies: Sequence[Json]) -> None:
        """Says once why tasks keep running, and once for each slot what holds up its replacement."""
        with_volumes = {service for copy in copies for service in copy["Services"]}
        staying = {
            (task["ServiceID"], task["Slot"]): self._task_names.task(task)
            for task in tasks
            if task.get("Slot")
            and task.get("DesiredState") == "running"
            and self._task_names.task(task).rpartition(".")[0] not in with_volumes
        }
        if not staying or self._stopwatch.read() - self._started < EXPLAIN_SECONDS:
            return
        labels = node["Spec"].get("Labels") or {}
        deadline = labels.get(DRAIN_DEADLINE.name, DRAIN_DEADLINE.default)
        lines = {
            "": "tasks are replaced at the pace of their service's updates; "
            f"those left {deadline} after the start of the drain are stopped"
        }
        services = sorted({service_id for service_id, _ in staying})
        for task in self._wanted_tasks(services):
            name = staying.get((task["ServiceID"], task.get("Slot")))
            if name and task.get("NodeID") != self._id and task["Status"].get("Err"):
                status = task["Status"]
                lines[name] = f"the replacement of {name} is {status['State']}: {status['Err']}"
        for key in sorted(lines.keys() - self._explained):
            self._explained.add(key)
            self._screen.say(f"{self._name}: {lines[key]}")

    def _wanted_tasks(self, services: Sequence[str]) -> list[Json]:
        wanted = {"service": services, "desired-state": ["ready", "running"]}
        try:
            tasks: list[Json] = self._client.get("/tasks", **query((), **wanted))
        except ApiError as error:
            if error.status != NOT_FOUND:  # a service was removed since the last request
                raise
            return []
        return tasks

    def _show_moves(self, copies: Sequence[Json]) -> None:
        active = {copy["Move"]["ID"]: copy["Move"] for copy in copies if is_active(copy["Move"])}
        for move_id in sorted(self._moves - active.keys()):
            self._report_end(move_id)
            self._moves.remove(move_id)
        self._moves |= active.keys()
        self._screen.show(list(active.values()))

    def _report_end(self, move_id: str) -> None:
        try:
            move: Move = self._client.get(f"/swarmd/volume-moves/{move_id}")
        except ApiError as error:
            if error.status == NOT_FOUND:  # a retry has replaced it
                return
            raise
        what = f"{volumes_of(move)} to node {move['To']}"
        if move["Phase"] == "done":
            self._screen.say(f"{self._name}: moved {what}")
        elif move["Phase"] == "failed":
            self._screen.say(f"{self._name}: failed to move {what}: {move['Error']}")

    def _check_blocked(self, blocked: Sequence[Json]) -> None:
        if not blocked:
            self._blocked_since = None
            return
        if self._blocked_since is None:
            self._blocked_since = self._stopwatch.read()
            self._times_blocked += 1
        seconds = self._stopwatch.read() - self._blocked_since
        if seconds < BLOCKED_SECONDS and self._times_blocked < BLOCKED_TIMES_MAX:
            return
        reasons = [f"volume {copy['Name']} cannot move: {copy['Blocked']}" for copy in blocked]
        services = sorted({service for copy in blocked for service in copy["Services"]})
        raise failure(
            "\n".join(reasons)
            + f"\nAny task of {_listed(services)} keeps running on {self._name}. The node stays drained, and the "
            "volume moves as soon as it can.\nTo stop the tasks and leave the data in place, run "
            f"`swarmctl node drain --volumes wait {self._name}`."
        )


def _only_blocked(copies: Sequence[Json], tasks: Sequence[str]) -> list[Json]:
    """The blocked copies, if nothing else is left to wait for: their services' tasks and other volumes stay too."""
    blocked = [copy for copy in copies if copy["Blocked"]]
    staying = {service for copy in blocked for service in copy["Services"]}
    if any(is_active(copy["Move"]) or staying.isdisjoint(copy["Services"]) for copy in copies):
        return []
    staying.update(service for copy in copies for service in copy["Services"])
    return blocked if all(task.rpartition(".")[0] in staying for task in tasks) else []


def _listed(names: Sequence[str]) -> str:
    return abridged(names[:_NAMED_MAX], len(names), ", and ")
