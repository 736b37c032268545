"""Judges a pending release by the convergence of its services. Pure."""

from dataclasses import replace
from typing import Final

from common.model.service import Outcome, Service
from common.model.stack import STACK_LABEL, Member, Release
from common.routes.labels import LABEL
from manager.orchestrator import convergence
from manager.orchestrator.convergence import Convergence, Goal, worst
from manager.orchestrator.dependencies import waits_for
from manager.services.reachability import judge_reachability
from manager.store.decision import soonest
from manager.store.indexes import dependencies_of
from manager.store.state import State

_ABANDONED: Final = Convergence(
    Outcome.FAILED, "the client stopped responding before it submitted all services"
)


def judge(state: State, release: Release, now: float) -> Convergence:
    """The outcome of the services that a release has written so far."""
    found = [(one.name, judge_member(state, release, one, now)) for one in release.members]
    result = worst([replace(result, service=name) for name, result in found])
    # An automatic rollback has done its job once the services are as before.
    if result.outcome is Outcome.SUCCEEDED and release.is_submitted and not release.undoes:
        result = worst([_reachability(state, member, now) for member in release.members])
    if result.reason:
        return replace(result, reason=f"service {result.service}: {result.reason}")
    return result


def judge_with_lease(
    state: State, release: Release, lease_ends_at: float, now: float
) -> Convergence:
    """Unless it is atomic, a failed service does not keep the client from submitting the others."""
    result = judge(state, release, now)
    has_failed = result.outcome is Outcome.FAILED
    if release.is_submitted or (has_failed and release.is_atomic):
        return result
    if now < lease_ends_at:
        return Convergence(
            Outcome.PENDING, look_again_at=soonest(result.look_again_at, lease_ends_at)
        )
    return result if has_failed or result.outcome is Outcome.SUPERSEDED else _ABANDONED


def judge_member(state: State, release: Release, member: Member, now: float) -> Convergence:
    """The outcome of one service of a release."""
    service = state.services.get(member.service_id)
    if service is None:
        return Convergence(Outcome.SUPERSEDED, "removed by another client")
    result = convergence.judge(state, service, goal_of(state, release, member, service), now)
    is_going_well = result.outcome in (Outcome.PENDING, Outcome.SUCCEEDED)
    if is_going_well and (fault := _route_fault(state, release, service)):
        return Convergence(Outcome.FAILED, fault)
    return result


def _reachability(state: State, member: Member, now: float) -> Convergence:
    service = state.services[member.service_id]
    result = judge_reachability(state, service, member.submitted_at, now)
    return replace(result, service=member.name)


def _route_fault(state: State, release: Release, service: Service) -> str:
    """Until a deploy is submitted, its next write may correct one. A rollback has nothing better to return to."""
    is_written = release.is_submitted and not release.pending
    if not is_written or release.is_rollback or LABEL not in service.spec.labels:
        return ""
    from manager.routes.faults import spec_faults  # noqa: PLC0415 - only with routes

    def is_own(other: Service) -> bool:  # a deploy credential reads the reason
        return other.spec.labels.get(STACK_LABEL) == release.stack

    return next(spec_faults(state, service.spec, is_own), "")


def goal_of(state: State, release: Release, member: Member, service: Service) -> Goal:
    """A service that waits for another one of the release has no deadline: that one is judged by itself."""
    needed = dependencies_of(service)
    is_in_release = bool(needed) and any(
        one.name in needed and state.service_named(one.name) for one in release.members
    )
    is_waiting = is_in_release and bool(waits_for(service, state))
    return Goal(since=member.submitted_at, revision=member.revision, has_deadline=not is_waiting)
