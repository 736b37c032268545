"""Standbys that are missing, late or slow, and failovers that cannot happen."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from common.model.service import Service
from common.model.standby import FREEZES_KEPT, Standby
from common.model.volume import copy_id
from common.services.disconnect import is_leased
from common.services.standby_labels import accepted_loss_of
from common.text.spans import exact_span
from common.text.wording import and_more, named
from manager.cluster.quorum import keeps_quorum
from manager.cluster.reasons import Code, Reason, swarmctl
from manager.data.standbys import failover, idle, placement, syncs, targets
from manager.data.standbys.local import is_single_host, may_be_local
from manager.data.standbys.warnings import dropped_points, long_pause, why_untracked
from manager.orchestrator.grantors import will_be_locked
from manager.status.problems.drill import loss
from manager.status.problems.drill.report import NodeResult
from manager.status.problems.nodes import Managers
from manager.status.problems.problem import FAILOVER_IMPOSSIBLE, ObjectType, Problem, Severity
from manager.store.filtered import unfiltered
from manager.store.state import State
from manager.volumes.claims import (
    has_disappeared,
    has_options,
    is_missing,
    is_node_lost,
    name_of_node,
)
from manager.volumes.groups import VolumeGroup, group_of
from manager.volumes.locks import is_being_recovered, running_writers
from manager.volumes.standbys import (
    copied_group,
    is_available,
    standbys_of,
    wanted_interval,
)

if TYPE_CHECKING:
    from manager.status.problems.drill.forecast import Outcome

LATE_INTERVALS: Final = 2
LATE_SLACK_SECONDS: Final = 30.0
"""A standby is late once it is older than ``LATE_INTERVALS`` and this."""
SLOW_FACTOR: Final = 1.25
"""A smaller growth of the interval is not reported: freezes vary from sync to sync."""


class StandbyCheck:
    """Checks each group of volumes once, however many services use it."""

    def __init__(self, state: State, now: float, *, has_quorum: bool = True) -> None:
        self._state, self._now, self._has_quorum = state, now, has_quorum
        self._seen: set[str] = set()
        self._failures: dict[str, list[tuple[NodeResult, str, Reason]]] = {}
        """By service id, the losses that it would not survive, with its name and the reason."""
        self.outcome: Outcome | None = None
        self.lacks_drill = False
        """No drill is complete yet, so failovers that cannot happen are unknown."""
        self.rest_of_drill: Iterable[None] = ()

    def drill(
        self, services: Iterable[Service], managers: Managers, steps_max: int | None
    ) -> Iterator[None]:
        """Precedes ``service_problems``; yields after each small step."""
        if not (self._state.protected_stacks.keys() or any(map(accepted_loss_of, services))):
            return
        from manager.status.problems.drill import forecast  # noqa: PLC0415 - only with failovers

        state = unfiltered(self._state)
        outcome = yield from forecast.forecast(state, managers, self._now, steps_max)
        self.lacks_drill, self.rest_of_drill = outcome is None, forecast.remaining_steps(state)
        if outcome is None:
            return
        self.outcome = outcome
        for node in outcome.nodes:
            if not node.keeps_quorum and keeps_quorum(managers, node.id):
                continue  # a manager has returned since the drill
            for result in node.services:
                if result.is_failure and result.reason and result.reason.code is not Code.NO_ROUTER:
                    self._failures.setdefault(result.id, []).append(
                        (node, result.name, result.reason)
                    )

    def service_problems(self, service: Service) -> Iterator[Problem]:
        """The problems of the standbys of a service's volumes."""
        state = self._state
        for copy in state.volumes.of_service(service.spec.name):
            if copy.id in self._seen or not copy.is_created or has_options(copy):
                continue
            group = group_of(state, copy)
            self._seen.update(one.id for one in group.copies)
            if all(user.is_scaled_away for user in group.users):
                continue
            interval = wanted_interval(group)
            if is_node_lost(state, group.node_id) or any(map(has_disappeared, group.copies)):
                yield from self._waiting_failover(group)
            elif interval is not None and not any(map(is_missing, group.copies)):
                actual = max(interval, syncs.shortest_interval(state, group))
                yield from self._of_standby(group, actual)
                yield from self._slow(group, interval, actual)
                yield from self._impossible_failover(group)

    def idle_notes(self) -> Iterator[Problem]:
        """The standbys of volumes that no service uses, and such volumes that lack theirs."""
        for standby in self._state.standbys.values():
            if reason := idle.idle_text(self._state, standby):
                yield Problem(
                    type=ObjectType.VOLUME,
                    id=copy_id(standby.names[0], standby.target_id),
                    name=standby.names[0],
                    kind="standby-idle",
                    state="standby without a service",
                    severity=Severity.WARNING,
                    command=swarmctl("volume ls --all-nodes"),
                    reasons=(reason,),
                    is_note=True,
                )
        for copy in self._state.copies.values():
            if idle.lacks_standby(unfiltered(self._state), copy):  # its service may be hidden
                host = name_of_node(self._state, copy.node_id)
                reason = f"volume {copy.name} on {host} has no standby, and gets none until a service mounts it"
                alone = VolumeGroup(node_id=copy.node_id, copies=(copy,), users=())
                problem = _problem(alone, "standby-idle-missing", "no standby", reason)
                yield replace(problem, is_note=True)

    def _of_standby(self, group: VolumeGroup, interval: float) -> Iterator[Problem]:
        state = self._state
        standbys = [one for one in standbys_of(state, group.copies[0]) if copied_group(state, one)]
        is_local = may_be_local(state, group)
        standbys = [standby for standby in standbys if is_local or not standby.is_local]
        if not standbys or not is_available(state, best := standbys[0]):
            why_unplaced = targets.why_no_source if is_local else targets.why_unplaced
            reasons = [*map(self._progress, standbys), why_unplaced(state, group)]
            reasons += self._avoided(standbys)
            if not any(reasons):
                reasons = ["the first copy has not started yet"]
            yield _problem(group, "standby-missing", "no standby", *reasons)
            return
        host, age = name_of_node(state, best.target_id), self._now - best.data_at
        is_known = self._has_quorum or best.pair is None  # a pair syncs on, and tells only a leader
        if is_late := is_known and age > LATE_INTERVALS * interval + LATE_SLACK_SECONDS:
            reason = f"its standby on {host} is {exact_span(age)} old"
            outdated = targets.outdated_source(state, group.node_id)
            others = [outdated] if outdated else map(self._progress, standbys)
            yield _problem(group, "standby-late", "standby is late", reason, *others)
        if repair := failover.why_needs_repair(state, best):
            reasons = [repair.text(state), "" if is_late else self._progress(best)]
            if best.error and best.tracking.has_missed_write and not best.is_local:
                move = swarmctl("volume move", group.copies[0].name, host)
                reasons.append(
                    f"if it is too large to sync without tracking, run `{move}`, which reads all data; or turn it "
                    f"on again: delete change-tracking-off in the data root of {name_of_node(state, group.node_id)}"
                )
            yield _problem(group, "standby-needs-repair", "standby needs repair", *reasons)
        if reason := dropped_points(state, best, self._now):
            yield replace(
                _problem(group, "points-dropped", "fewer restore points", reason), is_note=True
            )
        if best.is_local:
            yield from self._still_local(group, standbys[1:])
            return
        why = targets.why_cannot_take_over(state, group, state.nodes[best.target_id])
        if why := why or best.target.image_error:
            reason = f"node {host} has its standby, but could not start its services: {why}"
            yield _problem(group, "standby-unusable", f"standby unusable on {host}", reason)

    def _still_local(self, group: VolumeGroup, others: Sequence[Standby]) -> Iterator[Problem]:
        """With a second node, the user may expect that it has the data."""
        if not is_single_host(self._state):
            reason = Reason(Code.LOCAL_STANDBY, volumes=group.names).text(self._state)
            causes = (*map(self._progress, others), targets.why_unplaced(self._state, group))
            problem = _problem(group, "standby-local", "standby on the same host", reason, *causes)
            yield replace(problem, is_note=not any(standby.error for standby in others))

    def _avoided(self, standbys: Sequence[Standby]) -> list[str]:
        avoided = placement.avoided_nodes(standbys, self._now).keys()
        ids = avoided - {one.target_id for one in standbys}
        hosts = and_more(sorted(name_of_node(self._state, one) for one in ids))
        pause = exact_span(placement.AVOID_SECONDS)
        return [f"syncs to {hosts} have failed, and are tried again after {pause}"] if ids else []

    def _progress(self, standby: Standby) -> str:
        host = name_of_node(self._state, standby.target_id)
        if is_node_lost(self._state, standby.target_id):
            return f"its standby is on node {host}, which is down"
        if standby.error:
            return f"the last sync to {host} failed and will be retried: {standby.error}"
        if not standby.is_complete:
            return f"the first copy to {host} is in progress"
        if not standby.sync_id:
            return ""
        return f"a sync to {host} has been running for {exact_span(self._now - standby.started_at)}"

    def _slow(self, group: VolumeGroup, interval: float, shortest: float) -> Iterator[Problem]:
        untracked = why_untracked(self._state, group)
        if shortest > SLOW_FACTOR * interval:
            usual = syncs.usual_freeze_seconds(self._state, group)
            suitable = usual / syncs.frozen_share_max(group)
            if suitable > interval:
                cause = f"freezes of its writers (usually {usual:.2f}s a sync)"
                advice = (
                    f"set --standby {exact_span(max(suitable, shortest))} or more with `swarmctl service update`, "
                    "or use the database's own replication"
                )
            else:
                cause = "earlier freezes of its writers"
                advice = f"it shrinks again within {FREEZES_KEPT} syncs"
            yield _problem(
                group,
                "standby-slow",
                "standby interval extended",
                f"{cause} have lengthened the interval from {exact_span(interval)} to {exact_span(shortest)}: {advice}",
                untracked,
            )
        elif pause := long_pause(self._state, group):
            problem = _problem(group, "standby-pause", "long pauses", pause, untracked)
            yield replace(problem, is_note=True)

    def _impossible_failover(self, group: VolumeGroup) -> Iterator[Problem]:
        """The loss of the group's own node, or else of a manager that the quorum needs."""
        if not failover.wants_failover(group):
            return
        found = [one for service in group.services for one in self._failures.get(service.id, ())]
        for node, name, cause in sorted(found, key=lambda one: one[0].id != group.node_id):
            is_own, why = node.id == group.node_id, cause.text(self._state)
            if node.keeps_quorum and not (is_own and self._is_ready_for_failover(group)):
                continue
            needed = " or ".join(sorted({lost.name for lost, *_ in found if not lost.keeps_quorum}))
            reason = (
                f"it might not fail over if its node were lost: {why}"
                if is_own
                else f"service {name} would stop if node {needed} were lost: {why}"
            )
            problem = _problem(group, FAILOVER_IMPOSSIBLE, "no failover", reason)
            if unfiltered(self._state) is self._state:
                problem = replace(problem, command=swarmctl("node drill", node.id))
            # One manager with the data on workers is a choice: the data survives the loss of its node.
            yield replace(problem, is_note=not is_own and node.is_only_manager)
            return

    def _is_ready_for_failover(self, group: VolumeGroup) -> bool:
        """Both for the drill, and now."""
        state = unfiltered(self._state)  # a hidden writer would seem to have been removed
        was_ready = self.outcome is not None and group.copies[0].id not in self.outcome.unready
        return was_ready and loss.is_ready_for_failover(state, group, self._now)

    def _waiting_failover(self, group: VolumeGroup) -> Iterator[Problem]:
        state = self._state
        if is_being_recovered(state, group.copies[0]):
            return
        whole = unfiltered(state)  # as the leader decides it: a hidden writer may be the obstacle
        whole_group = group_of(whole, group.copies[0])
        why = _locked_source(whole, whole_group) or (
            failover.wants_failover(group) and failover.failover_plan(whole, whole_group, self._now)
        )
        if isinstance(why, Reason):
            problem = _problem(group, "failover-waiting", "not failed over", why.text(state))
            yield replace(problem, why_waiting=why.code)


def _locked_source(state: State, group: VolumeGroup) -> Reason | None:
    """Also with ``--failover-after never``, where the advice would be a recovery."""
    node = state.nodes.get(group.node_id)
    if node is None or not will_be_locked(state, node):
        return None
    protected = {service.spec.name for service in group.services if service.protection}
    writers = running_writers(state, node.id, group.names)
    unleased = {task.service_name for task in writers if not is_leased(task)}
    services = tuple(sorted(protected & unleased))
    name = name_of_node(state, node.id)
    return Reason(Code.SOURCE_LOCKED, services=services, node=name) if services else None


def _problem(group: VolumeGroup, kind: str, shown: str, *reasons: str) -> Problem:
    first, *others = group.copies
    if others:
        reasons += (f"this also applies to {named('volume', [one.name for one in others])}",)
    return Problem(
        type=ObjectType.VOLUME,
        id=first.id,
        name=first.name,
        kind=kind,
        state=shown,
        severity=Severity.WARNING,
        command=swarmctl("volume ls --all-nodes"),
        reasons=tuple(filter(None, reasons)),
    )
