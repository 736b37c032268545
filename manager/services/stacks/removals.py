"""The settings of a stack's removed services, and which of them a service gets that a rollback recreates. Pure."""

from collections.abc import Callable, Sequence
from dataclasses import replace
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
from common.model.stack import STACK_LABEL, Release, SavedSettings
from common.routes.labels import plain_routes
from common.services.revisions import current_revision
from common.services.written_data import may_share, written_data
from manager.orchestrator.label_settings import Merged, merged
from manager.services.stacks.history import file_settings_of, history_of, is_good, services_of
from manager.store.changes import Change, Delete, Update
from manager.store.state import State

RECORDS_MAX: Final = 100
RECORDS_BYTES_MAX: Final = 128 * 1024
"""Both per stack; the oldest records are dropped first."""
_OF_DATA: Final = (VOLUME_STANDBY.name, VOLUME_FAILOVER_MAX_LOSS.name, DISCONNECT_STOP_AFTER.name)
"""These follow the volumes of a service. The other settings follow its routes."""


def removed(state: State, services: Sequence[Service]) -> list[Change]:
    """Removes services of one stack, and records their settings in it."""
    changes: list[Change] = [Delete(table="service", id=one.id) for one in services]
    stack = state.stacks.get(services[0].spec.labels.get(STACK_LABEL, ""))
    if stack is None or not is_enabled(state.cluster(), PROTECTION):
        return changes
    members = (one for release in history_of(state, stack.id) for one in release.members)
    specs = (*(one.spec for one in services), *(one.spec for one in members if one.spec))
    if not (stack.removed or any(settings_in(spec.labels) for spec in specs)):
        return changes
    records = [*stack.removed, *(_saved(state, one) for one in services)][-RECORDS_MAX:]
    size = sum(len(encode(one)) for one in records)
    while size > RECORDS_BYTES_MAX:
        size -= len(encode(records.pop(0)))
    return [*changes, Update(object=replace(stack, removed=tuple(records)))]


def _saved(state: State, service: Service) -> SavedSettings:
    labels, revision = service.spec.labels, current_revision(service)
    route = {ROUTE.name: labels[ROUTE.name]} if ROUTE.name in labels else {}
    return SavedSettings(
        name=service.spec.name,
        labels=settings_in(labels) | route,
        file_settings=file_settings_of(state, service),
        data=tuple(sorted(written_data(service.spec.task_template.container_spec))),
        is_updated=revision.number > 1 or service.spec_version != revision.version,
    )


def recreated(
    state: State, target: Release, spec: ServiceSpec
) -> tuple[Merged, tuple[str, ...]] | None:
    """A removed service of the target with its latest settings, and its ``file_settings``; None if they are unknown.

    They are those of its successor, which has taken over its volumes or routes, or else its own at its removal.
    """
    if not is_enabled(state.cluster(), PROTECTION):
        return None
    others = {one.name for one in target.members} - {spec.name}
    present = (one for one in services_of(state, target.stack) if one.spec.name not in others)
    records = [one for one in state.stacks[target.stack].removed if one.name not in others]
    records += [_saved(state, one) for one in sorted(present, key=lambda one: one.created_at)]
    data = written_data(spec.task_template.container_spec)
    routes = {one.name for one in plain_routes(spec.labels)}
    peers = _peers(state, target.stack, spec.name)

    def has_data(one: SavedSettings) -> bool:
        return one.name not in peers and may_share(data, set(one.data))

    def has_route(one: SavedSettings) -> bool:
        return any(route.name in routes for route in plain_routes(one.labels))

    of_data = _latest(records, spec.name, has_data if data else has_route)
    of_routes = _latest(records, spec.name, has_route if routes else has_data)
    if of_data is None and of_routes is None:
        return None
    labels: dict[str, str] = {}
    in_files: list[str] = []
    for found, is_of_data in ((of_data, True), (of_routes, False)):
        source = found or SavedSettings(name=spec.name, labels=spec.labels)
        labels |= {
            key: one for key, one in source.labels.items() if (key in _OF_DATA) is is_of_data
        }
        in_files += [key for key in source.file_settings if (key in _OF_DATA) is is_of_data]
    return merged(spec, replace(spec, labels=labels), None), tuple(sorted(in_files))


def _peers(state: State, stack: str, name: str) -> set[str]:
    """The services that were in a good release together with this one, so that they share its data by design."""
    good = filter(is_good, history_of(state, stack))
    groups = ({one.name for one in release.members} for release in good)
    return set[str]().union(*(names for names in groups if name in names))


def _latest(
    records: Sequence[SavedSettings], name: str, is_successor: Callable[[SavedSettings], bool]
) -> SavedSettings | None:
    """A rename drops the settings that commands have set. They return, unless the successor was updated since."""
    line = [one for one in records if one.name == name or is_successor(one)]
    match line:
        case [*_, own, last] if own.name == name != last.name and not last.is_updated:
            dropped = settings_in(own.labels).items()
            labels = {key: text for key, text in dropped if key not in own.file_settings}
            return replace(last, labels={**labels, **last.labels})
        case _:
            return line[-1] if line else None
