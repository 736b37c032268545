"""Reads the services of a stack with their tasks, and follows a rollback of the stack."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from cli.swarmctl.client import Client
from cli.swarmctl.compose.cluster import in_stack
from cli.swarmctl.compose.jobs import judge_job, tasks_of_deploy
from cli.swarmctl.compose.labels import NAMESPACE
from cli.swarmctl.compose.release import Release
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.stack import Json
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.output.convergence import (
    Look,
    Task,
    has_failed,
    judge,
    superseded_failures,
    without_past_update,
)
from cli.swarmctl.output.failure_report import last_log_lines, run_log_lines
from cli.swarmctl.output.formatting import seconds_of
from cli.swarmctl.output.job_text import job_kind, last_run
from cli.swarmctl.output.progress import POLL_SECONDS
from common.system.stopwatch import Stopwatch

_UNPLACED = ("new", "pending")
_WANTED = ("ready", "running")


@dataclass(frozen=True, slots=True)
class Seen:
    """One service at one look."""

    service: Json
    look: Look
    tasks: Sequence[Task]

    def is_paused_by_user(self) -> bool:
        """Whether its rollout is paused although it has not failed."""
        state = (self.service.get("UpdateStatus") or {}).get("State", "")
        outcome = (self.service.get("SwarmdRollout") or {}).get("Outcome")
        return bool(state.endswith("paused") and outcome == "pending")

    def lacks_node(self) -> str:
        """Why no node can take a task, as the managers report it; empty if there is no such task."""
        if not self.tasks and self.look.wanted and _is_global(self.service):
            return "no suitable node: none satisfies its constraints"
        return next(
            (
                str(task["Status"]["Err"])
                for task in self.tasks
                if task["Status"].get("Err") and _has_no_usable_node(task)
            ),
            self.look.update_waits_for,
        )


def look_at(
    client: Client, stack: str, submitted: Mapping[str, int], since: str = ""
) -> dict[str, Seen]:
    """All services of a stack by name.

    Args:
        client: Of a manager.
        stack: Its name.
        submitted: The services that the command has written, with their revisions or 0.
        since: When the release started; a task from before that has failed and was replaced does not count.
    """
    services = client.get("/services", **in_stack(stack))
    tasks, outdated, known_nodes = _tasks(client, stack, "true"), {}, []
    if any(map(_is_global, services)):
        known_nodes = client.get("/nodes")
        outdated = _tasks(client, stack, "false") if any(submitted.values()) else {}
    nodes = {node["ID"] for node in known_nodes if node["Status"]["State"] == "ready"}
    seen = {}
    for service in services:
        name, own = service["Spec"]["Name"], tasks.get(service["ID"], [])
        if job_kind(service):
            own = tasks_of_deploy(service, own)
            seen[name] = Seen(service, judge_job(service, own, submitted.get(name, 0)), own)
            continue
        own = _without_earlier_failures(own, since) if since else own
        covered = len({task["NodeID"] for task in own if task.get("NodeID") in nodes}) or len(nodes)
        look = judge(
            service if name in submitted else without_past_update(service),
            own,
            covered,
            submitted=submitted.get(name, 0),
            outdated=outdated.get(service["ID"], []),
            known_nodes=known_nodes,
        )
        seen[name] = Seen(service, look, own)
    return seen


def stopped_services(client: Client, stack: str) -> frozenset[str]:
    """The services of a stack, other than jobs, that have a replica which has exited and is not restarted."""
    return frozenset(
        name
        for name, one in look_at(client, stack, {}).items()
        if not job_kind(one.service)
        and one.tasks
        and sum(map(_is_alive, one.tasks)) < one.look.wanted
    )


def have_exited(client: Client, service_ids: Collection[str]) -> bool:
    """Whether none of these services has a task that runs, or will get one without another deploy."""
    services = client.get("/services", **query((), id=list(service_ids)))
    if any(map(_expects_tasks, services)):
        return False
    tasks = client.get("/tasks", **query((), service=[one["ID"] for one in services]))
    return not services or not any(
        task["DesiredState"] in _WANTED or task["Status"]["State"] == "running" for task in tasks
    )


def _expects_tasks(service: Json) -> bool:
    if job_kind(service):
        return job_kind(service) == "scheduled" or last_run(service).get("Outcome") == "pending"
    policy = service["Spec"]["TaskTemplate"].get("RestartPolicy") or {}
    replicas = service["Spec"]["Mode"].get("Replicated", {}).get("Replicas", 1)
    is_updating = (service.get("UpdateStatus") or {}).get("State") == "updating"
    return bool(replicas) and (is_updating or policy.get("Condition", "any") == "any")


def _is_alive(task: Task) -> bool:
    has_ended = has_failed(task) or task["Status"]["State"] in ("complete", "shutdown")
    return task["DesiredState"] in _WANTED and not has_ended


def _without_earlier_failures(tasks: list[Task], since: str) -> list[Task]:
    replaced, start = superseded_failures(tasks), seconds_of(since)
    return [
        one
        for one in tasks
        if not (has_failed(one) and one["ID"] in replaced and seconds_of(one["CreatedAt"]) < start)
    ]


def revisions_of(release: Release) -> dict[str, int]:
    """The revisions that a release has submitted, by service."""
    return {one["Name"]: one["Revision"] for one in release.state["Services"]}


def log_of(client: Client, service_id: str, revision: int, seen: Seen | None = None) -> list[str]:
    """The last log lines of a revision that has failed, or of its latest run, indented for a message."""
    if seen is not None and (run := last_run(seen.service)).get("Revision") == revision:
        lines = run_log_lines(client, seen.service, run["Run"], run.get("TaskID", ""))
    else:
        lines = last_log_lines(client, service_id, revision)
    return [f"  | {line}" for line in lines]


def follow_rollback(
    client: Client,
    release: Release,
    screen: Screen,
    stopwatch: Stopwatch,
    wait_seconds: float = 0.0,
) -> str:
    """Waits for a rollback, which the leader carries out; returns why it did not succeed, or ""."""
    failover, started = Failover(stopwatch, has_reached_manager=True), stopwatch.read()
    while True:
        state, submitted = release.read(), revisions_of(release)
        if state["Outcome"] not in ("pending", "succeeded"):
            failed = release.service(state["FailedService"])
            log = log_of(client, failed["ID"], failed["Revision"]) if failed else []
            return "\n".join([state["Reason"], *log])
        seen = failover.call(partial(look_at, client, state["Stack"], submitted))
        looks = {name: seen[name].look for name in submitted if name in seen}
        if state["Outcome"] == "succeeded":
            screen.show(looks, {}, dict.fromkeys(looks, "converged"))
            return ""
        screen.show(looks, {}, {})
        pending = [name for name in looks if release.service(name).get("Outcome") == "pending"]
        for name in pending:
            if seen[name].is_paused_by_user():
                return f"service {name}: {looks[name].reason}"
        if wait_seconds and stopwatch.read() - started >= wait_seconds:
            reasons = (f"service {name}: {looks[name].why_waiting()}" for name in pending)
            return "\n".join([f"not converged after {wait_seconds:g} seconds", *reasons])
        stopwatch.sleep(POLL_SECONDS)


def _tasks(client: Client, stack: str, up_to_date: str) -> dict[str, list[Task]]:
    wanted = query((), **{"label": [f"{NAMESPACE}={stack}"], "_up-to-date": [up_to_date]})
    tasks: dict[str, list[Task]] = {}
    for task in client.get("/tasks", **wanted):
        tasks.setdefault(task["ServiceID"], []).append(task)
    return tasks


def _is_global(service: Json) -> bool:
    return "Global" in service["Spec"]["Mode"]


def _has_no_usable_node(task: Task) -> bool:
    """For a task with an error: it is not scheduled, or was last seen running on a node that is down."""
    state = task["Status"]["State"]
    return state in _UNPLACED or state == task["DesiredState"] == "running"
