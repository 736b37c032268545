"""Follows the services that a lost node affects, and judges each by the state that the simulation has reached."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from common.model.node import is_down
from common.model.pair import PAUSE_SECONDS, REBOOT_WAIT_SECONDS
from common.model.recovery import Recovery
from common.model.service import Service
from common.model.stack import STACK_LABEL
from common.model.task import Task, is_serving, keeps_running, may_run
from common.services.disconnect import (
    enforced_lease,
    fence_seconds,
    grantor_of,
    silence_seconds_until_stopped,
)
from common.services.jobs import is_per_node
from common.services.revisions import is_under_way
from common.services.service_volumes import volumes_of_task
from common.services.standby_labels import lease_of
from manager.cluster.reasons import Code, Reason
from manager.data.standbys.failover import failover_plan, wants_failover
from manager.orchestrator.restart import policy_of
from manager.orchestrator.slots import is_wanted
from manager.services.reachability import why_unreachable
from manager.status.problems.drill.report import Fate, ServiceResult, is_protected
from manager.status.problems.services import ServiceCheck
from manager.store.indexes import dependencies_of
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.claims import LiveUser, is_node_lost, name_of_node
from manager.volumes.failovers import quoting
from manager.volumes.groups import VolumeGroup, group_of, groups_on
from manager.volumes.locks import running_writers

START_SECONDS: Final = 5.0
"""Allows for what the model does at once: commits, the activation of a standby, and the start of a container."""
UNTIL_PAUSED_SECONDS: Final = PAUSE_SECONDS + 0.5
"""An agent checks its contacts twice a second."""


@dataclass(slots=True)
class _Affected:
    tasks: list[Task] = field(default_factory=list)
    """Those that it loses, as they were before."""
    users: list[LiveUser] = field(default_factory=list)
    """Its claims on the node's volumes."""
    is_paused: bool = True
    """Whether all tasks that write to those pause if the node is cut off."""


