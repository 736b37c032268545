"""The state machine of a rewind. All its state is in the store, so a new leader continues it. Pure.

    STOPPING ─(no task runs, the present is a point)─▶ STAGING ─(commit)─▶ APPLYING ─▶ STARTING

Until the commit any obstacle fails it, and the stack starts again as it was. Afterwards it only goes forward.
"""

from dataclasses import replace
from typing import Final

from common.errors import SwarmdError
from common.model.rewind import RewindOrder
from common.model.service import Outcome
from common.model.stack import Release, Rewind, RewindPhase
from common.model.standby import LAST_SYNC_SECONDS_MAX, Standby
from common.model.task import Task, may_run
from common.services.disconnect import stop_grace_seconds
from manager.data.restores.transitions import STALL_SECONDS, stop_deadline
from manager.data.rewinds import release_points
from manager.data.rewinds.checks import why_no_rewind
from manager.data.rewinds.periods import open_period
from manager.data.rewinds.points import standbys_with_points
from manager.orchestrator.convergence import Convergence
from manager.services.stacks import apply, releases
from manager.store.changes import Change, Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.volumes.claims import is_node_lost, is_node_ready, name_of_node
from manager.volumes.histories import derived_id, history_id
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.locks import running_users
from manager.volumes.standbys import current_copies, source_copies

POLL_SECONDS: Final = 0.25
"""While a rewind lasts. So its loop need not watch tasks, nodes and volumes at other times."""
APPLY_SECONDS_MAX: Final = 120.0
"""How long after the commit the release waits for a standby, or for a source that fails and stays locked."""


def running_tasks(state: State, stack: str) -> list[Task]:
    """The tasks that a rewind waits for."""
    services, standbys = state.services_by_stack.of(stack), state.standbys_by_stack.of(stack)
    own = (task for service in services for task in state.tasks_of_service(service.id))
    others = (
        task for item in standbys for task in running_users(state, item.source_id, item.names)
    )
    return [
        task for task in (*own, *others) if may_run(task) and not is_node_lost(state, task.node_id)
    ]


def advance(state: State, release: Release, rewind: Rewind, now: float, new_id: NewId) -> Decision:
    """The next transition of a release that ``locks_stack``."""
    changes = _Step(state, release, rewind, now, new_id).changes()
    return Decision(changes=tuple(changes), look_again_at=now + POLL_SECONDS)


