"""The settings of a service that takes over volumes or routes from another one of its stack. Pure.

That happens when a deploy renames or recreates a service or moves a route, and when a rollback recreates a service.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import takewhile
from typing import Final

from common.features import PROTECTION, is_enabled
from common.labels.table import ROUTE, VOLUME_FAILOVER_MAX_LOSS, VOLUME_STANDBY
from common.labels.validation import follows_volumes, settings_in
from common.model.service import Service, ServiceSpec
from common.model.stack import STACK_LABEL, Release, SavedSettings
from common.routes.labels import Route, is_closing, option_of, plain_routes, serving
from common.services.written_data import may_share, written_data
from common.text.wording import abridged
from manager.orchestrator.label_rollback import restored
from manager.orchestrator.label_settings import (
    OF_ROUTES,
    WARNINGS_MAX,
    Merged,
    merged,
    shown,
)
from manager.services.setting_warnings import handover_warnings
from manager.services.stacks.history import file_settings_of, history_of, is_good, services_of
from manager.services.stacks.removals import records_of, saved
from manager.store.state import State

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
    gained = _routes(spec.labels) - _routes(service.spec.labels if service else {})
    owners = _last_owners(records, gained)
    if service is None:
        of_data, of_routes = _predecessors(state, records, spec, release_id)
        of_routes, owners = _up_to_date(of_routes, owners)
        labels, in_files = _combined(of_data, of_routes)
        # The files of another service say nothing about the routes that this one does not get.
        foreign = _routes(labels) - _routes(spec.labels) if of_routes.name != spec.name else set()
        for key in (one for one in in_files if option_of(one)[1] in foreign):
            labels.pop(key, None)
        givers = {key: (of_data if follows_volumes(key) else of_routes).name for key in labels}
        by_commands = labels.keys() - in_files
        if by_commands.isdisjoint({VOLUME_STANDBY.name, VOLUME_FAILOVER_MAX_LOSS.name}):
            # The volume keeps its standby, so no warning may say that the deploy removes it.
            labels.pop(VOLUME_STANDBY.name, None)
    else:
        labels, in_files, givers = dict(service.spec.labels), file_settings_of(state, service), {}
    asked = set(map(option_of, settings_in(spec.labels)))
    kept = {key: text for key, text in labels.items() if key not in in_files}
    for label, text, giver in _for_all(
        list(_of_routes(owners, kept)), _routes(spec.labels), labels
    ):
        if asked.isdisjoint({option_of(label), (option_of(label)[0], "")}):
            labels[label], givers[label] = text, giver
    merge = merged(spec, replace(spec, labels=labels), in_files)
    return merge._replace(warnings=(*_notes(spec.name, merge, givers), *merge.warnings))


def unknown_source_warnings(state: State, spec: ServiceSpec) -> list[str]:
    """For a service that another client creates in a stack: it gets no settings but its own."""
    records = records_of(state, spec.labels.get(STACK_LABEL, ""))
    owners = _last_owners(records, _routes(spec.labels)).values()
    specs = {one.name: replace(spec, name=one.name, labels=one.labels) for one in owners}
    return [text for old in specs.values() for text in handover_warnings(old, spec)]


def path_warnings(state: State, spec: ServiceSpec) -> Iterator[str]:
    """For the new routes of a spec that take a path from a route that commands have closed in another service."""
    routes = [one for one in plain_routes(spec.labels) if one.path]
    services = {
        route: one
        for host in sorted({one.host for one in routes})
        for one in _with_host(state, spec, host)
        for route in plain_routes(one.spec.labels)
    }
    served = {one.name for one in services}
    for route in (one for one in routes if one.name not in served):
        parent = serving(services, route.host, route.path)
        if parent and services[parent].spec.name != spec.name:
            owner = saved(state, services[parent])
            labels = dict(_closed_by_commands(owner, parent.name))
            labels[ROUTE.name] = f"{route.name}:{route.port}"
            yield from handover_warnings(replace(spec, name=owner.name, labels=labels), spec)


def opened_path_warnings(
    old: ServiceSpec, lost: Collection[str], staying: Iterable[ServiceSpec]
) -> Iterator[str]:
    """For the ``lost`` routes of a service, whose requests go to a shorter route of another one that is more open."""
    specs = {route: one for one in staying for route in plain_routes(one.labels)}
    for route in (one for one in plain_routes(old.labels) if one.name in lost):
        parent = serving(specs, route.host, route.path)
        if parent and specs[parent].name != old.name:
            yield from handover_warnings(
                _serving_as(old, route, route), _serving_as(specs[parent], parent, route)
            )


def _serving_as(spec: ServiceSpec, own: Route, path: Route) -> ServiceSpec:
    """The spec with one route for ``path``, which is as closed as its route ``own``."""
    labels = dict(_closed_by_commands(SavedSettings(name="", labels=spec.labels), own.name))
    return replace(spec, labels={**labels, ROUTE.name: f"{path.name}:{path.port}"})


def _with_host(state: State, spec: ServiceSpec, host: str) -> Iterator[Service]:
    stack = spec.labels.get(STACK_LABEL)
    return (
        one for one in state.services_with_host(host) if one.spec.labels.get(STACK_LABEL) == stack
    )


def _predecessors(
    state: State, records: Sequence[SavedSettings], spec: ServiceSpec, release_id: str
) -> tuple[SavedSettings, SavedSettings]:
    """The removed services whose place a new one takes: for its data, and for its routes."""
    removed = [one for one in reversed(records) if not one.is_of_routes]
    data, routes = written_data(spec.task_template.container_spec), _routes(spec.labels)
    writers = [one for one in removed if may_share(data, set(one.data))]
    # A deploy completes those before it that were interrupted before they had written all services.
    history = reversed(history_of(state, spec.labels.get(STACK_LABEL, "")))
    deploys = {
        release_id,
        *(one.id for one in takewhile(lambda one: not one.is_submitted, history)),
    }
    # Services that share a volume may be renamed together. The one with settings decides, which protects more.
    renamed = list(takewhile(lambda one: one.release_id in deploys, writers))
    renamed.sort(key=lambda one: not any(map(follows_volumes, one.labels)))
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


def _last_owners(
    records: Sequence[SavedSettings], routes: Collection[str]
) -> dict[str, SavedSettings]:
    """The latest record of each of these routes that has one."""
    return {
        route.name: one
        for one in (records if routes else ())
        for route in plain_routes(one.labels)
        if route.name in routes
    }


def _up_to_date(
    source: SavedSettings, owners: Mapping[str, SavedSettings]
) -> tuple[SavedSettings, dict[str, SavedSettings]]:
    """A record without its settings for the routes that other services have had since, and the owners of those."""
    later = {route: one for route, one in owners.items() if one is not source}
    outdated = later.keys() & _routes(source.labels)
    if outdated and len(later) == len(owners):
        outdated.add("")  # the settings for all routes
    labels = {
        key: text
        for key, text in source.labels.items()
        if option_of(key)[0] not in OF_ROUTES or option_of(key)[1] not in outdated
    }
    return replace(source, labels=labels), later


def _of_routes(
    owners: Mapping[str, SavedSettings], kept: Mapping[str, str]
) -> Iterator[tuple[str, str, str]]:
    """Label, value and source of each setting that keeps a route as closed as its last owner had it."""
    for route, owner in owners.items():
        for option, text in _closed_by_commands(owner, route):
            if kept.get(option) != text:
                yield f"{option}.{route}", text, owner.name


def _for_all(
    found: Sequence[tuple[str, str, str]], routes: Collection[str], labels: Collection[str]
) -> Iterator[tuple[str, str, str]]:
    """Those of ``_of_routes`` that every route gets become one label: that is the one which commands usually name."""
    counts = Counter((option_of(label)[0], text) for label, text, _ in found)
    for label, text, giver in found:
        option = option_of(label)[0]
        is_for_all = counts[option, text] == len(routes) and option not in labels
        yield option if is_for_all else label, text, giver


def _closed_by_commands(owner: SavedSettings, route: str) -> Iterator[tuple[str, str]]:
    """The settings that had an effect on one of its routes and were not in its files, with their values."""
    names = {option_of(name): name for name in settings_in(owner.labels)}
    for option in OF_ROUTES:
        name = names.get((option, route)) or names.get((option, ""))
        if name and name not in owner.file_settings and is_closing(name, owner.labels[name]):
            yield option, owner.labels[name]


def _notes(name: str, merge: Merged, givers: Mapping[str, str]) -> Iterator[str]:
    taken: dict[str, list[str]] = {}
    for label in sorted(merge.kept & givers.keys()):
        taken.setdefault(givers[label], []).append(shown(label, merge.spec.labels))
    for giver, labels in taken.items():
        source = "that it had before" if giver == name else f"of service {giver}"
        yield (
            f"service {name} gets the settings {source}: {abridged(labels[:WARNINGS_MAX], len(labels))}; "
            "`swarmctl service update --label-rm` removes one"
        )


def _routes(labels: Mapping[str, str]) -> set[str]:
    return {one.name for one in plain_routes(labels)}


# ----------------------------------------------------------------------------------------- rollbacks


def returned(
    state: State, target: Release, spec: ServiceSpec, service: Service
) -> tuple[Merged, tuple[str, ...]]:
    """As ``restored``, with the latest settings of the routes that the service gets back; and its ``file_settings``."""
    gained = _routes(spec.labels) - _routes(service.spec.labels)
    labels = _with_owners(service.spec.labels, _rollback_owners(state, spec, gained))
    merge = restored(spec, replace(service.spec, labels=labels))
    return merge, _file_settings_after(state, target, spec, saved(state, service), merge)


def _file_settings_after(
    state: State, target: Release, spec: ServiceSpec, before: SavedSettings, merge: Merged
) -> tuple[str, ...]:
    """A setting that a rollback adds counts as the files' if it came from files, or no deploy could move its route."""
    added = settings_in(merge.spec.labels).keys() - before.labels.keys()
    if not added:
        return before.file_settings
    hosts = sorted({one.host for one in plain_routes(spec.labels)})
    present = (saved(state, one) for host in hosts for one in _with_host(state, spec, host))
    owners = _last_owners([*records_of(state, target.stack), *present], _routes(spec.labels))
    in_files = next((one.file_settings for one in target.members if one.name == spec.name), None)
    earlier = SavedSettings(name=spec.name, labels=spec.labels, file_settings=in_files or ())

    def is_from_files(label: str) -> bool:
        (option, route), text = option_of(label), merge.spec.labels[label]
        of_route = [one for name, one in owners.items() if route in ("", name)]
        for source in (*of_route, before, earlier):
            same = {
                name
                for name, value in source.labels.items()
                if value == text and option_of(name)[0] == option
            }
            if same:
                deciding = same & {label} or same & {option} or same
                return deciding <= set(source.file_settings)
        return False

    return tuple(sorted({*before.file_settings, *filter(is_from_files, added)}))


