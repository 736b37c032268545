"""The settings that a service of a stack gets from its routes and volumes. Pure.

A service gets the settings of each route that it gains, and a new one also those of its volumes and its name. They come
from the service that has the subject now, or else from its record (``setting_records``). Both say the same, so the
order in which a release writes and removes its services does not matter.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from itertools import takewhile
from typing import Final

from common.features import PROTECTION, RELEASES, is_enabled
from common.labels.table import VOLUME_FAILOVER_MAX_LOSS, VOLUME_STANDBY
from common.labels.validation import follows_volumes, settings_in
from common.model.service import Service, ServiceSpec
from common.model.stack import STACK_LABEL, Member, Release, SavedSettings
from common.routes.labels import option_of, plain_routes, serving
from common.services.written_data import may_share, written_data
from common.text.wording import abridged, and_more
from manager.orchestrator.label_rollback import with_suspension
from manager.orchestrator.label_settings import OF_ROUTES, WARNINGS_MAX, Merged, merged, shown
from manager.services.stacks.history import (
    file_settings_of,
    history_of,
    is_good,
    pending_release_id,
    services_of,
)
from manager.services.stacks.setting_records import (
    by_subject,
    has_failover,
    records_of,
    route_names,
    saved,
)
from manager.services.stacks.shared_routes import (
    closing_settings,
    handed_over,
    route_owners,
    with_shared_settings,
    without_settings_of,
)
from manager.store.state import State

_NOTHING: Final = SavedSettings(name="", labels={})


def from_files(
    state: State, spec: ServiceSpec, before: Service | None, pruned: Collection[str] = ()
) -> Merged:
    """The spec that a deploy stores. ``pruned`` names the services that it has yet to remove."""
    if before and route_names(spec.labels) <= route_names(before.spec.labels):
        before = without_settings_of(before, handed_over(state, before, spec))
        return merged(spec, before.spec, file_settings_of(state, before))
    found = _Inheritance(state, spec, before, lambda name: name in pruned, is_rollback=False)
    labels, in_files, routes = found.labels, found.in_files, route_names(spec.labels)
    if before is None:
        # No warning may say that the deploy removes the volume's standby, or a setting of another service's route.
        if not {VOLUME_STANDBY.name, VOLUME_FAILOVER_MAX_LOSS.name} & (labels.keys() - in_files):
            labels.pop(VOLUME_STANDBY.name, None)
        for label in in_files if found.of_routes.name != spec.name else ():
            if option_of(label)[1] not in ("", *routes):
                labels.pop(label, None)
    merge = merged(spec, replace(spec, labels=labels), in_files, found.settled)
    return merge._replace(warnings=(*found.notes(merge), *merge.warnings))


def from_release(
    state: State, target: Release, member: Member, spec: ServiceSpec, before: Service | None = None
) -> tuple[Merged, tuple[str, ...] | None]:
    """The spec that a rollback stores, and its ``file_settings``."""
    before = before or state.service_holding_name(member.name)
    if before and is_enabled(state.cluster(), RELEASES):
        lost = route_names(before.spec.labels) - route_names(spec.labels)
        others = (item.spec.labels for item in (target.members if lost else ()) if item.spec)
        moving = lost & set[str]().union(*map(route_names, others))
        before = with_shared_settings(state, without_settings_of(before, moving), spec)
    names = {item.name for item in target.members}
    if before is None and not is_enabled(state.cluster(), PROTECTION):
        return Merged(spec), member.file_settings
    earlier = SavedSettings(name="", labels=spec.labels, file_settings=member.file_settings or ())
    found = _Inheritance(
        state, spec, before, lambda name: name not in names, earlier, is_rollback=True
    )
    wanted = with_suspension(spec, before.spec) if before else spec
    merge = merged(wanted, replace(spec, labels=found.labels), None, found.settled)

    # A setting that the rollback adds counts as the files' if it came from files, or no deploy could move its route.
    def is_from_files(label: str) -> bool:
        (option, route), text = option_of(label), merge.spec.labels[label]
        owners = (owner for name, owner in found.owners.items() if route in ("", name))
        for source in (*owners, found.of_routes, earlier):
            same = {name for name, value in source.labels.items() if value == text}
            if same := {name for name in same if option_of(name)[0] == option}:
                return (same & {label} or same & {option} or same) <= set(source.file_settings)
        return False

    added = settings_in(merge.spec.labels).keys() - found.of_routes.labels.keys()
    of_routes = (label for label in added if not follows_volumes(label))
    return merge, tuple(sorted({*found.in_files, *filter(is_from_files, of_routes)}))


class _Inheritance:
    """The settings that apply to a spec before it is merged with them.

    They begin as the service's own. A new one begins with those of its volumes, and of the removed service that last
    had its name or one of its routes. Each route that comes from elsewhere then brings its own.
    """

    def __init__(
        self,
        state: State,
        spec: ServiceSpec,
        before: Service | None,
        is_leaving: Callable[[str], bool],
        default: SavedSettings = _NOTHING,
        *,
        is_rollback: bool,
    ) -> None:
        self._state, self._spec, self._is_rollback = state, spec, is_rollback
        self._is_leaving, stack = is_leaving, spec.labels.get(STACK_LABEL, "")
        self._history = history_of(state, stack)
        self._release_id = pending_release_id(state, stack, {}) or "next"
        # A release completes those before it that were interrupted.
        earlier = (item for item in reversed(self._history) if item.id != self._release_id)
        interrupted = takewhile(lambda release: not release.is_submitted, earlier)
        self._release_ids = {self._release_id, *(release.id for release in interrupted)}

        self._data = set() if before else written_data(spec.task_template.container_spec)
        self._writers = [
            service
            for service in (services_of(state, stack) if self._data else ())
            if may_share(self._data, written_data(service.spec.task_template.container_spec))
        ]
        gained = route_names(spec.labels) - route_names(before.spec.labels if before else {})
        present = {item.id: item for item in (*self._writers, *route_owners(state, spec, gained))}
        oldest_first = sorted(present.values(), key=lambda item: (item.created_at, item.id))
        self._records = [*records_of(state, stack), *map(self._as_record, oldest_first)]
        self._subjects = by_subject(self._records) if gained or before is None else {}
        # Those of this release are sorted by name, so that the order of its writes decides nothing.
        self._records.sort(key=lambda item: item.name * (item.release_id == self._release_id))
        self.owners = {name: self._subjects[name] for name in sorted(gained & {*self._subjects})}
        """The last settings of each route that the service gains."""

        if before:
            source = self.of_routes = self._of_data = saved(state, before)
        else:
            source = self._latest([*filter(self._is_replaced, self.owners.values())]) or default
            self.of_routes = self._with_dropped(source)
            self._of_data = self._with_dropped(
                (self._of_volumes() or default) if self._data else source
            )
        self._foreign = {name: owner for name, owner in self.owners.items() if owner is not source}
        self.labels: dict[str, str] = {}
        self.in_files: set[str] = set()
        self._givers: dict[str, str] = {}
        for source, is_of_data in ((self._of_data, True), (self.of_routes, False)):
            names = [name for name in source.labels if follows_volumes(name) is is_of_data]
            self.labels |= {name: source.labels[name] for name in names}
            self._givers |= dict.fromkeys(() if before else names, source.name)
            self.in_files |= {
                name for name in source.file_settings if follows_volumes(name) is is_of_data
            }
        self.settled = self._settled_routes(is_new=before is None) if self.of_routes.name else set()
        if self.settled:
            self._spare_settled_routes()
        self._add_route_settings()

    def _as_record(self, service: Service) -> SavedSettings:
        """The record that this release would store for a service that gives up its subjects."""
        record = replace(saved(self._state, service), release_id=self._release_id)
        if self._is_leaving(record.name):
            return record
        return replace(record, data=(), is_of_routes=True)

    def _is_replaced(self, record: SavedSettings) -> bool:
        return self._is_leaving(record.name) if self._is_rollback else not record.is_of_routes

    def _latest(self, records: Sequence[SavedSettings]) -> SavedSettings | None:
        """The latest of these records and that of the service's name."""
        own = self._subjects.get(f"service {self._spec.name}")
        return next((item for item in reversed(self._records) if item in (own, *records)), None)

    def _with_dropped(self, last: SavedSettings) -> SavedSettings:
        """A rename by Docker's CLI drops what commands have set. A rollback returns it, unless an update followed."""
        own = self._subjects.get(f"service {self._spec.name}")
        if not (self._is_rollback and own) or last.is_updated:
            return last
        subjects = {*route_names(own.labels), *own.data}
        later = self._records[self._records.index(own) + 1 :]
        heirs = (item for item in later if subjects & {*route_names(item.labels), *item.data})
        if next(heirs, None) is not last:
            return last
        dropped = sorted(settings_in(own.labels).keys() - own.file_settings)
        return replace(last, labels={name: own.labels[name] for name in dropped} | {**last.labels})

    def _of_volumes(self) -> SavedSettings | None:
        """The failover settings of the volumes that a new service writes to."""
        records = [
            record
            for subject, record in self._subjects.items()
            if subject in record.data and may_share(self._data, {subject})
        ]
        if not self._is_rollback:
            pruned = [record for record in records if record.release_id in self._release_ids]
            if protected := list(filter(has_failover, pruned)):
                return protected[-1]
            release = self._state.releases.get(self._release_id)
            if not pruned and any(
                release is None or writer.created_at <= release.created_at
                for writer in self._writers
            ):
                records = []  # the service joins a writer that has the settings already
        # Services of one good release share a volume by design, each with its own labels.
        good = filter(is_good, self._history if records else ())
        groups = ({member.name for member in release.members} for release in good)
        peers = set[str]().union(*(names for names in groups if self._spec.name in names))
        return self._latest([record for record in records if record.name not in peers])

    def _settled_routes(self, *, is_new: bool) -> set[str]:
        """The routes that come from another service, and that the settings of this one must not close.

        A route that has been unused counts as new, and a service that only adds routes closes them like its others.
        """
        had = route_names(self.of_routes.labels)
        if not is_new and had <= route_names(self._spec.labels):
            return set()
        # A swap that stopped halfway has not renamed the route that its first service gave up.
        unfinished = {
            item.id for item in self._history if item.pending and item.id != self._release_id
        }
        present = replace(self._spec, labels={**self._spec.labels, **self.of_routes.labels})
        is_swap = bool(unfinished and route_owners(self._state, present, had))
        return {
            route
            for route, owner in self._foreign.items()
            if route in had
            or (is_swap and owner.release_id in unfinished)
            or (is_new and self._is_rollback)
            or (owner.release_id in self._release_ids and owner.name != self._spec.name)
        }

    def _spare_settled_routes(self) -> None:
        """Turns the labels for all routes into labels of the routes that they belong to."""
        routes = plain_routes(self._spec.labels)
        others = {route.name for route in routes} - self.settled
        own = set(others)
        for route in plain_routes(self.labels):
            heir = serving(routes, route.host, route.path)
            if route.name not in self.settled and not (heir and heir.name in others):
                own.add(route.name)  # so that the merge keeps its path closed
        options = set(map(option_of, self.labels))
        asked = () if self._is_rollback else {*self.in_files, *self._spec.labels}
        for label in [label for label in self.labels if label not in asked]:
            if option_of(label)[1] in self.settled:
                del self.labels[label]
            elif label in OF_ROUTES:
                text = self.labels.pop(label)
                names = [f"{label}.{name}" for name in sorted(own) if (label, name) not in options]
                self.labels |= dict.fromkeys(names, text)
                if label in self._givers:
                    self._givers |= dict.fromkeys(names, self._givers[label])

    def _add_route_settings(self) -> None:
        """Keeps each gained route as closed as it was. A rollback also keeps what the files of its owner have set."""
        rollbacks = {self._release_id, *(item.id for item in self._history if item.is_rollback)}
        asked = set() if self._is_rollback else set(map(option_of, self._spec.labels))
        # The merge may copy a label of a single route, which would override one for all routes.
        per_route = {
            name for name, route in map(option_of, (*self.labels, *self._spec.labels)) if route
        }
        found: dict[tuple[str, str], list[str]] = {}
        for route, owner in self._foreign.items():
            has_files = self._is_rollback and owner.release_id in rollbacks
            ignored = () if has_files else owner.file_settings
            for option, text in closing_settings(owner.labels, route, ignored).items():
                is_kept = self._is_rollback or option not in self.in_files
                is_set = is_kept and option not in per_route and self.labels.get(option) == text
                if not is_set and asked.isdisjoint({(option, route), (option, "")}):
                    found.setdefault((option, text), []).append(route)
        for (option, text), routes in found.items():
            # Commands usually name the label for all routes.
            is_for_all = len(routes) == len(plain_routes(self._spec.labels))
            is_for_all &= not (self._is_rollback or option in {*self.labels, *self.in_files})
            is_for_all &= option not in per_route or self.settled.issuperset(routes)
            for route in routes:
                label = option if is_for_all else f"{option}.{route}"
                self.labels[label], self._givers[label] = text, self.owners[route].name
                if not self._is_rollback:
                    self.in_files.discard(label)

    def notes(self, merge: Merged) -> Iterator[str]:
        """Names the settings that a deploy adds, and those that a rename of both service and route leaves behind."""
        name, writer = self._spec.name, self._of_data
        taken: dict[str, list[str]] = {}
        for label in sorted(merge.kept & self._givers.keys()):
            taken.setdefault(self._givers[label], []).append(shown(label, merge.spec.labels))
        for giver, labels in taken.items():
            source = "that it had before" if giver == name else f"of service {giver}"
            yield (
                f"service {name} gets the settings {source}: {abridged(labels[:WARNINGS_MAX], len(labels))}; "
                "`swarmctl service update --label-rm` removes one"
            )
        if writer.release_id in self._release_ids and not (self.owners or self.of_routes.name):
            left = writer.labels.keys() - writer.file_settings - merge.spec.labels.keys()
            closing = sorted(label for label in left if option_of(label)[0] in OF_ROUTES)
            if closing and plain_routes(self._spec.labels):
                yield (
                    f"service {name} has the data of service {writer.name} but other routes, so it does not get "
                    f"{and_more(closing)}"
                )
