"""The problem of a stack that a failed release has left half updated."""

from collections.abc import Iterator, Sequence

from common.model.service import Outcome, Service, ServiceSpec
from common.model.stack import Member, PendingWrite, Release
from common.routes.labels import Route, plain_routes
from common.services.jobs import Kind, kind_of
from common.services.revisions import current_revision, is_unfinished, revision_numbered
from common.services.scaling import wants_no_tasks
from manager.cluster.reasons import swarmctl
from manager.data.rewinds.progress import awaited_step, delays
from manager.orchestrator.spec_changes import does_same_work
from manager.services.stacks.history import History, history_of, is_good, last_good, services_of
from manager.status.problems.problem import ObjectType, Problem, Severity, listed, natural
from manager.store.state import State


def stack_problems(state: State, name: str) -> Iterator[Problem]:
    """Some services run what the latest release changed, and others do not. Any command that ends this clears it."""
    history = history_of(state, name)
    if history and (rewind := history[-1].rewind):
        if history[-1].locks_stack:
            awaited = awaited_step(state, history[-1], rewind)
            yield Problem(
                type=ObjectType.STACK,
                id=name,
                name=name,
                kind="rewinding",
                state="being rewound",
                severity=Severity.WARNING,
                command=swarmctl("stack history", name),
                reasons=(f"waiting for {awaited}", *delays(state, rewind)),
            )
            return
        history = [release for release in history if release.has_rewound or not release.rewind]
        if not history or history[-1].rewind:
            return  # it has written all services
    reasons = _half_updated(state, name, history) or _stopped_halfway(state, history)
    if reasons:
        yield Problem(
            type=ObjectType.STACK,
            id=name,
            name=name,
            kind="half-updated",
            state="half updated",
            severity=Severity.WARNING,
            command=swarmctl("stack rollback", name)
            if last_good(history)
            else swarmctl("stack history", name),
            reasons=reasons,
        )


def _stopped_halfway(state: State, history: History) -> tuple[str, ...]:
    """A release has changed the stack, and has ended before its last write."""
    if not history or history[-1].outcome is Outcome.PENDING or is_good(history[-1]):
        return ()
    good, latest = last_good(history), history[-1]
    before = {member.name: member for member in good.members} if good else {}
    # A client that writes the services itself may have pruned one, and not have created its successor.
    missing = [name for name in before if not state.service_named(name)]
    if missing and not (latest.is_submitted or latest.pending):
        return f"release {latest.number} stopped without {_names(missing)}", latest.reason
    # A release whose client died before it submitted anything has only superseded the one before it.
    release = next((earlier for earlier in reversed(history) if earlier.members), latest)
    written = filter(None, (state.services.get(member.service_id) for member in release.members))
    if all(_runs(service, before.get(service.spec.name)) for service in written):
        return ()
    left: dict[str, list[str]] = {}
    for write in (write for write in release.pending if _is_undone(state, release, write)):
        left.setdefault("removed" if write.is_removal else "deployed", []).append(write.name)
    parts = " and ".join(f"{verb} {_names(names)}" for verb, names in sorted(left.items()))
    return (f"release {release.number} stopped before it {parts}", release.reason) if left else ()


def _is_undone(state: State, release: Release, write: PendingWrite) -> bool:
    """Whether the service is still as the release has left it."""
    service = state.service_named(write.name)
    if service is None:
        return not write.service_id
    is_same = write.is_removal or service.spec_version <= release.version
    return write.is_change and service.id == write.service_id and is_same


def _half_updated(state: State, name: str, history: History) -> tuple[str, ...]:
    if not history or history[-1].outcome is not Outcome.FAILED:
        return ()
    failed, good = history[-1], last_good(history)
    if good is None:
        return ()
    before = {one.name: one for one in good.members}
    written = {one.service_id: one for one in failed.members}
    updated, behind = [], []
    for service in services_of(state, name):
        old, new = before.get(service.spec.name), written.get(service.id)
        if new is None:
            if not failed.is_submitted and _runs(service, old):  # the client never sent it
                behind.append(service.spec.name)
        elif old is not None and (old.service_id, old.revision) == (new.service_id, new.revision):
            is_moved = old.spec is not None and _routes(old.spec) != _routes(service.spec)
            updated += [service.spec.name] * is_moved
        elif _has_missed(service, new, failed):
            behind.append(service.spec.name)
        elif _serves(service) and not _runs(service, old):
            updated.append(service.spec.name)
    if not (updated and behind):
        return ()
    summary = f"release {failed.number} updated {_names(updated)}, but not {_names(behind)}"
    return summary, failed.reason


def _runs(service: Service, member: Member | None) -> bool:
    """Whether the service does what it did in a good release."""
    if member is None or (member.spec and _routes(member.spec) != _routes(service.spec)):
        return False
    current = current_revision(service)
    if service.id == member.service_id and member.revision in (current.number, current.restores):
        return True
    is_same_image = member.image.digest == current.image.digest
    return member.spec is not None and is_same_image and does_same_work(member.spec, service.spec)


def _routes(spec: ServiceSpec) -> set[Route]:
    return set(plain_routes(spec.labels))


def _has_missed(service: Service, member: Member, release: Release) -> bool:
    """Whether the release's revision has not arrived. A later update by a user takes its place."""
    current, own = current_revision(service), revision_numbered(service, member.revision)
    if current.number != member.revision:
        return bool(current.restores) and (own is None or own.outcome is not Outcome.SUCCEEDED)
    if current.awaits_dependencies:  # the schedule still runs the previous revision
        return True
    if current.outcome is Outcome.PENDING:
        return is_unfinished(service) or member.name == release.failed_service
    return current.outcome is Outcome.FAILED


def _serves(service: Service) -> bool:
    """A migration that has completed runs nothing, and no rollback undoes it."""
    is_migration = service.job_status is not None and kind_of(service) is Kind.MIGRATION
    has_arrived = current_revision(service).outcome is Outcome.SUCCEEDED or wants_no_tasks(service)
    return has_arrived and not is_migration


def _names(names: Sequence[str]) -> str:
    return listed(sorted(names, key=natural), len(names))
