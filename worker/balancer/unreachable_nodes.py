"""Pure: the managers' records, changed so that unreachable nodes are used last.

Tasks on a suspected node get no new connections as long as another task of their service serves. Existing connections
go on, since it may be a false alarm. The same holds for nodes that the managers know to be unreachable from here.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields
from itertools import islice

from common.model.traffic import TrafficStage
from common.network.data_path import Transport, mesh_address, stand_in_text
from common.protocol.forced_encryption import without_forced_encryption
from common.protocol.network_records import EndpointRecord, NetworkRecord, NodeRecord, Record

ASKED_TASKS_MAX = 2
"""Of one node, beside the node itself."""

_ServiceKey = tuple[str, str]
"""A network, and a service on it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SuspectedEndpoint(EndpointRecord):
    """A task that would serve, on a node that does not answer. Never sent over the network."""


def is_backend(endpoint: EndpointRecord) -> bool:
    """Whether a load balancer has to know of it. It need not while the task starts or drains."""
    return endpoint.is_serving or endpoint.is_lost or isinstance(endpoint, SuspectedEndpoint)


class EffectiveRecords:
    """The records with the current suspicions applied, updated incrementally."""

    def __init__(self, node_id: str) -> None:
        """Holds nothing yet; ``node_id`` is this node, which is never suspected."""
        self.records: dict[str, Record] = {}
        """The records as the data path gets them."""
        self._node_id = node_id
        self._encrypts_all = False
        self._suspected: frozenset[str] = frozenset()
        self._serving: defaultdict[_ServiceKey, dict[str, EndpointRecord]] = defaultdict(dict)
        """The serving tasks by their record keys, as the managers sent them."""
        self._served: dict[str, _ServiceKey] = {}
        """By key of these."""
        self._tasks: defaultdict[str, dict[str, str]] = defaultdict(dict)
        """By node, and by key: where this host reaches the task, "" where it does not."""
        self._peers: Mapping[str, Sequence[str]] | None = None
        self._impaired: dict[str, NodeRecord] = {}
        """By id, the nodes that cannot serve a network or have a broken path."""

    def update(self, received: Mapping[str, Record], changed: Collection[str]) -> frozenset[str]:
        """Applies changed records; returns the keys of all effective records that differ."""
        self._peers = None
        own = received.get(f"node/{self._node_id}")
        self._encrypts_all = isinstance(own, NodeRecord) and own.stage >= TrafficStage.SENDING
        touched = {self._drop(key) for key in changed if key in self._served}
        present = {
            key: without_forced_encryption(received[key]) for key in changed if key in received
        }
        for key in changed:
            self.records.pop(key, None)
        self.records.update(present)
        for key, record in present.items():
            if isinstance(record, EndpointRecord) and record.is_serving and record.service_id:
                touched.add(self._add(key, record))
        if self._note_impaired(changed):
            touched = set(self._serving)
        elif not (self._suspected or self._impaired):
            touched = set()
        return frozenset(changed) | self._apply_suspicion(touched)

    def suspect(self, nodes: Collection[str]) -> frozenset[str]:
        """Sets the suspected nodes; returns the keys of all effective records that differ."""
        self._suspected = frozenset(nodes) - {self._node_id}
        return self._apply_suspicion(tuple(self._serving))

    def peers(self) -> Mapping[str, Sequence[str]]:
        """The other nodes with serving tasks, each with the addresses to probe.

        A firewall may drop probes to the node itself, but pass those to its tasks.
        """
        if self._peers is not None:
            return self._peers
        found: dict[str, Sequence[str]] = {}
        for node_id, tasks in self._tasks.items():
            node = self.records.get(f"node/{node_id}")
            if isinstance(node, NodeRecord) and node.address and node_id != self._node_id:
                reached = islice(filter(None, tasks.values()), ASKED_TASKS_MAX)
                # Behind NAT, a router answers at the node's address, whether the node runs or not.
                address = str(mesh_address(node.number)) if self._encrypts_all else node.address
                found[node_id] = (address, *reached)
        self._peers = found
        return found

    def _note_impaired(self, changed: Collection[str]) -> bool:
        """Returns whether any service may be affected."""
        is_news = False
        for key in changed:
            kind, _, node_id = key.partition("/")
            if kind == "node":
                before, node = self._impaired.pop(node_id, None), self.records.get(key)
                if isinstance(node, NodeRecord) and (node.unserved or node.broken_paths):
                    self._impaired[node_id] = node
                is_news |= before != self._impaired.get(node_id)
            is_news |= (kind == "network" or node_id == self._node_id) and bool(self._impaired)
        return is_news

    def _is_cut_off(self, task: EndpointRecord) -> bool:
        if not self._impaired or task.node_id == self._node_id:
            return False
        record = self.records.get(f"network/{task.network_id}")
        is_encrypted = isinstance(record, NetworkRecord) and record.network.is_encrypted
        transport = Transport.WIREGUARD if is_encrypted or self._encrypts_all else Transport.VXLAN
        return any(
            transport in end.unserved
            or task.network_id in end.unserved
            or f"{transport}/{self._node_id}" in end.broken_paths
            for end in filter(None, map(self._impaired.get, (task.node_id, self._node_id)))
        )

    def _add(self, key: str, record: EndpointRecord) -> _ServiceKey:
        place = self._served[key] = record.network_id, record.service_id
        self._serving[place][key] = record
        network = self.records.get(f"network/{record.network_id}")
        is_mesh = isinstance(network, NetworkRecord) and network.network.spec.ingress
        addresses = (one.partition("/")[0] for one in record.addresses if ":" not in one)
        reached = next(map(stand_in_text, addresses), "") if is_mesh else ""
        self._tasks[record.node_id][key] = reached
        return place

    def _drop(self, key: str) -> _ServiceKey:
        place = self._served.pop(key)
        node_id = self._serving[place].pop(key).node_id
        del self._tasks[node_id][key]
        if not self._serving[place]:
            del self._serving[place]
        if not self._tasks[node_id]:
            del self._tasks[node_id]
        return place

    def _apply_suspicion(self, places: Iterable[_ServiceKey]) -> frozenset[str]:
        """Marks the tasks of these services on suspected or cut-off nodes, if a better one serves."""
        changed = set()
        for place in places:
            tasks = self._serving.get(place, {})
            ranks = {
                key: (self._is_cut_off(task), task.node_id in self._suspected)
                for key, task in tasks.items()
            }
            best = min(ranks.values(), default=None)
            for key, task in tasks.items():
                shown = task if ranks[key] == best else as_suspected(task)
                if self.records[key] != shown:
                    self.records[key] = shown
                    changed.add(key)
        return frozenset(changed)


def as_suspected(task: EndpointRecord) -> SuspectedEndpoint:
    """The effective record of a task on a suspected node."""
    received = {one.name: getattr(task, one.name) for one in fields(task)}
    return SuspectedEndpoint(**{**received, "is_serving": False})
