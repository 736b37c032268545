"""The settings of a service that takes over volumes or routes from another one of its stack. Pure.

That happens when a deploy renames or recreates a service or moves a route, and when a rollback recreates a service.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from common.features import PROTECTION, is_enabled
from common.labels.table import DISCONNECT_STOP_AFTER, VOLUME_FAILOVER_MAX_LOSS, VOLUME_STANDBY
from common.labels.validation import settings_in
from common.model.service import Service, ServiceSpec
from common.model.stack import STACK_LABEL, Release, SavedSettings
from common.routes.labels import is_closing, option_of, plain_routes
from common.services.written_data import may_share, written_data
from common.text.wording import abridged
from manager.orchestrator.label_settings import CLOSING, WARNINGS_MAX, Merged, merged
from manager.services.setting_warnings import handover_warnings
from manager.services.stacks.history import file_settings_of, history_of, is_good, services_of
from manager.services.stacks.removals import records_of, saved
from manager.store.state import State

_OF_DATA: Final = (VOLUME_STANDBY.name, VOLUME_FAILOVER_MAX_LOSS.name, DISCONNECT_STOP_AFTER.name)
"""These follow the volumes of a service. The other settings follow its routes."""
_NOTHING: Final = SavedSettings(name="", labels={})


# ------------------------------------------------------------------------------------------- deploys


def deployed(
    state: State,
    records: Sequence[SavedSettings],
    spec: ServiceSpec,
    service: Service | None,
    release_id: str,
) -> Merged:
    """As ``merged``, with the settings of the services from which this one takes over.

    Args:
        state: The present state.
        records: Those of its stack.
        spec: From the files.
        service: None if the deploy creates it.
        release_id: The deploy.
    """
    if service is None:
        of_data, of_routes = _predecessors(state, records, spec, release_id)
        labels, in_files = _combined(of_data, of_routes)
        givers = {key: (of_data if key in _OF_DATA else of_routes).name for key in labels}
        by_commands = labels.keys() - in_files
        if by_commands.isdisjoint({VOLUME_STANDBY.name, VOLUME_FAILOVER_MAX_LOSS.name}):
            # The volume keeps its standby, so no warning may say that the deploy removes it.
            labels.pop(VOLUME_STANDBY.name, None)
    else:
        labels, in_files, givers = dict(service.spec.labels), file_settings_of(state, service), {}
    asked = set(map(option_of, settings_in(spec.labels)))
    for route in sorted(_routes(spec.labels) - _routes(labels)):
        owner = _last_owner(records, route)
        for option, text in _closed_by_commands(owner, route):
            if asked.isdisjoint({(option, ""), (option, route)}) and labels.get(option) != text:
                labels[f"{option}.{route}"], givers[f"{option}.{route}"] = text, owner.name
    merge = merged(spec, replace(spec, labels=labels), in_files)
    return merge._replace(warnings=(*_notes(spec.name, merge, givers), *merge.warnings))


def unknown_source_warnings(state: State, spec: ServiceSpec) -> list[str]:
    """For a service that another client creates in a stack: it gets no settings but its own."""
    records = records_of(state, spec.labels.get(STACK_LABEL, ""))
    owners = (_last_owner(records, route) for route in sorted(_routes(spec.labels)))
    specs = {one.name: replace(spec, name=one.name, labels=one.labels) for one in owners}
    return [text for old in specs.values() for text in handover_warnings(old, spec)]


def _predecessors(
    state: State, records: Sequence[SavedSettings], spec: ServiceSpec, release_id: str
) -> tuple[SavedSettings, SavedSettings]:
    """The removed services whose place a new one takes: for its data, and for its routes."""
    removed = [one for one in reversed(records) if not one.is_of_routes]
    data, routes = written_data(spec.task_template.container_spec), _routes(spec.labels)
    writers = [one for one in removed if may_share(data, set(one.data))]
    # Services that share a volume may be renamed together. The one with settings decides, which protects more.
    renamed = [one for one in writers if one.release_id == release_id]
    renamed.sort(key=lambda one: one.labels.keys().isdisjoint(_OF_DATA))
    if writers and _has_writer(state, spec, release_id):
        writers = []  # the new service joins one that has taken over already
    earlier = (one for one in removed if one.name == spec.name or one in writers[:1])
    of_data = next(iter(renamed), None) or next(earlier, None)
    of_routes = next(
        (one for one in removed if one.name == spec.name or routes & _routes(one.labels)), None
    )
    return of_data or (not data and of_routes) or _NOTHING, of_routes or of_data or _NOTHING


def _has_writer(state: State, spec: ServiceSpec, release_id: str) -> bool:
    """Whether a service from before the deploy writes to the same data."""
    data, release = written_data(spec.task_template.container_spec), state.releases.get(release_id)
    return any(
        may_share(data, written_data(one.spec.task_template.container_spec))
        for one in services_of(state, spec.labels.get(STACK_LABEL, ""))
        if release is None or one.created_at <= release.created_at
    )


def _last_owner(records: Sequence[SavedSettings], route: str) -> SavedSettings:
    return next((one for one in reversed(records) if route in _routes(one.labels)), _NOTHING)


def _closed_by_commands(owner: SavedSettings, route: str) -> Iterator[tuple[str, str]]:
    """The options that have closed one of its routes and were not in its files, with their values."""
    names = {option_of(name): name for name in settings_in(owner.labels)}
    for option in CLOSING:
        name = names.get((option, route)) or names.get((option, ""))
        if name and name not in owner.file_settings and is_closing(name, owner.labels[name]):
            yield option, owner.labels[name]


def _notes(name: str, merge: Merged, givers: Mapping[str, str]) -> Iterator[str]:
    taken: dict[str, list[str]] = {}
    for label in sorted(merge.kept & givers.keys()):
        taken.setdefault(givers[label], []).append(label)
    for giver, labels in taken.items():
        source = "that it had before" if giver == name else f"of service {giver}"
        yield (
            f"service {name} gets the settings {source}: {abridged(labels[:WARNINGS_MAX], len(labels))}; "
            "`swarmctl service update --label-rm` removes one"
        )


def _routes(labels: Mapping[str, str]) -> set[str]:
    return {one.name for one in plain_routes(labels)}


# ----------------------------------------------------------------------------------------- rollbacks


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
    records = [one for one in records_of(state, target.stack) if one.name not in others]
    records += [saved(state, one) for one in sorted(present, key=lambda one: one.created_at)]
    data = written_data(spec.task_template.container_spec)
    routes = _routes(spec.labels)
    peers = _peers(state, target.stack, spec.name)

    def has_data(one: SavedSettings) -> bool:
        return one.name not in peers and may_share(data, set(one.data))

    def has_route(one: SavedSettings) -> bool:
        return not routes.isdisjoint(_routes(one.labels))

    of_data = _latest(records, spec.name, has_data if data else has_route)
    of_routes = _latest(records, spec.name, has_route if routes else has_data)
    if of_data is None and of_routes is None:
        return None
    own = SavedSettings(name=spec.name, labels=spec.labels)
    labels, in_files = _combined(of_data or own, of_routes or own)
    return merged(spec, replace(spec, labels=labels), None), in_files


def _combined(
    of_data: SavedSettings, of_routes: SavedSettings
) -> tuple[dict[str, str], tuple[str, ...]]:
    """The labels and the ``file_settings`` that each of them decides."""
    labels: dict[str, str] = {}
    in_files: list[str] = []
    for source, is_of_data in ((of_data, True), (of_routes, False)):
        labels |= {
            key: one for key, one in source.labels.items() if (key in _OF_DATA) is is_of_data
        }
        in_files += [key for key in source.file_settings if (key in _OF_DATA) is is_of_data]
    return labels, tuple(sorted(in_files))


def _peers(state: State, stack: str, name: str) -> set[str]:
    """The services that were in a good release together with this one, so that they share its data by design."""
    good = filter(is_good, history_of(state, stack))
    groups = ({one.name for one in release.members} for release in good)
    return set[str]().union(*(names for names in groups if name in names))


def _latest(
    records: Sequence[SavedSettings], name: str, is_successor: Callable[[SavedSettings], bool]
) -> SavedSettings | None:
    """A rename by Docker's CLI drops what commands have set. It returns, unless the successor was updated since."""
    line = [one for one in records if one.name == name or is_successor(one)]
    match line:
        case [*_, own, last] if own.name == name != last.name and not last.is_updated:
            dropped = settings_in(own.labels).items()
            labels = {key: text for key, text in dropped if key not in own.file_settings}
            return replace(last, labels={**labels, **last.labels})
        case _:
            return line[-1] if line else None
