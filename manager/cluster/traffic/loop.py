"""The controller of a switch."""

from collections.abc import Iterable

from common.model.cluster import Cluster, traffic_of
from common.model.node import Node
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.watch import Changed


class TrafficLoop:
    """It has one key while a switch lasts."""

    name = "traffic"
    kinds = (Cluster, Node)
    settle_seconds = 0.1

    def __init__(self) -> None:
        self._since = 0.0
        """When this leader first saw a switch. Without a leader, no node can confirm a stage."""

    def keys(self, state: State) -> Iterable[str]:
        """That key."""
        return (self.name,) * traffic_of(state.cluster()).is_switching

    def touched(self, state: State, changed: Changed) -> Iterable[str]:  # noqa: ARG002 - a Loop's
        """Any report may end a stage."""
        return self.keys(state)

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Begins the next stage."""
        from manager.cluster.traffic.switch import advance  # noqa: PLC0415 - rarely needed

        cluster, self._since = state.cluster(), self._since or now
        return (
            advance(state, cluster, self._since, now)
            if cluster and self.keys(state)
            else Decision()
        )
