"""Merges the settings of a service into the spec that a deploy or a rollback brings. Pure.

A setting is a label that says how the service is operated, not which version runs: ``Rollback.SETTING`` in the label
table. Where a kept setting and the rest of the spec do not fit together, the result is the one that protects more, and
a warning says so.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from common.labels.needs import Condition
from common.labels.table import LABELS, ROUTE, ROUTE_MAINTENANCE, ROUTE_RATE_LIMIT
from common.labels.validation import is_setting, settings_in
from common.model.service import ServiceSpec
from common.routes.labels import (
    PROTECTING,
    ROUTES_MAX,
    Route,
    is_closing,
    known_routes,
    option_of,
    plain_routes,
    routes_of,
    serving,
)
from common.specs.label_needs import Unmet, unmet_needs
from common.text.plain_text import one_line
from common.text.wording import and_more

WARNINGS_MAX: Final = 20
"""Per service; its routes can have hundreds of settings."""
_SHOWN_MAX: Final = 100
OF_ROUTES: Final = tuple(
    row.name for row in LABELS if row.name.startswith(f"{ROUTE.name}.") and is_setting(row.name)
)
"""The options that are settings. They follow their route."""
_RETURNING: Final = tuple(one for one in OF_ROUTES if one != ROUTE_MAINTENANCE.name)
CLOSING: Final = (*PROTECTING, ROUTE_RATE_LIMIT.name)
"""The settings that can keep clients out of a route."""


class Merged(NamedTuple):
    """The result of a merge."""

    spec: ServiceSpec
    kept: frozenset[str] = frozenset()
    """The settings in it that the client has not asked for."""
    warnings: tuple[str, ...] = ()
    fault: str = ""
    """The routes exceed a limit together with the kept settings, so none of them would be served."""


def merged(
    wanted: ServiceSpec,
    present: ServiceSpec,
    last_file: Collection[str] | None,
    settled: Collection[str] = (),
) -> Merged:
    """The wanted spec with the present settings, except those that a deploy's files decide.

    Args:
        wanted: From the files of a deploy, or the spec that a rollback returns to.
        present: The stored spec.
        last_file: The settings that the files had at the last deploy; None for a rollback, which decides none.
        settled: The new routes that bring their own settings, and so are not a renamed route.
    """
    if not (settings_in(wanted.labels) or settings_in(present.labels)):
        return Merged(wanted)
    merge = _Merge(wanted, present, last_file)
    merge.follow_routes(settled)
    merge.meet_needs()
    return merge.result()


def change_warnings(before: ServiceSpec, after: ServiceSpec, cause: str) -> tuple[str, ...]:
    """Names each setting that a write ends or changes. ``cause`` is its noun, such as "update"."""
    return _about(after, _changes(before, after, cause).values())


def overruled_warnings(before: ServiceSpec, after: ServiceSpec) -> tuple[str, ...]:
    """Names each setting of a single route that is not affected by a change of the one for all routes."""
    changed = {one for one in OF_ROUTES if before.labels.get(one) != after.labels.get(one)}
    texts = (
        f"route {route} keeps its own setting {shown(name, after.labels)}"
        for name, (option, route) in ((one, option_of(one)) for one in after.labels if changed)
        if route and option in changed and before.labels.get(name) == after.labels[name]
    )
    return _about(after, texts)


def undo_warnings(before: ServiceSpec, after: ServiceSpec) -> tuple[str, ...]:
    """As ``change_warnings``, with the settings that return."""
    added = settings_in(after.labels).keys() - before.labels.keys()
    texts = [
        f"the rollback restores the setting {shown(one, after.labels)}" for one in sorted(added)
    ]
    return _about(after, [*_changes(before, after, "rollback").values(), *texts])


class _Merge:
    """The labels of one merge, and a note for each that is not what the client may expect."""

    def __init__(
        self, wanted: ServiceSpec, present: ServiceSpec, last_file: Collection[str] | None
    ) -> None:
        self._wanted, self._present, self._is_rollback = wanted, present, last_file is None
        self._asked = {} if last_file is None else settings_in(wanted.labels)
        decided = set(map(option_of, (*self._asked, *(last_file or ()))))
        kept = {
            name: text
            for name, text in settings_in(present.labels).items()
            if option_of(name) not in decided
        }
        others = {name: text for name, text in wanted.labels.items() if not is_setting(name)}
        self._labels = others | self._asked | kept
        self._options = {option_of(name): text for name, text in (self._asked | kept).items()}
        """The settings by option and route, while the routes are merged."""
        self._notes: dict[str, str] = {}

    @property
    def _spec(self) -> ServiceSpec:
        return replace(self._wanted, labels=dict(self._labels))

    def _is_kept(self, name: str) -> bool:
        return is_setting(name) and name not in self._asked

    def _end(self, name: str, reason: str) -> None:
        self._notes[name] = f"the setting {shown(name, self._labels)} ends: {reason}"
        del self._labels[name]

    def result(self) -> Merged:
        spec = self._wanted if self._labels == self._wanted.labels else self._spec
        texts = list((_changes(self._present, spec, "deploy") | self._notes).values())
        if self._is_rollback and (differing := self._differing()):
            texts.append(f"the rollback keeps the present settings: {and_more(differing)}")
        fault = _route_fault(spec.labels) if known_routes(self._wanted.labels) else ""
        if fault:
            texts.insert(0, f"its routes cannot be served with its present settings: {fault}")
        kept = frozenset(filter(self._is_kept, spec.labels))
        return Merged(spec, kept, _about(spec, texts), fault)

    def _differing(self) -> list[str]:
        """The settings in which the result differs from the wanted spec, and that have no note."""
        spec, wanted = self._spec, settings_in(self._wanted.labels)
        return [
            shown(name, spec.labels) if name in spec.labels else f"no {name}"
            for name in sorted({*wanted, *settings_in(spec.labels)} - self._notes.keys())
            if wanted.get(name) != spec.labels.get(name)
        ]

    # -------------------------------------------------------------------------------------- routes

    def follow_routes(self, settled: Collection[str]) -> None:
        """Keeps closed what the settings of a single route have closed, whichever route now gets its requests."""
        old, new = plain_routes(self._present.labels), plain_routes(self._wanted.labels)
        added, gone = _without(new, old), _without(old, new)
        closing = self._closing_by_route()
        for route in added:
            if parent := serving(old, route.host, route.path):
                self._inherit(closing.get(parent.name, ()), route)
        unsettled = [route for route in added if route.name not in settled]
        extra = self._replace_gone(gone, new, unsettled, closing)
        if extra:
            self._add_routes(new, list(extra.values()))
        if self._is_rollback:
            self._restore_access(added, are_all=len(added) == len(new))
        names = {one.name for one in new} | extra.keys()
        for name in list(filter(self._is_kept, self._labels)):
            if (route_name := option_of(name)[1]) and route_name not in names:
                self._end(name, f"the service no longer has the route {route_name}")

    def _replace_gone(
        self,
        gone: Sequence[Route],
        new: Sequence[Route],
        added: Sequence[Route],
        closing: Mapping[str, Sequence[str]],
    ) -> dict[str, Route]:
        """Hands the settings of routes that are gone to their successors. Returns the routes that this adds."""
        extra: dict[str, Route] = {}
        for route in gone:
            own = closing.get(route.name, ())
            for heir in _renamed(route, added, gone) if own else ():
                self._inherit(own, heir)
            is_closed = any(option_of(name)[0] in CLOSING for name in own)
            if not (is_closed or self._is_exposed(route, new)):
                continue
            for host, parent in _parents(route, new, added if is_closed else ()):
                heir = replace(parent, host=host, path=route.path)
                if len(new) + len(extra) >= ROUTES_MAX:
                    self._inherit(own, parent)
                # The settings of another route that is gone decide about its path.
                elif heir.host == route.host or _without([heir], gone):
                    extra[heir.name] = heir
                    self._inherit(own, heir)
        return extra

    def _closing_by_route(self) -> dict[str, list[str]]:
        found: dict[str, list[str]] = {}
        for name in filter(self._is_kept, self._labels):
            if (route_name := option_of(name)[1]) and is_closing(name, self._labels[name]):
                found.setdefault(route_name, []).append(name)
        return found

    def _is_exposed(self, route: Route, new: Sequence[Route]) -> bool:
        """Whether a kept setting of all routes closes one that is gone, but not the one that gets its requests."""
        parent = serving(new, route.host, route.path)
        return parent is not None and any(
            self._is_kept(option)
            and self._closes(option, "")
            and (option, route.name) not in self._options
            and (option, parent.name) in self._options
            and not self._closes(option, parent.name)
            for option in CLOSING
        )

    def _closes(self, option: str, route_name: str) -> bool:
        return is_closing(option, self._options.get((option, route_name), ""))

    def _set_option(self, name: str, text: str, note: str) -> None:
        self._labels[name] = self._options[option_of(name)] = text
        self._notes[name] = note

    def _inherit(self, names: Iterable[str], heir: Route) -> None:
        for name in names:
            option, source = option_of(name)
            if (option, heir.name) not in self._options:
                note = f"route {heir.name} gets the setting {option} of route {source}"
                self._set_option(f"{option}.{heir.name}", self._labels[name], note)

    def _add_routes(self, new: Sequence[Route], extra: Sequence[Route]) -> None:
        routes = (*new, *extra)
        text = ",".join(f"{one.name}:{one.port}" for one in routes)
        is_same = set(routes) == set(plain_routes(self._present.labels))
        self._labels[ROUTE.name] = self._present.labels[ROUTE.name] if is_same else text
        for one in extra:
            self._notes[one.name] = (
                f"it keeps a route for {one.name}, because its settings close that path; "
                f"`swarmctl service update --route-rm {one.name}` opens it"
            )

    def _restore_access(self, added: Sequence[Route], *, are_all: bool) -> None:
        """The present settings say nothing about a route that returns, so it is no more open than it was."""
        earlier = settings_in(self._wanted.labels) if added else {}
        by_option = {option_of(name): name for name in sorted(earlier, key=len)}
        for route, option in ((one, option) for one in added for option in _RETURNING):
            name = by_option.get((option, route.name)) or by_option.get((option, ""))
            if name is None or not is_closing(name, earlier[name]):
                continue
            is_for_all = name == option
            if (option, route.name) in self._options or (is_for_all and self._closes(option, "")):
                continue
            own = name if are_all or not is_for_all else f"{option}.{route.name}"
            self._set_option(
                own, earlier[name], f"route {route.name} returns with its setting {option}"
            )

    # --------------------------------------------------------------------------------------- needs

    def meet_needs(self) -> None:
        """Resolves what the merge has made invalid. A fault of the wanted spec itself is left to the API's checks."""
        own = {(one.name, one.need) for one in unmet_needs(self._wanted)}

        def is_from_merge(one: Unmet) -> bool:
            return self._is_kept(one.name) or not (
                is_setting(one.name) or (one.name, one.need) in own
            )

        # Each step removes a label, or adds one that has no note yet. Only a setting that stays displaces a label.
        while found := list(filter(is_from_merge, unmet_needs(self._spec))):
            self._resolve(min(found, key=lambda one: bool(_displaced(one))))

    def _resolve(self, unmet: Unmet) -> None:
        name, other, reason = unmet.name, unmet.need.other, unmet.error.message
        is_missing = unmet.need.condition in (Condition.LABEL, Condition.LABEL_NOT_OFF)
        is_omitted = other in self._present.labels and other not in {*self._labels, *self._notes}
        if label := _displaced(unmet):
            self._notes[label] = f"the label {shown(label, self._labels)} is left out: {reason}"
            del self._labels[label]
        elif is_missing and is_omitted:
            self._labels[other] = self._present.labels[other]
            self._notes[other] = f"the setting {other} stays, because {name} needs it"
        elif unmet.need.condition is Condition.ROUTE:
            self._end(name, "the service no longer has a route")
        else:
            self._end(name, reason)


