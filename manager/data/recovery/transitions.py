"""The steps of a recovery. All its state is in the store, so a new leader continues it.

    each group:  locked ─(no writer; restored or activated)─▶ switched ─▶ its services run ─▶ undone migrations run
    then:        all services and their dependents are stable ─▶ ended

A group that fails before its switch keeps its claims, so its services wait for the lost node as they did before.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from common.model.recovery import RecoveredGroup, RecoveredVolume, Recovery
from common.model.service import Outcome, Service
from common.model.task import Task, may_run
from common.services.disconnect import silence_seconds_until_stopped
from common.services.jobs import last_run, pending_run
from common.services.service_volumes import volumes_of_service
from common.text.wording import named
from manager.data.recovery import failback, switch
from manager.data.recovery.activation import activate, with_final_data
from manager.data.recovery.plan import services_of
from manager.data.restores.transitions import KEPT_SECONDS, stop_deadline
from manager.orchestrator import runs
from manager.orchestrator.convergence import PENDING, SUCCEEDED, Convergence, Goal, judge, worst
from manager.orchestrator.slots import is_unschedulable, is_wanted
from manager.store.changes import Change, Delete, Update
from manager.store.decision import NEVER, Decision, NewId, soonest
from manager.store.state import State
from manager.volumes.claims import is_node_lost, live_users
from manager.volumes.grants import is_confirmed_off, why_may_still_serve
from manager.volumes.migrations import (
    before_first_start,
    is_being_repeated,
    is_undone,
    marks_of_switch,
    migrations_of,
    undone_marks,
    with_dependents,
)
from manager.volumes.needs import Need, NeedKind, needs_of, needs_of_copy
from manager.volumes.placed_tasks import placed_tasks

STABLE_SECONDS: Final = 5.0
"""How long the tasks must have run, as after a deploy."""
ERRORS_MAX: Final = 10


def advance(state: State, recovery: Recovery, now: float, new_id: NewId) -> Decision:
    """The next step of a recovery."""
    due = soonest(*(group.next_seal_at for group in recovery.groups if group.next_seal_at > now))
    for group in recovery.groups:
        step = _advance_group(state, recovery, group, now, new_id)
        if step.changes:
            return step
        due = soonest(due, step.look_again_at)
    if not recovery.is_active:
        if now < recovery.ended_at + KEPT_SECONDS:
            return Decision(look_again_at=soonest(due, recovery.ended_at + KEPT_SECONDS))
        return Decision(changes=(Delete(table="recovery", id=recovery.id),))
    if changes := _start_migrations(state, recovery, now):
        return Decision(changes=changes)
    results = list(_results(state, recovery, now))
    if any(one.outcome is Outcome.PENDING for one in results):
        return Decision(look_again_at=soonest(due, worst(results).look_again_at))
    errors = dict.fromkeys(one.reason for one in results if one.outcome is Outcome.FAILED)
    ended = replace(recovery, ended_at=now, error="\n".join(list(errors)[:ERRORS_MAX]))
    return Decision(changes=(Update(object=ended),))


def _advance_group(
    state: State, recovery: Recovery, group: RecoveredGroup, now: float, new_id: NewId
) -> Decision:
    if (step := failback.decide(state, recovery, group, now, new_id)) is not None:
        return step
    if not recovery.is_active:
        return Decision()
    return _switch(state, recovery, group, now, new_id) if group.is_open else _mark(state, group)


def awaited_services(state: State, recovery: Recovery) -> list[Service]:
    """The services of the switched volumes, their migrations and their dependents, unless they still lack a volume."""
    names = _switched_services(state, recovery)
    migrations = (one.spec.name for one in migrations_of(state, names))
    lacking = {
        user.claim.service
        for copy in state.volumes.on_node(recovery.node_id)
        if is_node_lost(state, recovery.node_id)
        for user in live_users(state, copy)
        if not user.is_scaled_away
    }
    lacking.update(
        name for one in recovery.groups if not one.switched_at for name in services_of(one)
    )
    lacking.update([one.spec.name for one in migrations_of(state, lacking)])
    waiting = {service.id for service in with_dependents(state, lacking)}
    return [
        service
        for service in with_dependents(state, (*names, *migrations))
        if service.id not in waiting
        and not _is_left_waiting(state, recovery, service)
        and (
            service.job_status is None
            or is_undone(service)
            or service.spec.name in recovery.migrations
        )
    ]


def _is_left_waiting(state: State, recovery: Recovery, service: Service) -> bool:
    """Whether it only reads, and the standby's node cannot run it. It then holds up neither a migration nor the end."""
    names = {one.name for group in recovery.groups if group.standby_id for one in group.volumes}
    own = [one for one in volumes_of_service(service, 1) if one.name in names]
    if not own or service.job_status is not None or any(one.writes for one in own):
        return False
    return any(map(is_unschedulable, filter(is_wanted, state.tasks_of_service(service.id))))


