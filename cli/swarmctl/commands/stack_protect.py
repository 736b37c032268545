"""swarmctl stack protect."""

from typing import Any

from cli.swarmctl.client import current_client
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags.declaration import argument, command, option, switch
from cli.swarmctl.follow import Operation, follow
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.status_screen import StatusScreen
from cli.swarmctl.prompt import confirm
from cli.swarmctl.protection import OFF, plan_lines, request_protection
from common.operation import OperationState
from common.system.stopwatch import Stopwatch

_CONTINUES = "The leader continues in the background. Run the same command to follow it."


@command(
    argument("stack"),
    option(
        "--max-loss DURATION",
        "Fail over only if that loses at most this period of writes (default 5m, or the present value)",
    ),
    switch("--off", "End the protection, and delete the standbys that no label asks for"),
    switch("--dry-run", "Show what it would do, and change nothing"),
    switch("-y --yes", "Do not prompt before moving volumes"),
    switch("-d --detach", "Exit immediately instead of waiting for the standbys"),
)
def protect(
    stack: str, max_loss: str | None, *, off: bool, dry_run: bool, yes: bool, detach: bool
) -> None:
    """Make a stack survive the loss of a host.

    Another node keeps a standby of its volumes, and takes over if their host is lost. That covers every service and
    job that uses them, also those added later, until --off. The exit code is 0 once the standbys are complete.
    """
    if max_loss is not None and (off or max_loss in ("", OFF)):
        raise wrong_usage(
            "--max-loss needs a duration such as 5m, and cannot be combined with --off"
        )
    client, failover, screen = current_client(), Failover(Stopwatch()), StatusScreen()

    def post(**flags: str) -> dict[str, Any]:
        return request_protection(client, failover, stack, OFF if off else max_loss or "", **flags)

    if off:
        was_protected = post(**{"dry-run": str(int(dry_run))})["Previous"]
        result = "would no longer be" if dry_run else "is no longer"
        echo(f"Stack {stack} {result if was_protected else 'is not'} protected.")
        return
    plan = post(**{"dry-run": "1"})
    for line in plan_lines(plan):
        echo(line)
    screen.warn(plan["Warnings"])
    if dry_run:
        return
    if plan["Moves"] and not yes:
        confirm("Nothing was changed.")
    post(moves=str(int(bool(plan["Moves"]))))
    if detach:
        return
    status = follow(client, Operation("protection", stack, background=_CONTINUES), screen)
    if status.state is OperationState.SUPERSEDED:
        raise failure(status.reason)
    if status.state is not OperationState.SUCCEEDED:
        raise failure(f"stack {stack} is not protected yet: {status.reason}\n{_CONTINUES}")
    echo(f"Stack {stack} is protected. `swarmctl node drill` shows what a lost host would do.")
