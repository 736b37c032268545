"""A read-only view of the state without some of its objects."""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, TypeVar, cast

from typing_extensions import override

from common.model.cluster import Cluster
from common.model.meta import Stored
from common.model.service import Service
from manager.store.indexes import AttachmentTasks, Names, ObjectsByKey, ObjectsByKeys
from manager.store.kinds import StoredObject
from manager.store.queries import RestoreQueries
from manager.store.state import State
from manager.store.taken import Taken, in_use

S = TypeVar("S", bound=Stored)
Shows = Callable[[StoredObject], bool]


class FilteredState(State):
    """Answers every query as if the hidden objects did not exist. It copies nothing, and follows the state."""

    def __init__(self, actual: State, shows: Shows) -> None:
        self._actual, self._shows = actual, shows

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401 - a table or an index of ``State``
        """The queries of ``State`` run over filtered tables and indexes."""
        if name == "recoveries":  # like a restore, it holds a volume against every caller
            return self._actual.recoveries
        if name == "times":
            return self._actual.times
        if name == "subnets":  # it has the names of their networks
            return Taken(used for network in self.networks.values() for used in in_use(network))
        return _filtered(getattr(self._actual, name), self._shows)

    @override
    def table(self, model: type[S]) -> Mapping[str, S]:
        return cast("Mapping[str, S]", _filtered(self._actual.table(model), self._shows))

    @property
    @override
    def restore(self) -> RestoreQueries:
        """Not filtered: a restore holds a volume against every caller."""
        return self._actual.restore

    @override
    def cluster(self) -> Cluster | None:
        cluster = self._actual.cluster()
        return cluster if cluster is not None and self._shows(cluster) else None

    @override
    def services_with_id_prefix(self, prefix: str) -> Iterator[Service]:
        return filter(self._shows, self._actual.services_with_id_prefix(prefix))


def unfiltered(state: State) -> State:
    """The whole state behind a view of it. The caller must not reveal what the view hides."""
    return state._actual if isinstance(state, FilteredState) else state  # noqa: SLF001 - of this module


def _filtered(part: object, shows: Shows) -> object:
    """Other parts hold only ids or names, which are looked up in filtered tables."""
    if isinstance(part, dict):
        return _Table(part, shows)
    if isinstance(part, ObjectsByKey | ObjectsByKeys | AttachmentTasks | Names):
        return _Index(part, shows)
    return part


class _Table(Mapping[str, StoredObject]):
    def __init__(self, actual: Mapping[str, StoredObject], shows: Shows) -> None:
        self._actual, self._shows = actual, shows

    @override
    def __getitem__(self, key: str) -> StoredObject:
        item = self._actual[key]
        if not self._shows(item):
            raise KeyError(key)
        return item

    @override
    def get(self, key: str, default: Any = None) -> Any:
        item = self._actual.get(key)
        return item if item is not None and self._shows(item) else default

    @override
    def __iter__(self) -> Iterator[str]:
        return (key for key, item in self._actual.items() if self._shows(item))

    @override
    def __len__(self) -> int:
        return sum(map(self._shows, self._actual.values()))


class _Index:
    """The lookups of the classes in ``indexes``."""

    def __init__(self, actual: Any, shows: Shows) -> None:  # noqa: ANN401 - one of those classes
        self._actual, self._shows = actual, shows

    def of(self, key: object) -> list[StoredObject]:
        return [*filter(self._shows, self._actual.of(key))]

    def keys(self) -> list[object]:
        return [key for key in self._actual.keys() if self.of(key)]  # noqa: SIM118 - no mapping

    def on(self, network_id: str) -> list[StoredObject]:
        return [*filter(self._shows, self._actual.on(network_id))]

    def holder(self, name: str) -> StoredObject | None:
        return self._one(self._actual.holder(name))

    def named(self, name: str) -> StoredObject | None:
        return self._one(self._actual.named(name))

    def _one(self, item: StoredObject | None) -> StoredObject | None:
        return item if item is not None and self._shows(item) else None
