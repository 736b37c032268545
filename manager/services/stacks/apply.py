"""Applies a deploy, a rollback or a clone: turns the result of ``next_writes`` into one log entry. Pure."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from common.encoding.codec import encode
from common.errors import InvalidInputError, SwarmdError
from common.features import RELEASES, is_enabled
from common.model.service import Outcome, Service, ServiceSpec
from common.model.stack import PendingWrite, Release
from common.releases.progress import Stage, Writes
from common.routes.labels import known_routes, plain_routes
from common.services.jobs import stack_of
from common.services.revisions import current_revision, revisions_of
from manager.allocator.published_ports import port_conflict, requested_ports
from manager.orchestrator import transitions
from manager.orchestrator.convergence import PENDING, Convergence
from manager.orchestrator.kept_routes import (
    Settled,
    with_common_settings,
    with_kept_routes,
    with_only_routes,
)
from manager.routes.handovers import with_owners
from manager.services.protection_conflicts import conflict_of_writes
from manager.services.stacks import (
    moved_ports,
    releases,
    restore,
    rewound,
    service_writes,
    settings,
)
from manager.services.stacks.history import (
    file_settings_of,
    history_of,
    member_of,
    saved_spec,
    why_not_writable,
)
from manager.services.stacks.pending import Step, next_step
from manager.services.stacks.point_wait import awaits_point
from manager.services.stacks.setting_records import route_names
from manager.services.stacks.shared_routes import remembered
from manager.store.changes import Change, Create, Delete, Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.volumes.protected_services import with_protection

SERVICES_PER_ENTRY_MAX: Final = 50
ENTRY_BYTES: Final = 1024 * 1024
"""The service that reaches this size is the last one in its entry, unless a route would be left without a service."""


def advance(state: State, release: Release, now: float, new_id: NewId) -> Decision:
    """The next entry of a release that ``is_applying``. It includes the release, so a newer one fences it."""
    if awaits_point(state, release):
        return Decision()
    step = next_step(state, release, now)
    end = _end_of(state, release, step)
    if end is None:
        if waiting := moved_ports.query_old_owners(state, release, step.pending.values(), now):
            return waiting
        try:
            changes = _Entry(state, release, step, now, new_id).changes()
        except SwarmdError as error:
            end = Convergence(Outcome.FAILED, error.message)
        else:
            return Decision(changes=changes, look_again_at=step.convergence.look_again_at)
    unfinished = replace(release, pending=tuple(step.pending.values()))
    return Decision(changes=tuple(releases.ended(state, unfinished, end, new_id)))


def at_once(state: State, release: Release, now: float, new_id: NewId) -> tuple[Change, ...]:
    """All writes of a rewind. No task runs, so they need no order. Raises ``SwarmdError`` if one has become invalid."""
    period = state.periods.get(release.rewind.period_id) if release.rewind else None
    if why := rewound.why_not_restorable(state, period):
        raise InvalidInputError(why)
    left = sorted(restore.pending_writes(state, release), key=lambda write: not write.is_removal)
    pending = {write.name: write for write in left}
    writes = Writes(
        dict.fromkeys(pending, Stage.COMPLETE), {}, {}, {}, is_submitted=True, is_stuck=False
    )
    routes = {route for write in left for route in _routes(write.spec)}
    return _Entry(state, release, Step(pending, writes, PENDING, routes), now, new_id).changes()


def _end_of(state: State, release: Release, step: Step) -> Convergence | None:
    """Unless a release is atomic, a failed service stops only those that wait for it."""
    result = step.convergence
    if step.writes.is_stuck and step.pending:
        return result
    if release.is_rollback:
        return None
    # Without the spec of a service, it is unknown which routes wait for it.
    is_unknown = any(saved_spec(state, member) is None for member in release.members)
    if result.reason and (release.is_atomic or is_unknown):
        return result
    written = {member.name: member.revision for member in release.members}
    for write in release.pending:
        if verb := _foreign_change(state, write, written.get(write.name, write.revision)):
            reason = f"service {write.name}: {verb} by another client"
            return Convergence(Outcome.SUPERSEDED, reason)
    return None


def _foreign_change(state: State, write: PendingWrite, known_revision: int) -> str:
    """The write was authorized for the service as it was. Automatic rollbacks and restarts have no author."""
    service = state.service_named(write.name)
    if service is None:
        return "removed" if write.service_id and not write.is_removal else ""
    if service.id != write.service_id:
        return "created"
    later = (revision for revision in revisions_of(service) if revision.number > known_revision)
    return "updated" if any(revision.author for revision in later) else ""


def _routes(spec: ServiceSpec | None) -> set[str]:
    return route_names(spec.labels) if spec else set()


class _Entry:
    """Collects the writes of one step."""

    def __init__(
        self, state: State, release: Release, step: Step, now: float, new_id: NewId
    ) -> None:
        self._state, self._release, self._step = state, release, step
        self._now, self._new_id = now, new_id
        self._pruned = {name for name, write in step.pending.items() if write.is_removal}
        self._services: dict[str, Service | None] = {}
        """By id; None: it is removed."""
        self._stages: dict[str, Stage] = {}
        self._size = 0
        self._unclaimed = {
            route for name in step.writes.stages for route in _routes(step.pending[name].spec)
        }
        self._released: set[str] = set()

    def _is_full(self) -> bool:
        """Whether the rest of the step goes into another entry."""
        is_large = len(self._stages) >= SERVICES_PER_ENTRY_MAX or self._size >= ENTRY_BYTES
        return is_large and not self._release.rewind and self._released.isdisjoint(self._unclaimed)

    def _add(self, write: PendingWrite, stage: Stage) -> None:
        state, release = self._state, self._release
        self._stages[write.name] = stage
        if before := state.services.get(write.service_id):
            self._services[before.id] = None
            self._released |= _routes(before.spec)
        if write.spec is None:
            return
        if stage is Stage.CONSTRAINTS and before is not None:
            after = service_writes.with_constraints(state, before, write.spec, self._now)
        else:
            wanted = self._wanted(write, write.spec, before, stage)
            written = restore.restored if release.is_rollback else service_writes.deployed
            after = written(state, write, wanted, self._new_id(), self._now)
        if release.rewind:
            period = state.periods[release.rewind.period_id]
            after = rewound.rewound(state.services.get(after.id), after, period)
        after = transitions.authored(
            state.services.get(after.id), after, release.author, release.commit
        )
        if before is not None and is_enabled(state.cluster(), RELEASES):
            after = transitions.with_handovers(after, self._handed_over(before, after.spec))
        after = moved_ports.with_awaited_ports(state, before, after)
        self._services[after.id] = replace(after, sent_at=0.0)
        self._unclaimed -= _routes(after.spec)
        self._size += len(encode(after))

    def _handed_over(self, before: Service, spec: ServiceSpec) -> list[str]:
        lost = sorted(_routes(before.spec) - _routes(spec))
        return [route for route in lost if route in self._step.routes]

    def _wanted(
        self, write: PendingWrite, spec: ServiceSpec, before: Service | None, stage: Stage
    ) -> Settled:
        """The spec with the settings as they are now, and with the routes that it cannot give up yet."""
        state, release = self._state, self._release
        if before is not None and write.name in release.staged:
            before = replace(before, spec=with_only_routes(before.spec, plain_routes(spec.labels)))
        if release.is_rollback:
            wanted = restore.with_settings(state, release, spec, before)
        else:
            merge = settings.from_files(state, spec, before, self._pruned)
            fault = merge.fault or why_not_writable(state, release.stack, merge.spec)
            if fault := fault or self._port_conflict(merge.spec, before):
                raise InvalidInputError(f"service {write.name}: {fault}")
            wanted = Settled(merge.spec, service_writes.file_settings_in(spec))
        if before is None:
            return wanted
        if stage is Stage.COMPLETE:
            is_swap = release.is_rollback and self._handed_over(before, spec)
            was_staged = any(
                write.name in item.staged for item in history_of(state, release.stack)[-2:]
            )
            return with_common_settings(wanted, spec) if is_swap or was_staged else wanted
        kept = [route for route, name in self._step.writes.owners.items() if name == write.name]
        both = with_kept_routes(wanted, Settled(before.spec, file_settings_of(state, before)), kept)
        if not known_routes(both.spec.labels):
            raise InvalidInputError(
                f"service {write.name}: its old and new routes together exceed a limit"
            )
        return both

    def _port_conflict(self, spec: ServiceSpec, before: Service | None) -> str:
        """It names no service: a credential for only this stack reads the reason."""
        state, had = self._state, set(requested_ports(before.spec) if before else ())
        gained = [port for port in requested_ports(spec) if port.published_port and port not in had]
        others = {
            service.id: service
            for port in gained
            for service in state.services_with_port(port.protocol, port.published_port)
            if stack_of(service) != self._release.stack
        }
        is_taken = port_conflict(gained, others.values(), state.tasks_of_service)
        return "a service outside of the stack has taken one of its ports" if is_taken else ""

    def changes(self) -> tuple[Change, ...]:
        """The entry; empty if nothing is due. Raises ``SwarmdError`` for a write that has become invalid."""
        state = self._state
        for name, stage in self._step.writes.stages.items():
            self._add(self._step.pending[name], stage)
            if self._is_full():
                break
        if not self._release.is_rollback:
            self._restart_dependents()
        changes = list(self._service_changes())
        changes += remembered(state, changes)
        if changes and state.protected_stacks.keys():
            if not self._release.is_rollback and conflict_of_writes(state, self._services):
                raise InvalidInputError(
                    "its services conflict with a protection that was set meanwhile"
                )
            changes = with_protection(state, changes)
        release = self._next_release()
        if is_enabled(state.cluster(), RELEASES):
            changes += with_owners(state, release.stack, self._step.writes.owners, self._services)
            release = self._with_predecessors(release)
        return (*changes, Update(object=release)) if changes or release != self._release else ()

    def _restart_dependents(self) -> None:
        state = self._state
        for key, after in list(self._services.items()):
            before = state.services.get(key)
            if before is None or after is None:
                continue
            for stored in service_writes.to_restart(state, before, after):
                latest, cause = self._services.get(stored.id, stored), after.spec.name
                if latest is None or stored.spec.name in self._pruned:
                    continue
                if not service_writes.has_new_revision(stored, latest):
                    tasks = state.tasks_of_service(stored.id)
                    restarted = transitions.restarted_after(latest, tasks, self._now, cause)
                    self._services[stored.id] = restarted

    def _service_changes(self) -> Iterator[Change]:
        for key, after in self._services.items():
            if after is None:
                yield Delete(table="service", id=key, basis=self._state.services[key].version)
            elif key not in self._state.services:
                yield Create(object=after)
            elif self._release.is_rollback:
                yield Update(object=after)
            elif change := releases.effect(self._state, Update(object=after)):
                yield change

    def _next_release(self) -> Release:
        release, stages, writes = self._release, self._stages, self._step.writes
        members = {member.name: member for member in release.members}
        for service in filter(None, self._services.values()):
            if stack_of(service) == release.stack:
                revision = current_revision(service)
                members[service.spec.name] = member_of(service, revision, self._now)
        left = {
            name: write
            for name, write in self._step.pending.items()
            if stages.get(name) is not Stage.COMPLETE
        }
        staged = (name for name, stage in stages.items() if stage is Stage.WITH_OLD_ROUTES)
        release = replace(
            release,
            members=tuple(members.values()),
            staged=tuple(name for name in (*release.staged, *staged) if name in left),
        )
        if release.is_rollback:
            return release if left else restore.submitted(self._state, release)
        is_submitted = writes.is_submitted and len(stages) == len(writes.stages)
        return replace(
            release, pending=tuple(left.values()), is_submitted=release.is_submitted or is_submitted
        )

    def _with_predecessors(self, release: Release) -> Release:
        """Holds back the tasks of successors until those of the services that they replace have stopped."""
        held, stopping = set(release.held), set(release.stopping)
        for successor, names in self._step.writes.predecessors.items():
            if found := {
                self._step.pending[name].service_id for name in names if name in self._stages
            }:
                held.add(successor)
                stopping |= found
        return replace(release, held=tuple(sorted(held)), stopping=tuple(sorted(stopping)))
