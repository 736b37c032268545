"""swarmctl service trigger and runs."""

from typing import Any, Final

from cli.swarmctl.client import ApiError, current_client
from cli.swarmctl.failover import FAILOVER_SECONDS, Failover
from cli.swarmctl.flags.declaration import argument, command
from cli.swarmctl.flags.list_flags import FORMAT, NO_TRUNC, QUIET
from cli.swarmctl.flags.shared_flags import WAITING
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.job_text import Json, duration, job_kind, last_run, next_run
from cli.swarmctl.output.table import show_list
from cli.swarmctl.service_writes import Waiting, Written, require_endpoint
from common.system.stopwatch import Stopwatch, now

RUN_COLUMNS: Final = {
    "Run": "RUN",
    "Revision": "REVISION",
    "Cause": "CAUSE",
    "StartedSince": "STARTED",
    "Duration": "DURATION",
    "Outcome": "OUTCOME",
    "ExitCode": "EXIT CODE",
    "Reason": "REASON",
}
_REASON_LENGTH_MAX: Final = 60


@command(argument("service"), *WAITING)
def trigger(service: str, *, detach: bool, quiet: bool, wait_seconds: float) -> None:
    """Run a job now, even if its schedule is suspended."""
    client = current_client().with_timeout(FAILOVER_SECONDS)
    found = client.get(f"/services/{service}")
    path, after = f"/swarmd/services/{found['ID']}/trigger", last_run(found).get("Run", -1)
    try:
        # With ``after``, a request that is repeated after a leader change starts no second run.
        answer = Failover(Stopwatch(), has_reached_manager=True).call(
            lambda: client.post(path, after=str(after))
        )
    except ApiError as error:
        require_endpoint(error, "trigger")
        raise
    echo(service)
    written = Written(found["ID"], answer.get("SwarmdRevision", 0), run=answer["SwarmdRun"])
    Waiting(detach, quiet, wait_seconds).wait(written, service)


@command(argument("service"), FORMAT, NO_TRUNC, QUIET._replace(help="Only display run numbers"))
def runs(service: str, format_: str | None, *, quiet: bool, no_trunc: bool) -> None:
    """List the recent runs of a job or a migration.

    The oldest run is first. For a scheduled job, the next run is also shown.
    """
    found = current_client().get(f"/services/{service}")
    try:
        listed = current_client().get(f"/swarmd/services/{found['ID']}/runs")
    except ApiError as error:
        require_endpoint(error, "runs")
        raise
    rows = [_run_row(run, whole=no_trunc) for run in listed]
    show_list(rows, RUN_COLUMNS, format_=format_, quiet=quiet, key="Run", whole=no_trunc)
    if job_kind(found) == "scheduled" and format_ in (None, "table") and not quiet:
        echo(f"\nNext run: {next_run(found, now())}")
        if skipped := found["SwarmdJob"].get("SkippedRuns"):
            echo(f"Skipped while the last run was in progress: {skipped}")


def _run_row(run: Json, *, whole: bool) -> dict[str, Any]:
    moments = {
        key: formatting.moment(formatting.seconds_of(run[key])) if run.get(key) else ""
        for key in ("ScheduledAt", "StartedAt", "EndedAt")
    }
    return {
        "Run": str(run["Run"]),
        "Revision": str(run["Revision"]),
        "Cause": run["Cause"],
        **moments,
        "StartedSince": formatting.ago(run["StartedAt"], now()),
        "Duration": duration(run, now()),
        "Outcome": run["Outcome"],
        "ExitCode": "" if run.get("ExitCode") is None else str(run["ExitCode"]),
        "Reason": formatting.cut(run.get("Reason", ""), _REASON_LENGTH_MAX, whole=whole),
        "TaskID": formatting.short(run.get("TaskID", ""), whole=whole),
    }
