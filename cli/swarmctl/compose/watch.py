"""Follows the services of a stack: the status of a release, and which services have exited."""

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from typing import Final

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.compose.cluster import in_stack
from cli.swarmctl.compose.release import REMOVED, Release
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.stack import Json
from cli.swarmctl.docker_wait import ServiceWait, stored_state
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.follow import WAIT_SECONDS, Operation, follow, has_stopped
from cli.swarmctl.output.failure_report import why_waiting, with_log
from cli.swarmctl.output.job_text import job_kind, last_run
from cli.swarmctl.volume_copies import NOT_FOUND
from common.operation import OperationState, Row, Status
from common.system.stopwatch import Stopwatch

_WANTED: Final = ("ready", "running")
_ENDED: Final = ("complete", "shutdown", "failed", "rejected", "orphaned")


class ReleaseWait:
    """Follows one release; without one, the services that are added to ``services``."""

    def __init__(self, client: Client, release: Release | None, stopwatch: Stopwatch) -> None:
        self._client, self._release, self._stopwatch = client, release, stopwatch
        self.services: dict[str, ServiceWait] = {}
        """By name; only for older managers."""

    def follow(
        self,
        screen: Screen,
        seconds: float,
        until: Callable[[Status], bool] = has_stopped,
        wait_seconds: float = WAIT_SECONDS,
        *,
        is_brief: bool = False,
    ) -> Status:
        """The last status; ``seconds`` is the timeout, and ``wait_seconds`` is that of an ``Operation``.

        If it ``is_brief``, progress alone does not end a request, so more services cost no more requests.
        """
        kind, name = ("release", self._release.state["ID"]) if self._release else ("", "")
        parameters = {"deadline": "0" if seconds else "1"} | ({"brief": "1"} if is_brief else {})
        operation = Operation(kind, name, parameters, "", self._from_older_manager, wait_seconds)
        deadline = self._stopwatch.read() + seconds
        try:
            status = follow(
                self._client,
                operation,
                screen,
                until=until,
                timeout_seconds=seconds,
                stopwatch=self._stopwatch,
            )
        except ApiError as error:
            if error.status != NOT_FOUND or self._release is None:
                raise
            return Status(kind, name, OperationState.SUPERSEDED, REMOVED)
        # A release that has succeeded is no failure, whatever is left to wait for.
        if seconds and not has_stopped(status) and self._stopwatch.read() >= deadline:
            screen.warn(f"timed out while waiting for {one}" for one in status.waits_for)
        return status

    def _from_older_manager(self) -> Status:
        """The stored outcome of a release counts. Its services only add their progress, a pause, and canaries."""
        record = self._release.read() if self._release else {}
        state = stored_state(record.get("Outcome", ""))
        members = {one["Name"]: one for one in record.get("Services", ())}
        for name in members.keys() - self.services.keys():
            wait = ServiceWait(self._client, name, self._stopwatch, members[name]["Revision"])
            self.services[name] = wait
        rows = [self._row(name, members.get(name), state) for name in sorted(self.services)]
        states = {row.state for row in rows}
        if state is OperationState.RUNNING and any(row.error for row in rows):
            state = OperationState.FAILED
        elif state is OperationState.RUNNING and OperationState.RUNNING not in states:
            done = OperationState.RUNNING if record else OperationState.SUCCEEDED
            state = OperationState.PAUSED if OperationState.PAUSED in states else done
        return Status("release", "", state, record.get("Reason", ""), rows=tuple(rows))

    def _row(self, name: str, member: Json | None, release: OperationState) -> Row:
        if member is None:
            return self.services[name].row(name)
        state = stored_state(member.get("Outcome", release))
        if state is not OperationState.RUNNING or release is not OperationState.RUNNING:
            return Row(name, state, state, error=member.get("Reason", ""))
        row = self.services[name].row(name)
        return row._replace(state=state) if row.state is OperationState.SUCCEEDED else row


def failures(client: Client, status: Status, seconds: float) -> Mapping[str, str]:
    """For each service that has failed or was not done after ``seconds``: the reason, with its log."""
    found = {}
    for row in status.rows:
        reason = row.error
        if row.state is OperationState.RUNNING and not has_stopped(status) and seconds:
            reason = f"not converged after {seconds:g} seconds: {why_waiting(row, status.rows)}"
        if reason and not row.parent:
            found[row.name] = with_log(client, f"service {row.name}: {reason}", row.log_tasks)
    return found


def follow_rollback(
    client: Client,
    release: Release,
    screen: Screen,
    stopwatch: Stopwatch,
    wait_seconds: float = 0.0,
) -> str:
    """Waits for a rollback, which the leader carries out; returns why it did not succeed, or ""."""
    status = ReleaseWait(client, release, stopwatch).follow(screen, wait_seconds)
    if status.state is OperationState.SUCCEEDED:
        return ""
    reasons = "\n".join(failures(client, status, wait_seconds).values())
    return reasons or status.reason or f"not converged after {wait_seconds:g} seconds"


def stopped_services(client: Client, stack: str) -> frozenset[str]:
    """The services of a stack, other than jobs, that have a replica which has exited and is not restarted."""
    services = [one for one in client.get("/services", **in_stack(stack)) if not job_kind(one)]
    wanted = query((), service=[one["ID"] for one in services], **{"_up-to-date": ["true"]})
    tasks = client.get("/tasks", **wanted) if services else []
    alive = Counter(
        task["ServiceID"]
        for task in tasks
        if task["DesiredState"] in _WANTED and task["Status"]["State"] not in _ENDED
    )
    nodes: dict[str, set[str]] = {}
    for task in tasks:
        nodes.setdefault(task["ServiceID"], set()).add(task.get("NodeID", ""))
    return frozenset(
        one["Spec"]["Name"]
        for one in services
        if one["ID"] in nodes and alive[one["ID"]] < _wanted_tasks(client, one, nodes[one["ID"]])
    )


def _wanted_tasks(client: Client, service: Json, node_ids: Collection[str]) -> int:
    """A global service wants one on each ready node that it has used."""
    if (replicated := service["Spec"]["Mode"].get("Replicated")) is not None:
        return int(replicated.get("Replicas", 1))
    nodes = client.get("/nodes")
    return sum(one["ID"] in node_ids and one["Status"]["State"] == "ready" for one in nodes)


def have_exited(client: Client, service_ids: Collection[str]) -> bool:
    """Whether none of these services has a task that runs, or will get one without another deploy."""
    services = client.get("/services", **query((), id=list(service_ids)))
    if any(map(_expects_tasks, services)):
        return False
    tasks = client.get("/tasks", **query((), service=[one["ID"] for one in services]))
    with_tasks = {task["ServiceID"] for task in tasks if task["DesiredState"] != "remove"}
    if any("SwarmdScaling" in one and one["ID"] not in with_tasks for one in services):
        return False  # it sleeps, or is just waking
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
