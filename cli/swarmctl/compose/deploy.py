"""Deploys a plan: services start when those that they depend on are there; it is done when all have converged."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeVar

from common.services.graph import depth_first

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.compose import handover, shared_volumes
from cli.swarmctl.compose.cluster import Applied, Cluster
from cli.swarmctl.compose.plan import Action, Plan, Step, id_of
from cli.swarmctl.compose.release import Release, stack_record
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.stack import Stack
from cli.swarmctl.compose.watch import ReleaseWait, failures
from cli.swarmctl.docker_wait import ServiceWait
from cli.swarmctl.errors import FailureError, failure
from cli.swarmctl.failover import Failover
from cli.swarmctl.follow import WAIT_SECONDS, has_stopped
from cli.swarmctl.output.job_text import job_kind, last_run
from common.error_codes import ErrorCode
from common.operation import OperationState, Status
from common.services.depends_on import Condition, Dependency
from common.system.stopwatch import Stopwatch

Result = TypeVar("Result")
DEPENDENCY_SECONDS: Final = 0.1
"""How often dependencies are checked: one can be met without a change in the release's status."""
_TALK_TO_ANOTHER: Final = """
This manager runs an older release of swarmd, which does not support a feature that the stack uses.
Connect to an upgraded manager (-H) or upgrade this one, then run the command again."""
_VERBS: Final = {
    Action.CREATE: "Creating",
    Action.UPDATE: "Updating",
    Action.REPLACE: "Replacing",
    Action.REMOVE: "Removing",
}


class _ReleaseEndedError(FailureError):
    """A write was refused because the release has ended since it was last read."""


@dataclass(slots=True, kw_only=True)
class _Progress:
    """How far a deployment has come."""

    todo: dict[str, Step]
    """Services that wait for others."""
    moving: dict[str, list[str]]
    """Services whose new constraints are not sent yet, with those that share their volumes and must move with them."""
    port_owners: Mapping[str, Sequence[str]]
    """Services that take over published ports, with those that must converge without them first."""
    route_owners: Mapping[str, Sequence[str]]
    """Services that take over routes, with those that must be submitted without them first."""
    wait: ReleaseWait
    is_refused: bool = False
    """The release has ended, and accepts no more writes."""


