"""swarmctl service rebalance: asks the managers to spread tasks evenly, and waits for the moves."""

import math
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from cli.swarmctl import legacy_status
from cli.swarmctl.client import ApiError, current_client
from cli.swarmctl.errors import CommandError, FailureError, failure, wrong_usage
from cli.swarmctl.flags.declaration import argument, command, switch
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.flags.shared_flags import WAITING
from cli.swarmctl.follow import POLL_SECONDS, Operation, follow
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.status_screen import StatusScreen
from cli.swarmctl.output.table import each, exit_on_failure
from cli.swarmctl.service_writes import require_endpoint
from common.operation import OperationState
from common.system.stopwatch import Stopwatch

MOVES_PER_REQUEST: Final = 100
"""The moves are named in the URL, whose length is limited."""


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
        try:
            _wait(plan, quiet=quiet, wait_seconds=wait_seconds)
        except (FailureError, ApiError) as error:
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
        require_endpoint(error, "rebalance")
        raise
    moves = answer["Moves"]
    for move in moves:
        verb = "would move" if dry_run else "moving"
        echo(f"{name}.{move['Slot']}: {verb} from {move['From']} to {move['To']}")
    echo(f"{name}: nothing {'else ' if moves else ''}to move: {answer['Reason']}")
    return Plan(service["ID"], name, moves)


def _wait(plan: Plan, *, quiet: bool, wait_seconds: float) -> None:
    client, stopwatch, errors = current_client(), Stopwatch(), []
    end = stopwatch.read() + wait_seconds
    for start in range(0, len(plan.moves), MOVES_PER_REQUEST):
        moves = plan.moves[start : start + MOVES_PER_REQUEST]
        named = ",".join(f"{move['Slot']}:{move['TaskID']}" for move in moves)
        read = partial(legacy_status.rebalance, client, plan.service_id, moves)
        operation = Operation(
            "rebalance",
            plan.service_id,
            {"moves": named, "deadline": "0" if wait_seconds else "1"},
            "The moves continue in the background.",
            legacy_status.patient(
                read, math.inf if wait_seconds else legacy_status.STALLED_SECONDS
            ),
        )
        left = wait_seconds and max(end - stopwatch.read(), POLL_SECONDS)
        status = follow(client, operation, StatusScreen(is_quiet=quiet), timeout_seconds=left)
        if status.state is OperationState.RUNNING:
            waits = "".join(f": waiting for {one}" for one in status.waits_for)
            errors.append(f"not finished after {wait_seconds:g} seconds{waits}")
            break
        if status.state is not OperationState.SUCCEEDED:
            errors.append(status.reason)
    if errors:
        raise failure("; ".join(errors))
