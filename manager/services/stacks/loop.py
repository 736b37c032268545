"""The controller of stack releases: applies them, records their outcome, and forgets removed stacks."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from common.model.node import Node, is_down_or_removed
from common.model.service import Outcome, Service
from common.model.stack import STACK_LABEL, Release, Stack
from common.model.task import Task, may_run
from common.services.scaling import wants_no_tasks
from manager.store.changes import Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.watch import Changed

LEASE_SECONDS: Final = 30.0
"""How long the client of a release that is not submitted yet may be silent."""
EMPTY_STACK_SECONDS: Final = 60.0
"""How long the last release of a stack without services is kept, so that its client can read the outcome."""


class ReleaseLoop:
    """Its key is the name of a stack."""

    name = "stack releases"
    kinds = (Node, Release, Service, Stack, Task)
    settle_seconds = 0.05

    def __init__(self) -> None:
        self._pending: dict[str, tuple[int, float]] = {}
        """By stack: the version of its pending release, and when this leader first saw it.

        So leases need no synchronized clocks. A new leader grants a full one: no client can renew during an election.
        """

    def keys(self, state: State) -> Iterable[str]:
        """All stacks."""
        return list(state.stacks)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The stack of a release or of a service; of tasks and nodes only while it has a pending release."""
        if not state.stacks and not self._pending:
            return ()
        match changed.new or changed.old:
            case Task(service_id=service_id, service_labels=labels):
                service = state.services.get(service_id) if self._pending else None
                name = (service.spec.labels if service else labels).get(STACK_LABEL, "")
                return (name,) if name in self._pending else ()
            case Release(stack=name):
                return (name,)
            case Service():
                both = (one for one in (changed.old, changed.new) if isinstance(one, Service))
                names = (one.spec.labels.get(STACK_LABEL, "") for one in both)
                return [name for name in names if name in state.stacks]
            case _:
                return list(self._pending)

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:
        """Decides about the latest release of one stack."""
        from manager.services.stacks import outcome, releases  # noqa: PLC0415 - only with stacks
        from manager.services.stacks.history import history_of  # noqa: PLC0415 - likewise

        history = history_of(state, key)
        if not history or (history[-1].outcome is not Outcome.PENDING and not history[-1].stopping):
            self._pending.pop(key, None)
            return _forget_if_empty(state, history[-1], now) if history else Decision()
        release = history[-1]
        if self._pending.get(key, (0, 0.0))[0] != release.version:
            self._pending[key] = release.version, now
        if release.stopping and not any(
            _is_stopping(state, service_id) for service_id in release.stopping
        ):
            return Decision(changes=(Update(object=replace(release, held=(), stopping=())),))
        if release.outcome is not Outcome.PENDING or release.locks_stack:
            return Decision()
        if release.is_applying:
            from manager.services.stacks import apply  # noqa: PLC0415 - loaded on first use

            return apply.advance(state, release, now, new_id)
        convergence = outcome.judge_with_lease(
            state, release, self._pending[key][1] + LEASE_SECONDS, now
        )
        if convergence.outcome is Outcome.PENDING:
            return Decision(look_again_at=convergence.look_again_at)
        return Decision(changes=tuple(releases.ended(state, release, convergence, new_id)))


def _is_stopping(state: State, service_id: str) -> bool:
    """A node that is down reports nothing. Its volumes and leases have their own fences."""
    service = state.services.get(service_id)
    return (service is None or wants_no_tasks(service)) and any(
        may_run(task) and not is_down_or_removed(state.nodes.get(task.node_id))
        for task in state.tasks_of_service(service_id)
    )


def _forget_if_empty(state: State, latest: Release, now: float) -> Decision:
    from manager.services.stacks import releases  # noqa: PLC0415 - only with stacks
    from manager.services.stacks.history import services_of  # noqa: PLC0415 - likewise

    if services_of(state, latest.stack):
        return Decision()
    due = latest.updated_at + EMPTY_STACK_SECONDS
    if now < due:
        return Decision(look_again_at=due)
    return Decision(changes=tuple(releases.removed(state, latest.stack)))