class Effects:
    """Create it before the loss; ``state`` then changes with the simulation."""

    def __init__(self, state: State, node_id: str, lost_at: float) -> None:
        self._state, self._node_id, self._lost_at = state, node_id, lost_at
        self._affected: dict[str, _Affected] = {}
        self._was_down = is_down(state.nodes[node_id])
        self.progress_at = lost_at
        """When an affected service last came closer to running."""
        for task in state.tasks_of_node(node_id):
            is_server = task.service_id in state.services and task.job_iteration is None
            if is_server and is_wanted(task) and may_run(task):
                self._of(task.service_id).tasks.append(task)
        for group in groups_on(state, node_id):
            writers = running_writers(state, node_id, group.names)
            is_paused = bool(writers) and all(map(grantor_of, writers))
            for user in group.users:
                if not user.is_scaled_away:
                    self._of(user.service.id).users.append(user)
                    self._of(user.service.id).is_paused &= is_paused

    def _of(self, service_id: str) -> _Affected:
        return self._affected.setdefault(service_id, _Affected())

    def longest_wait(self) -> float:
        """The longest time for which a lease or a restart delay can keep an affected service waiting."""
        tasks = list(filter(may_run, self._state.tasks_of_node(self._node_id)))
        fences = [silence_seconds_until_stopped(task) or 0.0 for task in tasks]
        fences += (
            fence_seconds(lease, service.spec.task_template.container_spec)
            for service in filter(None, map(self._state.services.get, self._affected))
            if (lease := lease_of(service))
        )
        delays = (policy_of(task).delay_seconds or 0.0 for task in tasks)
        return max(fences, default=0.0) + max(delays, default=0.0)

    def source_waits(self) -> set[float]:
        """For how long failovers wait for the node to return."""
        services = filter(None, map(self._state.services.get, self._affected))
        protections = filter(None, (service.protection for service in services))
        pairs = (standby.pair for standby in self._state.standbys_by_source.of(self._node_id))
        waits = {REBOOT_WAIT_SECONDS for pair in pairs if pair and pair.status.has_rebooted}
        return waits | {item.failover_after_seconds or 0.0 for item in protections}

    def note(self, at: float, changed: Changed) -> None:
        """Takes in a change. A task on another node that is stopped, as for its room, is affected too."""
        match changed.old, changed.new:
            case _, Recovery(node_id=self._node_id):
                self.progress_at = at
            case Task() as old, Task() as new if new.job_iteration is None:
                if new.service_id in self._affected and new.running_at != old.running_at:
                    self.progress_at = at
                elif keeps_running(old) and not is_wanted(new) and self._is_displaced(old):
                    self._of(old.service_id).tasks.append(old)
                    self.progress_at = at
            case _:
                pass

    def _is_displaced(self, task: Task) -> bool:
        service = self._state.services.get(task.service_id)
        is_after = task.node_id != self._node_id and is_down(self._state.nodes[self._node_id])
        return is_after and service is not None and not is_under_way(service)

    @property
    def is_over(self) -> bool:
        """Whether all data and all tasks that can be replaced have another node."""
        return not any(
            self._stranded(one) or (self._missing(key, one) and all(t.slot for t in one.tasks))
            for key, one in self._affected.items()
        )

    def results(self, now: float, *, is_settled: bool) -> Iterator[ServiceResult]:
        """With a quorum."""
        for key, affected in self._affected.items():
            if (service := self._state.services.get(key)) is not None:
                found = self._judge(service, affected, now)
                if found.reason and not is_settled:
                    reason = Reason(Code.NOT_SETTLED, cause=found.reason)
                    found = replace(found, fate=Fate.UNKNOWN, reason=reason)
                yield found

    def results_without_quorum(self, cause: Reason) -> Iterator[ServiceResult]:
        """No loop runs, so nothing is replaced; and a task with a lease runs only while a standby renews it."""
        for service in self._state.services.values():
            serving, affected = self._serving(service.id), self._affected.get(service.id)
            leased = [
                task for task in serving if enforced_lease(task) and not self._is_renewed(task)
            ]
            if affected is None and not leased:
                continue
            has_data = affected is not None and affected.users and self._is_protected(service)
            runs = len(serving) > len(leased) and not has_data
            code = Code.STOPPED_BY_LEASE if leased else Code.NO_LEADER_TO_REPLACE
            code = Code.PAUSED_WITHOUT_GRANT if any(map(grantor_of, leased)) else code
            fate = Fate.KEEPS_RUNNING if runs else Fate.STAYS_DOWN
            yield replace(result_of(self._state, service, fate), reason=Reason(code, cause=cause))

    # ------------------------------------------------------------------------------- one service

    def _is_protected(self, service: Service) -> bool:
        return is_protected(self._state, service)

    def _is_renewed(self, task: Task) -> bool:
        grantor = grantor_of(task)
        standby = self._state.standbys.get(grantor.standby_id) if grantor else None
        if standby is None or standby.pair is None or standby.target_id == self._node_id:
            return False
        is_granting = standby.pair.status.is_linked and not standby.pair.terms.is_revoked
        return is_granting and not is_node_lost(self._state, standby.target_id)

    def _serving(self, service_id: str) -> list[Task]:
        nodes, tasks = self._state.nodes, self._state.tasks_of_service(service_id)
        return [one for one in tasks if one.node_id != self._node_id and is_serving(one, nodes)]

    def _missing(self, service_id: str, affected: _Affected) -> int:
        """How many of its lost tasks have no successor."""
        served = {one.slot or one.node_id for one in self._serving(service_id)}
        return len({one.slot or one.node_id for one in affected.tasks} - served)

    def _stranded(self, affected: _Affected) -> VolumeGroup | None:
        """A group of its volumes that is still on the lost node, and keeps a slot from running."""
        for user in affected.users:
            copy = self._state.volumes.claimed(user.volume.name, user.claim)
            if copy is not None and copy.node_id == self._node_id:
                return group_of(self._state, copy)
        return None

    def _judge(self, service: Service, affected: _Affected, now: float) -> ServiceResult:
        state, serving = self._state, self._serving(service.id)
        slots = {one.slot or one.node_id for one in affected.tasks}
        new = [one for one in serving if (one.slot or one.node_id) in slots]
        group, missing = self._stranded(affected), self._missing(service.id, affected)
        reason = None
        if group is not None:
            reason = self._why_stranded(service, group, now)
        elif missing:
            reason = self._why_not_running(service, now)
        # The replicas on other nodes do not stand in for one with data of its own.
        if reason and (not serving or (affected.users and self._is_protected(service))):
            return replace(result_of(state, service, Fate.STAYS_DOWN), reason=reason)
        if unreachable := why_unreachable(state, service):
            return replace(result_of(state, service, Fate.STAYS_DOWN), reason=unreachable.reason)
        fate = Fate.KEEPS_RUNNING if len(serving) > len(new) or not new else Fate.RESTARTS
        found = replace(result_of(state, service, fate), reason=reason)
        found = self._taken_over(found, [(one.node_id, one.running_at) for one in new])
        return self._failed_over(found, affected)

    def _taken_over(
        self, found: ServiceResult, starts: Sequence[tuple[str, float]]
    ) -> ServiceResult:
        if not starts:
            return found
        names = sorted({name_of_node(self._state, node_id) for node_id, _ in starts})
        seconds = max(0.0, *(at - self._lost_at for _, at in starts)) + START_SECONDS
        return replace(found, nodes=tuple(names), seconds=seconds)

    def _failed_over(self, found: ServiceResult, affected: _Affected) -> ServiceResult:
        volumes = self._state.volumes
        starts: list[tuple[str, float]] = []
        losses = []
        for user in affected.users:
            left = volumes.copy(user.volume.name, self._node_id)
            current = volumes.claimed(user.volume.name, user.claim)
            if left and left.stale and left.stale.failover:
                starts += [(current.node_id, left.stale.since)] if current else []
                losses.append(left.stale.failover)
        if not losses:
            return found
        dead = max(min(item.fenced_at, self._lost_at) - item.data_at for item in losses)
        leased = max(item.fenced_at - item.data_at for item in losses)
        paused = min(dead + UNTIL_PAUSED_SECONDS, leased)
        return replace(
            found if found.nodes else self._taken_over(found, starts),
            fate=Fate.FAILS_OVER,
            loss_seconds=dead,
            pause_loss_seconds=paused if affected.is_paused else leased,
            cut_off_loss_seconds=leased,
        )

    def _why_stranded(self, service: Service, group: VolumeGroup, now: float) -> Reason:
        cause = Reason(Code.NO_FAILOVER, volumes=group.names)
        if wants_failover(group):
            planned = failover_plan(self._state, group, now)
            cause = planned if isinstance(planned, Reason) else Reason(Code.ENDLESS_FAILOVER)
        elif service.protection and service.protection.failover_after_seconds is None:
            cause = Reason(Code.MANUAL_FAILOVER)
        if self._was_down:
            return Reason(Code.STRANDED_ALREADY, cause=cause, arguments=(self._node_id,))
        if cause.code is Code.NO_FAILOVER and (stack := service.spec.labels.get(STACK_LABEL)):
            return Reason(Code.STRANDED_IN_STACK, cause=cause, arguments=(stack,))
        return Reason(Code.STRANDED, cause=cause)

    def _why_not_running(self, service: Service, now: float) -> Reason | None:
        """As ``status`` would say it."""
        if is_per_node(service.spec.mode):
            return None if self._serving(service.id) else Reason(Code.NO_OTHER_TASK)
        check = ServiceCheck(service, self._state, now)
        for _ in check.steps():
            pass
        said = "; ".join(reason for problem in check.problems() for reason in problem.reasons)
        state, name = self._state, service.spec.name
        if not said:
            return Reason(Code.NOT_REPLACED, arguments=(name,))
        # A task may wait for a dependency, or for a move with other users of its volumes.
        own = {
            volume.name
            for task in state.tasks_of_service(service.id)
            for volume in volumes_of_task(task)
        }
        groups = (group_of(state, copy) for volume in own for copy in state.volumes.named(volume))
        volumes = own.union(*(group.names for group in groups))
        services = name, *dependencies_of(service)
        return replace(
            quoting(state, Code.TASK_PROBLEMS, said, volumes, services), arguments=(name,)
        )


def result_of(state: State, service: Service, fate: Fate) -> ServiceResult:
    """A result without details."""
    return ServiceResult(
        id=service.id, name=service.spec.name, is_protected=is_protected(state, service), fate=fate
    )