def _displaced(unmet: Unmet) -> str:
    """The label that is no setting, and does not fit the settings; "" if a setting lacks something."""
    if not is_setting(unmet.name):
        return unmet.name
    return unmet.need.other if unmet.need.condition is Condition.NO_VALUE else ""


def _without(routes: Sequence[Route], others: Sequence[Route]) -> list[Route]:
    names = {one.name for one in others}
    return [one for one in routes if one.name not in names]


def _renamed(route: Route, added: Sequence[Route], gone: Sequence[Route]) -> list[Route]:
    """The new routes that may be this one under another name."""
    paths = {one.path for one in gone}
    same = [one for one in added if one.path == route.path]
    return same or [one for one in added if one.path not in paths]


def _parents(
    route: Route, new: Sequence[Route], added: Sequence[Route]
) -> Iterator[tuple[str, Route]]:
    """The wildcard or shorter routes that would get the requests of one that is gone, by its old or a new host name."""
    for host in dict.fromkeys(one.host for one in (route, *added)):
        if (parent := serving(new, host, route.path)) and parent.name != host + route.path:
            yield host, parent


def _route_fault(labels: Mapping[str, str]) -> str:
    try:
        routes_of(labels)
    except ValueError as error:
        return str(error)
    return ""


def _changes(before: ServiceSpec, after: ServiceSpec, cause: str) -> dict[str, str]:
    return {
        name: f"the {cause} changes the setting {shown(name, before.labels)} to {_value(after.labels[name])}"
        if name in after.labels
        else f"the {cause} removes the setting {shown(name, before.labels)}"
        for name, text in settings_in(before.labels).items()
        if after.labels.get(name) != text
    }


def shown(name: str, labels: Mapping[str, str]) -> str:
    """A label as warnings name it."""
    return f"{name}={_value(labels[name])}"


def _value(text: str) -> str:
    return one_line(text if len(text) <= _SHOWN_MAX else f"{text[: _SHOWN_MAX - 1]}…")


def _about(spec: ServiceSpec, texts: Iterable[str]) -> tuple[str, ...]:
    found = list(texts)
    if len(found) > WARNINGS_MAX:
        found[WARNINGS_MAX:] = [f"{len(found) - WARNINGS_MAX} more warnings about its settings"]
    return tuple(f"service {spec.name}: {text}" for text in found)
