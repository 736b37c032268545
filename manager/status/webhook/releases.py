"""Finds the releases that have ended since the webhook's cursor. Pure.

The cursor is stored with the notification that announces them, so each is announced once, whichever manager leads.
"""

from collections.abc import Iterator
from functools import cache, partial
from itertools import filterfalse
from typing import Final

from common.model.service import Outcome
from common.model.stack import STACK_LABEL
from common.model.webhook import ReleaseCursor, ReleaseSummary
from common.services.jobs import is_one_off
from common.services.revisions import current_revision, revisions_of
from manager.services.stacks import summary
from manager.services.stacks.history import history_of
from manager.store.state import State

RELEASES_MAX: Final = 50
"""In one notification; the oldest are left out."""
_ANNOUNCED: Final = (Outcome.SUCCEEDED, Outcome.FAILED)


def cursor_of(state: State) -> ReleaseCursor:
    """A cursor behind everything that has ended by now."""
    last_ended = {}
    for name in state.stacks:
        ended = [one for one in history_of(state, name) if one.outcome is not Outcome.PENDING]
        if ended:
            last_ended[name] = ended[-1].id
    revisions = ((key, current_revision(service)) for key, service in state.services.items())
    pending = {key: one.number for key, one in revisions if one.outcome is Outcome.PENDING}
    return ReleaseCursor(index=state.index, last_ended=last_ended, pending_revisions=pending)


def ended_since(state: State, cursor: ReleaseCursor) -> list[ReleaseSummary]:
    """The releases that have succeeded or failed since, oldest first."""
    found = [*_of_stacks(state, cursor), *_of_services(state, cursor)]
    return sorted(found, key=lambda one: one.started_at)[-RELEASES_MAX:]


def _of_stacks(state: State, cursor: ReleaseCursor) -> Iterator[ReleaseSummary]:
    for name in filterfalse(state.is_rehearsal, state.stacks):
        history, last_id = history_of(state, name), cursor.last_ended.get(name)
        # The version alone is not enough: a good release is written again when the next one starts.
        known = next((one.number for one in history if one.id == last_id), 0)
        for release in history:
            is_new = release.number > known and release.version > cursor.index
            if is_new and release.outcome in _ANNOUNCED and summary.is_deployed(release):
                yield summary.of_release(state, release)


def _of_services(state: State, cursor: ReleaseCursor) -> Iterator[ReleaseSummary]:
    released = cache(partial(summary.released_revisions, state))
    for service in state.services.values():
        stack = service.spec.labels.get(STACK_LABEL, "")
        if service.version <= cursor.index or is_one_off(service) or state.is_rehearsal(stack):
            continue
        pending = cursor.pending_revisions.get(service.id)
        for revision in revisions_of(service):
            is_new = revision.version > cursor.index or revision.number == pending
            has_ended = is_new and revision.outcome in _ANNOUNCED
            if has_ended and (service.id, revision.number) not in released(stack):
                yield summary.of_revision(service, revision)
