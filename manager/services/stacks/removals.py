"""What a stack records of a service that is removed or loses a route. ``successors`` reads the records. Pure."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import chain
from typing import Final

from common.encoding.codec import encode
from common.features import PROTECTION, is_enabled
from common.labels.table import (
    DISCONNECT_STOP_AFTER,
    ROUTE,
    VOLUME_FAILOVER_MAX_LOSS,
    VOLUME_STANDBY,
)
from common.labels.validation import settings_in
from common.model.service import Service, ServiceSpec
from common.model.stack import STACK_LABEL, SavedSettings, Stack
from common.routes.labels import is_closing, option_of, plain_routes
from common.services.revisions import current_revision
from common.services.written_data import may_share, written_data
from common.text.wording import named
from manager.orchestrator.label_settings import CLOSING, OF_ROUTES
from manager.services.stacks.history import file_settings_of, history_of, services_of
from manager.store.changes import Change, Update
from manager.store.state import State

RECORDS_MAX: Final = 100
RECORDS_BYTES_MAX: Final = 128 * 1024
"""Both per stack; the oldest records are dropped first."""
_OF_FAILOVER: Final = (VOLUME_FAILOVER_MAX_LOSS.name, DISCONNECT_STOP_AFTER.name)


def recording_stack(state: State, services: Sequence[Service]) -> Stack | None:
    """The stack of these services, if it keeps records: only one that has had a setting does."""
    stack = state.stacks.get(services[0].spec.labels.get(STACK_LABEL, ""))
    if stack is None or not is_enabled(state.cluster(), PROTECTION):
        return None
    members = (one for release in history_of(state, stack.id) for one in release.members)
    specs = chain((one.spec for one in services), (one.spec for one in members if one.spec))
    return stack if stack.removed or any(settings_in(spec.labels) for spec in specs) else None


def of_removal(state: State, services: Sequence[Service], release_id: str) -> list[SavedSettings]:
    """The records for the removal of services of one stack."""
    if recording_stack(state, services) is None:
        return []
    return [replace(saved(state, one), release_id=release_id) for one in services]


def of_update(
    state: State, before: Service, after: Service, release_id: str = ""
) -> list[SavedSettings]:
    """The record for an update, if it takes a route from the service."""
    records = of_lost_routes(state, before, after, release_id)
    return records if records and recording_stack(state, [before]) else []


def of_lost_routes(
    state: State, before: Service, after: Service, release_id: str = ""
) -> list[SavedSettings]:
    """As ``of_update``, whether or not the stack keeps records."""
    old, new = before.spec.labels, after.spec.labels
    if old.get(ROUTE.name) == new.get(ROUTE.name):
        return []
    if {one.name for one in plain_routes(old)} <= {one.name for one in plain_routes(new)}:
        return []
    return [replace(saved(state, before), data=(), release_id=release_id, is_of_routes=True)]


def stored(state: State, stack_name: str, new: Sequence[SavedSettings]) -> list[Change]:
    """Adds records to a stack."""
    if not new:
        return []
    stack = state.stacks[stack_name]
    return [Update(object=replace(stack, removed=bounded([*stack.removed, *new])))]


def bounded(records: Sequence[SavedSettings]) -> tuple[SavedSettings, ...]:
    """The latest records, as many as a stack keeps."""
    kept = list(records[-RECORDS_MAX:])
    size = sum(len(encode(one)) for one in kept)
    while size > RECORDS_BYTES_MAX:
        size -= len(encode(kept.pop(0)))
    return tuple(kept)


def is_full(records: Sequence[SavedSettings]) -> bool:
    """Whether another record like the largest would displace the oldest."""
    sizes = [len(encode(record)) for record in records]
    return len(sizes) >= RECORDS_MAX or sum(sizes) + max(sizes, default=0) > RECORDS_BYTES_MAX


def removal_warnings(state: State, service: Service) -> list[str]:
    """For a service that was just removed: the settings that no deploy brings back."""
    labels = service.spec.labels
    if STACK_LABEL not in labels or not settings_in(labels):
        return []
    if recording_stack(state, [service]) is not None:
        others = (one.spec for one in services_of(state, labels[STACK_LABEL]))
        return writer_warnings(service.spec, others)
    by_commands = settings_in(labels).keys() - {
        VOLUME_STANDBY.name,
        *file_settings_of(state, service),
    }
    names = sorted(
        one
        for one in by_commands
        if option_of(one)[0] not in OF_ROUTES or is_closing(one, labels[one])
    )
    is_closed = any(option_of(one)[0] in CLOSING for one in names)
    text = (
        f"service {service.spec.name} is removed with its {named('setting', names)}: a new deploy "
        f"has only the settings in its files{', and may serve its routes to everyone' * is_closed}"
    )
    return [text] if names else []


def writer_warnings(removed: ServiceSpec, staying: Iterable[ServiceSpec]) -> list[str]:
    """For a removed service that takes the only failover or lease of data in use, as after a rename in two steps."""
    names = [one for one in _OF_FAILOVER if one in removed.labels]
    data = written_data(removed.task_template.container_spec)
    if not (names and data):
        return []
    found = ((one, written_data(one.task_template.container_spec)) for one in staying)
    writers = {one.name: (one, its) for one, its in found if may_share(data, its)}
    lost = [one for one in names if all(one not in spec.labels for spec, _ in writers.values())]
    if not (writers and lost):
        return []
    name = min(writers)
    lost = [one for one in (VOLUME_STANDBY.name, *lost) if one in removed.labels]
    flags = " ".join(f"--label-add {one}={removed.labels[one]}" for one in lost)
    text = (
        f"service {name} also writes to {min(data & writers[name][1] or data)}, but lacks these "
        f"settings of service {removed.name}: `swarmctl service update {flags} {name}` sets them"
    )
    return [text]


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
