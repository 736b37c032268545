"""Predicts the warnings of a deploy's writes, and the updates that they resume."""

from collections import ChainMap
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from typing_extensions import override

from common.labels.validation import settings_in
from common.model.service import Service, ServiceSpec
from common.model.stack import STACK_LABEL
from common.routes.labels import plain_routes
from common.services.revisions import current_revision
from manager.api.service_updates import written_warnings
from manager.services.setting_warnings import handover_warnings
from manager.services.stacks.history import services_of
from manager.services.stacks.lost_settings import (
    opened_path_warnings,
    path_warnings,
    writer_warnings,
)
from manager.status.progress.services import volume_warnings
from manager.store.filtered import FilteredState
from manager.store.state import State
from manager.store.watch import Changed


class Effect(NamedTuple):
    """The result of one write in a dry run."""

    before: Service | None = None
    after: Service | None = None
    warnings: Sequence[str] = ()
    """Those that the write itself gives."""
    labels: Mapping[str, str] | None = None
    """Of a service, if they are not those that were sent, or those lack one of its settings."""
    sent: ServiceSpec = ServiceSpec()
    """The spec of a service as its files have it, with the ids of its networks."""

    @property
    def resumes(self) -> bool:
        """Whether it starts another attempt at the current revision."""
        if self.before is None or self.after is None:
            return False
        old, new = current_revision(self.before), current_revision(self.after)
        return old.number == new.number and old.version != new.version


class Forecast:
    """Runs the code that warns after a write, on the services as the deploy would leave them."""

    def __init__(self, state: State, effects: Collection[Effect]) -> None:
        self._stored, self._state = state, _DeployedState(state, effects)
        self._effects = effects
        self._takers = {
            route.name: one.after
            for one in effects
            if one.after is not None
            for route in plain_routes(one.after.spec.labels)
        }

    def write_warnings(self, effect: Effect) -> list[str]:
        """Those of the write's response, and of the status at the end of the deploy."""
        found = list(effect.warnings)
        if effect.after is not None:
            found += written_warnings(self._state, effect.after)
            found += volume_warnings(self._state, effect.after)
        return list(dict.fromkeys(found))

    def response_warnings(self, service: Service) -> list[str]:
        """Those that the response to a single write of the service would add."""
        return written_warnings(self._state, service)

    def handover_warnings(self, effect: Effect) -> list[str]:
        """About the routes, paths and data that pass to another service. No single write knows of that."""
        found = self._of_routes(effect.before) if effect.before else []
        if effect.before and not effect.after:
            found += writer_warnings(effect.before.spec, self._staying(effect.before.spec))
        if effect.before and (lost := self._lost_paths(old := effect.before.spec)):
            found += opened_path_warnings(old, lost, self._staying(old))
        if effect.after and any(one.path for one in plain_routes(effect.after.spec.labels)):
            found += path_warnings(self._stored, effect.after.spec)
        return found

    def _lost_paths(self, old: ServiceSpec) -> set[str]:
        """Its routes with a path that no service has after the deploy, if it has any setting."""
        routes = plain_routes(old.labels) if settings_in(old.labels) else ()
        return {one.name for one in routes if one.path and one.name not in self._takers}

    def _staying(self, removed: ServiceSpec) -> Iterator[ServiceSpec]:
        """The services of its stack after the deploy."""
        replaced = {one.before.id for one in self._effects if one.before}
        stored = services_of(self._stored, removed.labels.get(STACK_LABEL, ""))
        yield from (one.spec for one in stored if one.id not in replaced)
        yield from (one.after.spec for one in self._effects if one.after)

    def _of_routes(self, before: Service) -> list[str]:
        old = before.spec
        found = (self._takers.get(route.name) for route in plain_routes(old.labels))
        takers = {one.id: one.spec for one in found if one and one.id != before.id}
        return [text for spec in takers.values() for text in handover_warnings(old, spec)]


class _DeployedState(FilteredState):
    """The state with the written services in place of the stored ones, as far as warnings look them up."""

    def __init__(self, actual: State, effects: Collection[Effect]) -> None:
        super().__init__(actual, lambda _: True)
        written = State()
        written.put(0, [Changed(old=None, new=one.after) for one in effects if one.after])
        replaced = {one.before.id for one in effects if one.before}
        self.services = ChainMap(written.services, actual.services)  # type: ignore[arg-type]  # only read
        self.services_by_volume = _Mounting(actual, written, replaced)  # type: ignore[assignment]  # likewise
        self._written = written

    @override
    def service_named(self, name: str) -> Service | None:
        return self._written.service_named(name) or self._actual.service_named(name)


class _Mounting(NamedTuple):
    actual: State
    written: State
    replaced: Collection[str]

    def of(self, key: str) -> list[Service]:
        stored = self.actual.services_by_volume.of(key)
        staying = (one for one in stored if one.id not in self.replaced)
        return [*staying, *self.written.services_by_volume.of(key)]
