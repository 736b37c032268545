"""A private copy of the state, with what the leader derives from all of its tasks.

Reading every task again for each lost node would take most of a drill's time. So the address books and the nodes' load
follow the copy, also when a loss is undone.
"""

from collections.abc import Hashable, Iterator, Sequence
from typing import Any, Final

from common.model.node import Node
from common.model.task import Task
from manager.allocator.loop import AllocatorLoop
from manager.allocator.network_loop import NetworkLoop
from manager.cluster.control_loop import Loop
from manager.scheduler.cluster import Cluster
from manager.store.kinds import StoredObject
from manager.store.state import State
from manager.store.watch import Changed

OBJECTS_PER_STEP: Final = 20


class StateCopy:
    """Objects are immutable, so creating this copies only references; ``load`` does the rest."""

    def __init__(self, source: State) -> None:
        self._objects = [one for table in source.objects().values() for one in table]
        self._by_node = [list(source.tasks_of_node(node_id)) for node_id in source.nodes]
        self._index = source.index
        self.state = State()
        self.cluster = Cluster(self.state)
        self._loops: dict[str, Loop[Any]] = {}
        self._keys: dict[str, dict[Hashable, None]] = {}

    def load(self, loops: Sequence[Loop[Any]]) -> Iterator[None]:
        """Fills the state, and keeps those of the loops that have an address book."""
        state = self.state
        yield from self._put([Changed(None, one) for one in self._objects if type(one) is not Task])
        for loop in loops:
            if isinstance(loop, AllocatorLoop | NetworkLoop):
                self._loops[loop.name] = loop
                self._keys[loop.name] = dict.fromkeys(loop.keys(state))
                yield
        yield from self._put([Changed(None, one) for one in self._objects if type(one) is Task])
        for tasks in self._by_node:  # a node's tasks are replaced in this order
            for task in tasks:
                state.tasks_by_node.note(task, None)
                state.tasks_by_node.note(None, task)
            yield

    def started(self, loop: Loop[Any]) -> tuple[Loop[Any], Sequence[Hashable]]:
        """A new loop, or the one that is kept in its place; with all of its keys."""
        if loop.name in self._loops:
            return self._loops[loop.name], list(self._keys[loop.name])
        return loop, list(loop.keys(self.state))

    def undo(self, log: Sequence[Changed]) -> Iterator[None]:
        """Reverts these changes. A task cannot go back to an earlier state, so it is deleted and created again."""
        originals: dict[tuple[type[StoredObject], str], StoredObject | None] = {}
        for changed in log:
            if item := changed.new or changed.old:
                originals.setdefault((type(item), item.id), changed.old)
        changes, tasks = list[Changed](), list[Changed]()
        for (kind, key), original in originals.items():
            present: StoredObject | None = self.state.table(kind).get(key)
            if kind is Task:
                changes += [Changed(present, None)] if present else []
                tasks += [Changed(None, original)] if original else []
            elif present is not original:
                changes.append(Changed(present, original))
        yield from self._put([*changes, *tasks])

    def _put(self, changes: Sequence[Changed]) -> Iterator[None]:
        for first in range(0, len(changes), OBJECTS_PER_STEP):
            for changed in changes[first : first + OBJECTS_PER_STEP]:
                self.state.put(self._index, (changed,))
                self._follow(changed)
            yield

    def _follow(self, changed: Changed) -> None:
        for name, loop in self._loops.items():
            if type(changed.new or changed.old) in loop.kinds:
                self._keys[name].update(dict.fromkeys(loop.touched(self.state, changed)))
        match changed.old, changed.new:
            case (Task() | None) as old, (Task() | None) as new:
                self.cluster.task_changed(old, new)
            case (Node() | None) as before, (Node() | None) as after:
                self.cluster.node_changed(before, after)
            case _:
                pass
