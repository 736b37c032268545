"""Describes the state of a release to ``next_writes``: what is left to write, and how its services are doing. Pure."""

from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from common.features import RELEASES, is_enabled
from common.model.service import Outcome, Service, ServiceSpec
from common.model.stack import Member, PendingWrite, Release
from common.model.task import is_serving
from common.releases.footprint import Footprint, footprint_of, ports_of
from common.releases.next_writes import next_writes
from common.releases.progress import Progress, ServiceChange, Stage, Writes
from common.routes.labels import plain_routes
from common.services.depends_on import Dependency
from common.services.graph import CycleError
from common.services.revisions import awaits_promotion, current_revision, is_paused, is_unfinished
from common.services.rollout_labels import DEFAULT_UPDATE_DEADLINE_SECONDS
from common.services.scaling import is_asleep, wants_no_tasks
from common.text.wording import and_more
from manager.orchestrator.convergence import Convergence, worst
from manager.orchestrator.dependencies import unmet
from manager.orchestrator.kept_routes import can_keep_routes
from manager.orchestrator.spec_changes import does_same_work
from manager.orchestrator.tasks import is_dirty
from manager.routes.claims import served_routes
from manager.services.reachability import judge_reachability
from manager.services.stacks import restore
from manager.services.stacks.history import saved_spec
from manager.services.stacks.outcome import judge_member
from manager.services.stacks.room import crowding_services
from manager.store.decision import soonest
from manager.store.state import State

REMOVAL_DELAY_SECONDS: Final = 3.0
"""How long an automatic rollback leaves the services that it removes, so that the client can read their logs."""
_NO_WRITES: Final = Writes({}, {}, {}, {}, is_submitted=False, is_stuck=True)


class Step(NamedTuple):
    """The next step of a release."""

    pending: Mapping[str, PendingWrite]
    writes: Writes
    convergence: Convergence
    """Of the services that are written already."""
    routes: Container[str] = ()
    """Those of all its services."""


def next_step(state: State, release: Release, now: float) -> Step:
    """For a release that ``is_applying``."""
    left = restore.pending_writes(state, release) if release.is_rollback else release.pending
    pending = {write.name: write for write in left}
    results = {member.name: _judge(state, release, member, now) for member in release.members}
    changes = [
        _of_member(state, member) for member in release.members if member.name not in pending
    ]
    changes += (_of_write(state, release, write) for write in left)
    removal_at = release.created_at + REMOVAL_DELAY_SECONDS
    is_early = bool(release.undoes) and now < removal_at
    progress = _progress(state, release, changes, results)._replace(may_remove=not is_early)
    try:
        writes = next_writes(changes, progress)
    except CycleError as cycle:
        failure = Convergence(Outcome.FAILED, f"services wait for each other: {cycle}")
        return Step(pending, _NO_WRITES, failure)
    result = worst(list(results.values()))
    if result.outcome is Outcome.SUCCEEDED and writes.waiting and not writes.stages:
        result = _stalled(state, release, writes, now)
        writes = writes._replace(is_stuck=result.outcome is Outcome.FAILED)
    again_at = soonest(result.look_again_at, removal_at if is_early else None)
    routes = {route for change in changes for route in change.new.routes}
    return Step(pending, writes, replace(result, look_again_at=again_at), routes)


def _stalled(state: State, release: Release, writes: Writes, now: float) -> Convergence:
    """A dependency can converge without ever meeting its condition, such as ``service_healthy`` after an exit."""
    services = (state.services[member.service_id] for member in release.members)
    seconds = DEFAULT_UPDATE_DEADLINE_SECONDS
    if now < (due := max(item.updated_at for item in (release, *services)) + seconds):
        return Convergence(Outcome.PENDING, look_again_at=due)
    name, awaited = next(iter(writes.waiting.items()))
    reason = f"service {name}: no progress for {seconds:g} seconds: waiting for {and_more(awaited)}"
    return Convergence(Outcome.FAILED, reason)


def _judge(state: State, release: Release, member: Member, now: float) -> Convergence:
    """A service that routers cannot reach must not get the route of one that they can."""
    result = judge_member(state, release, member, now)
    if result.outcome is Outcome.SUCCEEDED and not release.is_rollback:
        service = state.services[member.service_id]
        if plain_routes(service.spec.labels):
            result = judge_reachability(state, service, member.submitted_at, now)
    reason = result.reason and f"service {member.name}: {result.reason}"
    return replace(result, service=member.name, reason=reason)


