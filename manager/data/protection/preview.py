"""The state as it will be once a stack has a protection, so that its checks can run the code that will decide."""

from collections import ChainMap
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple

from typing_extensions import override

from common.model.protection import Protection
from common.model.service import Service
from common.model.stack import Stack
from manager.store.filtered import FilteredState
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.protected_services import Services

_INDEXES: Final = (
    "services_by_group",
    "services_by_label",
    "services_by_protection",
    "services_by_volume",
)


class Preview(FilteredState):
    """``written`` are the services of a deploy, as for ``Services``. It copies only what it replaces."""

    def __init__(
        self,
        actual: State,
        stack: str,
        protection: Protection,
        written: Mapping[str, Service | None],
    ) -> None:
        self.stack, self.protection = stack, protection
        self.coverage = Services(actual, written).coverage(stack, protection)
        replaced = {**written, **self.coverage.services}
        super().__init__(actual, lambda one: type(one) is not Service or one.id not in replaced)
        record = replace(actual.stacks.get(stack) or Stack(id=stack), protection=protection)
        self._own = own = State()
        own.put(0, [Changed(old=None, new=one) for one in (record, *replaced.values()) if one])
        self.services = ChainMap(own.services, self.services)  # type: ignore[arg-type]  # only read
        self.stacks = ChainMap(own.stacks, actual.stacks)  # type: ignore[arg-type]  # likewise
        for name in _INDEXES:
            setattr(self, name, _Both(getattr(self, name), getattr(own, name)))

    @property
    def covered(self) -> list[Service]:
        """The protected services, by name."""
        return sorted(self.coverage.services.values(), key=lambda one: one.spec.name)

    def stored(self, service: Service) -> Service | None:
        """A service as it is now."""
        return self._actual.services.get(service.id)

    @override
    def service_named(self, name: str) -> Service | None:
        return self._own.service_named(name) or super().service_named(name)


class _Both(NamedTuple):
    staying: Any
    replaced: Any

    def of(self, key: str) -> list[Service]:
        return [*self.staying.of(key), *self.replaced.of(key)]
