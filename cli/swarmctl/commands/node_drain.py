"""swarmctl node drain: starts a drain, and waits until the node runs no tasks and its volumes have moved."""

from functools import partial
from typing import Any

from cli.swarmctl import legacy_status
from cli.swarmctl.client import ApiError, current_client, is_unknown_endpoint
from cli.swarmctl.commands.node import confirm_empty_starts, node_id, update_node
from cli.swarmctl.errors import CommandError
from cli.swarmctl.flags.declaration import argument, command, option, switch
from cli.swarmctl.follow import Operation, follow
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.status_screen import StatusScreen
from cli.swarmctl.output.table import each, exit_on_failure, show_warnings
from common.labels.table import DRAIN_DEADLINE
from common.operation import OperationState, Status
from common.services import volume_labels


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

    Volumes cannot move off a node that is down: for a lost node, run "node recover NODE" instead.
    """
    moves_volumes = volumes != volume_labels.WAIT
    drained, failed = each(
        nodes, lambda name: (name, _drain(name, deadline, moves_volumes=moves_volumes))
    )
    is_unfinished = False
    for name, node in [] if detach else drained:
        if node["Status"]["State"] == "down":
            echo(f"{name} is drained; it is down, so its tasks stop when it reconnects")
            _show_warnings(node["ID"])
            continue
        status = _follow(name, node["ID"], moves_volumes=moves_volumes)
        has_succeeded = status.state is OperationState.SUCCEEDED
        echo(status.reason if has_succeeded else f"Error: {status.reason}", err=not has_succeeded)
        is_unfinished |= not has_succeeded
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
        confirm_empty_starts(name, node["ID"], "drained")
        update_node(node, spec, **{"abandon-volumes": "1"})
    elif spec != {"Labels": {}, **node["Spec"]}:
        update_node(node, spec)
    return node


def _show_warnings(node_id: str) -> None:
    """A drain that stops the services of a node that is down prevents their failover."""
    try:
        show_warnings(current_client().get(f"/swarmd/operations/drain/{node_id}"))
    except ApiError as error:
        if not is_unknown_endpoint(error):  # such a manager has no standbys
            echo(f"WARNING: cannot tell whether the drain prevents a failover: {error}", err=True)


def _follow(name: str, node_id: str, *, moves_volumes: bool) -> Status:
    client = current_client()
    read = partial(legacy_status.drain, client, name, node_id, moves_volumes=moves_volumes)
    operation = Operation(
        "drain",
        node_id,
        background=f"The drain of {name} continues in the background.",
        fallback=legacy_status.patient(
            read, legacy_status.BLOCKED_SECONDS, legacy_status.BLOCKED_TIMES_MAX
        ),
    )
    return follow(client, operation, StatusScreen(err=True))
