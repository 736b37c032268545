"""Connection draining before a task stops: which tasks are draining, and which nodes must acknowledge. Pure.

Tasks whose endpoints are removed at the same moment form a round. Nodes acknowledge the number of a round, so one
message per node covers any number of tasks.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

DRAIN_SECONDS_MAX: Final = 5.0
"""How long nodes may take to drain a task; then it is stopped anyway."""
UNKNOWN_NODE_SECONDS_MAX: Final = 60.0
"""How long after a change of leader tasks wait for nodes that have not synchronized yet: thousands reconnect."""
SENT_MAX: Final = 100
"""The most unacknowledged messages that are tracked; further ones are merged."""


@dataclass(slots=True)
class _Round:
    tasks: set[str]
    nodes: set[str]
    """Nodes that may still open connections to the tasks, besides ``_unknown_nodes``."""
    until: float
    routed_until: float
    """The later deadline while a router is awaited; the same if the tasks have no route."""


class DrainRounds:
    """The draining tasks in rounds, each with the nodes that have not acknowledged the removal of its endpoints."""

    def __init__(self) -> None:
        self.last_round = 0
        """The number of the latest round."""
        self._rounds: dict[int, _Round] = {}  # ordered by deadline, as all have the same timeout
        self._round_of: dict[str, int] = {}
        self._awaited: dict[str, deque[int]] = {}
        """The rounds that each node has to acknowledge, in order; some may be over already."""
        self._unknown_nodes: set[str] = set()
        """Nodes that have not synchronized with this leader yet: they may use any task."""
        self._unknown_until = math.inf

    def expect(self, unknown_nodes: Iterable[str], now: float) -> None:
        """Starts a leader epoch: tasks also wait for these nodes, until each has synchronized, is down or times out."""
        self._unknown_nodes = set(unknown_nodes)
        self._unknown_until = now + UNKNOWN_NODE_SECONDS_MAX

    def await_return(self, node_id: str, now: float) -> None:
        """Treats a node like one after a change of leader."""
        self.expect([*self._unknown_nodes, node_id], now)
        self.acknowledge(node_id, self.last_round)

    def node_in_sync(self, node_id: str) -> list[str]:
        """The node has applied its first assignments of this epoch. Gives the tasks that may stop now."""
        if node_id not in self._unknown_nodes:
            return []
        self._unknown_nodes.discard(node_id)
        return self._let_go(list(self._rounds))

    def begin(
        self,
        task_ids: Iterable[str],
        node_ids: Iterable[str],
        now: float,
        *,
        has_routes: bool = False,
    ) -> None:
        """Starts a round: holds the tasks until these nodes acknowledge.

        A task that is draining already starts over: it was in use again in between.
        """
        if now >= self._unknown_until:
            self._unknown_nodes.clear()
        tasks, nodes = set(task_ids), set(node_ids)
        if not tasks or not (nodes or self._unknown_nodes):
            return
        for task_id in tasks:
            self.forget(task_id)
        self.last_round += 1
        routed_until = now + (UNKNOWN_NODE_SECONDS_MAX if has_routes else DRAIN_SECONDS_MAX)
        self._rounds[self.last_round] = _Round(tasks, nodes, now + DRAIN_SECONDS_MAX, routed_until)
        self._round_of.update(dict.fromkeys(tasks, self.last_round))
        for node_id in nodes:
            awaited = self._awaited.setdefault(node_id, deque())
            while awaited and awaited[0] not in self._rounds:
                awaited.popleft()
            awaited.append(self.last_round)

    def is_draining(self, task_id: str) -> bool:
        """Whether the shutdown of the task is held back."""
        return task_id in self._round_of

    def acknowledge(self, node_id: str, last_round: int | None = None) -> list[str]:
        """The node acknowledges the rounds up to ``last_round`` (None: all, as it is down).

        Returns the tasks that may stop now.
        """
        awaited = self._awaited.get(node_id, deque())
        known: list[int] = []
        while awaited and (last_round is None or awaited[0] <= last_round):
            number = awaited.popleft()
            if number in self._rounds:
                self._rounds[number].nodes.discard(node_id)
                known.append(number)
        if not awaited:
            self._awaited.pop(node_id, None)
        freed = self._let_go(known)
        return freed if last_round is not None else [*freed, *self.node_in_sync(node_id)]

    def forget(self, task_id: str) -> None:
        """Drops a task that has ended or was deleted."""
        number = self._round_of.pop(task_id, None)
        if number is not None:
            self._rounds[number].tasks.discard(task_id)
            if not self._rounds[number].tasks:
                del self._rounds[number]

    def overdue(self, now: float, is_router: Callable[[str], bool]) -> list[str]:
        """Tasks that timed out: they may stop now. The proxy of an awaited router still sends them requests."""
        awaits_router = now < self._unknown_until and any(map(is_router, self._unknown_nodes))
        late = [
            number
            for number, one in self._rounds.items()
            if (one.routed_until if awaits_router else one.until) <= now
        ]
        return [task_id for number in late for task_id in self._end(number)]

    def next_at(self) -> float | None:
        """The next timeout. It has passed while a round waits for a router."""
        return next((one.until for one in self._rounds.values()), None)

    def _let_go(self, numbers: Iterable[int]) -> list[str]:
        """Ends the rounds that all nodes have acknowledged."""
        if self._unknown_nodes:
            return []
        over = [number for number in numbers if not self._rounds[number].nodes]
        return [task_id for number in over for task_id in self._end(number)]

    def _end(self, number: int) -> list[str]:
        tasks = sorted(self._rounds.pop(number).tasks)
        for task_id in tasks:
            del self._round_of[task_id]
        return tasks


@dataclass(slots=True)
class _Told:
    number: int
    """The number of the message."""
    last_round: int
    """The rounds that are acknowledged once the agent has applied the message."""
    networks: frozenset[str]
    """The networks that the message removed."""


class AcknowledgedRounds:
    """The rounds that the agent of one session has acknowledged; a message covers all rounds before it."""

    def __init__(self) -> None:
        """For a new session."""
        self._sent: deque[_Told] = deque()
        self.last_round = 0
        """The latest acknowledged round."""

    @property
    def networks(self) -> frozenset[str]:
        """Networks whose removal is not acknowledged yet: the agent may still use them."""
        return frozenset[str]().union(*(each.networks for each in self._sent))

    def message_sent(self, number: int, last_round: int, networks: frozenset[str]) -> None:
        """Notes that a message was sent which covers the rounds up to ``last_round``."""
        if len(self._sent) >= SENT_MAX:
            networks |= self._sent.pop().networks
        self._sent.append(_Told(number, last_round, networks))

    def nothing_sent(self, last_round: int) -> None:
        """Notes that the rounds up to ``last_round`` required no message."""
        if self._sent:  # it is acknowledged together with the message before
            self._sent[-1].last_round = last_round
        else:
            self.last_round = last_round

    def apply(self, number: int) -> None:
        """The agent has applied all messages up to ``number``."""
        while self._sent and self._sent[0].number <= number:
            self.last_round = self._sent.popleft().last_round
