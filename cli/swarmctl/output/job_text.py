"""Describes jobs, migrations and their runs for lists and messages. Pure except for the time zone."""

from collections.abc import Mapping
from typing import Any, Final

from cli.swarmctl.output.formatting import go_duration, moment, seconds_of, span

Json = Mapping[str, Any]
_MINUTE: Final = 60
_NANO: Final = 10**9


def job_kind(service: Json) -> str:
    """``job``, ``scheduled`` or ``migration``; empty for a service that does not run to completion."""
    return str((service.get("SwarmdJob") or {}).get("Kind", ""))


def last_run(service: Json) -> Json:
    """The service's latest run; empty if it has none."""
    return (service.get("SwarmdJob") or {}).get("LastRun") or {}


def completions(service: Json) -> tuple[int, int]:
    """The completed and the wanted tasks of the latest run, for a service that was listed with its status."""
    mode, status = service["Spec"]["Mode"], service.get("ServiceStatus") or {}
    completed, desired = status.get("CompletedTasks", 0), status.get("DesiredTasks", 0)
    if "ReplicatedJob" in mode:
        return completed, mode["ReplicatedJob"].get("TotalCompletions", 0)
    return completed, desired + completed if "GlobalJob" in mode else max(desired, completed)


def next_run(service: Json, now: float) -> str:
    """When a scheduled job runs next: "2027-01-01 03:00:00 +0000 UTC (in 3 hours)"."""
    at = service["SwarmdJob"].get("NextRunAt")
    if not at:
        return "none (the schedule is suspended)"
    return f"{moment(seconds_of(at))} ({_until(at, now)})"


def list_note(service: Json, now: float) -> str:
    """What ``service ls`` adds to Docker's replicas column."""
    kind, notes = job_kind(service), []
    if kind and not service.get("JobStatus"):
        notes.append("{}/{} completed".format(*completions(service)))
    if last_run(service).get("Outcome") == "failed":
        notes.append("last run failed")
    if kind == "scheduled":
        at = service["SwarmdJob"].get("NextRunAt")
        notes.append(f"next run {_until(at, now)}" if at else "suspended")
    return f" ({', '.join(notes)})" if notes else ""


def duration(run: Json, now: float) -> str:
    """How long the run took, or has taken so far."""
    end = seconds_of(run["EndedAt"]) if run.get("EndedAt") else now
    seconds = max(0.0, end - seconds_of(run["StartedAt"]))
    milliseconds = round(round(seconds, 2 if seconds < _MINUTE else 0) * 1000)
    return go_duration(milliseconds * _NANO // 1000)


def run_failure(name: str, run: Json) -> str:
    """Why a run has not succeeded."""
    what = "failed" if run["Outcome"] == "failed" else "was superseded before it completed"
    cause = f": {run['Reason']}" if run.get("Reason") else ""
    return f"run {run['Run']} of {name} {what}{cause}"


def _until(at: str, now: float) -> str:
    return f"in {span(max(0.0, seconds_of(at) - now)).lower()}"
