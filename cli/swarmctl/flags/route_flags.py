"""``--route``, ``--route-add`` and ``--route-rm``, which edit the label ``swarmd.route``. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.declaration import repeatable
from cli.swarmctl.flags.flag_tables import Spec, read
from common.routes.labels import (
    LABEL,
    Route,
    listed_routes,
    parse_name,
    parse_route,
    plain_routes,
    routes_of,
)
from common.routes.repeated import joined_routes, repetition_warnings

CREATE: Final = repeatable(
    "--route HOST[/PATH]:PORT",
    "Send HTTPS requests for a host name and path to this port of the tasks",
)
UPDATE: Final = (
    repeatable("--route-add HOST[/PATH]:PORT", "Add a route, or change its port"),
    repeatable("--route-rm HOST[/PATH][:PORT]", "Remove a route and its options"),
)


def apply_routes(spec: Spec, given: Mapping[str, Any]) -> None:
    """Applies the flags, after those of labels. A route that is removed and added again keeps its options.

    Raises:
        ValueError: a flag, or the resulting labels, are invalid.
    """
    if joined := joined_routes(_label_pairs(given)):
        spec["Labels"] |= joined
    if given.keys().isdisjoint(("route", "route-add", "route-rm")):
        return
    labels = spec.get("Labels") or {}
    before = listed_routes(labels.get(LABEL, ""))
    removed = _removed(given)
    routes = {one.name: one for one in before if removed.isdisjoint(_keys(one))}
    for flag in ("route", "route-add"):
        added = [read(flag, parse_route, text) for text in given.get(flag, ())]
        listed_routes(_text(dict.fromkeys(added)))  # refuses one name with two ports
        routes |= {one.name: one for one in added}
    gone = {one.name for one in before} - routes.keys()
    labels = {
        name: value
        for name, value in labels.items()
        if not name.startswith(f"{LABEL}.") or (routes and _route_of_option(name) not in gone)
    }
    labels[LABEL] = _text(routes.values())
    if not routes:
        del labels[LABEL]
    routes_of(labels)
    spec["Labels"] = labels


def repeated_labels(given: Mapping[str, Any]) -> list[str]:
    """Warnings about values of ``--label`` and ``--label-add`` that a later one replaces or adds to."""
    pairs = _label_pairs(given)
    warnings, last = (
        list(repetition_warnings(pairs)),
        {route.name for route in plain_routes(dict(pairs))},
    )
    if earlier := [route for route in plain_routes(joined_routes(pairs)) if route.name not in last]:
        warnings.append(
            f"label {LABEL} is repeated, so {_text(earlier, ', ')} is served too; before 0.4.0 only the last value "
            "applied. List the routes that you want in one label, separated by commas"
        )
    return warnings


def _label_pairs(given: Mapping[str, Any]) -> list[tuple[str, str]]:
    return [
        arguments.label(text) for flag in ("label", "label-add") for text in given.get(flag, ())
    ]


def removes_routes(present: Spec, updated: Spec) -> bool:
    """Whether an update takes a route away. The manager then knows that no other service is about to take it."""
    before, after = (
        {route.name for route in plain_routes(one.get("Labels") or {})}
        for one in (present, updated)
    )
    return not before <= after


def missed_routes(labels: Mapping[str, str], given: Mapping[str, Any]) -> list[str]:
    """Warnings about values of ``--route-rm`` that match none of the routes in these labels."""
    routes = plain_routes(labels)
    missed = _removed(given).difference(key for one in routes for key in _keys(one))
    present = f"its routes are {_text(routes, ', ')}" if routes else "it has none"
    return [f"the service has no route {key}: {present}" for key in sorted(missed)]


def _keys(route: Route) -> Sequence[str]:
    """The spellings with which ``--route-rm`` matches it."""
    return route.name, _text([route])


def _removed(given: Mapping[str, Any]) -> set[str]:
    def key(text: str) -> str:
        return _text([parse_route(text)]) if ":" in text else "".join(parse_name(text))

    return {read("route-rm", key, text) for text in given.get("route-rm", ())}


def _text(routes: Iterable[Route], separator: str = ",") -> str:
    return separator.join(f"{one.name}:{one.port}" for one in routes)


def _route_of_option(label: str) -> str:
    """The route that an option's label is for; "" if it is for all."""
    name = label.removeprefix(f"{LABEL}.").partition(".")[2]
    return name and "".join(parse_name(name))
