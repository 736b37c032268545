"""Sends the single steps of a plan, and prints what each has done."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeVar

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.compose.cluster import Applied, Cluster
from cli.swarmctl.compose.plan import Action, Plan, Step
from cli.swarmctl.compose.release import Release
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.stack import Stack
from cli.swarmctl.errors import FailureError, failure
from cli.swarmctl.failover import Failover
from cli.swarmctl.output.job_text import job_kind, last_run
from common.error_codes import ErrorCode
from common.system.stopwatch import Stopwatch

Result = TypeVar("Result")
_TALK_TO_ANOTHER: Final = """
This manager runs an older release of swarmd, which does not support a feature that the stack uses.
Connect to an upgraded manager (-H) or upgrade this one, then run the command again."""
_VERBS: Final = {
    Action.CREATE: "Creating",
    Action.UPDATE: "Updating",
    Action.REPLACE: "Replacing",
    Action.REMOVE: "Removing",
}


class ReleaseEndedError(FailureError):
    """A write was refused because the release has ended since it was last read."""


@dataclass(slots=True)
class Steps:
    """The plan of one deploy, and how far it has come."""

    client: Client
    cluster: Cluster
    stack: Stack
    plan: Plan
    screen: Screen
    stopwatch: Stopwatch = field(default_factory=Stopwatch)
    wait_seconds: float = 0.0
    """How long the services may take to converge; 0: as long as they need, if there are nodes that can take them."""
    release: Release | None = None
    """None if the swarm keeps no releases."""
    checks: Collection[str] = ()
    """The services that are submitted only when all others have converged."""
    changed: dict[str, int] = field(default_factory=dict, init=False)
    """The services that it has created, updated or retried, with their revisions."""
    todo: dict[str, Step] = field(default_factory=dict, init=False)
    """The services that are not written or removed yet."""

    def retried(self, request: Callable[[], Result]) -> Result:
        """Repeats a request during a leader election."""
        return Failover(self.stopwatch, has_reached_manager=True).call(request)

    def apply(self, step: Step) -> Sequence[str]:
        """Does a step, and returns its warnings."""
        self.announce(step)
        applied = self.send(step, partial(self.cluster.apply, step))
        self.note(step, applied)
        return applied.warnings

    def announce(self, step: Step) -> None:
        """Prints a step that changes something."""
        if step.action is not Action.KEEP:
            self.screen.say(f"{_VERBS[step.action]} {step.noun} {step.name}")

    def note(self, step: Step, applied: Applied) -> None:
        """Records the result of a step. Only the managers know whether it affects an unchanged service."""
        if step.action is Action.KEEP:
            effect = _effect_on_unchanged_job if job_kind(step.found) else _effect_on_unchanged
            if not (text := effect(step, applied)):
                return
            self.screen.say(text)
        if step.noun == "service" and step.action is not Action.REMOVE:
            self.changed[step.name] = applied.revision

    def submit(self) -> None:
        """Reports that this client has written all services."""
        if self.release is not None and not self.release.state["Submitted"]:
            try:
                self.release.submit()
            except ApiError as error:
                if error.code is ErrorCode.RELEASE_ENDED:
                    raise ReleaseEndedError(str(error)) from None
                raise

    def send(self, step: Step, request: Callable[[], Result]) -> Result:
        """Sends the request of a step; its error names the step."""
        try:
            return self.retried(request)
        except ApiError as error:
            verb = "update" if step.action is Action.KEEP else step.action.value
            reason = f"failed to {verb} {step.noun} {step.name}: {error}"
            if error.code is ErrorCode.RELEASE_ENDED:
                raise ReleaseEndedError(reason) from None
            if error.code is ErrorCode.UNKNOWN_LABEL:
                reason += _TALK_TO_ANOTHER
            raise failure(reason) from None


def _effect_on_unchanged_job(step: Step, applied: Applied) -> str:
    """What the manager does with a job or a migration that is sent again as it is; "" if nothing."""
    if applied.revision != step.found["SwarmdRollout"]["Revision"]:
        return f"Updating service {step.name}"
    if applied.run is None:
        return ""
    if applied.run == last_run(step.found).get("Run"):
        return f"Service {step.name} is still running"
    return f"Running service {step.name} again"


def _effect_on_unchanged(step: Step, applied: Applied) -> str:
    """What the manager does with a service that is sent again as it is, as a line for the user; "" if nothing."""
    rollout, update = step.found.get("SwarmdRollout") or {}, step.found.get("UpdateStatus") or {}
    if applied.revision != rollout.get("Revision"):
        return f"{'Restarting' if step.force_update else 'Updating'} service {step.name}"
    if update.get("State", "").endswith("paused"):
        return f"Resuming the update of service {step.name}"
    if rollout["Outcome"] == "failed":
        return f"Retrying the update of service {step.name}"
    if update.get("State") in ("updating", "rollback_started"):
        return f"Service {step.name} is still being updated to this version"
    return ""
