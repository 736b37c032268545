"""Orphans tasks with a lease on nodes that are down, once the lease has surely expired.

Until then such a task stays wanted on its node, and its slot gets no replacement.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

from common.model.node import Node, is_down
from common.model.task import Task
from common.services.disconnect import granting_standbys, silence_seconds_until_stopped
from manager.orchestrator.node_loss import orphaned
from manager.orchestrator.slots import has_ended, was_assigned
from manager.store.changes import Change, Update
from manager.store.decision import Decision, soonest

LEASE_EXPIRED = (
    "stopped by its node, which had no contact with a manager for longer than the task allows"
)
PAUSED_PER_ENTRY_MAX = 32
"""So that they share an entry with the update of their node, which triggers the next decision."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SilentNode:
    """A node that is down, with its tasks."""

    node: Node
    tasks: Collection[Task]
    silent_seconds: float
    """How long it has surely been without contact to a manager, as measured by this one."""
    may_be_renewed: Callable[[Task], bool] = lambda _: False
    is_handed_over: Callable[[Task], bool] = lambda _: False
    """As in ``manager.volumes.grants``."""


class Silences:
    """Since when nodes that are down have been silent, by this manager's monotonic clock.

    The silence before a node went down counts only if this manager saw it go down. Otherwise the count begins now.
    """

    def __init__(self) -> None:
        self._since: dict[str, tuple[int, float]] = {}
        """The last seen version of each node that is down, and since when it is silent."""

    def begin(self, nodes: Iterable[Node], at: float) -> None:
        """Starts over with the present nodes."""
        self._since = {node.id: (node.version, at) for node in nodes if is_down(node)}

    def note(self, node: Node | None, node_id: str, at: float) -> None:
        """Takes in a changed or removed node."""
        if node is None or not is_down(node):
            self._since.pop(node_id, None)
            return
        _, since = self._since.get(node_id, (0, at - node.status.silent_seconds))
        self._since[node_id] = (node.version, since)

    def seconds(self, node: Node, at: float) -> float:
        """How long the node has been silent; 0.0 if it has changed since it was last noted."""
        version, since = self._since.get(node.id, (0, at))
        return at - since if version == node.version else 0.0


def decide(view: SilentNode, now: float) -> Decision:
    """Orphans the tasks whose lease has surely expired, and schedules the next check."""
    changes: list[Change] = []
    later: list[float] = []
    may_be_paused = False
    for task in view.tasks:
        needed = silence_seconds_until_stopped(task, view.node)
        if needed is None or has_ended(task) or not was_assigned(task):
            continue
        if view.may_be_renewed(task):
            continue
        if needed <= view.silent_seconds or view.is_handed_over(task):
            may_be_paused = may_be_paused or bool(granting_standbys(task))
            changes.append(orphaned(task, now, LEASE_EXPIRED))
        else:
            later.append(now + needed - view.silent_seconds)
    if may_be_paused:
        # A node that has returned meanwhile resumes it: the store then rejects the entry.
        changes = [Update(object=view.node), *changes[:PAUSED_PER_ENTRY_MAX]]
    return Decision(changes=tuple(changes), look_again_at=soonest(*later))
