"""The control loop that numbers nodes; its key is a node id."""

import logging
from collections.abc import Iterable
from dataclasses import replace

from common.model.node import Node
from common.network.data_path import NODE_NUMBER_MAX
from manager.store.changes import Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.watch import Changed

log = logging.getLogger(__name__)


class NodeNumberLoop:
    """Gives each node a unique number; numbers of removed nodes are reused last."""

    name = "node numbers"
    kinds = (Node,)
    settle_seconds = 0.0

    def __init__(self) -> None:
        self._holders: dict[int, str] = {}
        """Nodes by number, stored or proposed."""
        self._numbers: dict[str, int] = {}
        """Numbers by node."""
        self._last = 0
        self._waiting: dict[str, None] = {}

    def keys(self, state: State) -> Iterable[str]:
        """All nodes without a number."""
        self._waiting.clear()
        before = {
            number: node_id
            for number, node_id in self._holders.items()
            if (node := state.nodes.get(node_id)) is not None and not node.number
        }
        stored = {node.number: node.id for node in state.nodes.values() if node.number}
        self._holders = before | stored
        self._numbers = {node_id: number for number, node_id in self._holders.items()}
        self._last = max((self._last, *stored))
        return [node.id for node in state.nodes.values() if not node.number]

    def touched(self, state: State, changed: Changed) -> Iterable[str]:  # noqa: ARG002 - a Loop's
        """A new node; all waiting nodes when one is removed."""
        match changed.old, changed.new:
            case None, Node(id=node_id):
                return (node_id,)
            case Node(), None:
                return list(self._waiting)
            case Node(), Node(id=node_id, number=0):
                return (node_id,)
            case _:
                return ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Numbers one node."""
        node = state.nodes.get(key)
        self._waiting.pop(key, None)
        if node is None or node.number:
            return Decision()
        number = self._number_of(state, key)
        if number is None:
            self._waiting[key] = None
            log.error("no free node number for node %s: %d are in use", key, len(self._holders))
            return Decision()
        self._holders[number], self._numbers[key] = key, number
        return Decision(changes=(Update(object=replace(node, number=number)),))

    def _number_of(self, state: State, node_id: str) -> int | None:
        """The proposed number of the node, else the next free one."""
        if node_id in self._numbers:
            return self._numbers[node_id]
        for step in range(1, NODE_NUMBER_MAX + 1):
            number = (self._last + step - 1) % NODE_NUMBER_MAX + 1
            holder = self._holders.get(number, "")
            if not holder or holder not in state.nodes:
                self._last = number
                self._numbers.pop(holder, None)
                return number
        return None
