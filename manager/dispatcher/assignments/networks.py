"""The network records that one agent has, and those that it should have."""

from collections import Counter
from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Final

from common.engine_api.network_report import digest
from common.protocol.network_records import EVERYWHERE, ROUTERS, Record, record_key
from manager.dispatcher.assignments.diffs import RecordDiff, diff_records, merge_diffs
from manager.dispatcher.assignments.network_records import Before, RecordTable, networks_of_task
from manager.store.state import State

_NOTHING: Final[Before] = MappingProxyType({})


class KnownNetworks:
    """The networks of one agent: that of all nodes, the ingress network, those of its tasks, and routes.

    Only the records that changed since the last message are kept here, with their former values: thousands of
    agents have thousands of records each. Most have the same ones, so the table computes and caches the
    differences.
    """

    def __init__(
        self,
        table: RecordTable,
        sums: Mapping[str, bytes] = MappingProxyType({}),
        *,
        node_id: str = "",
    ) -> None:
        """``sums`` are the checksums of the records that the agent kept from its last session."""
        self._table, self._sums, self._node_id = table, sums, node_id
        self._networks_of: dict[str, frozenset[str]] = {}
        self._tasks: Counter[str] = Counter()
        self._changed: dict[str, Before] = {}
        """Former values of records that changed since the last message, by network."""
        self.networks: frozenset[str] = frozenset()
        """The networks whose records were sent."""

    def records_changed(self, network_id: str, before: Before) -> None:
        """Notes changed records of a network with their former values."""
        if network_id in self.networks:
            sent = self._changed.get(network_id)
            self._changed[network_id] = (
                before if sent is None else self._table.merge_sent(sent, before)
            )

    @property
    def has_unsent(self) -> bool:
        """Whether changes wait for the next message."""
        return bool(self._changed)

    def settle(self, tasks: Mapping[str, frozenset[str]], *, may_wait: bool = False) -> RecordDiff:
        """Updates the networks of some tasks; gives all records to send and to remove.

        With ``may_wait`` there are none, unless the agent's networks change.
        """
        for task_id, networks in tasks.items():
            self._tasks.subtract(self._networks_of.pop(task_id, frozenset()))
            self._tasks.update(networks)
            if networks:
                self._networks_of[task_id] = networks
        before, self.networks = self.networks, self._networks()
        if may_wait and before == self.networks:
            return RecordDiff()
        return merge_diffs((*self._left(before - self.networks), *self._changed_and_new(before)))

    def _left(self, networks: frozenset[str]) -> Iterator[RecordDiff]:
        """Records of networks that the agent no longer needs."""
        for network_id in sorted(networks):
            changed = self._changed.pop(network_id, _NOTHING)
            yield diff_records({**self._table.of(network_id), **changed}, {})

    def _changed_and_new(self, before: frozenset[str]) -> Iterator[RecordDiff]:
        """Changed records of known networks, and all records of new networks."""
        changed, self._changed = self._changed, {}
        for network_id, sent in changed.items():
            yield self._table.diff(network_id, sent)
        sums, self._sums = self._sums, {}
        for network_id in sorted(self.networks - before):
            if network_id in sums and sums[network_id] == self._table.sum_of(network_id):
                yield RecordDiff(kept=(network_id,))
            else:
                yield self._table.diff(network_id)

    def _networks(self) -> frozenset[str]:
        own = (network_id for network_id, count in self._tasks.items() if count > 0)
        routes = (ROUTERS,) if self._table.is_router(self._node_id) else ()
        return frozenset((EVERYWHERE, self._table.ingress_id(), *routes, *own))


class ExpectedRecords:
    """The records that nodes should have, for one state of the store."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._table = RecordTable(state)
        self._digests: dict[str, str] = {}

    def digests(self, node_id: str) -> Mapping[str, str]:
        """The digests of the records that the node should have, by key."""
        return {key: self._digest(key, record) for key, record in self.of(node_id).items()}

    def of(self, node_id: str) -> Mapping[str, Record]:
        """The records that the node should have, by key."""
        tasks = {
            task.id: networks_of_task(task, node_id) for task in self._state.tasks_of_node(node_id)
        }
        diff = KnownNetworks(self._table, node_id=node_id).settle(tasks)
        return {record_key(record): record for record in diff.given}

    def _digest(self, key: str, record: Record) -> str:
        """Cached, as most records go to many nodes."""
        if key not in self._digests:
            self._digests[key] = digest(record)
        return self._digests[key]
