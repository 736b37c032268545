"""The tables of the store and their queries."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import TypeVar

from common.errors import InvalidInputError, NotFoundError
from common.model.access import Credential, TrustRule
from common.model.backup import Backup, BackupConfig, BackupPart
from common.model.cluster import Cluster
from common.model.config import Config
from common.model.endpoint import Protocol
from common.model.image_tag import ImageTag
from common.model.meta import Stored
from common.model.network import Network
from common.model.node import Node
from common.model.restore import Restore, VolumeRestore
from common.model.secret import Secret
from common.model.service import Service
from common.model.stack import Release, Stack
from common.model.task import Task, TaskState, slot_name, task_name
from common.model.volume import VolumeCopy, VolumeMove
from common.model.webhook import Webhook
from common.system.untracked import untrack
from common.text.matches import listed
from manager.store.backup_tables import BackupTables
from manager.store.changes import StoredObject
from manager.store.indexes import (
    MANY_LABELS,
    AttachmentTasks,
    Names,
    ObjectsByKey,
    ObjectsByKeys,
    Prefixes,
    ServicesByTask,
    configs_of,
    dependencies_of,
    host_ports_of,
    image_word,
    image_word_of,
    labels_of,
    networks_of,
    networks_of_task,
    ports_of,
    ports_of_task,
    secrets_of,
)
from manager.store.restore_tables import RestoreTables
from manager.store.taken import Taken, in_use
from manager.store.volume_tables import VolumeTables
from manager.store.watch import Changed

S = TypeVar("S", bound=Stored)
TRACKED_TASKS_MAX = 10_000
"""Further tasks are hidden from the garbage collector."""


class State:
    """The replicated state of the swarm.

    Objects are immutable and shared. Tables and returned collections are live: read them without awaiting in
    between.
    """

    def __init__(self) -> None:  # noqa: PLR0915 - a statement for each table and index
        self.index = 0
        """The Raft index of the last applied entry."""
        self.epoch = 0
        """The Raft index of the entry that began the present leader epoch; 0: there was none."""
        self._clusters: dict[str, Cluster] = {}
        self._nodes: dict[str, Node] = {}
        self._services: dict[str, Service] = {}
        self._tasks: dict[str, Task] = {}
        self._secrets: dict[str, Secret] = {}
        self._configs: dict[str, Config] = {}
        self._networks: dict[str, Network] = {}
        self._copies: dict[str, VolumeCopy] = {}
        self._moves: dict[str, VolumeMove] = {}
        self._stacks: dict[str, Stack] = {}
        self._releases: dict[str, Release] = {}
        self._image_tags: dict[str, ImageTag] = {}
        self._credentials: dict[str, Credential] = {}
        self.credentials: Mapping[str, Credential] = self._credentials
        self._webhooks: dict[str, Webhook] = {}
        self.webhooks: Mapping[str, Webhook] = self._webhooks
        self._trust_rules: dict[str, TrustRule] = {}
        self.trust_rules: Mapping[str, TrustRule] = self._trust_rules
        self._backup_configs: dict[str, BackupConfig] = {}
        self.backup_configs: Mapping[str, BackupConfig] = self._backup_configs
        self._backups: dict[str, Backup] = {}
        self.backups: Mapping[str, Backup] = self._backups
        self._backup_parts: dict[str, BackupPart] = {}
        self.backup_parts: Mapping[str, BackupPart] = self._backup_parts
        self.backup = BackupTables(self._backup_configs, self._backups)
        """Queries of the backup settings, backups and their parts."""
        self._restores: dict[str, Restore] = {}
        self.restores: Mapping[str, Restore] = self._restores
        self._volume_restores: dict[str, VolumeRestore] = {}
        self.volume_restores: Mapping[str, VolumeRestore] = self._volume_restores
        self.restore = RestoreTables()
        """Queries of the volumes of restores."""
        self.stacks: Mapping[str, Stack] = self._stacks
        self.releases: Mapping[str, Release] = self._releases
        self.image_tags: Mapping[str, ImageTag] = self._image_tags
        self.copies: Mapping[str, VolumeCopy] = self._copies
        self.moves: Mapping[str, VolumeMove] = self._moves
        self.volumes = VolumeTables(self._copies)
        """Queries of volume copies and moves."""
        self.clusters: Mapping[str, Cluster] = self._clusters
        self.nodes: Mapping[str, Node] = self._nodes
        self.services: Mapping[str, Service] = self._services
        self.tasks: Mapping[str, Task] = self._tasks
        self.secrets: Mapping[str, Secret] = self._secrets
        self.configs: Mapping[str, Config] = self._configs
        self.networks: Mapping[str, Network] = self._networks
        self._tasks_by_service: ObjectsByKey[Task] = ObjectsByKey(lambda task: task.service_id)
        self._tasks_by_node: ObjectsByKey[Task] = ObjectsByKey(lambda task: task.node_id)
        self._service_names: Names[Service] = Names()
        self._secret_names: Names[Secret] = Names()
        self._config_names: Names[Config] = Names()
        self._network_names: Names[Network] = Names()
        self._published = ObjectsByKeys(ports_of)
        self._host_published = ObjectsByKeys(host_ports_of)
        self._secret_uses, self._config_uses = ObjectsByKeys(secrets_of), ObjectsByKeys(configs_of)
        self._network_uses = ObjectsByKeys(networks_of)
        self._labelled = ObjectsByKeys(labels_of)
        self._dependents = ObjectsByKeys(dependencies_of)
        self._image_words = ObjectsByKey(image_word_of)
        self._attachment_tasks = AttachmentTasks()
        self._task_ports = ServicesByTask(ports_of_task, "ports")
        self._task_networks = ServicesByTask(networks_of_task, "networks")
        self._service_prefixes = Prefixes(), Prefixes()
        """Ids and names."""
        self.subnets = Taken()
        """The subnets of networks, and those that waiting networks request."""
        self._ingress_id = ""

    # ------------------------------------------------------------------------------- looking

    def cluster(self) -> Cluster | None:
        """The cluster object; None before the swarm is initialized."""
        return next(iter(self._clusters.values()), None)

    def tasks_of_service(self, service_id: str) -> Collection[Task]:
        """The tasks of a service, which may be deleted already."""
        return self._tasks_by_service.of(service_id)

    def tasks_of_node(self, node_id: str) -> Collection[Task]:
        """The tasks of a node, which may be removed already."""
        return self._tasks_by_node.of(node_id)

    def service_named(self, name: str) -> Service | None:
        """The service with exactly that name."""
        return self._service_names.named(name)

    def service_holding_name(self, name: str) -> Service | None:
        """The service that conflicts with that name, in any case."""
        return self._service_names.holder(name)

    def services_with_id_prefix(self, prefix: str) -> Iterator[Service]:
        """The services whose ids begin so."""
        return map(self._services.__getitem__, self._service_prefixes[0].starting_with(prefix))

    def services_with_name_prefix(self, prefix: str) -> Iterator[Service]:
        """The services whose names begin so."""
        names = self._service_prefixes[1].starting_with(prefix)
        return (service for name in names if (service := self.service_named(name)) is not None)

    def services_labelled(self, label: str) -> Collection[Service]:
        """The services with a label, written ``key=value``."""
        indexed, others = self._labelled.of(label), self._labelled.of(MANY_LABELS)
        if not others:
            return indexed
        key, _, value = label.partition("=")
        return [*indexed, *(one for one in others if one.spec.labels.get(key) == value)]

    def services_with_image_like(self, stack: str) -> Collection[Service]:
        """The services whose image may be named after a stack: it begins with the same word."""
        return self._image_words.of(image_word(f"{stack}-"))

    def services_publishing(self, protocol: Protocol, port: int) -> Collection[Service]:
        """The services that publish an ingress port, requested or allocated."""
        return self._published.of((protocol, port))

    def services_with_port(self, protocol: Protocol, port: int) -> Collection[Service]:
        """The services that publish a port in any mode, or whose tasks still do during an update."""
        key = protocol, port
        found = {
            service.id: service
            for service in (*self._published.of(key), *self._host_published.of(key))
        }
        for service_id in self._task_ports.of(key):
            service = self._services.get(service_id)
            if service is not None:
                found[service_id] = service
        return found.values()

    def secret_holding_name(self, name: str) -> Secret | None:
        """The secret that conflicts with that name, in any case."""
        return self._secret_names.holder(name)

    def config_holding_name(self, name: str) -> Config | None:
        """The config that conflicts with that name, in any case."""
        return self._config_names.holder(name)

    def network_holding_name(self, name: str) -> Network | None:
        """The network that conflicts with that name, in any case."""
        return self._network_names.holder(name)

    def ingress_network(self) -> Network | None:
        """The network that carries the routing mesh."""
        return self._networks.get(self._ingress_id)

    def services_using_network(self, network_id: str) -> Collection[Service]:
        """The services that use the network."""
        return self._network_uses.of(network_id)

    def services_with_tasks_on(self, network_id: str) -> Collection[Service]:
        """The services whose tasks have an address on the network, also if an update has removed it from them."""
        found = map(self._services.get, self._task_networks.of(network_id))
        return [service for service in found if service is not None]

    def attachment_tasks_on(self, network_id: str) -> Collection[Task]:
        """The attachment tasks of standalone containers on it."""
        return self._attachment_tasks.on(network_id)

    def services_using_secret(self, secret_id: str) -> Collection[Service]:
        """The services that use the secret."""
        return self._secret_uses.of(secret_id)

    def services_using_config(self, config_id: str) -> Collection[Service]:
        """The services that use the config."""
        return self._config_uses.of(config_id)

    def services_depending_on(self, name: str) -> Collection[Service]:
        """The services that depend on the service of that name (label ``swarmd.depends-on``)."""
        return self._dependents.of(name)

    def find_secret(self, reference: str) -> Secret:
        """Finds a secret by id, name or unique id prefix.

        Raises:
            NotFoundError: there is none.
            InvalidInputError: several ids begin so.
        """
        named = self._secret_names.named(reference)
        return _find("secret", reference, self._secrets, (named,) if named else ())

    def find_config(self, reference: str) -> Config:
        """Finds a config by id, name or unique id prefix.

        Raises:
            NotFoundError: there is none.
            InvalidInputError: several ids begin so.
        """
        named = self._config_names.named(reference)
        return _find("config", reference, self._configs, (named,) if named else ())

    def find_network(self, reference: str) -> Network:
        """Finds a cluster network by id, name or unique id prefix.

        Raises:
            NotFoundError: there is none.
            InvalidInputError: several ids begin so.
        """
        named = self._network_names.named(reference)
        return _find("network", reference, self._networks, (named,) if named else ())

    def find_service(self, reference: str) -> Service:
        """Finds a service by id, name or unique id prefix.

        Raises:
            NotFoundError: there is none.
            InvalidInputError: several ids begin so.
        """
        named = self.service_named(reference)
        return _find("service", reference, self._services, (named,) if named else ())

    def find_node(self, reference: str) -> Node:
        """Finds a node by id, name, hostname or unique id prefix.

        Raises:
            NotFoundError: there is none.
            InvalidInputError: several are called or begin so.
        """
        called = (
            node
            for node in self._nodes.values()
            if reference in (node.spec.name, node.description.hostname)
        )
        return _find("node", reference, self._nodes, called)

    def find_task(self, reference: str) -> Task:
        """Finds a task by id, name (``web.1.<id>``), slot (``web.1``) or unique id prefix.

        Raises:
            NotFoundError: there is none.
            InvalidInputError: several ids begin so.
        """
        named = self._tasks.get(reference.rpartition(".")[2])
        if named is not None and task_name(named) == reference:
            return named
        return _find("task", reference, self._tasks, self.tasks_of_slot(reference)[-1:])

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
        node = self._nodes.get(task.node_id)
        return "" if node is None else node.description.hostname

    def objects(self) -> dict[str, list[StoredObject]]:
        """All objects by table, as a copy.

        Tables that release 0.1.0 does not know are omitted while they are empty, so that it can read the
        result.
        """
        known: dict[str, list[StoredObject]] = {
            "cluster": [*self._clusters.values()],
            "node": [*self._nodes.values()],
            "service": [*self._services.values()],
            "task": [*self._tasks.values()],
        }
        since: dict[str, list[StoredObject]] = {
            "secret": [*self._secrets.values()],
            "config": [*self._configs.values()],
            "network": [*self._networks.values()],
            "volume": [*self._copies.values()],
            "volume_move": [*self._moves.values()],
            "stack": [*self._stacks.values()],
            "release": [*self._releases.values()],
            "image_tag": [*self._image_tags.values()],
            "webhook": [*self._webhooks.values()],
            "credential": [*self._credentials.values()],
            "trust_rule": [*self._trust_rules.values()],
            "backup_config": [*self._backup_configs.values()],
            "backup": [*self._backups.values()],
            "backup_part": [*self._backup_parts.values()],
            "restore": [*self._restores.values()],
            "volume_restore": [*self._volume_restores.values()],
        }
        return known | {table: rows for table, rows in since.items() if rows}

    def excerpt(self, service: Service) -> "State":
        """A copy for a thread, with only the nodes, volume copies and moves, and the service's tasks and claims."""
        part = State()
        part._nodes.update(self._nodes)
        part._copies.update(self._copies)
        part._moves.update(self._moves)
        part._tasks_by_service.copy_group(self._tasks_by_service, service.id)
        part.volumes.copy_claims(self.volumes, service.spec.name)
        return part

    def counts(self) -> dict[str, int]:
        """The number of objects by table."""
        return {
            "cluster": len(self._clusters),
            "node": len(self._nodes),
            "service": len(self._services),
            "task": len(self._tasks),
            "secret": len(self._secrets),
            "config": len(self._configs),
            "network": len(self._networks),
        }

    # ------------------------------------------------------------------------------- writing

    def put(self, index: int, changed: Iterable[Changed]) -> None:
        """Applies the effects of an entry. Only the state machine calls this."""
        for item in changed:
            match item.new or item.old:
                case Task():
                    self._put_task(item)
                case Service():
                    self._put_service(item)
                case Node():
                    _put(self._nodes, item)
                case Secret():
                    self._secret_names.note(*_put(self._secrets, item))
                case Config():
                    self._config_names.note(*_put(self._configs, item))
                case Network():
                    self._put_network(item)
                case VolumeCopy():
                    self.volumes.note_copy(*_put(self._copies, item))
                case VolumeMove():
                    self.volumes.note_move(*_put(self._moves, item))
                case _:
                    self._put_other(item)
        self.index = index

    def become(self, other: "State") -> None:
        """Takes over the content of ``other``, which must not be used afterwards. Only the state machine calls this."""
        self.__dict__.update(other.__dict__)

    def _put_other(self, item: Changed) -> None:
        match item.new or item.old:
            case Stack():
                _put(self._stacks, item)
            case Release():
                _put(self._releases, item)
            case ImageTag():
                _put(self._image_tags, item)
            case Webhook():
                _put(self._webhooks, item)
            case Credential():
                _put(self._credentials, item)
            case TrustRule():
                _put(self._trust_rules, item)
            case Cluster():
                _put(self._clusters, item)
            case _:
                self._put_backup_object(item)

    def _put_backup_object(self, item: Changed) -> None:
        match item.new or item.old:
            case BackupConfig():
                _put(self._backup_configs, item)
            case Backup():
                _put(self._backups, item)
            case BackupPart():
                self.backup.note_part(*_put(self._backup_parts, item))
            case Restore():
                _put(self._restores, item)
            case _:
                self.restore.note(*_put(self._volume_restores, item))

    def _put_task(self, item: Changed) -> None:
        old, new = _put(self._tasks, item)
        self._tasks_by_service.note(old, new)
        self._tasks_by_node.note(old, new)
        self._attachment_tasks.note(old, new)
        self._task_ports.note(old, new)
        self._task_networks.note(old, new)
        if new is not None and len(self._tasks) > TRACKED_TASKS_MAX:
            status = new.status
            untrack((new, status, status.container_status, new.networks, *new.networks))

    def _put_network(self, item: Changed) -> None:
        old, new = _put(self._networks, item)
        self._network_names.note(old, new)
        if old is None or new is None or old.subnets != new.subnets:
            for subnet, user in in_use(old) if old else ():
                self.subnets.discard(subnet, user)
            for subnet, user in in_use(new) if new else ():
                self.subnets.add(subnet, user)
        if new is not None and new.spec.ingress and self._ingress_id not in self._networks:
            self._ingress_id = new.id
        elif new is None and old is not None and old.id == self._ingress_id:
            others = (one.id for one in self._networks.values() if one.spec.ingress)
            self._ingress_id = next(others, "")

    def _put_service(self, item: Changed) -> None:
        old, new = _put(self._services, item)
        self._service_names.note(old, new)
        self.volumes.note_service(old, new)
        self._image_words.note(old, new)
        ids, names = self._service_prefixes
        ids.note(old.id if old else None, new.id if new else None)
        names.note(old.spec.name if old else None, new.spec.name if new else None)
        for uses in (
            self._published,
            self._host_published,
            self._secret_uses,
            self._config_uses,
            self._network_uses,
            self._labelled,
            self._dependents,
        ):
            uses.note(old, new)


def _how_current(task: Task) -> tuple[bool, bool, float]:
    """Orders the tasks of a slot: former ones, one that is to run, the running one."""
    is_running = task.status.state is TaskState.RUNNING
    return task.desired_state <= TaskState.COMPLETE, is_running, task.created_at


def _put(table: dict[str, S], item: Changed) -> tuple[S | None, S | None]:
    old: S | None = item.old  # type: ignore[assignment]  # the caller checked the type
    new: S | None = item.new  # type: ignore[assignment]
    if new is not None:
        table[new.id] = new
    elif old is not None:
        del table[old.id]
    return old, new


def _find(kind: str, reference: str, table: Mapping[str, S], called: Iterable[S]) -> S:
    exact = table.get(reference)
    if exact is not None:
        return exact
    found = list(called)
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
    return item.spec.name if isinstance(item, Service | Secret | Config | Network) else ""
