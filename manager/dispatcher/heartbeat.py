"""Heartbeat deadlines of nodes. Pure."""

import heapq


class Heartbeats:
    """A deadline for each node.

    A heartbeat updates one dictionary entry; the heap is corrected lazily when a deadline is reached.
    """

    def __init__(self) -> None:
        self._until: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []
        self._in_heap: dict[str, float] = {}

    def __len__(self) -> int:
        return len(self._until)

    def count_before(self, moment: float) -> int:
        """The number of deadlines before this moment."""
        return sum(until < moment for until in self._until.values())

    def expect(self, node_id: str, until: float) -> None:
        """Sets the deadline of a node, replacing the former one."""
        self._until[node_id] = until
        if until < self._in_heap.get(node_id, float("inf")):
            self._push(node_id, until)

    def forget(self, node_id: str) -> None:
        """Removes the deadline of a node."""
        self._until.pop(node_id, None)

    def extend(self, until: float) -> int:
        """Extends all deadlines before ``until`` to ``until``; gives their number."""
        spared = [node_id for node_id, at in self._until.items() if at < until]
        for node_id in spared:
            self._until[node_id] = until
        return len(spared)

    def overdue(self, now: float) -> list[str]:
        """Removes and gives the nodes whose deadline has passed."""
        found = []
        while self._heap and self._heap[0][0] <= now:
            at, node_id = heapq.heappop(self._heap)
            if self._in_heap.get(node_id) != at:
                continue  # replaced by an earlier entry, which was handled
            del self._in_heap[node_id]
            until = self._until.get(node_id)
            if until is not None and until > now:
                self._push(node_id, until)
            elif until is not None:
                del self._until[node_id]
                found.append(node_id)
        return found

    def next_at(self) -> float | None:
        """No deadline passes before this moment."""
        return self._heap[0][0] if self._heap else None

    def _push(self, node_id: str, until: float) -> None:
        self._in_heap[node_id] = until
        heapq.heappush(self._heap, (until, node_id))