class _Step:
    def __init__(
        self, state: State, release: Release, rewind: Rewind, now: float, new_id: NewId
    ) -> None:
        self._state, self._release, self._rewind = state, release, rewind
        self._now, self._new_id = now, new_id
        found = (state.standbys.get(group.standby_id) for group in rewind.groups)
        self._standbys = {standby.id: standby for standby in found if standby}

    def changes(self) -> list[Change]:
        if self._rewind.is_committed:
            return self._await_data()
        if why := self._why_impossible():
            return self._fail(why)
        return self._stop() if self._rewind.phase is RewindPhase.STOPPING else self._commit()

    def _why_impossible(self) -> str:
        state, release = self._state, self._release
        if release.created_at <= rolled_back_at(state):
            return "the swarm was rolled back to a snapshot"
        standbys = standbys_with_points(state, release.stack)
        kept = {(standby.id, point.id) for standby in standbys for point in standby.target.points}
        wanted = {(group.standby_id, group.point_id) for group in self._rewind.groups}
        present = set(release.point.ids if release.point else ())
        is_gone = not (wanted <= kept and present <= {key for _, key in kept})
        why = why_no_rewind(state, release.stack)
        return why or ("its restore point is gone" if is_gone else "")

    def _stop(self) -> list[Change]:
        state, release = self._state, self._release
        if any(standby.locked_by != release.id for standby in self._standbys.values()):
            return []
        if tasks := running_tasks(state, release.stack):
            # Tasks without a route stop after those with one.
            services = state.services_by_stack.of(release.stack)
            specs = (service.spec.task_template.container_spec for service in services)
            since = release.created_at + max(map(stop_grace_seconds, specs), default=0.0)
            for task in tasks:
                if stop_deadline(task, since) <= self._now:
                    return self._fail(f"a task of service {task.service_name} has not stopped")
            return []
        if not (release.point and release.point.at):
            return [*release_points.take(state, release, LAST_SYNC_SECONDS_MAX, self._now).changes]
        if release.point.error:
            return self._fail(f"the present cannot become a restore point: {release.point.error}")
        changes: list[Change] = [Update(object=self._in_phase(RewindPhase.STAGING))]
        for group in self._rewind.groups:
            standby = self._standbys[group.standby_id]
            order = RewindOrder(
                id=self._new_id(),
                point_id=group.point_id,
                present_id=standby.point_request.sync_id if standby.point_request else "",
            )
            changes.append(Update(object=replace(standby, rewind=order, sync_id="")))
        return changes

    def _commit(self) -> list[Change]:
        """One entry decides for all volumes and all services."""
        state, standbys = self._state, self._standbys.values()
        period, present = open_period(state, self._release.stack), self._release.point
        if not (period and present and period.id == present.period_id):
            # No undo would bring that change back.
            return self._fail("another client has changed the services")
        if error := next(filter(None, (step_error(state, standby) for standby in standbys)), ""):
            return self._fail(error)
        nodes = (key for standby in standbys for key in (standby.source_id, standby.target_id))
        is_staged = all(
            item.is_done(item.source) and item.is_done(item.target) for item in standbys
        )
        if not (is_staged and all(is_node_ready(state, key) for key in nodes)):
            is_late = self._now >= self._release.updated_at + STALL_SECONDS
            return self._fail("preparing the volumes timed out") if is_late else []
        try:
            services = apply.at_once(
                state, self._in_phase(RewindPhase.APPLYING), self._now, self._new_id
            )
        except SwarmdError as refusal:
            return self._fail(refusal.message)
        orders = (
            Update(object=replace(standby, rewind=replace(standby.rewind, is_committed=True)))
            for standby in standbys
            if standby.rewind
        )
        # The store refuses the entry if a move has just begun.
        copies = (Update(object=copy) for item in standbys for copy in source_copies(state, item))
        return [*services, *orders, *copies]

    def _await_data(self) -> list[Change]:
        state, errors = self._state, []
        for group in self._rewind.groups:
            standby = self._standbys.get(group.standby_id)
            if standby and current_copies(state, standby):
                if self._is_awaited(standby):
                    return []
                if standby.source.is_damaged:
                    errors.append(f"volume {group.volumes[0]} differs from its restore point")
                elif not (standby.target.has_data and standby.is_done(standby.source)):
                    errors.append(step_error(state, standby))
            elif not any(_is_activated(state, group.standby_id, name) for name in group.volumes):
                errors.append(f"volume {group.volumes[0]} was lost or replaced meanwhile")
        if error := next(filter(None, errors), ""):
            return self._fail(error)
        members = (replace(member, submitted_at=self._now) for member in self._release.members)
        return [
            Update(object=replace(self._in_phase(RewindPhase.STARTING), members=tuple(members)))
        ]

    def _is_awaited(self, standby: Standby) -> bool:
        """A standby that is away applies the order when it returns, before any sync or failover."""
        if standby.rewind is None:
            return False
        step_id = standby.rewind.step_id
        if self._now >= self._release.updated_at + APPLY_SECONDS_MAX:
            return standby.source.ended_id != step_id
        is_up = not is_node_lost(self._state, standby.target_id)
        is_verifying = is_up and standby.target.ended_id != step_id
        return is_verifying or not standby.is_done(standby.source)

    def _in_phase(self, phase: RewindPhase) -> Release:
        return replace(self._release, rewind=replace(self._rewind, phase=phase))

    def _fail(self, reason: str) -> list[Change]:
        failure = Convergence(Outcome.FAILED, reason)
        return releases.ended(self._state, self._release, failure, self._new_id)


def step_error(state: State, standby: Standby) -> str:
    """Why a node has failed the present step of the standby's order; "" if none has."""
    for key, report in ((standby.source_id, standby.source), (standby.target_id, standby.target)):
        if standby.rewind and report.ended_id == standby.rewind.step_id and report.error:
            return f"node {name_of_node(state, key)}: {report.error}"
    return ""


def _is_activated(state: State, standby_id: str, name: str) -> bool:
    return any(
        history_id(copy) == derived_id(standby_id, name) for copy in state.volumes.named(name)
    )
