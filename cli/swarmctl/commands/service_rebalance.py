"""swarmctl service rebalance: asks the managers to spread tasks evenly, and waits for the moves."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import click

from cli.swarmctl.client import ApiError, current_client
from cli.swarmctl.errors import CommandError, wrong_usage
from cli.swarmctl.flags.declaration import argument, command, switch
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.flags.shared_flags import WAITING
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import each, exit_on_failure
from cli.swarmctl.service_writes import require_route


class Plan(NamedTuple):
    """The moves of one service."""

    service_id: str
    name: str
    moves: Sequence[Mapping[str, Any]]


@command(
    argument("services", "[SERVICE...]"),
    switch("--all", "Rebalance all replicated services", to="every"),
    switch("--dry-run", "Show the moves without making them"),
    *WAITING,
)
def rebalance(
    services: tuple[str, ...],
    *,
    every: bool,
    dry_run: bool,
    detach: bool,
    quiet: bool,
    wait_seconds: float,
) -> None:
    """Spread the tasks of services evenly across nodes.

    Tasks move to nodes that have fewer of them, such as a node that has joined or recovered.
    """
    if every == bool(services):
        raise wrong_usage("specify either one or more services, or --all")
    if every:
        found = current_client().get("/services", **query((), mode=["replicated"]))
        services = tuple(sorted(service["Spec"]["Name"] for service in found))
    plans, failed = each(services, lambda name: _start(name, dry_run=dry_run))
    is_unfinished = False
    for plan in [] if dry_run or detach else plans:
        from cli.swarmctl.output.task_moves import MoveWait  # noqa: PLC0415 - keeps `service` fast to load

        try:
            MoveWait(*plan, quiet=quiet, timeout_seconds=wait_seconds).run()
        except (click.ClickException, ApiError) as error:
            echo(f"{plan.name}: {error}", err=True)
            is_unfinished = True
    exit_on_failure(failed, named=True)
    if is_unfinished:
        raise CommandError(exit_code=1)


def _start(reference: str, *, dry_run: bool) -> Plan:
    service = current_client().get(f"/services/{reference}")
    name, parameters = service["Spec"]["Name"], {"dry-run": "1"} if dry_run else {}
    try:
        answer = current_client().post(f"/swarmd/services/{service['ID']}/rebalance", **parameters)
    except ApiError as error:
        require_route(error, "rebalance")
        raise
    moves = answer["Moves"]
    for move in moves:
        verb = "would move" if dry_run else "moving"
        echo(f"{name}.{move['Slot']}: {verb} from {move['From']} to {move['To']}")
    echo(f"{name}: nothing {'else ' if moves else ''}to move: {answer['Reason']}")
    return Plan(service["ID"], name, moves)
