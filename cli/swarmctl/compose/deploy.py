"""Deploys a plan: services start when those that they depend on are there; it is done when all have converged."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeVar

import click

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.compose import handover, shared_volumes
from cli.swarmctl.compose.cluster import Applied, Cluster
from cli.swarmctl.compose.graph import depth_first
from cli.swarmctl.compose.plan import Action, Plan, Step, id_of
from cli.swarmctl.compose.release import Release, stack_record
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.stack import Stack
from cli.swarmctl.compose.watch import Seen, log_of, look_at, revisions_of
from cli.swarmctl.failover import Failover
from cli.swarmctl.output.convergence import Verdict, runs
from cli.swarmctl.output.failure_report import failure_reason
from cli.swarmctl.output.job_text import job_kind, last_run
from cli.swarmctl.output.progress import POLL_SECONDS, VERIFY_SECONDS, Patience, able_nodes
from cli.swarmctl.volume_copies import volume_copies
from common.error_codes import ErrorCode
from common.labels.table import PROMOTE_AFTER
from common.services.depends_on import Condition, Dependency
from common.system.stopwatch import Stopwatch

Result = TypeVar("Result")
UNPLACED_SECONDS: Final = 60.0
"""How long a service may wait for a node that can take it, where the user sets no bound."""
_TALK_TO_ANOTHER: Final = """
This manager runs an older release of swarmd, which does not support a feature that the stack uses.
Connect to an upgraded manager (-H) or upgrade this one, then run the command again."""
_CONVERGED, _CANARIES, _FAILED = "converged", "canaries ready", "failed"
_VERBS: Final = {
    Action.CREATE: "Creating",
    Action.UPDATE: "Updating",
    Action.REPLACE: "Replacing",
    Action.REMOVE: "Removing",
}


class _ReleaseEndedError(click.ClickException):
    """A write was refused because the release has ended since it was last read."""


@dataclass(slots=True, kw_only=True)
class _Progress:
    """How far a deployment has come."""

    todo: dict[str, Step]
    """Services that wait for others."""
    moving: dict[str, list[str]]
    """Services whose new constraints are not sent yet, with those that share their volumes and must move with them."""
    patience: Mapping[str, Patience]
    begun: float
    port_owners: Mapping[str, Sequence[str]]
    """Services that take over published ports, with those that must converge without them first."""
    held: Collection[str]
    """Services that are submitted right after their dependencies; the managers hold their tasks back."""
    ended: dict[str, str] = field(default_factory=dict)
    """The services that are no longer waited for, and why."""
    unplaced: dict[str, float] = field(default_factory=dict)
    """Since when no node can take a service."""
    failed: dict[str, list[str]] = field(default_factory=dict)
    """With the reason and the log."""

    def fail(self, name: str, reason: str, log: Sequence[str] = ()) -> None:
        self.ended[name], self.failed[name] = _FAILED, [f"service {name}: {reason}", *log]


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
    """None if the swarm keeps no releases. With one, only the managers decide that a service has converged."""
    changed: dict[str, int] = field(default_factory=dict, init=False)
    """The services that it has created, updated or retried, with their revisions."""
    canaries: list[str] = field(default_factory=list, init=False)
    """The services whose canaries await promotion at its end."""

    def run(self, *, waits: bool) -> None:
        """Does all steps; ``waits`` says whether to return only when the services have converged.

        Raises:
            click.ClickException: a service failed; the message says which and why. Exit code 1.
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
        if waits or port_owners:
            self._follow(steps, moving, port_owners, waits=waits)
        else:
            for name in in_order(self.stack.dependencies, list(steps)):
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
            self.release.submit()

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
            raise click.ClickException(reason) from None

    def _remove_unused(self, *, waits: bool) -> None:
        """Removes what services used. What a task or a rollback still needs is left to the next deploy."""
        steps = [step for step in self.plan.of(Action.REMOVE) if step.noun != "service"]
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
        *,
        waits: bool,
    ) -> None:
        """Applies the steps of services as their dependencies allow; if it ``waits``, until all have converged."""
        nodes = partial(self._retried, partial(able_nodes, self.client))
        progress = _Progress(
            todo=dict(steps),
            moving=moving,
            patience={name: Patience(self.stopwatch, nodes) for name in self.plan.specs},
            begun=self.stopwatch.read(),
            port_owners=port_owners,
            held=handover.held_by_migration(self.stack, self.plan),
        )
        while True:
            left = len(progress.todo)
            try:
                self._advance(progress)
            except _ReleaseEndedError:
                self._advance(progress)  # reads why it has ended, with the failed service's log
            if self._is_over(progress) or not (waits or progress.todo):
                break
            if len(progress.todo) == left:
                self.stopwatch.sleep(POLL_SECONDS)
        self.screen.close()
        self._warn_about_unchanged(steps)
        if lines := self._failure(progress):
            raise click.ClickException("\n".join(lines))
        self.canaries = sorted(name for name, end in progress.ended.items() if end == _CANARIES)

    def _advance(self, progress: _Progress) -> None:
        """One look at all services, and what follows from it."""
        since = self.release.read()["CreatedAt"] if self.release else ""
        submitted = revisions_of(self.release) if self.release else self.changed
        found = self._retried(partial(look_at, self.client, self.stack.name, submitted, since))
        seen = {name: one for name, one in found.items() if name in self.plan.specs}
        for name in sorted(self.plan.specs.keys() - progress.todo.keys() - progress.failed.keys()):
            self._judge(name, seen.get(name), progress)
        waiting = self._waiting(seen, progress)
        if not self._has_ended(progress):
            ready = [name for name in waiting if not waiting[name]]
            for name in self._apply_ready(in_order(self.stack.dependencies, ready), progress):
                del waiting[name]
                seen.pop(name, None)  # as it was before
            if not progress.todo:
                self._submit()
            if self.wait_seconds and self.stopwatch.read() - progress.begun >= self.wait_seconds:
                self._time_out(progress, seen, waiting)
        looks = {name: one.look for name, one in seen.items()}
        self.screen.show(looks, waiting, progress.ended)

    def _judge(self, name: str, seen: Seen | None, progress: _Progress) -> None:
        """Notes whether a service that has been sent has converged or failed."""
        if self.release is not None:
            self._judge_in_release(self.release, name, seen, progress)
        elif seen is not None and name not in progress.ended:
            verify = VERIFY_SECONDS if name in self.changed else 0.0
            outcome = progress.patience[name].outcome(seen.look, verify)
            if outcome is Verdict.CONVERGED:
                if name not in self._awaited() or not any(map(runs, seen.tasks)):
                    progress.ended[name] = _CONVERGED
            elif reason := self._why_failed(name, seen, outcome, progress):
                progress.fail(name, reason, log_of(self.client, seen.service["ID"], 0))

    def _judge_in_release(
        self, release: Release, name: str, seen: Seen | None, progress: _Progress
    ) -> None:
        state, member = release.state, release.service(name)
        progress.ended.pop(name, None)
        if "succeeded" in (state["Outcome"], member.get("Outcome")):
            progress.ended[name] = _CONVERGED
            return
        reason = member.get("Reason", "")
        if name == state["FailedService"] and not reason:
            reason = state["Reason"].removeprefix(f"service {name}: ")
        if seen is not None and state["Current"]:
            look = seen.look
            if look.replaced_by and look.verdict is Verdict.WAITING and not state["Atomic"]:
                return  # its own rollback is awaited
            outcome = progress.patience[name].outcome(look)
            reason = self._why_failed(name, seen, outcome, progress) or reason
            is_manual = PROMOTE_AFTER.name not in (seen.service["Spec"].get("Labels") or {})
            if (
                look.are_canaries_ready
                and is_manual
                and look.running >= min(look.canaries, look.wanted)
            ):
                progress.ended[name] = _CANARIES
        if reason and member:
            progress.fail(name, reason, log_of(self.client, member["ID"], member["Revision"], seen))

    def _why_failed(self, name: str, seen: Seen, outcome: Verdict, progress: _Progress) -> str:
        if outcome is Verdict.FAILED:
            revision = self.release.service(name).get("Revision", 0) if self.release else 0
            return failure_reason(self.client, seen.service["ID"], seen.look, revision)
        return self._without_node(name, seen, progress)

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

    def _without_node(self, name: str, seen: Seen, progress: _Progress) -> str:
        """Why no node can take a service, once it has been so for too long."""
        reason = seen.lacks_node()
        if not reason:
            progress.unplaced.pop(name, None)
            return ""
        lasts = self.stopwatch.read() - progress.unplaced.setdefault(name, self.stopwatch.read())
        is_over = not self.wait_seconds and lasts >= UNPLACED_SECONDS
        if is_over and self._is_volume_moving(name):
            del progress.unplaced[name]
            return ""
        return f"{reason}, for {lasts:.0f} seconds" if is_over else ""

    def _is_volume_moving(self, name: str) -> bool:
        """Whether a volume of the service is being moved, which takes as long as its size requires."""
        mounted = shared_volumes.named_volumes(self.plan.specs[name])
        return any(
            copy["State"] == "moving" and (copy["Name"] in mounted or name in copy["Services"])
            for copy in (self._retried(partial(volume_copies, self.client)) if mounted else ())
        )

    def _time_out(
        self, progress: _Progress, seen: Mapping[str, Seen], waiting: Mapping[str, Sequence[str]]
    ) -> None:
        """Ends the waiting: what has not converged by now has failed."""
        for name in sorted(self.plan.specs.keys() - progress.ended.keys()):
            why, log = "the service has no tasks", []
            if name in waiting:
                why = f"waiting for {', '.join(waiting[name])}"
            elif name in seen:
                why = seen[name].look.why_waiting()
                revision = self.changed.get(name, 0)
                log = log_of(self.client, seen[name].service["ID"], revision, seen[name])
            progress.fail(name, f"not converged after {self.wait_seconds:g} seconds: {why}", log)

    def _has_ended(self, progress: _Progress) -> bool:
        """Whether the release has an outcome that waiting for other services does not change."""
        if self.release is None:
            return False
        state = self.release.state
        if state["Outcome"] == "pending":
            return bool(state["Atomic"] and progress.failed)
        return state["Outcome"] == "succeeded" or not (state["Current"] and state["Submitted"])

    def _is_over(self, progress: _Progress) -> bool:
        """Whether all services have converged or failed, except those that wait for one that failed."""
        if self._has_ended(progress):
            return True
        unfinished = self.plan.specs.keys() - progress.ended.keys()
        if not unfinished <= self._blocked(progress):
            return False
        is_pending = self.release is not None and self.release.state["Outcome"] == "pending"
        return not is_pending or bool(set(progress.ended.values()) - {_CONVERGED})

    def _required(self, name: str) -> list[Dependency]:
        return [one for one in self.stack.dependencies.get(name, ()) if one.required]

    def _waiting(self, seen: Mapping[str, Seen], progress: _Progress) -> dict[str, list[str]]:
        """For each service that has not been submitted, the services that it still waits for."""
        needed = {name: self._required(name) for name in progress.todo}
        in_place = {name for name, one in seen.items() if not one.look.replaced_by}
        in_place -= progress.todo.keys() | progress.failed.keys()
        asked = [one for found in needed.values() for one in found if one.service in in_place]
        unmet = self._retried(partial(self.cluster.unmet, asked))
        if unmet is None:
            unmet = {one for one in asked if progress.ended.get(one.service) != _CONVERGED}
        waiting = {
            name: [
                one.service
                for one in found
                if one.service not in in_place or (one in unmet and name not in progress.held)
            ]
            for name, found in needed.items()
        }
        for name in waiting.keys() & progress.port_owners.keys():
            owners = (one for one in progress.port_owners[name] if one not in waiting[name])
            waiting[name] += [one for one in owners if progress.ended.get(one) != _CONVERGED]
        return waiting

    def _blocked(self, progress: _Progress) -> set[str]:
        """The services that wait for one that has failed, or for a promotion, before they restart or take a port."""
        blocked: set[str] = set()
        for name in in_order(self.stack.dependencies, list(self.plan.specs), progress.port_owners):
            lacks_port = name in progress.todo and any(
                one in blocked or progress.ended.get(one) in (_FAILED, _CANARIES)
                for one in progress.port_owners.get(name, ())
            )
            if lacks_port or any(
                one.service in progress.failed
                or one.service in blocked
                or (
                    one.restart
                    and name not in progress.todo
                    and progress.ended.get(one.service) == _CANARIES
                )
                for one in self._required(name)
            ):
                blocked.add(name)
        return blocked

    def _failure(self, progress: _Progress) -> list[str]:
        """The lines of the error message; none if it has succeeded."""
        lines = [line for failure in progress.failed.values() for line in failure]
        if not lines and self.release and self.release.state["Outcome"] in ("failed", "superseded"):
            return [f"{self.release.title} did not converge: {self.release.state['Reason']}"]
        cause = "another service failed" if lines else "it is waiting for a promotion"
        return lines + [
            f"service {name}: not deployed, because {cause}"
            for name, step in sorted(progress.todo.items())
            if name not in progress.failed and step.action is not Action.KEEP
        ]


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
    port_owners: Mapping[str, Sequence[str]] | None = None,
) -> list[str]:
    """The names, each after those that it depends on or takes a port from.

    Raises:
        CycleError: the ports cannot be moved in any order.
    """
    given, owners = set(names), port_owners or {}

    def earlier(name: str) -> list[str]:
        needed = (one.service for one in dependencies.get(name, ()))
        return [one for one in (*needed, *owners.get(name, ())) if one in given]

    return depth_first(names, earlier)
