"""The progress deadline of waits to which the managers apply none: a new service, scaling, replicas without a node."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.output.convergence import Task
from cli.swarmctl.output.formatting import go_duration
from cli.swarmctl.volume_copies import volume_copies
from common.labels.table import UPDATE_DEADLINE
from common.system.stopwatch import Stopwatch

MILESTONES_MAX: Final = 100_000
"""How many are remembered; a long pull adds one with each report."""
INSPECT_SECONDS: Final = 5.0
_NANO: Final = 10**9


class ProgressDeadline:
    """Expires when one service has made no progress for its ``swarmd.update.deadline``."""

    def __init__(self, client: Client, stopwatch: Stopwatch) -> None:
        self._client, self._stopwatch = client, stopwatch
        self._seen: set[str] = set()
        self._since = stopwatch.read()
        self._start_period: float | None = None

    def reset(self) -> None:
        """Counts this moment as progress."""
        self._since, self._start_period = self._stopwatch.read(), None

    def expired(
        self,
        service: Mapping[str, Any],
        tasks: Sequence[Task],
        milestones: frozenset[str],
        *,
        is_paced: bool = False,
    ) -> str:
        """The message once the deadline has passed, else "".

        A new milestone and a moving volume are progress. A health start period extends the deadline, and so do the
        update's delay and monitor period if it is in progress or ``is_paced`` by them.
        """
        if not milestones <= self._seen:
            self._seen = {*milestones, *(self._seen if len(self._seen) < MILESTONES_MAX else ())}
            self.reset()
        spec = service["Spec"]
        text = (spec.get("Labels") or {}).get(UPDATE_DEADLINE.name, UPDATE_DEADLINE.default)
        seconds = float(UPDATE_DEADLINE.type.parse(text))
        overdue = (
            self._stopwatch.read() - self._since - seconds - _pause(service, is_paced=is_paced)
        )
        if overdue < 0:
            return ""
        if self._start_period is None:
            self._start_period = self._start_period_of(tasks)
        if overdue < self._start_period:
            return ""
        if self._is_volume_moving(spec["Name"]):
            self.reset()
            return ""
        return f"no progress for {go_duration(round(seconds * _NANO))} (--{UPDATE_DEADLINE.flag})"

    def _start_period_of(self, tasks: Sequence[Task]) -> float:
        """The health start period of a task that is starting. If the image sets it, only the task's node knows it."""
        task = next((one for one in tasks if one["Status"]["State"] == "starting"), None)
        if task is None:
            return 0.0
        config = task["Spec"].get("ContainerSpec") or {}
        container = (task["Status"].get("ContainerStatus") or {}).get("ContainerID")
        if container and not _start_period(config):
            node = self._client.on_node(task["NodeID"]).with_timeout(INSPECT_SECONDS)
            try:
                config = node.get(f"/containers/{container}/json")["Config"]
            except (ApiError, CannotConnectError):
                return 0.0  # a node that does not answer makes no progress
        return _start_period(config)

    def _is_volume_moving(self, name: str) -> bool:
        copies = volume_copies(self._client)
        return any(copy["State"] == "moving" and name in copy["Services"] for copy in copies)


def _start_period(config: Mapping[str, Any]) -> float:
    return float((config.get("Healthcheck") or {}).get("StartPeriod", 0) / _NANO)


def _pause(service: Mapping[str, Any], *, is_paced: bool) -> float:
    """How long nothing may happen between two steps of a rollout."""
    state = (service.get("UpdateStatus") or {}).get("State")
    if state not in ("updating", "rollback_started") and not is_paced:
        return 0.0
    section = "RollbackConfig" if state == "rollback_started" else "UpdateConfig"
    config = service["Spec"].get(section) or {}
    return float((config.get("Delay", 0) + config.get("Monitor", 0)) / _NANO)
