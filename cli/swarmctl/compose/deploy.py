"""Deploys a plan: services start when those that they depend on are there; it is done when all have converged."""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final

import click

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.compose import shared_volumes
from cli.swarmctl.compose.cluster import Cluster, in_stack
from cli.swarmctl.compose.plan import Action, Plan, Step
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.stack import NAMESPACE_LABEL, Stack
from cli.swarmctl.flags.filters import query
from cli.swarmctl.output.convergence import Look, Task, Verdict, judge, runs, without_past_update
from cli.swarmctl.output.progress import (
    POLL_SECONDS,
    RECONNECT_SECONDS,
    VERIFY_SECONDS,
    Patience,
    able_nodes,
)
from cli.swarmctl.volume_copies import volume_copies
from common.depends_on import Condition, Dependency
from common.stopwatch import Stopwatch

LOG_LINES: Final = 10
"""Shown of a service that did not converge."""
UNPLACED_SECONDS: Final = 60.0
"""How long a service may wait for a node that can take it, where the user sets no bound."""
_UNPLACED: Final = ("new", "pending")
_OLDER_MANAGER: Final = "unknown label swarmd."
_TALK_TO_ANOTHER: Final = """
This manager is of an earlier release of swarmd, which does not know what the stack asks for.
Talk to one that is upgraded (-H), or upgrade this one, and run the command again."""
_INTERRUPTED: Final = """
What was begun goes on in the background; services that waited for others were not deployed.
Run the command again to go on."""
_VERBS: Final = {
    Action.CREATE: "Creating",
    Action.UPDATE: "Updating",
    Action.REPLACE: "Replacing",
    Action.REMOVE: "Removing",
}


@dataclass(frozen=True, slots=True)
class Seen:
    """One service at one look."""

    look: Look
    tasks: Sequence[Task]
    is_global: bool = False

    def satisfies(self, condition: Condition) -> bool:
        """Whether a service that depends on it may start. A task with a healthcheck runs once it is healthy."""
        if condition is Condition.COMPLETED:
            is_there = any(task["Status"]["State"] == "complete" for task in self.tasks)
        else:
            is_there = any(map(runs, self.tasks))
        return is_there or self.look.wanted == 0

    def lacks_node(self) -> str:
        """Why no node can take a task, as its managers tell; empty: there is no such task."""
        if not self.tasks and self.look.wanted and self.is_global:
            return "no suitable node: none satisfies its constraints"
        return next(
            (
                str(task["Status"]["Err"])
                for task in self.tasks
                if task["Status"].get("Err") and _has_no_usable_node(task)
            ),
            self.look.update_waits_for,
        )