@dataclass(slots=True)
class Deployment:
    """One run of ``stack deploy``."""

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
    canaries: list[str] = field(default_factory=list, init=False)
    """The services whose canaries await promotion at its end."""
    has_failed: bool = field(default=False, init=False)
    """Whether the managers have judged the release as failed, as opposed to a timeout or a pause."""

    def run(self, *, waits: bool) -> None:
        """Does all steps; ``waits`` says whether to return only when the services have converged.

        Raises:
            FailureError: a service failed; the message says which and why. Exit code 1.
        """
        for step in self.plan.of(Action.REMOVE, noun="service"):
            self._apply(step)
        for step in self.plan.of(Action.CREATE, Action.REPLACE):
            if step.noun != "service":
                self.screen.warn(self._apply(step))
        services = self.plan.of(Action.CREATE, Action.UPDATE, noun="service")
        steps = {step.name: step for step in (*services, *(self.plan.kept if self.release else ()))}
        steps = shared_volumes.most_constrained_first(steps, self.plan.specs)
        moving = shared_volumes.moving_together(steps, self.plan.specs)
        port_owners = handover.previous_port_owners(self.plan)
        # A check waits for the others as the next owner of a port does.
        port_owners |= {name: sorted(self.plan.specs.keys() - self.checks) for name in self.checks}
        route_owners = handover.previous_route_owners(self.plan)
        if waits or port_owners:
            self._follow(steps, moving, port_owners, route_owners, waits=waits)
        else:
            for name in in_order(self.stack.dependencies, list(steps), route_owners):
                self._apply_service(steps[name], moving)
            self._submit()
            self._warn_about_unchanged(steps)
        self._remove_unused(waits=waits)

    def _awaited(self) -> set[str]:
        """The services whose completion others need."""
        needed = (one for name in self.plan.specs for one in self._required(name))
        return {one.service for one in needed if one.condition is Condition.COMPLETED}

    def _retried(self, request: Callable[[], Result]) -> Result:
        return Failover(self.stopwatch, has_reached_manager=True).call(request)

    def _apply(self, step: Step) -> Sequence[str]:
        if step.action is not Action.KEEP:
            self.screen.say(f"{_VERBS[step.action]} {step.noun} {step.name}")
        applied = self._explained(step, partial(self.cluster.apply, step))
        if step.action is Action.KEEP:
            effect = _effect_on_unchanged_job if job_kind(step.found) else _effect_on_unchanged
            if not (text := effect(step, applied)):
                return applied.warnings
            self.screen.say(text)
        if step.noun == "service" and step.action is not Action.REMOVE:
            self.changed[step.name] = applied.revision
        return applied.warnings

    def _apply_service(self, step: Step, moving: dict[str, list[str]]) -> None:
        """Applies a step and prints its warnings, except about services whose new constraints follow at once."""
        warnings = self._apply(step)
        following = [name for name in moving.pop(step.name, ()) if name in moving]
        self.screen.warn(one for one in warnings if not shared_volumes.mentions(one, following))

    def _submit(self) -> None:
        if self.release is not None and not self.release.state["Submitted"]:
            try:
                self.release.submit()
            except ApiError as error:
                if error.code is ErrorCode.RELEASE_ENDED:
                    raise _ReleaseEndedError(str(error)) from None
                raise

    def _warn_about_unchanged(self, sent: Collection[str]) -> None:
        """Prints the warnings that an update would have returned."""
        for name, spec in self.plan.specs.items():
            if name not in sent and shared_volumes.named_volumes(spec):
                self.screen.warn(self.cluster.warnings_of(name))

    def _explained(self, step: Step, request: Callable[[], Result]) -> Result:
        try:
            return self._retried(request)
        except ApiError as error:
            verb = "update" if step.action is Action.KEEP else step.action.value
            reason = f"failed to {verb} {step.noun} {step.name}: {error}"
            if error.code is ErrorCode.RELEASE_ENDED:
                raise _ReleaseEndedError(reason) from None
            if error.code is ErrorCode.UNKNOWN_LABEL:
                reason += _TALK_TO_ANOTHER
            raise failure(reason) from None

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
                self._retried(partial(self.cluster.apply, step))
            except ApiError as error:
                if waits:
                    self.screen.warn([f"{step.noun} {step.name} was not removed: {error}"])
            else:
                self.screen.say(f"Removing {step.noun} {step.name}")

    # ------------------------------------------------------------------------------------- waiting

    def _follow(
        self,
        steps: Mapping[str, Step],
        moving: dict[str, list[str]],
        port_owners: Mapping[str, Sequence[str]],
        route_owners: Mapping[str, Sequence[str]],
        *,
        waits: bool,
    ) -> None:
        """Applies the steps of services as their dependencies allow; if it ``waits``, until all have converged."""
        progress = _Progress(
            todo=dict(steps),
            moving=moving,
            port_owners=port_owners,
            route_owners=route_owners,
            wait=ReleaseWait(self.client, self.release, self.stopwatch),
        )
        self._note_submitted(self.plan.specs.keys() - steps.keys(), progress)
        is_ordered = any(map(self._required, steps))
        status = progress.wait.follow(
            self.screen,
            self.wait_seconds,
            partial(self._advance, progress, waits=waits),
            wait_seconds=DEPENDENCY_SECONDS if is_ordered else WAIT_SECONDS,
        )
        self._warn_about_unchanged(steps)
        if not (waits or progress.todo or progress.is_refused):
            return
        if lines := self._failure(status, progress):
            # A status from an older manager has no id, and counts a pause as a failure.
            self.has_failed = bool(status.id) and status.state is OperationState.FAILED
            raise failure("\n".join(lines))
        self.canaries = [row.name for row in status.rows if row.state is OperationState.PAUSED]

    def _advance(self, progress: _Progress, status: Status, *, waits: bool) -> bool:
        """Submits the services that no longer wait for others; returns whether the deploy is over."""
        is_atomic = self.release is not None and self.release.state["Atomic"]
        is_closed = status.state is OperationState.SUPERSEDED or (is_atomic and status.has_ended)
        if progress.is_refused or is_closed:
            return status.has_ended
        waiting = self._waiting(status, progress)
        ready = [name for name in waiting if not waiting[name]]
        self.screen.waiting = {name: others for name, others in waiting.items() if others}
        try:
            ordered = in_order(self.stack.dependencies, ready, progress.route_owners)
            deployed = self._apply_ready(ordered, progress)
            self._note_submitted(deployed, progress)
            if not progress.todo:
                self._submit()
        except _ReleaseEndedError:
            progress.is_refused = True
            return False  # the next status says why, and names the failed service's log
        if not (waits or progress.todo):
            return True
        if deployed or not has_stopped(status):
            return False
        if not progress.todo or any(row.error for row in status.rows if not row.parent):
            return True
        paused = {row.name for row in status.rows if row.state is OperationState.PAUSED}
        owners = (one for name in progress.todo for one in progress.port_owners.get(name, ()))
        return status.state is OperationState.FAILED or not paused.isdisjoint(owners)

    def _note_submitted(self, names: Iterable[str], progress: _Progress) -> None:
        """Without a release, only this client knows which services to wait for."""
        for name in names if self.release is None else ():
            wait = ServiceWait(self.client, name, self.stopwatch, self.changed.get(name))
            wait.awaits_exit = name in self._awaited()
            progress.wait.services[name] = wait

    def _apply_ready(self, ready: Sequence[str], progress: _Progress) -> list[str]:
        """Applies the steps of services whose dependencies are met; returns the services that are now deployed.

        Services that share a volume get their new constraints together, or the managers would give each its own copy.
        For one that still waits for a dependency, the rest of its update follows later.
        """
        moving, deployed = progress.moving, list(ready)
        for name in ready:
            self._apply_service(progress.todo[name], moving)
            del progress.todo[name]
        for name in [name for name in moving if not moving.keys() >= set(moving[name])]:
            step = progress.todo[name]
            if shared_volumes.changes_only_placement(step):
                self._apply_service(step, moving)
                del progress.todo[name]
                deployed.append(name)
            else:
                self.screen.say(f"Updating the constraints of service {name}")
                request = partial(self.cluster.apply_constraints, step)
                progress.todo[name] = self._explained(step, request)
                del moving[name]
        return deployed

    def _required(self, name: str) -> list[Dependency]:
        return [one for one in self.stack.dependencies.get(name, ()) if one.required]

    def _waiting(self, status: Status, progress: _Progress) -> dict[str, list[str]]:
        """For each service that has not been submitted, the services that it still waits for."""
        needed = {name: self._required(name) for name in progress.todo}
        rows = [row for row in status.rows if not row.parent and row.name not in progress.todo]
        in_place = {row.name for row in rows if not row.error}
        converged = {row.name for row in rows if row.state is OperationState.SUCCEEDED}
        asked = [one for found in needed.values() for one in found if one.service in in_place]
        unmet = self._retried(partial(self.cluster.unmet, asked))
        if unmet is None:
            unmet = {one for one in asked if one.service not in converged}
        waiting = {
            name: [one.service for one in found if one.service not in in_place or one in unmet]
            for name, found in needed.items()
        }
        for name in waiting.keys() & progress.port_owners.keys():
            owners = (one for one in progress.port_owners[name] if one not in waiting[name])
            waiting[name] += [one for one in owners if one not in converged]
        for name in in_order({}, list(waiting), progress.route_owners):
            owners = (one for one in progress.route_owners.get(name, ()) if waiting.get(one))
            waiting[name] += [one for one in owners if one not in waiting[name]]
        return waiting

    def _failure(self, status: Status, progress: _Progress) -> list[str]:
        """The lines of the error message; none if it has succeeded."""
        lines = list(failures(self.client, status, self.wait_seconds).values())
        todo = sorted(
            name for name, step in progress.todo.items() if step.action is not Action.KEEP
        )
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
        return lines + [f"service {name}: not deployed, because {cause}" for name in todo]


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


def in_order(
    dependencies: Mapping[str, Sequence[Dependency]],
    names: Sequence[str],
    previous_owners: Mapping[str, Sequence[str]] | None = None,
) -> list[str]:
    """The names, each after those that it depends on or takes a port or a route from.

    Raises:
        CycleError: those cannot be moved in any order.
    """
    given, owners = set(names), previous_owners or {}

    def earlier(name: str) -> list[str]:
        needed = (one.service for one in dependencies.get(name, ()))
        return [one for one in (*needed, *owners.get(name, ())) if one in given]

    return depth_first(names, earlier)
