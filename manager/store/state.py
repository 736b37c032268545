"""The replicated state: the tables of ``kinds.py``, and their queries."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final, TypeVar

from common.errors import InvalidInputError, NotFoundError
from common.model.clone import Clone
from common.model.cluster import Cluster
from common.model.config import Config
from common.model.endpoint import Protocol
from common.model.failure import Failure
from common.model.meta import Stored
from common.model.network import Network
from common.model.node import Node
from common.model.pair import SyncFigures
from common.model.secret import Secret
from common.model.service import Service
from common.model.standby import Standby
from common.model.swarm_time import SWARM_TIME_ID, WALL_TIME, SwarmTime
from common.model.task import Task, TaskState, slot_name, task_name
from common.model.volume import VolumeCopy, VolumeMove
from common.text.matches import listed
from manager.store.indexes import ANCHOR, MANY_LABELS, Names, hosts_of, image_word, wildcards_over
from manager.store.kinds import KINDS, StoredObject, SwarmTables
from manager.store.queries import BackupQueries, RestoreQueries, VolumeQueries
from manager.store.watch import Changed

S = TypeVar("S", bound=Stored)
Named = Service | Secret | Config | Network
"""The kinds whose names are unique."""
_ALWAYS_LISTED: Final = (Cluster, Node, Service, Task)


class State(SwarmTables):
    """The replicated state of the swarm.

    Objects are immutable and shared. Tables and returned collections are live: read them without awaiting in
    between.
    """

    def __init__(self) -> None:
        super().__init__()
        self.index = 0
        """The Raft index of the last applied entry."""
        self.epoch = 0
        """The Raft index of the entry that began the present leader epoch; 0: there was none."""

    # ------------------------------------------------------------------------------- looking

    @property
    def volumes(self) -> VolumeQueries:
        """Queries of volume copies and moves."""
        return VolumeQueries(self)

    @property
    def backup(self) -> BackupQueries:
        """Queries of the backup settings, backups and their parts."""
        return BackupQueries(self)

    @property
    def restore(self) -> RestoreQueries:
        """Queries of the volumes of restores."""
        return RestoreQueries(self)

    @property
    def time(self) -> SwarmTime:
        """How swarm time relates to the calendar and to the nodes' clocks."""
        return self.times.get(SWARM_TIME_ID, WALL_TIME)

    def last_written_at(self) -> float:
        """The time of the latest write that has left an object. It reads all of them."""
        times = (
            item.updated_at for kind in self.kinds() for item in self.table(kind.model).values()
        )
        return max(times, default=0.0)

    def cluster(self) -> Cluster | None:
        """The cluster object; None before the swarm is initialized."""
        return next(iter(self.clusters.values()), None)

    def has_sites(self) -> bool:
        """Whether the nodes that are up form several sites."""
        return len(self.nodes_by_report.of(ANCHOR)) > 1

    def tasks_of_service(self, service_id: str) -> Collection[Task]:
        """The tasks of a service, which may be deleted already."""
        return self.tasks_by_service.of(service_id)

    def tasks_of_node(self, node_id: str) -> Collection[Task]:
        """The tasks of a node, which may be removed already."""
        return self.tasks_by_node.of(node_id)

    def failures_of(self, service_id: str) -> tuple[Failure, ...]:
        """The last failures of a service, oldest first."""
        history = self.failure_histories.get(service_id)
        return () if history is None else history.failures

    def service_named(self, name: str) -> Service | None:
        """The service with exactly that name."""
        return self.service_names.named(name)

    def service_holding_name(self, name: str) -> Service | None:
        """The service that conflicts with that name, in any case."""
        return self.service_names.holder(name)

    def services_with_id_prefix(self, prefix: str) -> Iterator[Service]:
        """The services whose ids begin so."""
        return map(self.services.__getitem__, self.sorted_service_ids.starting_with(prefix))

    def services_with_name_prefix(self, prefix: str) -> Iterator[Service]:
        """The services whose names begin so."""
        names = self.sorted_service_names.starting_with(prefix)
        return (service for name in names if (service := self.service_named(name)) is not None)

    def services_labelled(self, label: str) -> Collection[Service]:
        """The services with a label, written ``key=value``."""
        indexed, others = self.services_by_label.of(label), self.services_by_label.of(MANY_LABELS)
        if not others:
            return indexed
        key, _, value = label.partition("=")
        return [*indexed, *(one for one in others if one.spec.labels.get(key) == value)]

    def services_with_image_like(self, stack: str) -> Collection[Service]:
        """The services whose image may be named after a stack: it begins with the same word."""
        return self.services_by_image_word.of(image_word(f"{stack}-"))

    def services_publishing(self, protocol: Protocol, port: int) -> Collection[Service]:
        """The services that publish an ingress port, requested or allocated."""
        return self.services_by_ingress_port.of((protocol, port))

    def services_with_port(self, protocol: Protocol, port: int) -> Collection[Service]:
        """The services that publish a port in any mode, or whose tasks still do during an update."""
        key = protocol, port
        indexes = self.services_by_ingress_port, self.services_by_host_port
        found = {service.id: service for index in indexes for service in index.of(key)}
        for service_id in self.task_ports.of(key):
            service = self.services.get(service_id)
            if service is not None:
                found[service_id] = service
        return found.values()

    def name_holder(self, model: type[Named], name: str) -> Named | None:
        """The object of a kind that conflicts with that name, in any case."""
        names: Mapping[type, Names[Any]] = {
            Service: self.service_names,
            Secret: self.secret_names,
            Config: self.config_names,
            Network: self.network_names,
        }
        return names[model].holder(name)

    def network_holding_name(self, name: str) -> Network | None:
        """The network that conflicts with that name, in any case."""
        return self.network_names.holder(name)

    def services_with_host(self, name: str) -> Collection[Service]:
        """The services with a route for a host name."""
        return self.services_by_host.of(name)

    def names_below(self, wildcard: str) -> Iterator[str]:
        """The stored and the requested host names that a wildcard covers. The latter may repeat."""
        yield from (one.id for one in self.hosts_by_wildcard.of(wildcard))
        for service in self.services_by_wildcard.of(wildcard):
            names = sorted(one for one in hosts_of(service) if one not in self.route_hosts)
            yield from (one for one in names if wildcard in wildcards_over([one]))

    def clone_named(self, stack: str) -> Clone | None:
        """The clone that a stack is, if it is one."""
        return next(iter(self.clones_by_name.of(stack)), None)

    def is_rehearsal(self, stack: str) -> bool:
        """Whether a stack is the temporary clone of a rehearsal."""
        return any(one.rehearsal for one in self.clones_by_name.of(stack))

    def route_count(self) -> int:
        """The number of routes of all services."""
        return len(self.services_by_route.keys())

    def has_routes_besides(self, service_name: str) -> bool:
        """Whether another service has a route."""
        index = self.services_by_host
        return any(one.spec.name != service_name for host in index.keys() for one in index.of(host))  # noqa: SIM118 - no mapping

    def ingress_network(self) -> Network | None:
        """The network that carries the routing mesh."""
        return self.networks.get(self.ingress.id)

    def services_using_network(self, network_id: str) -> Collection[Service]:
        """The services that use the network."""
        return self.services_by_network.of(network_id)

    def services_with_tasks_on(self, network_id: str) -> Collection[Service]:
        """The services whose tasks have an address on the network, also if an update has removed it from them."""
        found = map(self.services.get, self.task_networks.of(network_id))
        return [service for service in found if service is not None]

    def attachment_tasks_on(self, network_id: str) -> Collection[Task]:
        """The attachment tasks of standalone containers on it."""
        return self.attachment_tasks.on(network_id)

    def services_using_secret(self, secret_id: str) -> Collection[Service]:
        """The services that use the secret."""
        return self.services_by_secret.of(secret_id)

    def services_using_config(self, config_id: str) -> Collection[Service]:
        """The services that use the config."""
        return self.services_by_config.of(config_id)

    def services_depending_on(self, name: str) -> Collection[Service]:
        """The services that depend on the service of that name (label ``swarmd.depends-on``)."""
        return self.services_by_dependency.of(name)

    def find_service(self, reference: str) -> Service:
        """Finds a service by id, name or unique id prefix.

        Raises:
            NotFoundError: there is none.
            InvalidInputError: several ids begin so.
        """
        return _find("service", reference, self.services, [self.service_named(reference)])

    def find_secret(self, reference: str) -> Secret:
        """Finds a secret, as ``find_service``."""
        return _find("secret", reference, self.secrets, [self.secret_names.named(reference)])

    def find_config(self, reference: str) -> Config:
        """Finds a config, as ``find_service``."""
        return _find("config", reference, self.configs, [self.config_names.named(reference)])

    def find_network(self, reference: str) -> Network:
        """Finds a cluster network, as ``find_service``."""
        return _find("network", reference, self.networks, [self.network_names.named(reference)])

    def find_node(self, reference: str) -> Node:
        """Finds a node by id, name, hostname or unique id prefix.

        Raises:
            NotFoundError: there is none.
            InvalidInputError: several are called or begin so.
        """
        called = (
            node
            for node in self.nodes.values()
            if reference in (node.spec.name, node.description.hostname)
        )
        return _find("node", reference, self.nodes, called)

    def find_task(self, reference: str) -> Task:
        """Finds a task by id, name (``web.1.<id>``), slot (``web.1``) or unique id prefix.

        Raises:
            NotFoundError: there is none.
            InvalidInputError: several ids begin so.
        """
        named = self.tasks.get(reference.rpartition(".")[2])
        if named is not None and task_name(named) == reference:
            return named
        return _find("task", reference, self.tasks, self.tasks_of_slot(reference)[-1:])

    def tasks_of_slot(self, reference: str) -> list[Task]:
        """The tasks of the slot ``web.1``, or ``web.NODE`` of a global service; last the one that is to run."""
        name, _, slot = reference.partition(".")
        service = self.service_named(name)
        if service is None or not slot:
            return []
        of_service = self.tasks_of_service(service.id)
        found = [task for task in of_service if slot == slot_name(task)]
        if not found:
            found = [task for task in of_service if not task.slot and slot == self._hostname(task)]
        return sorted(found, key=_how_current)

    def _hostname(self, task: Task) -> str:
        node = self.nodes.get(task.node_id)
        return "" if node is None else node.description.hostname

    def objects(self) -> dict[str, list[StoredObject]]:
        """All objects by table, as a copy.

        Tables that release 0.1.0 does not know are omitted while they are empty, so that it can read the
        result.
        """
        tables = ((kind, self.table(kind.model)) for kind in KINDS.values())
        return {
            kind.table: [*rows.values()]
            for kind, rows in tables
            if rows or kind.model in _ALWAYS_LISTED
        }

    def excerpt(self, service: Service) -> "State":
        """A copy for a thread, with only the nodes, volume copies and moves, and the service's tasks and claims."""
        part = State()
        for model in (Node, VolumeCopy, VolumeMove):
            part._tables[model].rows.update(self.table(model))
        part.tasks_by_service.copy_group(self.tasks_by_service, service.id)
        part.copies_by_service.copy_group(self.copies_by_service, service.spec.name)
        part.claims.copy_ids.update(self.claims.copy_ids)
        return part

    def counts(self) -> dict[str, int]:
        """The number of objects by table, for the kinds that every release has."""
        kinds = (kind for kind in KINDS.values() if kind.feature is None)
        return {kind.table: len(self.table(kind.model)) for kind in kinds}

    # ------------------------------------------------------------------------------- writing

    def put(self, index: int, changed: Iterable[Changed]) -> None:
        """Applies the effects of an entry. Only the state machine calls this."""
        for item in changed:
            self._tables[type(item.new or item.old)].put(item.old, item.new)
        self.index = index

    def note_syncs(self, figures: Mapping[str, SyncFigures]) -> None:
        """Takes in routine syncs, by standby. This is the only change without an entry.

        Whether an entry applies never depends on these fields. Older values are still true as lower bounds, so
        managers may differ in them, and an entry may put earlier ones back.
        """
        for key, new in figures.items():
            old = self.standbys.get(key)
            if old and old.pair and 0 < old.data_at <= new.data_at and old.figures != new:
                self._tables[Standby].put(old, old.with_figures(new))

    def become(self, other: "State") -> None:
        """Takes over the content of ``other``, which must not be used afterwards. Only the state machine calls this."""
        self.__dict__.update(other.__dict__)