def _present(service: Service | None) -> Footprint:
    """A port stays reserved until the update that drops it has replaced all tasks."""
    if service is None:
        return Footprint()
    found = footprint_of(service.spec)
    is_updating = is_unfinished(service) or current_revision(service).outcome is Outcome.PENDING
    if is_updating and service.previous_spec is not None:
        return found._replace(ports=found.ports | ports_of(service.previous_spec))
    return found


def _of_member(state: State, member: Member) -> ServiceChange:
    """It keeps the spec of the release if the service has rolled back, so that its routes stay with their owners."""
    old = _present(state.services.get(member.service_id))
    return ServiceChange(member.name, old, footprint_of(saved_spec(state, member)), Stage.COMPLETE)


def _of_write(state: State, release: Release, write: PendingWrite) -> ServiceChange:
    service = state.services.get(write.service_id)
    change = ServiceChange(
        write.name,
        _present(service),
        footprint_of(write.spec),
        Stage.WITH_OLD_ROUTES if write.name in release.staged else Stage.NONE,
        is_check=write.is_check,
        can_move_early=write.allows_stages and not release.is_rollback,
    )
    if service is None or write.spec is None or change.old.routes <= change.new.routes:
        return change
    keeps_tasks = _keeps_tasks(service, write.spec, write.image.digest)
    can_keep = change.new.has_replicas and (
        keeps_tasks or can_keep_routes(write.spec, service.spec)
    )
    return change._replace(
        keeps_tasks=keeps_tasks, can_keep_routes=can_keep and write.allows_stages
    )


def _keeps_tasks(service: Service, spec: ServiceSpec, digest: str) -> bool:
    has_image = digest in ("", current_revision(service).image.digest)
    return has_image and does_same_work(service.spec, spec)


def _progress(
    state: State,
    release: Release,
    changes: Sequence[ServiceChange],
    results: Mapping[str, Convergence],
) -> Progress:
    def services(names: Sequence[str]) -> list[Service]:
        return list(filter(None, map(state.service_named, names)))

    written = services([change.name for change in changes if change.is_written])
    outcomes = {name: result.outcome for name, result in results.items()}
    converged = {
        service.spec.name for service in written if outcomes[service.spec.name] is Outcome.SUCCEEDED
    }
    # The release that a rollback undoes may be failing requests, so its routes do not wait for a monitor period.
    serving = {
        service.spec.name for service in written if release.is_rollback and _serves(state, service)
    }
    # A command that ends with ready canaries has deployed all other services.
    serving |= {service.spec.name for service in written if _awaits_user(service)}
    unwritten = [change for change in changes if change.stage is not Stage.COMPLETE]
    leaving = services(
        [
            change.name
            for change in unwritten
            if not change.new.exists or change.old.routes - change.new.routes
        ]
    )
    stopping = {change.name for change in unwritten if not change.new.has_replicas}
    needed = {item for change in unwritten for item in change.new.dependencies}
    return Progress(
        is_leader=is_enabled(state.cluster(), RELEASES),
        is_rollback=release.is_rollback,
        is_detached=release.is_detached,
        active={service.spec.name for service in leaving if _is_active(state, service)},
        owners=dict(_owners(state, leaving)),
        converged=converged,
        serving=converged | serving,
        failed={name for name, result in results.items() if result.reason},
        unmet={item for item in needed if item.service in results and _is_unmet(state, item)},
        needs_room_of=crowding_services(
            state, written, [service for service in leaving if service.spec.name in stopping]
        ),
    )


def _serves(state: State, service: Service) -> bool:
    tasks = [task for task in state.tasks_of_service(service.id) if is_serving(task, state.nodes)]
    outdated = (is_dirty(task, service, state.nodes.get(task.node_id)) for task in tasks)
    return bool(tasks) and not any(outdated)


def _awaits_user(service: Service) -> bool:
    is_manual = service.rollout.promote_after_seconds is None
    return is_manual and awaits_promotion(service) and bool(service.rollout.canaries_ready_at)


def _is_active(state: State, service: Service) -> bool:
    if is_asleep(service):
        return True
    return not wants_no_tasks(service) and bool(state.tasks_of_service(service.id))


def _owners(state: State, services: Sequence[Service]) -> Iterator[tuple[str, str]]:
    for host in {route.host for service in services for route in plain_routes(service.spec.labels)}:
        for service, route in served_routes(state, host).values():
            yield route.name, service.spec.name


def _is_unmet(state: State, dependency: Dependency) -> bool:
    """The orchestrator itself holds back an update that follows another one (``restart``)."""
    service = state.service_named(dependency.service)
    if service is not None and is_paused(service):
        return True
    return bool(unmet([replace(dependency, restart=False)], state, is_deploy=True))
