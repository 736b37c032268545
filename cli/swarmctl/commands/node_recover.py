"""swarmctl node recover: shows the managers' plan for the volumes of a lost node, starts it and follows it."""

from collections.abc import Iterator
from typing import Any, Final
from urllib.parse import quote

from cli.swarmctl.client import (
    ApiError,
    CannotConnectError,
    Client,
    current_client,
    on_unknown_endpoint,
)
from cli.swarmctl.commands.node import node_id
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags.declaration import argument, command, option, repeatable, switch
from cli.swarmctl.follow import Operation, follow
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.failure_report import with_log
from cli.swarmctl.output.status_screen import StatusScreen
from cli.swarmctl.output.table import show_table
from cli.swarmctl.prompt import confirm
from common.operation import OperationState
from common.system.stopwatch import Stopwatch, now

_HEADINGS: Final = ("VOLUME", "SERVICES", "FROM", "DATA AS OF", "TO")
_CONTINUES: Final = "The recovery continues in the background. Run the same command to follow it."
_MAY_HAVE_STARTED: Final = (
    "The recovery may have started. Run the same command to start or follow it."
)
_OLDER_MANAGER: Final = (
    "this manager runs a release without `node recover`: upgrade the managers, or restore each volume with "
    "`swarmctl backup restore --detach --volume VOLUME --replace --node NODE` and, when the copy is there, "
    "run `swarmctl volume use VOLUME NODE`"
)
Plan = dict[str, Any]


@command(
    argument("node"),
    switch("--dry-run", "Show the plan, and change nothing"),
    switch("-y --yes", "Do not prompt for confirmation"),
    option("--to NODE", "Node that gets the volumes (default: a suitable node with room)"),
    option("--from BACKUP", "Backup to restore (default: the newest data)", to="backup"),
    repeatable("--empty VOLUME", "Start this volume without data", completes="swarm-volume"),
)
def recover(
    node: str,
    to: str | None,
    backup: str | None,
    empty: tuple[str, ...],
    *,
    dry_run: bool,
    yes: bool,
) -> None:
    """Bring back the volumes and services of a lost node on other nodes.

    NODE is down or was removed. Each volume comes from its newest standby, backup or copy, and migrations that are
    newer than the data run again. The exit code is 0 once the services are healthy. The recovery continues if this
    command is interrupted.
    """
    for flag, value in (("--to", to), ("--from", backup)):
        if value == "":  # as from an unset shell variable
            raise wrong_usage(f"{flag} must not be empty: give a value, or omit the option")
    run = _RecoverCommand(current_client(), node)
    choices = {"To": node_id(to or ""), "From": backup or "", "Empty": empty}
    while True:
        plan = run.plan(choices)
        if dry_run or not plan["Volumes"]:
            return
        if not plan["ID"]:
            if not yes:
                confirm("The recovery was not started.")
            plan = run.start(choices, plan)
        if plan["ID"]:
            run.wait(plan["ID"])
        if not plan["Remaining"]:
            return
        done = {volume["Name"] for volume in plan["Volumes"]}
        choices["Empty"] = [name for name in choices["Empty"] if name not in done]


class _RecoverCommand:
    """The requests and the output of one run."""

    def __init__(self, client: Client, node: str) -> None:
        # Not resolved here: only the managers know the names of removed nodes.
        self._client, self._path = client, f"/swarmd/nodes/{quote(node, safe='')}/recover"
        self._failover = Failover(Stopwatch())
        self._screen = StatusScreen()

    def plan(self, choices: dict[str, Any]) -> Plan:
        """Shows what a recovery would do, or what the running one does."""
        plan = self._post(choices | {"DryRun": True})
        self._show(plan)
        return plan

    def start(self, choices: dict[str, Any], plan: Plan) -> Plan:
        """Starts the recovery; the managers refuse if their plan is no longer the one that was shown."""
        try:
            started = self._post(choices | {"Confirm": plan["Confirm"]})
        except (KeyboardInterrupt, CannotConnectError):
            echo(_MAY_HAVE_STARTED, err=True)
            raise
        if _sources(started) != _sources(plan):  # another client was first
            self._show(started)
        self._screen.warn(started["Warnings"])
        return started

    def wait(self, recovery_id: str) -> None:
        """Returns when the recovery has succeeded."""
        operation = Operation("recovery", recovery_id, background=_CONTINUES)
        try:
            status = follow(self._client, operation, self._screen)
        except ApiError as error:
            raise failure(
                f"cannot follow the recovery: {error}\nRun the same command to continue."
            ) from None
        if status.state is not OperationState.SUCCEEDED:
            rows = sorted(status.rows, key=lambda row: row.state is not OperationState.FAILED)
            tasks = (task for row in rows for task in row.log_tasks)
            raise failure(with_log(self._client, status.reason, tasks))
        if status.reason:
            echo(status.reason)

    def _post(self, body: dict[str, Any]) -> Plan:
        with on_unknown_endpoint(_OLDER_MANAGER):
            plan: Plan = self._failover.call(lambda: self._client.post(self._path, body))
        return plan

    def _show(self, plan: Plan) -> None:
        self._screen.warn(plan["Warnings"])
        if not plan["Volumes"]:
            echo(f"Node {plan['Node']} has no volumes to recover.")
            return
        if plan["ID"]:
            echo(f"A recovery of node {plan['Node']} is already in progress, with this plan:")
        show_table([_HEADINGS, *map(_cells, plan["Volumes"])], whole=True)
        if text := " ".join(_consequences(plan)):
            echo(text)


def _sources(plan: Plan) -> list[dict[str, Any]]:
    """A standby may get another sync while the user reads the plan."""
    return [
        volume | {"DataAt": ""} if volume["Source"] == "standby" else volume
        for volume in plan["Volumes"]
    ]


def _cells(volume: dict[str, Any]) -> tuple[str, ...]:
    sources = {
        "backup": f"backup {formatting.short(volume['BackupID'])}",
        "copy": f"copy on {volume['FromNode']}",
        "standby": f"standby on {volume['FromNode']}",
    }
    at = volume["DataAt"]
    return (
        volume["Name"],
        ",".join(volume["Services"]),
        sources.get(volume["Source"], volume["Source"]),
        f"{formatting.ago(at, now())} ({formatting.utc(at)})" if at else "-",
        volume["To"] or "other replicas' nodes",
    )


def _consequences(plan: Plan) -> Iterator[str]:
    if any(volume["DataAt"] and not volume.get("InPlace") for volume in plan["Volumes"]):
        yield "Writes after that time are lost."
    if empty := [volume["Name"] for volume in plan["Volumes"] if volume["Source"] == "empty"]:
        yield f"No data is recovered for {', '.join(empty)}."
    if migrations := plan["Migrations"]:
        noun = "migrations" if migrations[1:] else "migration"
        yield f"The {noun} {', '.join(migrations)} ran later, and will run again."
    if plan["Remaining"]:
        yield f"A further plan follows for the remaining volumes ({plan['Remaining']})."
