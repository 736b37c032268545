"""swarmctl backup: cancel, check, configure, disable, inspect, ls, now, status and unlock."""

from collections.abc import Iterator
from contextlib import contextmanager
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
from cli.swarmctl.errors import failure
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags.declaration import argument, command, integer, option, switch
from cli.swarmctl.flags.list_flags import FORMAT, INSPECT_FORMAT, QUIET
from cli.swarmctl.flags.shared_flags import NO_PROGRESS
from cli.swarmctl.follow import Operation, follow
from cli.swarmctl.output import backups as output
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.status_screen import StatusScreen
from cli.swarmctl.output.table import inspect_each, show_list, show_objects, show_warnings
from common.error_codes import ErrorCode
from common.ids import id_source, system_random
from common.operation import OperationState, Status
from common.system import stopwatch as clock
from common.system.stopwatch import Stopwatch

BACKUPS: Final = "/swarmd/backups"
CANCEL_SECONDS: Final = 15.0
"""How long Ctrl-C waits for a leader."""
_NOT_FOUND: Final = 404
Json = dict[str, Any]


@contextmanager
def _manager() -> Iterator[Client]:
    with on_unknown_endpoint("this manager has no backups: upgrade it to swarmd 0.2.0 or later"):
        yield current_client()


@command(
    option("--repository LOCATION", "Where to store backups, such as s3:https://HOST/BUCKET"),
    option(
        "--password-secret SECRET",
        "Secret with the password; keep a copy outside the swarm",
        completes="secret",
    ),
    option(
        "--env-secret SECRET", "Secret with NAME=value lines for the storage", completes="secret"
    ),
    option("--schedule CRON", 'When to back up, such as @daily or "0 3 * * *"; "" for never'),
    option("--timezone ZONE", "Time zone of the schedule and of the retention (default UTC)"),
    option("--keep-last N", "Keep the last N backups", read=integer(0)),
    option("--keep-daily N", "Keep the last backup of each of N days", read=integer(0)),
    option("--keep-weekly N", "Keep the last backup of each of N weeks", read=integer(0)),
    option("--keep-monthly N", "Keep the last backup of each of N months", read=integer(0)),
)
def configure(**flags: str | int | None) -> None:
    """Turn backups on, or change their settings.

    It opens or creates the repository before it saves anything. Settings that are not given keep their values.
    """
    keys = {
        "repository": "Repository",
        "password_secret": "PasswordSecret",
        "env_secret": "EnvSecret",
        "schedule": "Schedule",
        "timezone": "Timezone",
        "keep_last": "KeepLast",
        "keep_daily": "KeepDaily",
        "keep_weekly": "KeepWeekly",
        "keep_monthly": "KeepMonthly",
    }
    body = {key: flags[name] for name, key in keys.items() if flags[name] is not None}
    with _manager() as client:
        config = client.with_timeout(None).post(f"{BACKUPS}/config", body)
    output.show_config(config)
    show_warnings(config)


@command()
def disable() -> None:
    """Turn backups off.

    The backups stay in the repository, and `backup configure` finds them again.
    """
    with _manager() as client:
        client.delete(f"{BACKUPS}/config")
    echo("Backups are turned off. The repository was not changed.")


@command(INSPECT_FORMAT)
def status(format_: str | None) -> None:
    """Show the settings, and the last backup of each volume."""
    with _manager() as client:
        found = client.get(f"{BACKUPS}/status")
        if found["Enabled"]:
            found = client.get(f"{BACKUPS}/config") | found
    if format_:
        show_objects([found], format_=format_)
    elif found["Enabled"]:
        output.show_status(found, clock.now())
        show_warnings(found)
    else:
        echo("Backups are not configured. Run `swarmctl backup configure`.")


@command(switch("-d --detach", "Print the backup's ID and exit instead of waiting"), NO_PROGRESS)
def now(*, detach: bool, quiet: bool) -> None:
    """Back up the state, the local images and the volumes of the swarm.

    The exit code is 0 only if the backup is complete. Ctrl-C cancels it.
    """
    with _manager() as client:
        _BackupCommand(client, quiet=quiet).run(detach=detach)


@command()
def cancel() -> None:
    """Cancel the running backup."""
    with _manager() as client:
        running = [one for one in client.get(BACKUPS) if one["Outcome"] == "running"]
        if not running:
            raise failure("no backup is running")
        echo(client.post(f"{BACKUPS}/{running[0]['ID']}/cancel")["ID"])


