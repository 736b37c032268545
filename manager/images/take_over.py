"""Tracks which nodes have reported their images to the leader: until then it does not say that no node has one."""

from collections.abc import Mapping
from math import inf
from typing import Final

from common.model.node import Node, is_down
from common.system.clock import Clock

TOLD_SECONDS_MAX: Final = 5.0
"""After a change of leader. Most agents come to a new one within this time; those of former releases tell nothing."""
SILENT_SECONDS: Final = 1.0
"""An agent of release 0.1.0 that has said nothing for so long after it came has no images."""
EXPECTED_SECONDS_MAX: Final = 30.0
"""How long the report of a node that is not down is expected, after a change of leader or the end of its session."""


class TakeOver:
    """Begins with the leadership."""

    def __init__(self, nodes: Mapping[str, Node], clock: Clock) -> None:
        self._clock = clock
        self._ends_at = clock.monotonic() + TOLD_SECONDS_MAX
        self._awaited = [node.id for node in nodes.values() if not is_down(node)]
        self._told_at: dict[str, float] = {}
        self._expected = dict.fromkeys(self._awaited, clock.monotonic() + EXPECTED_SECONDS_MAX)
        """Until when the report of each node is expected."""
        self._reporting: set[str] = set()
        """Nodes whose agents will send ``ImagesReported``."""

    def opened(self, node_id: str, *, reports_end: bool = False) -> None:
        """The node's agent is connected; ``reports_end``: it says when its first report is complete."""
        if reports_end:
            self._reporting.add(node_id)
            self._expected[node_id] = self._clock.monotonic() + EXPECTED_SECONDS_MAX
            return
        self._expected[node_id] = self._clock.monotonic() + SILENT_SECONDS
        if self._awaited:
            self._told_at[node_id] = self._expected[node_id]

    def closed(self, node_id: str) -> None:
        """The node's session has ended: it is likely to come back."""
        self._reporting.discard(node_id)
        self._expected[node_id] = self._clock.monotonic() + EXPECTED_SECONDS_MAX

    def told(self, node_id: str, *, is_end: bool = False) -> None:
        """The agent has reported images; ``is_end``: it has sent ``ImagesReported``."""
        if node_id in self._reporting and not is_end:
            return
        self._reporting.discard(node_id)
        self._expected.pop(node_id, None)
        if self._awaited:
            self._told_at[node_id] = self._clock.monotonic()

    def is_over(self, asking: str = "") -> bool:
        """Whether all nodes have reported, or have had enough time. An old agent reports before it asks."""
        now = self._clock.monotonic()
        while self._awaited and (
            now >= self._ends_at or self._told_at.get(self._awaited[-1], inf) <= now
        ):
            self._awaited.pop()
        return not self._awaited or (self._awaited == [asking] and asking not in self._reporting)

    def unheard(self, nodes: Mapping[str, Node]) -> Node | None:
        """A node that may have any image: it is not down, and its report is still expected."""
        now, found, over = self._clock.monotonic(), None, []
        for node_id, until in self._expected.items():
            node = nodes.get(node_id)
            if until > now and node is not None and not is_down(node):
                found = node
                break
            over.append(node_id)
        for node_id in over:
            del self._expected[node_id]
        return found
