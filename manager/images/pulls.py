"""The pulls by name that are under way on the nodes of managers, for their users."""

from typing import Final

from common.cache import BoundedCache

PULLS_PER_NODE_MAX: Final = 100
"""Of a further one the oldest ends. If that is still under way, its node asks for the image again."""


class Pulls:
    """By node. A pull also ends with the session of its node, which then asks again."""

    def __init__(self) -> None:
        self._of: dict[str, BoundedCache[str, None]] = {}

    def begin(self, node_id: str, pull_id: str) -> None:
        """Notes a pull, or notes it again."""
        self._of.setdefault(node_id, BoundedCache(PULLS_PER_NODE_MAX)).put(pull_id, None)

    def end(self, node_id: str, pull_id: str) -> None:
        """The pull is over. Does nothing if it is not under way."""
        if pulls := self._of.get(node_id):
            pulls.pop(pull_id, None)
        if not pulls:
            self.forget(node_id)

    def forget(self, node_id: str) -> None:
        """The node is not connected any more."""
        self._of.pop(node_id, None)

    def has(self, node_id: str, pull_id: str) -> bool:
        """Whether a pull is under way."""
        return pull_id in self._of.get(node_id, ())