@dataclass(slots=True, kw_only=True)
class _Progress:
    """How far a deployment has come."""

    todo: dict[str, Step]
    """Services that wait for others."""
    changed: frozenset[str]
    """Services that this deployment creates or updates: their tasks are watched for a while."""
    moving: dict[str, list[str]]
    """Services whose new constraints are not sent yet, with those that share their volumes and must move with them."""
    unfinished: set[str]
    patience: Mapping[str, Patience]
    begun: float
    unplaced: dict[str, float] = field(default_factory=dict)
    """Since when no node can take a service."""
    failed: dict[str, str] = field(default_factory=dict)
    """With the reasons."""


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

    def run(self, *, waits: bool) -> None:
        """Does all steps; ``waits`` says whether to return only when the services have converged.

        Raises:
            click.ClickException: a service failed; the message says which and why. Exit code 1.
        """
        removals = self.plan.of(Action.REMOVE)
        for step in removals:
            if step.noun == "service":
                self._apply(step)
        for step in self.plan.of(Action.CREATE, Action.REPLACE):
            if step.noun != "service":
                self._apply(step)
        steps = {
            step.name: step for step in self.plan.of(Action.CREATE, Action.UPDATE, noun="service")
        }
        steps = shared_volumes.most_constrained_first(steps, self.plan.specs)
        moving = shared_volumes.moving_together(steps, self.plan.specs)
        if waits:
            try:
                self._follow(steps, moving)
            except KeyboardInterrupt:
                self.screen.close()
                click.echo(_INTERRUPTED, err=True)
                raise
        else:
            for name in in_order(self.stack.dependencies, list(steps)):
                self._apply_service(steps[name], moving)
            self._warn_about_unchanged(steps)
        for step in removals:
            if step.noun != "service":
                self._remove(step, waits=waits)

    def _apply(self, step: Step) -> list[str]:
        self.screen.say(f"{_VERBS[step.action]} {step.noun} {step.name}")
        with self._explaining(step):
            return self.cluster.apply(step)

    def _apply_service(self, step: Step, moving: dict[str, list[str]]) -> None:
        """Applies a step and prints its warnings, except about services whose new constraints follow at once."""
        warnings = self._apply(step)
        following = [name for name in moving.pop(step.name, ()) if name in moving]
        self.screen.warn(one for one in warnings if not shared_volumes.mentions(one, following))

    def _warn_about_unchanged(self, changed: Collection[str]) -> None:
        """Prints the warnings that an update would have returned."""
        for name, spec in self.plan.specs.items():
            if name not in changed and shared_volumes.named_volumes(spec):
                self.screen.warn(self.cluster.warnings_of(name))

    @contextmanager
    def _explaining(self, step: Step) -> Iterator[None]:
        try:
            yield
        except ApiError as error:
            reason = f"failed to {step.action.value} {step.noun} {step.name}: {error}"
            if _OLDER_MANAGER in str(error):
                reason += _TALK_TO_ANOTHER
            raise click.ClickException(reason) from None

    def _remove(self, step: Step, *, waits: bool) -> None:
        """Removes what services used; where nobody waits, what is still in use goes with the next deployment."""
        try:
            self.cluster.apply(step)
        except ApiError as error:
            if waits:
                click.echo(f"WARNING: {step.noun} {step.name} was not removed: {error}", err=True)
            return
        self.screen.say(f"Removing {step.noun} {step.name}")

    # ------------------------------------------------------------------------------------- waiting

    def _follow(self, steps: Mapping[str, Step], moving: dict[str, list[str]]) -> None:
        """Applies the steps of services as their dependencies allow, until all services have converged."""
        progress = _Progress(
            todo=dict(steps),
            changed=frozenset(steps),
            moving=moving,
            unfinished=set(self.plan.specs),
            patience={
                name: Patience(self.stopwatch, lambda: able_nodes(self.client))
                for name in self.plan.specs
            },
            begun=self.stopwatch.read(),
        )
        last_answer = progress.begun
        while not self._is_over(progress):
            try:
                self._advance(progress, self._look(progress.changed))
                last_answer = self.stopwatch.read()
            except CannotConnectError:
                if self.stopwatch.read() - last_answer > RECONNECT_SECONDS:
                    raise
            if progress.unfinished:
                self.stopwatch.sleep(POLL_SECONDS)
        self.screen.close()
        self._warn_about_unchanged(steps)
        if progress.failed:
            self._fail(progress.failed, sorted(progress.todo.keys() - progress.failed))

    def _advance(self, progress: "_Progress", seen: dict[str, Seen]) -> None:
        """One look at all services, and what follows from it."""
        waiting = {name: self._waits_for(name, seen, progress.todo) for name in progress.todo}
        for name in self._apply_ready([name for name in waiting if not waiting[name]], progress):
            del waiting[name]
            seen.pop(name, None)  # as it was before
        for name in seen.keys() & progress.unfinished - progress.todo.keys():
            verify = VERIFY_SECONDS if name in progress.changed else 0.0
            outcome = progress.patience[name].outcome(seen[name].look, verify)
            if outcome is Verdict.FAILED:
                progress.failed[name] = seen[name].look.reason
            elif outcome is Verdict.WAITING and (
                reason := self._without_node(name, seen, progress)
            ):
                progress.failed[name] = reason
            if outcome is not Verdict.WAITING or name in progress.failed:
                progress.unfinished.discard(name)
        if self.wait_seconds and self.stopwatch.read() - progress.begun >= self.wait_seconds:
            self._give_up(progress, seen, waiting)
        looks = {name: one.look for name, one in seen.items()}
        ended = {
            name: "failed" if name in progress.failed else "converged"
            for name in self.plan.specs.keys() - progress.unfinished
        }
        self.screen.show(looks, waiting, ended)

    def _apply_ready(self, ready: Sequence[str], progress: "_Progress") -> list[str]:
        """Applies the steps of services whose dependencies are met; returns the services that are now deployed.

        Services that share a volume get their new constraints together, or the managers would give each its own copy.
        For one that still waits for a dependency, the rest of its update follows later.
        """
        moving, deployed = progress.moving, list(ready)
        for name in ready:
            self._apply_service(progress.todo[name], moving)
            del progress.todo[name]  # only now: after a connection error it is tried again
        for name in [name for name in moving if not moving.keys() >= set(moving[name])]:
            step = progress.todo[name]
            if shared_volumes.changes_only_placement(step):
                self._apply_service(step, moving)
                del progress.todo[name]
                deployed.append(name)
            else:
                self.screen.say(f"Updating the constraints of service {name}")
                with self._explaining(step):
                    progress.todo[name] = self.cluster.apply_constraints(step)
                del moving[name]
        return deployed

    def _without_node(self, name: str, seen: Mapping[str, Seen], progress: "_Progress") -> str:
        """Why no node can take a service, once it has been so for too long."""
        reason = seen[name].lacks_node()
        if not reason:
            progress.unplaced.pop(name, None)
            return ""
        lasts = self.stopwatch.read() - progress.unplaced.setdefault(name, self.stopwatch.read())
        is_over = not self.wait_seconds and lasts >= UNPLACED_SECONDS
        if is_over and self._is_volume_moving(reason):
            del progress.unplaced[name]
            return ""
        return f"{reason}, for {lasts:.0f} seconds" if is_over else ""

    def _is_volume_moving(self, reason: str) -> bool:
        """Whether the volume that the reason names is being moved, which takes as long as its size requires."""
        named = re.search(r"\bvolume (\S+)", reason)
        copies = volume_copies(self.client, name=named[1]) if named else []
        return any(copy["State"] == "moving" for copy in copies)

    def _give_up(
        self,
        progress: "_Progress",
        seen: Mapping[str, Seen],
        waiting: Mapping[str, Sequence[str]],
    ) -> None:
        """Ends the waiting: what has not converged by now has failed."""
        for name in sorted(progress.unfinished):
            if name in waiting:
                why = f"waits for {', '.join(waiting[name])}"
            else:
                why = seen[name].look.why_waiting() if name in seen else "it has no task"
            progress.failed[name] = f"not converged after {self.wait_seconds:g} seconds: {why}"
        progress.unfinished.clear()

    def _is_over(self, progress: "_Progress") -> bool:
        """Whether all have converged or failed, but for those that wait for one that failed."""
        return all(self._is_hopeless(name, progress.failed) for name in progress.unfinished)

    def _look(self, changed: frozenset[str]) -> dict[str, Seen]:
        """All services of the stack, with their tasks of the present version."""
        services = self.client.get("/services", **in_stack(self.stack.name))
        found = self.client.get("/tasks", **_up_to_date(self.stack.name))
        tasks: dict[str, list[Task]] = {}
        for task in found:
            tasks.setdefault(task["ServiceID"], []).append(task)
        nodes = _nodes(self.client, services)
        seen = {}
        for service in services:
            own = tasks.get(service["ID"], [])
            covered = len({task["NodeID"] for task in own if task.get("NodeID") in nodes}) or len(
                nodes
            )
            name = service["Spec"]["Name"]
            if name in self.plan.specs:
                judged = service if name in changed else without_past_update(service)
                seen[name] = Seen(
                    judge(judged, own, covered), own, "Global" in service["Spec"]["Mode"]
                )
        return seen

    def _waits_for(
        self, name: str, seen: Mapping[str, Seen], todo: Mapping[str, Step]
    ) -> list[str]:
        """The services that must be there first, and are not."""
        return [
            one.service
            for one in self.stack.dependencies.get(name, ())
            if one.service in todo
            or one.service not in seen
            or not seen[one.service].satisfies(one.condition)
        ]

    def _is_hopeless(self, name: str, failed: Mapping[str, str]) -> bool:
        """Whether a service waits for one that failed, or for one that does."""
        return any(
            one.service in failed or self._is_hopeless(one.service, failed)
            for one in self.stack.dependencies.get(name, ())
        )

    def _fail(self, failed: Mapping[str, str], never_started: Sequence[str]) -> None:
        lines = []
        for name, reason in failed.items():
            lines.append(f"service {name}: {reason}")
            lines += [f"  | {line}" for line in self._last_lines(name)]
        lines += [
            f"service {name}: not deployed, for it depends on these" for name in never_started
        ]
        raise click.ClickException("\n".join(lines))

    def _last_lines(self, name: str) -> list[str]:
        """What the tasks of a service wrote last."""
        from cli.swarmctl.output.log_stream import StreamError, frames  # noqa: PLC0415 - rarely needed

        asked = {"stdout": "1", "stderr": "1", "tail": str(LOG_LINES)}
        try:
            stream = self.client.with_timeout(RECONNECT_SECONDS).stream(
                f"/services/{name}/logs", **asked
            )
            text = b"".join(data for _channel, data in frames(stream))
        except (ApiError, CannotConnectError, StreamError):
            return []
        return text.decode(errors="replace").splitlines()[-LOG_LINES:]


def _has_no_usable_node(task: Task) -> bool:
    """For a task with an error: it is not scheduled, or was last seen running on a node that is down."""
    state = task["Status"]["State"]
    return state in _UNPLACED or state == task["DesiredState"] == "running"


def _up_to_date(stack: str) -> dict[str, str]:
    return query((), **{"label": [f"{NAMESPACE_LABEL}={stack}"], "_up-to-date": ["true"]})


def _nodes(client: Client, services: Sequence[Mapping[str, Any]]) -> set[str]:
    """The nodes that global services cover."""
    if not any("Global" in service["Spec"]["Mode"] for service in services):
        return set()
    return {str(node["ID"]) for node in client.get("/nodes") if node["Status"]["State"] == "ready"}


def in_order(dependencies: Mapping[str, Sequence[Dependency]], names: Sequence[str]) -> list[str]:
    """The names, each after those that it depends on."""
    found: dict[str, None] = {}

    def add(name: str) -> None:
        if name in found:
            return
        for one in dependencies.get(name, ()):
            if one.service in names:
                add(one.service)
        found[name] = None

    for name in names:
        add(name)
    return list(found)
