"""swarmctl volume move and use: change the node on which services find a volume."""

from functools import partial
from typing import Any, Final
from urllib.parse import quote

from cli.swarmctl import legacy_status
from cli.swarmctl.client import (
    ApiError,
    CannotConnectError,
    Client,
    current_client,
    on_unknown_endpoint,
)
from cli.swarmctl.commands.node import node_id
from cli.swarmctl.errors import failure
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags.declaration import argument, command, option, switch
from cli.swarmctl.flags.shared_flags import NO_PROGRESS
from cli.swarmctl.follow import Operation, follow
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.status_screen import StatusScreen
from cli.swarmctl.output.table import show_warnings
from cli.swarmctl.restarted_services import wait_for_restart
from cli.swarmctl.volume_copies import volume_copies
from common.operation import OperationState
from common.system.stopwatch import Stopwatch

CANCEL_SECONDS: Final = 15.0
"""How long Ctrl-C waits for a leader."""
_WHERE: Final = "`swarmctl volume ls --all-nodes` shows which node has the volume."
Move = dict[str, Any]


@command(
    argument("volume", completes="swarm-volume"),
    argument("node"),
    option("--from NODE", "Source node, if several nodes have a current copy", to="source"),
    switch("-d --detach", "Exit immediately instead of waiting for the move to finish"),
    NO_PROGRESS,
)
def move(volume: str, node: str, source: str | None, *, detach: bool, quiet: bool) -> None:
    """Move a volume, and the tasks that use it, to another node.

    Services keep running during the copy, and stop only for the final sync. Ctrl-C cancels the move.
    """
    body = {"Node": node_id(node), **({"From": node_id(source)} if source else {})}
    _MoveCommand(current_client(), volume, quiet=quiet).run(body, detach=detach)


@command(
    argument("volume", completes="swarm-volume"),
    argument("node"),
    switch("--empty", "Start with an empty volume if the node has no copy"),
)
def use(volume: str, node: str, *, empty: bool) -> None:
    """Make services use the copy of a volume on the given node.

    No data is copied. The copies on other nodes become stale.
    """
    body = {"Node": node_id(node), "Empty": empty}
    show_warnings(_post(current_client(), f"/swarmd/volumes/{quote(volume, safe='')}/use", body))
    echo(volume)


def _post(client: Client, path: str, body: object) -> dict[str, Any]:
    with on_unknown_endpoint(
        "this manager does not track volumes: upgrade it to swarmd 0.2.0 or later"
    ):
        answer: dict[str, Any] = client.post(path, body)
    return answer


class _MoveCommand:
    """One run of ``volume move``."""

    def __init__(self, client: Client, volume: str, *, quiet: bool) -> None:
        self._client, self._volume, self._quiet = client, volume, quiet
        self._failover = Failover(Stopwatch())
        self._screen = StatusScreen(is_quiet=quiet)
        self._move: Move | None = None

    def run(self, body: dict[str, str], *, detach: bool) -> None:
        """Starts the move, and waits for it and for its services unless detached."""
        try:
            found = self._start(body)
            if detach:
                return
            if found["ID"]:
                found = self._follow(found["ID"])
        except KeyboardInterrupt:
            echo(self._cancel(body["Node"]), err=True)
            raise
        location = _location(found | {"Phase": "done"})
        try:
            wait_for_restart(self._client, found["Services"], location, quiet=self._quiet)
        except KeyboardInterrupt:
            echo(f"The move had already completed: {location}", err=True)
            raise

    def _start(self, body: dict[str, str]) -> Move:
        path = f"/swarmd/volumes/{self._volume}/move"
        found = self._move = self._failover.call(lambda: _post(self._client, path, body))
        if not found["ID"]:
            self._screen.say(f"Volume {self._volume} is already on node {found['To']}")
            return found
        self._screen.say(f"Moving volume {self._volume} from node {found['From']} to {found['To']}")
        if others := [name for name in found["Volumes"] if name != self._volume]:
            self._screen.say(f"Also moving {', '.join(others)}: used together with {self._volume}")
        show_warnings(found)
        return found

    def _follow(self, move_id: str) -> Move:
        """The completed move, with the services that use its volumes now."""
        fallback = partial(legacy_status.volume_move, self._client, move_id)
        operation = Operation("volume-move", move_id, fallback=fallback)
        try:
            status = follow(self._client, operation, self._screen)
        except (ApiError, CannotConnectError) as error:
            raise failure(
                f"cannot follow the move, which may still complete: {error}\n{_WHERE}"
            ) from None
        if status.state is not OperationState.SUCCEEDED:
            raise failure(status.reason)
        self._screen.say(status.reason)
        path = f"/swarmd/volume-moves/{move_id}"
        done: Move = self._failover.call(lambda: self._client.get(path))
        return done

    def _cancel(self, target: str) -> str:
        """Cancels the move; returns the outcome for the user."""
        try:
            found = self._move or self._unconfirmed_move(target)
            if found is None:
                return f"Interrupted before the manager confirmed the move. {_WHERE}"
            if found["ID"]:
                path = f"/swarmd/volume-moves/{found['ID']}"
                found = self._failover.call(lambda: self._client.delete(path), CANCEL_SECONDS)
        except (ApiError, CannotConnectError, KeyboardInterrupt) as error:
            reason = str(error) or "interrupted"
            return f"Could not cancel the move, which may still complete: {reason}\n{_WHERE}"
        outcome = "The move had already completed" if found["Phase"] == "done" else "Move cancelled"
        return f"{outcome}: {_location(found)}"

    def _unconfirmed_move(self, target: str) -> Move | None:
        """The move that the interrupted request has started, if any."""
        moves = [copy["Move"] for copy in volume_copies(self._client, name=self._volume)]
        hostname = self._client.get(f"/nodes/{target}")["Description"].get("Hostname")
        return next((one for one in moves if one and one["To"] in (target, hostname)), None)


def _location(move: Move) -> str:
    """Which node has the current data after a move has ended."""
    names = ", ".join(move["Volumes"])
    subject = f"volumes {names} are" if move["Volumes"][1:] else f"volume {names} is"
    where = f"on node {move['To']}" if move["Phase"] == "done" else f"still on node {move['From']}"
    return f"{subject} {where}"