def _switched_services(state: State, recovery: Recovery) -> set[str]:
    """Those in the plan, and those that were created or renamed since and use the same copies."""
    names = set[str]()
    for group in (one for one in recovery.groups if one.switched_at):
        names |= services_of(group)
        needs = (need for volume in group.volumes for need in _needs(state, volume))
        names.update(
            one.service.spec.name for one in needs if one.kind is NeedKind.SERVICE and one.follows
        )
    return names


def _needs(state: State, volume: RecoveredVolume) -> list[Need]:
    """An empty volume that no task has created yet loses its record when its service is renamed."""
    copy = state.volumes.claimed(volume.name, volume.users[0])
    return needs_of_copy(state, copy) if copy else needs_of(state, volume.name)


def goal_of(state: State, recovery: Recovery) -> Goal:
    """Failures count from the last switch or migration on: before that, a service may lack its data or its schema."""
    migrations = filter(None, map(state.service_named, recovery.migrations))
    moments = (
        recovery.created_at,
        *(group.switched_at for group in recovery.groups),
        *(run.ended_at for run in map(last_run, migrations) if run is not None),
    )
    return Goal(since=max(moments), stable_seconds=STABLE_SECONDS)


def _switch(
    state: State, recovery: Recovery, group: RecoveredGroup, now: float, new_id: NewId
) -> Decision:
    if switch.is_restoring(state, group):
        return Decision()  # the restore has its own deadlines
    if not all(cluster.has_adopted_volumes for cluster in state.clusters.values()):
        # After a rollback, a node may report that this switch has already happened.
        return Decision()
    error = switch.failure(state, group) or _why_unconfirmed(state, recovery, group)
    if not error and (writers := list(switch.writers(state, recovery, group))):
        deadline = partial(_writer_deadline, state, recovery, group)
        task = min(writers, key=deadline)
        if now < (due := deadline(task)):
            return Decision(look_again_at=due)
        error = f"a task of service {task.service_name} has not stopped"
    if not error and group.standby_id:
        if isinstance(step := activate(state, group, now), Decision):
            return step
        error = step
    if error:
        after, changes = replace(group, error=error), tuple[Change, ...]()
    else:
        moves = switch.node_of_switch(group) != group.target_id
        after = replace(
            with_final_data(state, group), switched_at=now, move_id=new_id() if moves else ""
        )
        marks = marks_of_switch(state, recovery.node_id, after.volumes if group.target_id else ())
        changes = (*switch.switched(state, recovery, after, now), *marks)
    return Decision(changes=(Update(object=recovery.with_group(group, after)), *changes))


def _why_unconfirmed(state: State, recovery: Recovery, group: RecoveredGroup) -> str:
    """The standby's node was lost after the plan was made, so no lease would ever expire."""
    why = why_may_still_serve(state, recovery.node_id, group.names)
    if not why or is_confirmed_off(state, recovery.node_id):
        return ""
    return f"{why}: reconnect one of the two nodes, or make sure that {recovery.node_name} is off"


def _writer_deadline(state: State, recovery: Recovery, group: RecoveredGroup, task: Task) -> float:
    """On a node that is down the expiry of the lease ends the task, however often a new leader restarts that timer.

    The node may return at any time until then. The record is written when groups join it, so it dates each of them.
    """
    if is_node_lost(state, task.node_id):
        return NEVER
    restore = state.restores.get(group.restore_id)
    since = max(recovery.updated_at, restore.ended_at if restore else 0.0)
    return stop_deadline(task, since + (silence_seconds_until_stopped(task) or 0.0))


def _mark(state: State, group: RecoveredGroup) -> Decision:
    """The upkeep of copies does the same, but the recovery must not end before it."""
    for volume in group.volumes if group.switched_at else ():
        for copy in state.volumes.named(volume.name):
            if copy.users and (marks := tuple(undone_marks(state, copy))):
                return Decision(changes=marks)
    return Decision()


def _start_migrations(state: State, recovery: Recovery, now: float) -> tuple[Change, ...]:
    """Starts one, once the data that it changes is served and the migrations before it have run."""
    for service in filter(is_undone, awaited_services(state, recovery)):
        name = service.spec.name
        is_due = name not in recovery.migrations and pending_run(service) is None
        if is_due and _prerequisites(state, recovery, service, now).outcome is Outcome.SUCCEEDED:
            noted = replace(recovery, migrations=(*recovery.migrations, name))
            return Update(object=runs.triggered(service, now)), Update(object=noted)
    return ()