def _rollback_owners(
    state: State, spec: ServiceSpec, routes: Collection[str]
) -> dict[str, SavedSettings]:
    """As ``_last_owners``, with the present owners. A rollback also keeps what their files have set."""
    if not routes:
        return {}
    stack = spec.labels.get(STACK_LABEL, "")
    rollbacks = {one.id for one in history_of(state, stack) if one.is_rollback}
    records = [
        replace(one, file_settings=()) if one.release_id in rollbacks else one
        for one in records_of(state, stack)
    ]
    hosts = sorted({one.host for one in plain_routes(spec.labels) if one.name in routes})
    present = (one.spec for host in hosts for one in _with_host(state, spec, host))
    records += [SavedSettings(name=one.name, labels=one.labels) for one in present]
    return _last_owners(records, routes)


def _with_owners(labels: Mapping[str, str], owners: Mapping[str, SavedSettings]) -> dict[str, str]:
    return {**labels, **{label: text for label, text, _ in _of_routes(owners, labels)}}


def recreated(
    state: State, target: Release, spec: ServiceSpec
) -> tuple[Merged, tuple[str, ...]] | None:
    """A removed service of the target with its latest settings, and its ``file_settings``; None if they are unknown.

    They are those of its successor, which has taken over its volumes or routes, or else its own at its removal.
    """
    if not is_enabled(state.cluster(), PROTECTION):
        return None
    others = {one.name for one in target.members} - {spec.name}
    data = written_data(spec.task_template.container_spec)
    routes = _routes(spec.labels)
    peers = _peers(state, target.stack, spec.name)

    def is_related(other: ServiceSpec) -> bool:
        its_data = written_data(other.task_template.container_spec)
        return may_share(data, its_data) or not routes.isdisjoint(_routes(other.labels))

    services = services_of(state, target.stack)
    present = (one for one in services if one.spec.name not in others and is_related(one.spec))
    records = [one for one in records_of(state, target.stack) if one.name not in others]
    records += [saved(state, one) for one in sorted(present, key=lambda one: one.created_at)]

    def has_data(one: SavedSettings) -> bool:
        return one.name not in peers and may_share(data, set(one.data))

    def has_route(one: SavedSettings) -> bool:
        return not routes.isdisjoint(_routes(one.labels))

    of_data = _latest(records, spec.name, has_data if data else has_route)
    of_routes = _latest(records, spec.name, has_route if routes else has_data)
    if of_data is None and of_routes is None:
        return None
    own = SavedSettings(name=spec.name, labels=spec.labels)
    source = of_routes or own
    labels, in_files = _combined(of_data or own, source)
    before = SavedSettings(name=spec.name, labels=labels, file_settings=in_files)
    owners = _rollback_owners(state, spec, routes)
    owners = {key: one for key, one in owners.items() if one.name != source.name}
    if owners.keys() - _routes(source.labels):
        labels = _for_own_routes(labels)
    merge = merged(spec, replace(spec, labels=_with_owners(labels, owners)), None)
    return merge, _file_settings_after(state, target, spec, before, merge)


def _for_own_routes(labels: Mapping[str, str]) -> dict[str, str]:
    """Of a service that has taken only some routes of another one: its settings must not close the rest."""
    by_route = {
        f"{option}.{route}": labels[option]
        for option in OF_ROUTES
        for route in (_routes(labels) if option in labels else ())
    }
    return by_route | {key: text for key, text in labels.items() if key not in OF_ROUTES}


def _combined(
    of_data: SavedSettings, of_routes: SavedSettings
) -> tuple[dict[str, str], tuple[str, ...]]:
    """The labels and the ``file_settings`` that each of them decides."""
    labels: dict[str, str] = {}
    in_files: list[str] = []
    for source, is_of_data in ((of_data, True), (of_routes, False)):
        labels |= {
            key: one for key, one in source.labels.items() if follows_volumes(key) is is_of_data
        }
        in_files += [key for key in source.file_settings if follows_volumes(key) is is_of_data]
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
