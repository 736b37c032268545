"""The control loop for services with the label ``swarmd.rebalance=auto``, and for those of a newly restored swarm.

A restored swarm starts all its stateless tasks on the first manager, before any other node can join.
"""

import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from common.labels.table import REBALANCE
from common.model.node import Node, is_open
from common.model.restore import Restore
from common.model.service import Service
from common.model.task import ReplaceReason, Task
from common.services.revisions import current_revision
from manager.orchestrator.slot_rollouts import reason_of
from manager.orchestrator.slots import has_ended, has_failed, is_running, is_wanted
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.watch import Changed

STABLE_SECONDS: Final = 30.0
"""How long a node must have been ready and active before tasks move to it."""
RETRY_SECONDS: Final = 600.0
"""The pause after a move has failed."""
AFTER_RESTORE_SECONDS: Final = 3600.0
"""How long after the end of a swarm restore its services still spread."""
RESTORE_SECONDS_MAX: Final = 23 * 3600.0
"""A restore that waits for the user counts as ended after this long."""
_AUTO: Final = f"{REBALANCE.name}=auto"


@dataclass(slots=True)
class _Failures:
    """The failed moves of one revision of a service."""

    revision: int
    last_at: float
    node_ids: set[str] = field(default_factory=set)
    """No task of the revision moves to them again."""


class RebalanceLoop:
    """Plans moves; its key is a service id. It keeps its times in memory: a new leader waits again."""

    name = "rebalancing"
    kinds = (Node, Service, Task)
    settle_seconds = 1.0

    def __init__(self) -> None:
        self._open_since: dict[str, float] = {}
        """By node, since this loop first saw it ready and active."""
        self._failures: dict[str, _Failures] = {}
        """By service."""
        self._now = -math.inf
        """The time of the last decision; ``touched`` is not given one."""
        self._totals: tuple[int, Counter[str]] | None = None
        """With the index of the state that they were counted in."""

    def keys(self, state: State) -> Iterable[str]:
        """All services that are rebalanced automatically."""
        self._open_since.clear()
        return self._automatic(state)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """All of them when a node has changed; else the one that was changed, or whose task has started or ended."""
        match changed.old, changed.new:
            case Task() as old, Task() as task:
                if not (is_running(task) or has_ended(task)) or not self._is_automatic(
                    state, task.service_id
                ):
                    return ()
                self._note_failure(old, task, state)
                return (task.service_id,)
            case _, Service(id=service_id):
                return (service_id,) if self._is_automatic(state, service_id) else ()
            case Service(id=service_id), None:
                self._failures.pop(service_id, None)
            case (Node() as node, None) | (_, Node() as node):
                if changed.new is None or not is_open(node):
                    self._open_since.pop(node.id, None)
                return self._automatic(state)
            case _:
                pass
        return ()

    def _note_failure(self, old: Task, task: Task, state: State) -> None:
        """Notes a move that was given up, or whose task has failed on its new node."""
        is_given_up = old.move_to and not task.move_to and is_wanted(task)
        has_crashed = (
            reason_of(task) is ReplaceReason.REBALANCE and has_failed(task) and not has_failed(old)
        )
        if is_given_up or has_crashed:
            failures = self._failures_of(state.services[task.service_id])
            failures.last_at = task.updated_at
            if has_crashed and task.status.applied_at < task.created_at + RETRY_SECONDS:
                failures.node_ids.add(task.node_id)

    def _failures_of(self, service: Service) -> _Failures:
        number, found = current_revision(service).number, self._failures.get(service.id)
        if found is None or found.revision != number:
            found = self._failures[service.id] = _Failures(number, -RETRY_SECONDS)
        return found

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Plans the moves of one service."""
        self._now = now
        if not self._is_automatic(state, key):
            return Decision()
        from manager.services.rebalance.planner import plan  # noqa: PLC0415 - only with rebalancing

        failures = self._failures_of(state.services[key])
        if (retry_at := failures.last_at + RETRY_SECONDS) > now:
            return Decision(look_again_at=retry_at)
        stable_at = {
            node.id: self._open_since.setdefault(node.id, now) + STABLE_SECONDS
            for node in state.nodes.values()
            if is_open(node)
        }
        young = {node_id: at for node_id, at in stable_at.items() if at > now}
        avoided = young.keys() | failures.node_ids
        service, totals = state.services[key], None
        if self._is_restored(state, service):
            from manager.volumes.anonymous import current_anonymous_volumes  # noqa: PLC0415 - only on a leader

            has_data = not all(one.is_scratch for one in current_anonymous_volumes(state, service))
            if has_data and service.spec.labels.get(REBALANCE.name) != "auto":
                return Decision()  # a VOLUME of its image, which a move would leave behind
            if young:  # nodes join one after the other: move the tasks once, after the last
                return Decision(look_again_at=max(young.values()))
            totals = self._totals_at(state)
        changes = plan(state, service, avoided, totals).changes
        return Decision(changes=changes, look_again_at=min(young.values(), default=None))

    def _totals_at(self, state: State) -> Counter[str]:
        """Services that are planned in the same state share them, or all would choose the same node."""
        from manager.services.rebalance.planner import task_totals  # noqa: PLC0415 - only after a restore

        if self._totals is None or self._totals[0] != state.index:
            self._totals = state.index, task_totals(state)
        return self._totals[1]

    def _automatic(self, state: State) -> list[str]:
        if self._recent_restore(state) is None:
            return [service.id for service in state.services_labelled(_AUTO)]
        return [key for key in state.services if self._is_automatic(state, key)]

    def _is_automatic(self, state: State, service_id: str) -> bool:
        service = state.services.get(service_id)
        return service is not None and (
            service.spec.labels.get(REBALANCE.name) == "auto" or self._is_restored(state, service)
        )

    def _is_restored(self, state: State, service: Service) -> bool:
        """Whether the service has come with a recent swarm restore, and may be spread."""
        restore = self._recent_restore(state)
        if restore is None or service.created_at > restore.created_at:
            return False
        from manager.services.rebalance.planner import has_local_data  # noqa: PLC0415 - only after a restore

        return service.spec.labels.get(REBALANCE.name) != "manual" and not has_local_data(service)

    def _recent_restore(self, state: State) -> Restore | None:
        for restore in state.restores.values():
            ended_at = min(restore.ended_at or math.inf, restore.created_at + RESTORE_SECONDS_MAX)
            if restore.is_swarm and self._now < ended_at + AFTER_RESTORE_SECONDS:
                return restore
        return None
