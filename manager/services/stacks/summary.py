"""Describes releases of stacks, and revisions of single services, for the webhook and the dashboard. Pure."""

from collections.abc import Iterable
from typing import Final

from common.model.service import Outcome, Revision, Service, ServiceSpec
from common.model.stack import Release
from common.model.webhook import ReleaseSummary
from common.services.revisions import spec_of
from manager.orchestrator.spec_changes import image_of
from manager.services.stacks.history import goes_back, history_of, saved_spec
from manager.store.state import State

IMAGES_MAX: Final = 5
TEXT_CHARACTERS_MAX: Final = 500
ROLLED_BACK: Final = "rolled-back"


def is_deployed(release: Release) -> bool:
    """Whether a client or an automatic rollback started it. A baseline only records what was found."""
    return release.outcome is not Outcome.UNTESTED and bool(release.author or release.is_rollback)


def released_revisions(state: State, stack: str) -> set[tuple[str, int]]:
    """The service ids and revision numbers that first appear in a release of the stack, and not in a baseline."""
    first: dict[tuple[str, int], Release] = {}
    for release in history_of(state, stack):
        for member in release.members:
            first.setdefault((member.service_id, member.revision), release)
    return {key for key, release in first.items() if is_deployed(release)}


def of_release(state: State, release: Release) -> ReleaseSummary:
    """The images of the services that the release has changed come first."""
    earlier = (one for one in history_of(state, release.stack) if one.number < release.number)
    known = {(member.service_id, member.revision) for one in earlier for member in one.members}
    members = sorted(release.members, key=lambda one: (one.service_id, one.revision) in known)
    specs = filter(None, (saved_spec(state, member) for member in members))
    return ReleaseSummary(
        type="stack",
        name=release.stack,
        number=release.number,
        outcome=_outcome(release.outcome, is_rollback=goes_back(state, release)),
        started_at=release.created_at,
        author=release.author,
        message=release.message[:TEXT_CHARACTERS_MAX],
        commit=release.commit,
        reason=release.reason[:TEXT_CHARACTERS_MAX],
        images=_images(specs),
    )


def of_revision(service: Service, revision: Revision) -> ReleaseSummary:
    """A revision as a release of its service."""
    return ReleaseSummary(
        type="service",
        name=service.spec.name,
        number=revision.number,
        outcome=_outcome(revision.outcome, is_rollback=bool(revision.restores)),
        started_at=revision.created_at,
        author=revision.author,
        message=revision.message[:TEXT_CHARACTERS_MAX],
        commit=revision.commit,
        reason=revision.reason[:TEXT_CHARACTERS_MAX],
        images=_images([spec_of(service, revision)]),
    )


def _outcome(outcome: Outcome, *, is_rollback: bool) -> str:
    return ROLLED_BACK if is_rollback and outcome is Outcome.SUCCEEDED else outcome.value


def _images(specs: Iterable[ServiceSpec]) -> tuple[str, ...]:
    tags = dict.fromkeys(image_of(spec).partition("@")[0][:TEXT_CHARACTERS_MAX] for spec in specs)
    return tuple(tags)[:IMAGES_MAX]
