"""The progress of a job or a migration in a stack, by the run that its deploy has started. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from cli.swarmctl.compose.stack import Json
from cli.swarmctl.output.convergence import Look, Task, Verdict
from cli.swarmctl.output.job_text import job_kind, last_run

_VERDICTS: Final = {"succeeded": Verdict.CONVERGED, "failed": Verdict.FAILED}


@dataclass(frozen=True, slots=True, kw_only=True)
class JobLook(Look):
    """One look at a service that runs to completion; ``running`` counts its completed tasks."""

    summary: str


def tasks_of_deploy(service: Json, tasks: Sequence[Task]) -> list[Task]:
    """The tasks of the latest run. A scheduled job has none: a deploy does not wait for its runs."""
    if job_kind(service) == "scheduled":
        return []
    return [one for one in tasks if one.get("SwarmdRun", 0) == last_run(service).get("Run")]


def judge_job(service: Json, tasks: Sequence[Task], submitted: int) -> JobLook:
    """Reports the managers' outcome for the current revision; ``submitted`` is the deploy's revision, or 0."""
    rollout = service["SwarmdRollout"]
    verdict = _VERDICTS.get(rollout["Outcome"], Verdict.WAITING)
    reason, replaced_by = rollout.get("Reason", ""), 0
    if 0 < submitted < rollout["Revision"]:
        verdict, replaced_by = Verdict.FAILED, rollout["Revision"]
        reason = f"revision {submitted} was superseded by revision {replaced_by}"
    wanted = _completions(service, tasks)
    done = sum(task["Status"]["State"] == "complete" for task in tasks)
    done = wanted if verdict is Verdict.CONVERGED else min(done, wanted)
    is_scheduled = job_kind(service) == "scheduled"
    unfinished = [task["Status"] for task in tasks if task["Status"]["State"] != "complete"]
    return JobLook(
        verdict=verdict,
        wanted=wanted,
        running=done,
        states=tuple(dict.fromkeys(f"a task is {one['State']}" for one in unfinished)),
        troubles=tuple(
            dict.fromkeys(f"{one['State']} ({one['Err']})" for one in unfinished if one.get("Err"))
        ),
        reason=reason,
        replaced_by=replaced_by,
        summary=_schedule(service) if is_scheduled else f"{done} of {wanted} tasks completed",
    )


def _completions(service: Json, tasks: Sequence[Task]) -> int:
    mode = service["Spec"]["Mode"]
    if "ReplicatedJob" in mode:
        return int(mode["ReplicatedJob"]["TotalCompletions"])
    if "Replicated" in mode:
        return int(mode["Replicated"].get("Replicas", 1))
    return len({task.get("NodeID") for task in tasks}) or 1


def _schedule(service: Json) -> str:
    next_run = service["SwarmdJob"].get("NextRunAt")
    return f"scheduled, next run at {next_run[:19]}Z" if next_run else "scheduled, suspended"
