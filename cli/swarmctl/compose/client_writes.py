"""Writes the services of a release one request at a time, where the leader cannot apply it."""

from collections.abc import Iterable
from functools import partial

from cli.swarmctl.compose.ordering import service_changes
from cli.swarmctl.compose.plan import Step
from cli.swarmctl.compose.shared_volumes import named_volumes
from cli.swarmctl.compose.steps import Steps
from cli.swarmctl.compose.watch import ReleaseWait
from cli.swarmctl.docker_wait import ServiceWait
from common.operation import OperationState, Status
from common.releases.next_writes import next_writes
from common.releases.progress import Progress, Stage
from common.services.depends_on import Condition


class ClientWrites:
    """Runs the leader's ``next_writes`` on what the status of the release shows."""

    def __init__(self, steps: Steps, wait: ReleaseWait, *, waits: bool) -> None:
        self._steps, self._wait, self._waits = steps, wait, waits
        self._unsent = steps.plan.specs.keys() - steps.todo.keys()
        """Without a release, unchanged services are not sent."""
        found = service_changes(steps.stack, steps.plan, steps.checks)
        self._changes = {change.name: change for change in found}
        self._awaited = {
            needed.service
            for change in found
            for needed in change.new.dependencies
            if needed.required and needed.condition is Condition.COMPLETED
        }
        for name in self._unsent:
            self._completed(name)

    def advance(self, status: Status | None) -> bool:
        """Sends the writes that are due, and submits the release after the last; returns whether there were any."""
        steps = self._steps
        if not steps.todo:
            steps.submit()
            return False
        writes = next_writes(list(self._changes.values()), self._progress(status))
        steps.screen.waiting = writes.waiting
        moving = [name for name in writes.stages if self._moves(name)]
        for name, stage in writes.stages.items():
            step = steps.todo[name]
            following = moving[moving.index(name) + 1 :] if name in moving else []
            if stage is Stage.CONSTRAINTS and not _changes_only_placement(step):
                steps.screen.say(f"Updating the constraints of service {name}")
                steps.todo[name] = steps.send(step, partial(steps.cluster.apply_constraints, step))
                self._changes[name] = self._changes[name]._replace(stage=stage)
                continue
            # The new constraints of the following services resolve a warning that names them.
            steps.screen.warn(text for text in steps.apply(step) if not _mentions(text, following))
            del steps.todo[name]
            self._completed(name)
        if not steps.todo:
            steps.submit()
        return bool(writes.stages)

    def warn_about_unsent(self) -> None:
        """Prints the warnings that an update would have returned."""
        for name, spec in self._steps.plan.specs.items():
            if name in self._unsent and named_volumes(spec):
                self._steps.screen.warn(self._steps.cluster.warnings_of(name))

    def _moves(self, name: str) -> bool:
        old, new = self._changes[name].old, self._changes[name].new
        return old.exists and bool(new.volumes) and old.constraints != new.constraints

    def _completed(self, name: str) -> None:
        steps = self._steps
        change = self._changes[name] = self._changes[name]._replace(stage=Stage.COMPLETE)
        if steps.release is None and change.new.exists:  # only this client knows what to wait for
            wait = ServiceWait(steps.client, name, steps.stopwatch, steps.changed.get(name))
            wait.awaits_exit = name in self._awaited
            self._wait.services[name] = wait

    def _progress(self, status: Status | None) -> Progress:
        steps = self._steps
        rows = [row for row in (status.rows if status else ()) if row.name not in steps.todo]
        sound = {row.name for row in rows if not (row.parent or row.error)}
        converged = {row.name for row in rows if row.state is OperationState.SUCCEEDED} & sound
        needed = {item for name in steps.todo for item in self._changes[name].new.dependencies}
        asked = [item for item in needed if item.required and item.service in sound]
        unmet = steps.retried(partial(steps.cluster.unmet, asked))
        if unmet is None:
            unmet = {item for item in asked if item.service not in converged}
        return Progress(
            is_detached=not self._waits,
            active={name for name, change in self._changes.items() if change.old.has_replicas},
            converged=converged,
            unmet=unmet | needed.difference(asked),
        )


def _changes_only_placement(step: Step) -> bool:
    return all(change.field.startswith("TaskTemplate.Placement.") for change in step.differences)


def _mentions(warning: str, services: Iterable[str]) -> bool:
    return not {word.strip("\"'(),.:;") for word in warning.split()}.isdisjoint(services)