def _how_current(task: Task) -> tuple[bool, bool, float]:
    """Orders the tasks of a slot: former ones, one that is to run, the running one."""
    is_running = task.status.state is TaskState.RUNNING
    return task.desired_state <= TaskState.COMPLETE, is_running, task.created_at


def _find(kind: str, reference: str, table: Mapping[str, S], called: Iterable[S | None]) -> S:
    exact = table.get(reference)
    if exact is not None:
        return exact
    found = [item for item in called if item is not None]
    if not found and reference:
        found = [table[object_id] for object_id in table if object_id.startswith(reference)]
    if not found:
        raise NotFoundError(f"{kind} {reference} not found")
    if len(found) > 1:
        matches = listed([(item.id, _words(item)) for item in found])
        raise InvalidInputError(
            f"{kind} {reference} is ambiguous ({len(found)} matches found): {matches}"
        )
    return found[0]


def _words(item: Stored) -> str:
    """What tells an object from others in a message: its name, and its state if it has one."""
    if isinstance(item, Node):
        return f"{item.spec.name or item.description.hostname}, {item.status.state.value}"
    if isinstance(item, Task):
        return f"{item.service_name}.{slot_name(item)}, {item.status.state.name.lower()}"
    return item.spec.name if isinstance(item, Named) else ""
