"""What a stack records of a service that is removed or loses a route. ``successors`` reads the records. Pure."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from common.encoding.codec import encode
from common.features import PROTECTION, is_enabled
from common.labels.table import ROUTE
from common.labels.validation import settings_in
from common.model.service import Service
from common.model.stack import STACK_LABEL, SavedSettings, Stack
from common.routes.labels import is_closing, option_of, plain_routes
from common.services.revisions import current_revision
from common.services.written_data import written_data
from common.text.wording import named
from manager.orchestrator.label_settings import CLOSING
from manager.services.stacks.history import file_settings_of, history_of
from manager.store.changes import Change, Update
from manager.store.state import State

RECORDS_MAX: Final = 100
RECORDS_BYTES_MAX: Final = 128 * 1024
"""Both per stack; the oldest records are dropped first."""


def recording_stack(state: State, services: Sequence[Service]) -> Stack | None:
    """The stack of these services, if it keeps records: only one that has had a setting does."""
    stack = state.stacks.get(services[0].spec.labels.get(STACK_LABEL, ""))
    if stack is None or not is_enabled(state.cluster(), PROTECTION):
        return None
    members = (one for release in history_of(state, stack.id) for one in release.members)
    specs = (*(one.spec for one in services), *(one.spec for one in members if one.spec))
    return stack if stack.removed or any(settings_in(spec.labels) for spec in specs) else None


def of_removal(state: State, services: Sequence[Service], release_id: str) -> list[SavedSettings]:
    """The records for the removal of services of one stack."""
    if recording_stack(state, services) is None:
        return []
    return [replace(saved(state, one), release_id=release_id) for one in services]


def of_update(state: State, before: Service, after: Service) -> list[SavedSettings]:
    """The record for an update, if it takes a route from the service."""
    old, new = before.spec.labels, after.spec.labels
    if old.get(ROUTE.name) == new.get(ROUTE.name):
        return []
    lost = {one.name for one in plain_routes(old)} - {one.name for one in plain_routes(new)}
    if not lost or recording_stack(state, [before]) is None:
        return []
    return [replace(saved(state, before), data=(), is_of_routes=True)]


def stored(state: State, service: Service, new: Sequence[SavedSettings]) -> list[Change]:
    """Adds records to the stack of the service."""
    if not new:
        return []
    stack = state.stacks[service.spec.labels[STACK_LABEL]]
    records = [*stack.removed, *new][-RECORDS_MAX:]
    size = sum(len(encode(one)) for one in records)
    while size > RECORDS_BYTES_MAX:
        size -= len(encode(records.pop(0)))
    return [Update(object=replace(stack, removed=tuple(records)))]


def unrecorded_warnings(state: State, service: Service) -> list[str]:
    """For a service that is removed with its stack: the next deploy would open the routes that commands have closed."""
    labels = service.spec.labels
    if STACK_LABEL not in labels or recording_stack(state, [service]) is not None:
        return []
    by_commands = settings_in(labels).keys() - file_settings_of(state, service)
    names = sorted(
        one for one in by_commands if option_of(one)[0] in CLOSING and is_closing(one, labels[one])
    )
    text = (
        f"service {service.spec.name} is removed with its {named('setting', names)}: a new deploy "
        "serves its routes to everyone, unless its files close them"
    )
    return [text] if names else []


def records_of(state: State, stack_name: str) -> Sequence[SavedSettings]:
    """Oldest first."""
    stack = state.stacks.get(stack_name)
    return stack.removed if stack else ()


def saved(state: State, service: Service) -> SavedSettings:
    """The present settings of a service."""
    labels, revision = service.spec.labels, current_revision(service)
    route = {ROUTE.name: labels[ROUTE.name]} if ROUTE.name in labels else {}
    return SavedSettings(
        name=service.spec.name,
        labels=settings_in(labels) | route,
        file_settings=file_settings_of(state, service),
        data=tuple(sorted(written_data(service.spec.task_template.container_spec))),
        is_updated=revision.number > 1 or service.spec_version != revision.version,
    )
