"""The controller of sites."""

from collections.abc import Iterable
from itertools import islice
from typing import Final

from common.model.cluster import Cluster
from common.model.node import Node, is_down
from manager.store.changes import Update
from manager.store.decision import Decision, NewId
from manager.store.indexes import SURVEYED
from manager.store.state import State
from manager.store.watch import Changed

NODES_PER_ENTRY: Final = 100


class SiteLoop:
    """It has one key, and none on a single LAN."""

    name = "sites"
    kinds = (Cluster, Node)
    settle_seconds = 0.1

    def keys(self, state: State) -> Iterable[str]:
        """That key."""
        return (self.name,) * bool(state.nodes_by_report.of(SURVEYED))

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """Most changes of a node do not matter."""
        return self.keys(state) if _inputs(changed.old) != _inputs(changed.new) else ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Stores the changed sites."""
        from manager.cluster.traffic.sites import regrouped  # noqa: PLC0415 - only with distant nodes

        nodes = islice(regrouped(state), NODES_PER_ENTRY)
        return Decision(changes=tuple(Update(object=node) for node in nodes))


def _inputs(item: object) -> object:
    if not isinstance(item, Node):
        return item
    reported = item.description.overlay.distances, item.description.features
    return item.site, item.is_anchor, item.spec.role, is_down(item), reported
