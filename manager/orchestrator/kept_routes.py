"""The spec of a service that has its new routes, and keeps old ones until their next owners serve. Pure."""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from common.model.service import ServiceSpec
from common.routes.labels import LABEL, Route, known_routes, option_of, plain_routes, routed_ports


class Settled(NamedTuple):
    """A spec with all of its settings."""

    spec: ServiceSpec
    file_settings: Collection[str]


def can_keep_routes(new: ServiceSpec, old: ServiceSpec) -> bool:
    """Whether tasks with the new spec listen on the ports of the old routes, and have their passwords."""
    before, after = (spec.task_template.container_spec for spec in (old, new))
    has_secrets = before is not None and after is not None and {*before.secrets} <= {*after.secrets}
    if not has_secrets and any(route.secret for route in known_routes(old.labels)):
        return False
    return routed_ports(old.labels) <= routed_ports(new.labels)


def with_kept_routes(new: Settled, old: Settled, names: Collection[str]) -> Settled:
    """Each route keeps exactly its own options, so one that differs between the two becomes a label of each route."""
    own = plain_routes(new.spec.labels)
    lacking = set(names) - {route.name for route in own}
    kept = [route for route in plain_routes(old.spec.labels) if route.name in lacking]
    labels = {
        name: text
        for name, text in new.spec.labels.items()
        if not _is_option(name) or (not option_of(name)[1] and old.spec.labels.get(name) == text)
    }
    in_files = labels.keys() & new.file_settings
    for source, routes in ((new, own), (old, kept)):
        for route in routes:
            for option, name in _options(source.spec.labels, route):
                if name not in labels:
                    label = f"{option}.{route.name}" if name == option and own else name
                    labels[label] = source.spec.labels[name]
                    in_files |= {label} if name in source.file_settings else set()
    labels[LABEL] = _listed([*own, *kept])
    return Settled(replace(new.spec, labels=labels), in_files)


def with_only_routes(spec: ServiceSpec, routes: Collection[Route]) -> ServiceSpec:
    """The spec with some of its routes, and only their options."""
    names = {route.name for route in routes} | ({""} if routes else set())
    labels = {
        name: text
        for name, text in spec.labels.items()
        if name != LABEL and (not _is_option(name) or option_of(name)[1] in names)
    }
    return replace(spec, labels=labels | ({LABEL: _listed(routes)} if routes else {}))


def with_common_settings(found: Settled, wanted: ServiceSpec) -> Settled:
    """After a swap, a setting that all routes have alike is one label again, so that it also closes further routes."""
    labels, in_files = dict(found.spec.labels), set(found.file_settings)
    routes = plain_routes(labels)
    for option in sorted(
        {option_of(name)[0] for name in labels if _is_option(name)} - labels.keys()
    ):
        names = {f"{option}.{route.name}" for route in routes}
        if (
            names <= labels.keys() - wanted.labels.keys()
            and len({labels[name] for name in names}) == 1
        ):
            for name in names:
                labels[option] = labels.pop(name)
            in_files = in_files - names - {option} | ({option} if names <= in_files else set())
    return Settled(replace(found.spec, labels=labels), in_files)


def with_returned_routes(
    spec: ServiceSpec, earlier: ServiceSpec, names: Collection[str]
) -> ServiceSpec:
    """After a rollback to ``earlier``: routes that were handed over get its options, not those of other routes."""
    routes = plain_routes(spec.labels)
    others = [route for route in routes if route.name not in names]
    if len(others) == len(routes):
        return spec
    return with_kept_routes(
        Settled(with_only_routes(spec, others), ()), Settled(earlier, ()), names
    ).spec


def _is_option(label: str) -> bool:
    return label.startswith(f"{LABEL}.")


def _options(labels: Mapping[str, str], route: Route) -> Iterator[tuple[str, str]]:
    """Each option of a route, with the label that decides it."""
    found = ((*option_of(name), name) for name in sorted(filter(_is_option, labels), key=len))
    yield from {option: name for option, own, name in found if own in ("", route.name)}.items()


def _listed(routes: Collection[Route]) -> str:
    return ",".join(f"{route.name}:{route.port}" for route in routes)
