"""Keeps a route equally closed on both services that have it during a handover, and records it afterwards. Pure."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from common.labels.table import MAX_ERROR_RATE
from common.labels.validation import settings_in
from common.model.service import Service, ServiceSpec
from common.model.stack import STACK_LABEL
from common.routes.labels import is_closing, option_of, plain_routes
from manager.orchestrator import transitions
from manager.orchestrator.label_settings import OF_ROUTES
from manager.services.stacks.history import (
    file_settings_of,
    pending_release_id,
)
from manager.services.stacks.setting_records import (
    recording_stack,
    route_names,
    saved,
    with_records,
)
from manager.store.changes import Change, Delete, Update
from manager.store.state import State


def closing_settings(
    labels: Mapping[str, str], route: str, ignored: Collection[str] = ()
) -> dict[str, str]:
    """The settings that have an effect on one route, by option, except those from the ``ignored`` labels."""
    names = {option_of(name): name for name in settings_in(labels)}
    deciding = (names.get((option, route)) or names.get((option, "")) for option in OF_ROUTES)
    return {
        option_of(name)[0]: labels[name]
        for name in deciding
        if name and name not in ignored and is_closing(name, labels[name])
    }


def route_owners(state: State, spec: ServiceSpec, routes: Collection[str]) -> list[Service]:
    """The other services of the stack that have one of these routes of the spec."""
    hosts = sorted({route.host for route in plain_routes(spec.labels) if route.name in routes})
    found = {service.id: service for host in hosts for service in state.services_with_host(host)}
    return [
        service
        for service in found.values()
        if service.spec.name != spec.name
        and service.spec.labels.get(STACK_LABEL) == spec.labels.get(STACK_LABEL, "")
        and not route_names(service.spec.labels).isdisjoint(routes)
    ]


def remembered(state: State, changes: Sequence[Change]) -> list[Change]:
    """The further changes for an entry that writes services of one stack.

    They update the stack if a service gives up a subject, and a service outside the entry if a route that it shares
    is closed.
    """
    written: dict[str, Service | None] = {}
    for change in changes:
        if isinstance(change, Update) and isinstance(change.object, Service):
            written[change.object.id] = change.object
        elif isinstance(change, Delete) and change.table == "service":
            written[change.id] = None
    records, stack = [], None
    sharing: dict[str, Service] = {}
    for key, after in written.items():
        before = state.find_service(key)
        if after:
            sharing |= {other.id: other for other in _closed_alike(state, before, after, sharing)}
        if after and route_names(before.spec.labels) <= route_names(after.spec.labels):
            continue
        if stack := stack or recording_stack(state, before):
            release_id = pending_release_id(state, stack.id, {})
            record = replace(saved(state, before), release_id=release_id)
            records.append(replace(record, data=(), is_of_routes=True) if after else record)
    further = [Update(object=service) for key, service in sharing.items() if key not in written]
    return [*further, *([Update(object=with_records(state, stack, records))] if stack else ())]


def _closed_alike(
    state: State, before: Service, after: Service, updated: Mapping[str, Service]
) -> Iterator[Service]:
    """While a route changes its owner, two services have it. A command for its settings on one applies to both."""
    old, new = before.spec.labels, after.spec.labels
    kept = route_names(old) & route_names(new) if old != new else set()
    for stored in route_owners(state, after.spec, kept):
        other = updated.get(stored.id, stored)
        labels, routes = dict(other.spec.labels), route_names(other.spec.labels)
        for route in sorted(kept & routes):
            changed = closing_settings(new, route).items() - closing_settings(old, route).items()
            names = {option_of(name): name for name in labels}
            for option, text in sorted(changed):
                is_for_all = routes <= kept and text == new.get(option)
                label = option if is_for_all else f"{option}.{route}"
                labels[names.get((option, route), label)] = text
            by_commands = closing_settings(labels, route, file_settings_of(state, other))
            for option, _ in by_commands.items() & closing_settings(old, route).items():
                if option not in closing_settings(new, route):
                    is_for_all = all(option not in closing_settings(new, name) for name in routes)
                    labels.pop(
                        names.get((option, route), option * (is_for_all and routes <= kept)), None
                    )
        if routes == route_names(new):
            labels = _with_changed_limit(labels, old, new)
        if labels != other.spec.labels:
            spec, now = replace(other.spec, labels=labels), max(after.sent_at, other.updated_at)
            yield transitions.updated(other, spec, state.tasks_of_service(other.id), now)


def _with_changed_limit(
    labels: dict[str, str], old: Mapping[str, str], new: Mapping[str, str]
) -> dict[str, str]:
    """In a rename, either service may be the one that stays, so both get a change of the error limit."""
    name = MAX_ERROR_RATE.name
    if old.get(name) == new.get(name):
        return labels
    others = {label: text for label, text in labels.items() if label != name}
    return others | {name: new[name]} if name in new else others


def handed_over(state: State, service: Service, wanted: ServiceSpec) -> set[str]:
    """The routes that a service gives up, and that another one already has with the same kinds of settings."""
    labels = service.spec.labels
    lost = route_names(labels) - route_names(wanted.labels)
    return {
        route
        for other in route_owners(state, service.spec, lost)
        for route in lost & route_names(other.spec.labels)
        if closing_settings(labels, route).keys()
        <= closing_settings(other.spec.labels, route).keys()
    }


def without_settings_of(service: Service, routes: Collection[str]) -> Service:
    """A merge would keep a closed route on the service, although its next owner closes it."""
    labels = service.spec.labels
    left = {name: text for name, text in labels.items() if option_of(name)[1] not in routes}
    return replace(service, spec=replace(service.spec, labels=left))


def with_shared_settings(state: State, service: Service, wanted: ServiceSpec) -> Service:
    """After a release that stopped halfway, two services have a route. The one that keeps it is as closed as both."""
    labels, in_files = dict(service.spec.labels), set(file_settings_of(state, service))
    kept = route_names(labels) & route_names(wanted.labels)
    for other in (saved(state, owner) for owner in route_owners(state, service.spec, kept)):
        for route in kept & route_names(other.labels):
            by_commands = closing_settings(other.labels, route, other.file_settings)
            for option, text in closing_settings(other.labels, route).items():
                if option not in closing_settings(labels, route):
                    labels[f"{option}.{route}"] = text
                    in_files |= set() if option in by_commands else {f"{option}.{route}"}
    spec = replace(service.spec, labels=labels)
    return replace(service, spec=spec, file_settings=tuple(sorted(in_files)))
