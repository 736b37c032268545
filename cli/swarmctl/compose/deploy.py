"""Deploys a plan: creates what its services use, submits them, and follows the release to its end."""

import sys
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from cli.swarmctl.client import ApiError
from cli.swarmctl.compose.client_writes import ClientWrites
from cli.swarmctl.compose.plan import Action, id_of
from cli.swarmctl.compose.release import stack_record
from cli.swarmctl.compose.steps import ReleaseEndedError, Steps
from cli.swarmctl.compose.submission import Submission
from cli.swarmctl.compose.watch import ReleaseWait, failures
from cli.swarmctl.errors import failure
from cli.swarmctl.failover import Failover
from cli.swarmctl.follow import WAIT_SECONDS, has_stopped
from common.operation import OperationState, Status
from common.services.graph import CycleError

DEPENDENCY_SECONDS: Final = 0.1
"""How often dependencies are checked: one can be met without a change in the release's status."""
PROGRESS_SECONDS: Final = 5.0
"""How often progress is logged without a terminal. Errors and the result come at once."""
_TOO_LARGE: Final = (
    "this release is too large for the managers to apply by themselves: swarmctl writes its services, "
    "and must stay connected"
)


@dataclass(slots=True)
class Deployment(Steps):
    """One run of ``stack deploy``."""

    canaries: list[str] = field(default_factory=list, init=False)
    """The services whose canaries await promotion at its end."""
    has_failed: bool = field(default=False, init=False)
    """Whether the managers have judged the release as failed, as opposed to a timeout or a pause."""

    _is_refused: bool = field(default=False, init=False)
    """The release has ended, and accepts no more writes."""

    def run(self, *, waits: bool) -> None:
        """Does all steps; ``waits`` says whether to return only when the services have converged.

        Raises:
            FailureError: a service failed; the message says which and why. Exit code 1.
        """
        for step in self.plan.of(Action.CREATE, Action.REPLACE):
            if step.noun != "service":
                self.screen.warn(self.apply(step))
        services = self.plan.of(Action.CREATE, Action.UPDATE, Action.REMOVE, noun="service")
        kept = self.plan.kept if self.release else ()
        self.todo = {step.name: step for step in (*services, *kept)}
        wait = ReleaseWait(self.client, self.release, self.stopwatch)
        if not self._by_leader(wait, waits=waits):
            self._by_client(wait, waits=waits)
        self._remove_unused(waits=waits)

    def _by_leader(self, wait: ReleaseWait, *, waits: bool) -> bool:
        """Returns False if the leader cannot apply the release."""
        if self.release is None or not self.release.state.get("CanApply"):
            return False
        release, submission = self.release, Submission(self, self.release)
        if not submission.send(waits=waits):
            self.screen.warn([_TOO_LARGE])
            return False

        def is_over(status: Status) -> bool:
            submission.advance(status)
            # The leader completes handovers and removals by itself, also after a promotion.
            is_idle = status.state is OperationState.PAUSED and not status.reason
            is_idle &= all(step.action is Action.REMOVE for step in self.todo.values())
            if self.todo and (is_idle or not waits) and release.read()["Submitted"]:
                for name in self.todo if waits else ():
                    self.screen.say(f"Service {name} is removed after the promotion")
                self.todo.clear()
            return has_stopped(status) or not (waits or self.todo)

        if waits or self.todo:
            is_brief = not sys.stdout.isatty()
            status = wait.follow(
                self.screen, self.wait_seconds, is_over, PROGRESS_SECONDS, is_brief=is_brief
            )
            self.screen.waiting = status.pending
            self._conclude(status, waits=waits)
        return True

    def _by_client(self, wait: ReleaseWait, *, waits: bool) -> None:
        writes, status = ClientWrites(self, wait, waits=waits), None
        is_ordered = any(self.stack.dependencies.get(name) for name in self.todo)
        try:
            if not waits:
                writes.advance(None)
            if waits or self.todo:
                until = partial(self._advance, writes, waits=waits)
                interval = DEPENDENCY_SECONDS if is_ordered else WAIT_SECONDS
                status = wait.follow(self.screen, self.wait_seconds, until, interval)
        except CycleError as cycle:
            raise failure(f"services wait for each other: {cycle}") from None
        writes.warn_about_unsent()
        if status is not None:
            self._conclude(status, waits=waits)

    def _advance(self, writes: ClientWrites, status: Status, *, waits: bool) -> bool:
        """Writes the services that no longer wait for others; returns whether the deploy is over."""
        is_atomic = self.release is not None and self.release.state["Atomic"]
        is_closed = status.state is OperationState.SUPERSEDED or (is_atomic and status.has_ended)
        if self._is_refused or is_closed:
            return status.has_ended
        try:
            has_written = writes.advance(status)
        except ReleaseEndedError:
            self._is_refused = True
            return False  # the next status says why, and names the failed service's log
        if not (waits or self.todo):
            return True
        if has_written or not has_stopped(status):
            return False
        if not self.todo or any(row.error for row in status.rows if not row.parent):
            return True
        paused = {row.name for row in status.rows if row.state is OperationState.PAUSED}
        awaited = (name for names in self.screen.waiting.values() for name in names)
        return status.state is OperationState.FAILED or not paused.isdisjoint(awaited)

    def _conclude(self, status: Status, *, waits: bool) -> None:
        if not (waits or self.todo or self._is_refused):
            return
        if lines := self._failure(status):
            # A status from an older manager has no id, and counts a pause as a failure.
            self.has_failed = bool(status.id) and status.state is OperationState.FAILED
            raise failure("\n".join(lines))
        self.canaries = [row.name for row in status.rows if row.state is OperationState.PAUSED]

    def _failure(self, status: Status) -> list[str]:
        """The lines of the error message; none if it has succeeded."""
        lines = list(failures(self.client, status, self.wait_seconds).values())
        todo = sorted(name for name, step in self.todo.items() if step.action is not Action.KEEP)
        title = self.release.title if self.release else f"stack {self.stack.name}"
        if not has_stopped(status) or (status.state is OperationState.SUCCEEDED and todo):
            late = f"not converged after {self.wait_seconds:g} seconds"
            for name in todo:
                others = ", ".join(self.screen.waiting.get(name, ())) or "its turn"
                lines.append(f"service {name}: {late}: waiting for {others}")
            return lines or ["; ".join([f"{title} has {late}", *status.warnings])]
        if not lines and status.has_ended and status.state is not OperationState.SUCCEEDED:
            return [f"{title} did not converge: {status.reason}"]
        cause = "another service failed" if lines else "it is waiting for a promotion"
        for name in todo:
            verb = "removed" if self.todo[name].action is Action.REMOVE else "deployed"
            verb = f"fully {verb}" if any(row.name == name for row in status.rows) else verb
            lines.append(f"service {name}: not {verb}, because {cause}")
        return lines

    def _remove_unused(self, *, waits: bool) -> None:
        """Removes what services used. What a task or a rollback still needs is left to the next deploy."""
        steps = [step for step in self.plan.of(Action.REMOVE) if step.noun != "service"]
        steps += self.plan.old_archives
        if steps and self.release is not None:
            failover = Failover(self.stopwatch, has_reached_manager=True)
            record = stack_record(self.client, self.stack.name, failover) or {}
            if [one["ID"] for one in record.get("Releases", ())][-1:] != [self.release.state["ID"]]:
                return
            needed = {*record["InUse"], *record["KeptForRollback"]}
            steps = [step for step in steps if id_of(step.found) not in needed]
        for step in steps:
            try:
                self.retried(partial(self.cluster.apply, step))
            except ApiError as error:
                if waits:
                    self.screen.warn([f"{step.noun} {step.name} was not removed: {error}"])
            else:
                self.screen.say(f"Removing {step.noun} {step.name}")
