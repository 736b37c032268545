"""Tables with indexes, and what the declaration of a stored kind consists of. ``kinds.py`` has the declarations."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Generic, Protocol, TypeVar

from common.model.meta import Stored
from manager.store.indexes import ObjectsByKey, ObjectsByKeys

S = TypeVar("S", bound=Stored)
Key = TypeVar("Key")
V = TypeVar("V")


class InRestore(Enum):
    """What happens to a table when the swarm is restored from a backup onto new hosts."""

    COPY = auto()
    """It has the objects of the backup."""
    DROP = auto()
    """It starts empty."""
    REBUILD = auto()
    """``restores/swarm_state.py`` computes its objects."""


class InRollback(Enum):
    """What happens to a table when the swarm is rolled back to a local snapshot."""

    REVERT = auto()
    """It has the objects of the snapshot."""
    KEEP = auto()
    """It keeps its present objects, if they can still be read."""
    MERGE = auto()
    """``restores/rolled_back_state.py`` computes its objects from both states."""


@dataclass(frozen=True, slots=True)
class Kind(Generic[S]):
    """A class of stored objects. No field has a default: each needs a decision."""

    model: type[S]
    table: str
    """Its name in snapshots and in ``Delete``."""
    feature: str | None
    """Objects can be created once the swarm has enabled it. None only for the kinds of release 0.1.0."""
    in_restore: InRestore
    in_rollback: InRollback


class Index(Protocol):
    """Data derived from one table."""

    def note(self, old: Any, new: Any, /) -> None:  # noqa: ANN401 - objects of that table, or None
        """Takes in a created, changed or deleted object, after the table has."""


AnIndex = TypeVar("AnIndex", bound=Index)


class Table(Generic[S]):
    """The objects of one kind by id, and their indexes."""

    __slots__ = ("indexes", "kind", "rows")

    def __init__(self, kind: Kind[S]) -> None:
        self.kind = kind
        self.rows: dict[str, S] = {}
        self.indexes: list[Index] = []

    def put(self, old: S | None, new: S | None) -> None:
        """Creates, replaces or deletes an object."""
        if new is not None:
            self.rows[new.id] = new
        elif old is not None:
            del self.rows[old.id]
        for index in self.indexes:
            index.note(old, new)


class ByModel(dict[type, V]):
    """A value for each declared class."""

    def __missing__(self, model: type) -> V:
        """Not a ``SwarmdError``: it is a bug, and no reason to refuse an entry."""
        raise TypeError(f"{model.__name__} is not a stored kind: declare it in store/kinds.py")


class Tables:
    """A set of tables, which a subclass declares in its constructor."""

    def __init__(self) -> None:
        self._tables: ByModel[Table[Any]] = ByModel()

    def kinds(self) -> list[Kind[Any]]:
        """The kinds in the order of their declaration."""
        return [table.kind for table in self._tables.values()]

    def table(self, model: type[S]) -> Mapping[str, S]:
        """The objects of a class by id."""
        return self._tables[model].rows

    def _declare(
        self,
        model: type[S],
        table: str,
        feature: str | None,
        in_restore: InRestore,
        in_rollback: InRollback,
    ) -> Mapping[str, S]:
        self._tables[model] = Table(Kind(model, table, feature, in_restore, in_rollback))
        return self._tables[model].rows

    def _index(self, model: type[Stored], index: AnIndex) -> AnIndex:
        self._tables[model].indexes.append(index)
        return index

    def _by_key(self, model: type[S], key_of: Callable[[S], str]) -> ObjectsByKey[S]:
        return self._index(model, ObjectsByKey(key_of))

    def _by_keys(
        self, model: type[S], keys_of: Callable[[S], Iterable[Key]]
    ) -> ObjectsByKeys[Key, S]:
        return self._index(model, ObjectsByKeys(keys_of))
