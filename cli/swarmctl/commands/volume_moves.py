"""swarmctl volume move and use: change the node on which services find a volume."""

from typing import Any, Final
from urllib.parse import quote

import click

from cli.swarmctl.client import (
    ApiError,
    CannotConnectError,
    Client,
    current_client,
    on_unknown_route,
)
from cli.swarmctl.commands.node import node_id
from cli.swarmctl.errors import failure
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags.declaration import argument, command, option, switch
from cli.swarmctl.flags.shared_flags import NO_PROGRESS
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.progress import wait_for_convergence
from cli.swarmctl.output.table import show_warnings
from cli.swarmctl.output.volume_moves import Move, MoveScreen, is_active, location, volumes_of
from cli.swarmctl.volume_copies import NOT_FOUND, volume_copies
from common.system.stopwatch import Stopwatch

POLL_SECONDS: Final = 0.2
CANCEL_SECONDS: Final = 15.0
"""How long Ctrl-C waits for a leader."""
RESTART_SECONDS: Final = 300.0
"""How long a service may take to run again after the move."""
_WHERE: Final = "`swarmctl volume ls --all-nodes` shows which node has the volume."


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
    with on_unknown_route(
        "this manager does not track volumes: upgrade it to swarmd 0.2.0 or later"
    ):
        answer: dict[str, Any] = client.post(path, body)
    return answer


class _MoveCommand:
    """One run of ``volume move``."""

    def __init__(self, client: Client, volume: str, *, quiet: bool) -> None:
        self._client, self._volume, self._quiet = client, volume, quiet
        self._stopwatch = Stopwatch()
        self._failover = Failover(self._stopwatch)
        self._screen = MoveScreen(quiet=quiet)
        self._move: Move | None = None

    def run(self, body: dict[str, str], *, detach: bool) -> None:
        """Starts the move, and waits for it and for its services unless detached."""
        try:
            found = self._start(body)
            if detach:
                return
            found = self._follow(found)
        except KeyboardInterrupt:
            self._screen.close()
            echo(self._cancel(body["Node"]), err=True)
            raise
        finally:
            self._screen.close()
        if found["Phase"] == "failed":
            raise failure(f"the move failed: {found['Error']}; {location(found)}")
        if found["ID"]:
            self._screen.say(f"Moved {volumes_of(found)} to node {found['To']}")
        for service in found["Services"]:
            self._wait_for(service, found)

    def _start(self, body: dict[str, str]) -> Move:
        path = f"/swarmd/volumes/{self._volume}/move"
        found = self._move = self._failover.call(lambda: _post(self._client, path, body))
        if not found["ID"]:
            self._screen.say(f"Volume {self._volume} is already on node {found['To']}")
            return found
        self._screen.say(f"Moving volume {self._volume} from node {found['From']} to {found['To']}")
        if others := [name for name in found["Volumes"] if name != self._volume]:
            self._screen.say(f"Also moving {', '.join(others)}: used together with {self._volume}")
        return found

    def _follow(self, found: Move) -> Move:
        path = f"/swarmd/volume-moves/{found['ID']}"
        while is_active(found):
            self._screen.show([found])
            self._stopwatch.sleep(POLL_SECONDS)
            try:
                found = self._move = self._failover.call(lambda: self._client.get(path))
            except (ApiError, CannotConnectError) as error:
                raise failure(
                    f"cannot follow the move, which may still complete: {error}\n{_WHERE}"
                ) from None
        return found

    def _cancel(self, target: str) -> str:
        """Cancels the move; returns the outcome for the user."""
        try:
            found = self._move or self._unconfirmed_move(target)
            if found is None:
                return f"Interrupted before the manager confirmed the move. {_WHERE}"
            if is_active(found):
                path = f"/swarmd/volume-moves/{found['ID']}"
                found = self._failover.call(lambda: self._client.delete(path), CANCEL_SECONDS)
        except (ApiError, CannotConnectError, KeyboardInterrupt) as error:
            reason = str(error) or "interrupted"
            return f"Could not cancel the move, which may still complete: {reason}\n{_WHERE}"
        if is_active(found):
            return f"The move is being cancelled. {_WHERE}"
        outcome = "The move had already completed" if found["Phase"] == "done" else "Move cancelled"
        return f"{outcome}: {location(found)}"

    def _unconfirmed_move(self, target: str) -> Move | None:
        """The move that the interrupted request has started, if any."""
        moves = [copy["Move"] for copy in volume_copies(self._client, name=self._volume)]
        hostname = self._client.get(f"/nodes/{target}")["Description"].get("Hostname")
        return next(
            (one for one in moves if is_active(one) and one["To"] in (target, hostname)), None
        )

    def _wait_for(self, service: str, found: Move) -> None:
        try:
            service_id = self._failover.call(lambda: self._client.get(f"/services/{service}"))["ID"]
            wait_for_convergence(
                self._client,
                service_id,
                name=service,
                quiet=self._quiet,
                is_changed=False,
                timeout_seconds=RESTART_SECONDS,
                stopwatch=self._stopwatch,
            )
        except KeyboardInterrupt:
            echo(f"The move had already completed: {location(found)}", err=True)
            raise
        except (ApiError, CannotConnectError) as error:
            is_removed = isinstance(error, ApiError) and error.status == NOT_FOUND
            if not is_removed:
                raise failure(
                    f"{location(found)}, but the state of service {service} is unknown: {error}"
                ) from None
        except click.ClickException as error:
            raise failure(
                f"{location(found)}, but service {service} is not running: {error.message}"
            ) from None