@command(FORMAT, QUIET, switch("--no-trunc", "Do not truncate output"))
def ls(format_: str | None, *, quiet: bool, no_trunc: bool) -> None:
    """List backups, the newest first."""
    with _manager() as client:
        rows = [output.row(one, clock.now(), whole=no_trunc) for one in client.get(BACKUPS)]
    show_list(rows, output.COLUMNS, format_=format_, quiet=quiet, whole=no_trunc)


@command(argument("backups", "BACKUP..."), INSPECT_FORMAT)
def inspect(backups: tuple[str, ...], format_: str | None) -> None:
    """Display the volumes and images of one or more backups; `latest` is the newest one."""
    with _manager() as client:
        inspect_each(
            backups, lambda name: client.get(f"{BACKUPS}/{quote(name, safe='')}"), format_=format_
        )


@command(switch("--read-data", "Also download and verify all data"))
def check(*, read_data: bool) -> None:
    """Verify the repository, and that every backup has all its snapshots."""
    last: Json = {}
    with _manager() as client:
        _wait_until_idle(client, Failover(Stopwatch()), quiet=False)
        for last in client.progress(f"{BACKUPS}/check", readData=str(read_data).lower()):
            if "Repository" in last:
                echo(f"{last['Repository']}: {last['Problem'] or 'ok'}")
    if not last.get("Done"):
        raise failure(last.get("error") or "the check was interrupted")
    if last["Damaged"]:
        raise failure("the repository is damaged")
    echo(f"No errors found in {output.counted(last['Backups'], 'backup')}")


@command()
def unlock() -> None:
    """Remove all restic locks from the repository.

    Use it only if no restic process is working on the repository.
    """
    with _manager() as client:
        client.with_timeout(None).post(f"{BACKUPS}/unlock")
    echo("Removed all locks")


def _wait_until_idle(client: Client, failover: Failover, *, quiet: bool) -> None:
    while running := failover.call(lambda: client.get(f"{BACKUPS}/status")).get("Running"):
        if not quiet:
            echo(f"Waiting for backup {running[:12]} to finish", err=True)
        _follow(client, running, StatusScreen(is_quiet=True))


def _follow(client: Client, backup_id: str, screen: StatusScreen) -> Status:
    fallback = partial(legacy_status.backup, client, backup_id)
    return follow(client, Operation("backup", backup_id, fallback=fallback), screen)


class _BackupCommand:
    """One run of ``backup now``. It chooses the id, so that every request can be repeated after a leader change."""

    def __init__(self, client: Client, *, quiet: bool) -> None:
        self._client, self._quiet = client, quiet
        self._id = id_source(system_random())()
        self._failover = Failover(Stopwatch())

    def run(self, *, detach: bool) -> None:
        """Starts the backup, and waits for it unless detached."""
        try:
            self._start()
            if detach:
                echo(self._id)
                return
            status = self._wait()
        except KeyboardInterrupt:
            echo(self._cancel(), err=True)
            raise
        if status.state is not OperationState.SUCCEEDED:
            raise failure(status.reason)
        echo(self._id if self._quiet else status.reason)

    def _start(self) -> None:
        """A backup that is running already may lack the latest writes, so it never stands in for this one."""
        while True:
            try:
                self._failover.call(lambda: self._client.post(BACKUPS, {"ID": self._id}))
            except ApiError as error:
                if error.code is not ErrorCode.BACKUP_RUNNING:
                    raise
                _wait_until_idle(self._client, self._failover, quiet=self._quiet)
            else:
                return

    def _wait(self) -> Status:
        try:
            return _follow(self._client, self._id, StatusScreen(is_quiet=self._quiet))
        except (ApiError, CannotConnectError) as error:
            raise failure(
                f"cannot follow backup {self._id[:12]}, which may still complete: {error}\n"
                "`swarmctl backup ls` shows its outcome."
            ) from None

    def _cancel(self) -> str:
        path = f"{BACKUPS}/{self._id}/cancel"
        try:
            found = self._failover.call(lambda: self._client.post(path), CANCEL_SECONDS)
        except (ApiError, CannotConnectError, KeyboardInterrupt) as error:
            if isinstance(error, ApiError) and error.status == _NOT_FOUND:
                return "Interrupted before the backup started"
            return f"Could not cancel the backup, which may still complete: {str(error) or 'interrupted'}"
        return (
            "Backup cancelled"
            if found["Outcome"] == "failed"
            else f"The backup is already {found['Outcome']}"
        )