def _prerequisites(state: State, recovery: Recovery, migration: Service, now: float) -> Convergence:
    """A migration need not declare the service that it connects to."""
    goal = replace(goal_of(state, recovery), stable_seconds=0.0)
    awaited, results = awaited_services(state, recovery), [_moves(state, recovery.groups)]
    blocked = _in_cycle(state, recovery, awaited)
    servers = _servers(state, recovery, awaited, migration)
    results += (_of_service(state, one, goal, now) for one in servers if one.id not in blocked)
    results += (
        _of_run(recovery, one) or PENDING
        for one in filter(is_undone, awaited)
        if migration in with_dependents(state, (one.spec.name,))[1:]
    )
    return worst(results)


def _servers(
    state: State, recovery: Recovery, awaited: Sequence[Service], migration: Service
) -> Iterator[Service]:
    """The services whose recovered data a migration may change, and that do not wait for it."""
    later = {one.id for one in with_dependents(state, (migration.spec.name,))}
    users = _switched_services(state, recovery)
    for other in awaited:
        name = other.spec.name
        is_server = other.job_status is None and other.id not in later and name in users
        if is_server and migration in migrations_of(state, (name,)):
            yield other


def _in_cycle(state: State, recovery: Recovery, awaited: Sequence[Service]) -> set[str]:
    """The ids of the services that wait for migrations, if each of those would in turn wait for one of them."""
    due = [one for one in awaited if is_being_repeated(state, one)]
    waiting = {one.id for first in due for one in with_dependents(state, (first.spec.name,))[1:]}
    for migration in due:
        if waiting.isdisjoint(
            one.id for one in (migration, *_servers(state, recovery, awaited, migration))
        ):
            return set()
    return waiting


# ------------------------------------------------------------------------------------- the outcome


def _results(state: State, recovery: Recovery, now: float) -> Iterator[Convergence]:
    """The recovery ends when none is pending: one failure does not keep other services from their data."""
    for group in recovery.groups:
        names, move = named("volume", group.names), state.moves.get(group.move_id)
        if group.error:
            yield Convergence(Outcome.FAILED, f"failed to recover {names}: {group.error}")
        elif move is not None and move.error:
            yield Convergence(Outcome.FAILED, f"failed to move the recovered {names}: {move.error}")
        elif group.is_open:
            yield PENDING
    yield _moves(state, recovery.groups)
    services, goal = awaited_services(state, recovery), goal_of(state, recovery)
    undone = list(filter(is_undone, services))
    yield from (_of_migration(state, recovery, one, now) for one in undone)
    waiting = {one.id for one in with_dependents(state, (one.spec.name for one in undone))}
    for service in services:
        if service.job_status is None and service.id not in waiting:
            yield _of_service(state, service, goal, now)


def _moves(state: State, groups: Iterable[RecoveredGroup]) -> Convergence:
    moves = filter(None, (state.moves.get(group.move_id) for group in groups))
    return PENDING if any(move.is_active for move in moves) else SUCCEEDED


def _of_service(state: State, service: Service, goal: Goal, now: float) -> Convergence:
    volumes = placed_tasks(state, service)
    tasks = filter(is_wanted, state.tasks_of_service(service.id))
    if volumes is not None and any(volumes.eviction(task) for task in tasks if may_run(task)):
        return PENDING  # it runs on a copy that the switch has replaced
    convergence = judge(state, service, goal, now)
    for migration in before_first_start(state, service):
        if convergence.outcome is Outcome.PENDING and not (
            pending_run(migration) or is_undone(migration)
        ):
            convergence = Convergence(
                Outcome.FAILED, f"its migration {migration.spec.name} has failed"
            )
    return replace(
        convergence, reason=f"service {service.spec.name} is not running: {convergence.reason}"
    )


def _of_migration(state: State, recovery: Recovery, migration: Service, now: float) -> Convergence:
    found = _of_run(recovery, migration)
    return found or worst([PENDING, _prerequisites(state, recovery, migration, now)])


def _of_run(recovery: Recovery, migration: Service) -> Convergence | None:
    """Of a migration that is undone; None until it has been started. A run has its own limits."""
    name, run = migration.spec.name, last_run(migration)
    if pending_run(migration) is not None:
        return PENDING
    if name not in recovery.migrations:
        return None
    reason = run.reason if run else "it was recreated"
    return Convergence(Outcome.FAILED, f"the migration {name} failed: {reason}")
