"""The problem of a stack that a failed release has left half updated."""

from collections.abc import Iterator, Sequence

from common.model.service import Outcome, Service
from common.model.stack import Member, Release
from common.services.jobs import Kind, kind_of
from common.services.revisions import current_revision, is_unfinished, revision_numbered
from manager.cluster.reasons import swarmctl
from manager.orchestrator.spec_changes import does_same_work
from manager.services.stacks.history import history_of, last_good, services_of
from manager.status.problems.problem import ObjectType, Problem, Severity, listed, natural
from manager.store.state import State


def stack_problems(state: State, name: str) -> Iterator[Problem]:
    """Some services run what the latest release changed, and others do not. Any command that ends this clears it."""
    history = history_of(state, name)
    if not history or history[-1].outcome is not Outcome.FAILED:
        return
    failed, good = history[-1], last_good(history)
    if good is None:
        return
    before = {one.name: one for one in good.members}
    written = {one.service_id: one for one in failed.members}
    updated, behind = [], []
    for service in services_of(state, name):
        old, new = before.get(service.spec.name), written.get(service.id)
        if new is None:
            if not failed.is_submitted and _runs(service, old):  # the client never sent it
                behind.append(service.spec.name)
        elif old is not None and (old.service_id, old.revision) == (new.service_id, new.revision):
            continue
        elif _has_missed(service, new, failed):
            behind.append(service.spec.name)
        elif _serves(service) and not _runs(service, old):
            updated.append(service.spec.name)
    if updated and behind:
        yield Problem(
            type=ObjectType.STACK,
            id=name,
            name=name,
            kind="half-updated",
            state="half updated",
            severity=Severity.WARNING,
            command=swarmctl("stack rollback", name),
            reasons=(
                f"release {failed.number} updated {_names(updated)}, but not {_names(behind)}",
                failed.reason,
            ),
        )


def _runs(service: Service, member: Member | None) -> bool:
    """Whether the service does what it did in a good release."""
    if member is None:
        return False
    current = current_revision(service)
    if service.id == member.service_id and member.revision in (current.number, current.restores):
        return True
    is_same_image = member.image.digest == current.image.digest
    return member.spec is not None and is_same_image and does_same_work(member.spec, service.spec)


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
    return current_revision(service).outcome is Outcome.SUCCEEDED and not is_migration


def _names(names: Sequence[str]) -> str:
    return listed(sorted(names, key=natural), len(names))
