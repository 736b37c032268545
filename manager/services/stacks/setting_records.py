"""Stores the settings of a stack by subject: a route, a volume, or the name of a service. Pure.

While a service has a subject, its labels are the settings. When it gives the subject up, they move to a record in the
stack. Subjects that are given up together share one record, because one label can apply to a hundred routes.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import chain
from typing import Final

from common.encoding.codec import encode
from common.features import PROTECTION, RELEASES, is_enabled
from common.labels.table import ROUTE
from common.labels.validation import follows_volumes, settings_in
from common.model.service import Service
from common.model.stack import STACK_LABEL, SavedSettings, Stack
from common.routes.labels import plain_routes
from common.services.revisions import current_revision
from common.services.written_data import written_data
from manager.services.stacks.history import file_settings_of, history_of, services_of
from manager.store.state import State

RECORDS_MAX: Final = 100
RECORDS_BYTES_MAX: Final = 128 * 1024
"""Both per stack; the oldest records are dropped first."""


def route_names(labels: Mapping[str, str]) -> set[str]:
    """The host and path of each route."""
    return {route.name for route in plain_routes(labels)}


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


def records_of(state: State, stack_name: str) -> Sequence[SavedSettings]:
    """The stored records of a stack, oldest first."""
    stack = state.stacks.get(stack_name)
    return stack.removed if stack else ()


def by_subject(records: Sequence[SavedSettings]) -> dict[str, SavedSettings]:
    """The record of each subject. This also migrates the records of release 0.4.0, which name no subjects."""
    found: dict[str, SavedSettings] = {}
    for record in records:
        name = () if record.is_of_routes else (f"service {record.name}",)
        for subject in record.subjects or (*name, *route_names(record.labels), *record.data):
            # A release removes the writers of a volume in any order, so one without settings erases none.
            earlier = found.get(subject) if subject in record.data and record.release_id else None
            if not earlier or earlier.release_id != record.release_id or has_failover(record):
                found[subject] = record
    return found


def has_failover(record: SavedSettings) -> bool:
    """Whether the record has a standby, a failover or a lease."""
    return any(map(follows_volumes, record.labels))


def recording_stack(state: State, service: Service) -> Stack | None:
    """The stack of the service, if it keeps records: only one that has had a setting does."""
    stack = state.stacks.get(service.spec.labels.get(STACK_LABEL, ""))
    if stack is None or not is_enabled(state.cluster(), PROTECTION):
        return None
    members = (member for release in history_of(state, stack.id) for member in release.members)
    present = (item.spec for item in (service, *services_of(state, stack.id)))
    specs = chain(present, (member.spec for member in members if member.spec))
    return stack if stack.removed or any(settings_in(spec.labels) for spec in specs) else None


def with_records(state: State, stack: Stack, new: Sequence[SavedSettings]) -> Stack:
    """The stack with new records, which take their subjects from the earlier ones."""
    records = [*stack.removed, *new]
    if is_enabled(state.cluster(), RELEASES):  # a manager of 0.4.0 searches every removal
        subjects: dict[int, list[str]] = {id(record): [] for record in records}
        for subject, record in by_subject(records).items():
            subjects[id(record)].append(subject)
        records = [
            replace(record, subjects=tuple(sorted(subjects[id(record)])))
            for record in records
            if subjects[id(record)]
        ]
    del records[:-RECORDS_MAX]
    size = sum(len(encode(record)) for record in records)
    while size > RECORDS_BYTES_MAX:
        size -= len(encode(records.pop(0)))
    return replace(stack, removed=tuple(records))


def is_full(records: Sequence[SavedSettings]) -> bool:
    """Whether another record like the largest would displace the oldest."""
    sizes = [len(encode(record)) for record in records]
    return len(sizes) >= RECORDS_MAX or sum(sizes) + max(sizes, default=0) > RECORDS_BYTES_MAX
