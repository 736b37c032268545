"""swarmctl stack protect."""

from http import HTTPStatus
from typing import Any, Final

from cli.swarmctl.client import ApiError, Client, current_client
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags.declaration import argument, command, option, switch
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.follow import Operation, follow
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.status_screen import StatusScreen
from cli.swarmctl.prompt import confirm
from cli.swarmctl.protection import (
    FAILOVER_AFTER,
    OFF,
    RESTORE_POINTS,
    plan_lines,
    request_protection,
)
from common.model.stack import STACK_LABEL
from common.operation import DRILL, OperationState, Status
from common.system.stopwatch import Stopwatch
from common.text.wording import drill_advice

_CONTINUES = "The leader continues in the background. Run the same command to follow it."
_NO_DRILL: Final = (
    "no drill has checked the stack: with this credential, that needs upgraded managers"
)
_FAILURES_MAX: Final = 10


@command(
    argument("stack"),
    option(
        "--max-loss DURATION",
        "Fail over only if that loses at most this period of writes (default 5m, or the present value)",
    ),
    option(
        "--failover-after DURATION",
        'Wait this long for a lost host; "never" leaves it to `node recover` (default 0s, or the present value)',
    ),
    option(
        "--restore-points DURATION",
        'Keep restore points this long, from 10m to 30d, or "off" (default 24h, or the present value)',
    ),
    switch("--off", "End the protection, and delete the standbys that no label asks for"),
    switch("--dry-run", "Show what it would do, and change nothing"),
    switch("-y --yes", "Do not prompt before moving volumes or deleting restore points"),
    switch("-d --detach", "Exit immediately instead of waiting for the standbys"),
)
def protect(  # noqa: PLR0913 - one for each flag
    stack: str,
    max_loss: str | None,
    failover_after: str | None,
    restore_points: str | None,
    *,
    off: bool,
    dry_run: bool,
    yes: bool,
    detach: bool,
) -> None:
    """Make a stack survive the loss of a host, and keep restore points.

    Another node keeps a standby of its volumes, and takes over if their host is lost. That covers every service and
    job that uses them, also those added later, until --off. The exit code is 0 once the standbys are complete,
    and a drill finds that the stack's services survive. On a single host, --failover-after never keeps the standby
    there, only for its restore points.
    """
    if max_loss is not None and (off or max_loss.lower() in ("", OFF)):
        raise wrong_usage(
            "--max-loss needs a duration such as 5m, and cannot be combined with --off"
        )
    options = _given(FAILOVER_AFTER, failover_after, "never", off=off)
    options |= _given(RESTORE_POINTS, restore_points, OFF, off=off)
    client, failover, screen = current_client(), Failover(Stopwatch()), StatusScreen()

    def post(**flags: str) -> dict[str, Any]:
        flags |= options
        return request_protection(client, failover, stack, OFF if off else max_loss or "", **flags)

    if off:
        ended = post(**{"dry-run": str(int(dry_run))})
        was_protected = ended["Previous"]
        if not (was_protected or _service_ids(client, stack)):
            raise failure(f"nothing found in stack: {stack}")
        result = "would no longer be" if dry_run else "is no longer"
        effect = " That ends its failover, and the standbys that no label asks for."
        effect += " It deletes the restore points." if ended.get("DeletesRestorePoints") else ""
        echo(
            f"Stack {stack} {result} protected.{effect}"
            if was_protected
            else f"Stack {stack} is not protected."
        )
        return
    plan = post(**{"dry-run": "1"})
    for line in plan_lines(plan):
        echo(line)
    screen.warn(plan["Warnings"])
    if dry_run:
        return
    if (plan["Moves"] or plan.get("DeletesRestorePoints")) and not yes:
        confirm("Nothing was changed.")
    post(moves=str(int(bool(plan["Moves"]))))
    if not detach:
        _await_protection(client, stack, screen)


def _given(name: str, value: str | None, word: str, *, off: bool) -> dict[str, str]:
    if value is not None and (off or not value):
        raise wrong_usage(
            f'--{name} needs a duration such as 10m or "{word}", and cannot be combined with --off'
        )
    return {name: value} if value else {}


def _await_protection(client: Client, stack: str, screen: StatusScreen) -> None:
    # Two waits, because the time for a failed drill to pass counts from the first request for one.
    warnings = _follow(client, stack, screen).warnings
    status = _follow(client, stack, StatusScreen(is_quiet=True, printed=warnings), drill="1")
    if not _has_drill(status):
        status = _with_own_drill(client, status, screen)
    if status.state is OperationState.FAILED:
        lines = [f"the standbys of stack {stack} are complete, but", *status.reason.splitlines()]
        raise failure("\n  ".join(lines) + "\nCorrect that, and run `stack protect` again.")
    echo(f"Stack {stack} is protected. {status.reason}.")


def _follow(client: Client, stack: str, screen: StatusScreen, **parameters: str) -> Status:
    """Fails unless the standbys are complete."""
    status = follow(client, Operation("protection", stack, parameters, _CONTINUES), screen)
    if status.state is OperationState.SUPERSEDED:
        raise failure(status.reason)
    if status.state is not OperationState.SUCCEEDED and not _has_drill(status):
        raise failure(f"stack {stack} is not protected yet: {status.reason}\n{_CONTINUES}")
    return status


def _has_drill(status: Status) -> bool:
    return any(row.name == DRILL for row in status.rows)


def _service_ids(client: Client, stack: str) -> set[str]:
    wanted = query((), label=[f"{STACK_LABEL}={stack}"])
    found = Failover(Stopwatch()).call(lambda: client.get("/services", **wanted))
    return {one["ID"] for one in found}


def _with_own_drill(client: Client, status: Status, screen: StatusScreen) -> Status:
    """For a manager of release 0.4.0, which ignores the request for a drill."""
    try:
        nodes = Failover(Stopwatch()).call(lambda: client.get("/swarmd/drill"))["Nodes"]
    except ApiError as error:
        if error.status != HTTPStatus.FORBIDDEN:  # the role deploy
            raise
        screen.warn([_NO_DRILL])
        return status._replace(reason=drill_advice(may_drill=False))
    ids = _service_ids(client, status.id)
    failures = [
        f"service {service['Name']} might not survive the loss of {node['Name']}: {service['Reason']}"
        for node in nodes
        for service in node["Services"]
        if service["Fails"] and service["ID"] in ids and node["KeepsQuorum"]
    ]
    if failures:
        return status._replace(
            state=OperationState.FAILED, reason="\n".join(failures[:_FAILURES_MAX])
        )
    return status._replace(reason=drill_advice(may_drill=True))
