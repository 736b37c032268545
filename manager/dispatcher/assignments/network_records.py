"""Derives network records (nodes, networks, services, endpoints) from the store, incrementally.

Records are recomputed whenever an object changes that they are derived from. They depend on the store alone, so a new
leader computes the same ones.
"""

from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import chain
from types import MappingProxyType
from typing import Final, NamedTuple

from common.errors import InvalidInputError
from common.features import HOSTS, supports
from common.images.reference import reference_or_none
from common.model.cluster import DEFAULT_DATA_PATH_PORT, Cluster
from common.model.endpoint import ClientAddress, PortConfig, PublishMode
from common.model.network import Network
from common.model.node import Availability, Node, is_down_or_removed, is_shutting_down
from common.model.routes import RouteHost, Routing
from common.model.service import Service
from common.model.stack import STACK_LABEL, Release
from common.model.task import (
    SHORT_ID_LENGTH,
    NetworkAttachment,
    Task,
    TaskState,
    is_serving,
    may_run,
    task_name,
)
from common.model.traffic import TrafficStage
from common.network.addresses import ip_address
from common.network.data_path import Transport
from common.protocol.forced_encryption import with_forced_encryption
from common.protocol.network_records import (
    ROUTER_KEY,
    ROUTERS,
    EndpointRecord,
    NetworkRecord,
    NodeRecord,
    Record,
    RouterRecord,
    ServiceRecord,
    network_of,
    record_key,
)
from common.protocol.record_checksums import RecordSum
from common.routes.hosts import is_wildcard, wildcard_of
from common.routes.labels import LABEL, routed_ports
from common.services.jobs import stack_of
from common.services.scaling import most_replicas
from common.services.service_labels import client_address_of, is_sticky
from common.services.template import expand, facts_of
from common.services.volume_labels import keeps_anonymous_volumes, slot_hostname
from manager.dispatcher.assignments import route_records
from manager.dispatcher.assignments.diffs import (
    RecordDiff,
    diff_records,
    is_usable,
    split_records,
)
from manager.dispatcher.assignments.node_paths import affected_peers, with_connectivity
from manager.dispatcher.status_reports import WIREGUARD_KEYS_BYTES_MAX
from manager.routes.canaries import is_weighted_canary
from manager.routes.proxies import source_addresses
from manager.routes.routers import choice_of, is_router, withdrawn_routers
from manager.store.indexes import hosts_of
from manager.store.kinds import StoredObject
from manager.store.state import State
from manager.store.watch import Changed

HOSTNAME_CHARS_MAX: Final = 255
"""The maximum length of a node's hostname in its record."""
CONTAINER_HOSTNAME_CHARS_MAX: Final = 64
"""The maximum length of a task's hostname, which is the kernel's."""
LONG_PORTS_LENGTH_MIN: Final = 64
LONG_PORTS_MAX: Final = 16
"""How many long lists of ports are cached."""
_NOTHING: Mapping[str, Record] = MappingProxyType({})


class _Probing(NamedTuple):
    """What the records of all nodes have in common."""

    port: int = 0
    transports: tuple[str, ...] = ()
    stage: TrafficStage = TrafficStage.PLAIN
    finds_sites: bool = False


Before = Mapping[str, Record | None]
"""Former values of changed records of one network, by key; None: the record is new. Shared by many sessions."""
Touched = Mapping[str, Before]
"""Changed records by network, with their former values."""


class RecordTable:
    """All network records, by network."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._by_network: dict[str, dict[str, Record]] = {}
        self._keys_of: dict[tuple[str, str], tuple[tuple[str, str], ...]] = {}
        """The network and key of the records that are derived from each object."""
        self._sums: dict[str, RecordSum] = {}
        """Checksums of the networks for which one was requested."""
        self._touched: dict[str, dict[str, Record | None]] = {}
        self._diffs: dict[tuple[str, bool], tuple[Before | None, RecordDiff]] = {}
        """Cached results of ``diff``, by network and by whether all records were requested."""
        self._joined: tuple[Before, Before, Before] = (_NOTHING, _NOTHING, _NOTHING)
        """The cached result of ``merge_sent``, after its arguments."""
        self._ingress_id = ""
        self._hosts_of: dict[str, Collection[str]] = {}
        """The host names of each service with routes, as last seen."""
        self._routes_of: dict[str, str] = {}
        """Likewise, its label with the routes."""
        self._expected: dict[str, str] = {}
        """The services with routes that expect a task, each with the id of one that serves, or ""."""
        self._undecided: set[str] = set()
        """The services for which that may have changed."""
        self._awaiting: set[str] = set()
        """The host names with a route that awaits its service."""
        self._wildcards: dict[str, str] = {}
        """The stack of each wildcard that has one, as last seen."""
        self._withdrawn: set[str] = set()
        """The routers that cannot serve the ingress network, as last seen."""
        self._features: Collection[str] = ()
        self._users: dict[Transport, set[str]] = {transport: set() for transport in Transport}
        """The networks that use each transport."""
        self._probing = _Probing()
        self._has_sites = False
        self._see_everything()
        self._touched = {}

    def rebuild(self) -> Touched:
        """Recomputes everything after missed changes; gives the changed records."""
        before, self._by_network = self._by_network, {}
        self._keys_of.clear()
        self._sums.clear()
        self._diffs.clear()
        self._hosts_of.clear()
        self._routes_of.clear()
        self._expected.clear()
        self._awaiting.clear()
        self._wildcards.clear()
        self._ingress_id = ""
        self._see_everything()
        self._touched = {}
        found: dict[str, dict[str, Record | None]] = {}
        for network_id in before.keys() | self._by_network.keys():
            old, new = before.get(network_id, _NOTHING), self.of(network_id)
            changed = {
                key: old.get(key) for key in old.keys() | new.keys() if old.get(key) != new.get(key)
            }
            if changed:
                found[network_id] = changed
        return found

    def _see_everything(self) -> None:
        state = self._state
        self._features, self._has_sites = _features_of(state), state.has_sites()
        self._users = {transport: set() for transport in Transport}
        self._see_networks()
        self._see_probing(is_new=True)
        for service_id in state.services:
            self._see_service(service_id)
        for name in sorted(state.route_hosts.keys() - state.services_by_host.keys()):
            self._see_host(name)
        for release_id in state.releases:
            self._see_pending_services(release_id)
        for task_id in state.tasks:
            self._see_task(task_id)
        self._see_expectations()

    def of(self, network_id: str) -> Mapping[str, Record]:
        """The records of a network, or of all nodes (``EVERYWHERE``), by key: a live view."""
        return self._by_network.get(network_id, _NOTHING)

    def networks(self) -> Collection[str]:
        """The networks that have records."""
        return self._by_network.keys()

    def sum_of(self, network_id: str) -> bytes:
        """The checksum of a network's records."""
        if network_id not in self._sums:
            self._sums[network_id] = RecordSum(self.of(network_id).values())
        return bytes(self._sums[network_id])

    def ingress_id(self) -> str:
        """The id of the ingress network; "" if there is none."""
        return self._ingress_id

    def is_router(self, node_id: str) -> bool:
        """Whether the node gets the records of routes."""
        return ROUTERS in self._by_network and is_router(self._state, node_id)

    def router_choice(self) -> object:
        """Differs whenever ``is_router`` may have changed for a node that has not changed itself."""
        return choice_of(self._state) if ROUTERS in self._by_network else None

    def see(self, items: Iterable[Changed]) -> Touched:
        """Takes in committed changes; gives the changed records.

        The store may be ahead of these changes: records are computed from the present state.
        """
        has_nodes, may_affect_probes, items = False, False, list(items)
        for item in items:
            self._look_again(seen := item.new or item.old)
            may_affect_probes |= not isinstance(seen, (Service, Task))
            if isinstance(seen, Node):
                has_nodes = True
                for node_id in affected_peers(item):
                    self._see_node(node_id)
        if has_nodes or not self._hosts_of.keys().isdisjoint(self._undecided):
            self._see_withdrawn()
        if may_affect_probes:
            self._see_probing()
        self._see_sites(items)
        if self._undecided:
            self._see_expectations()
        touched, self._touched = self._touched, {}
        return touched

    def _look_again(self, seen: StoredObject | None) -> None:  # noqa: C901 - one case for each kind
        state = self._state
        match seen:
            case Node(id=node_id):
                self._see_node(node_id)
                self._see_known_tasks(state.tasks_of_node(node_id))
                if self._drain_has_changed(node_id):
                    self._see_routers()
            case Routing():
                self._see_routers()
            case RouteHost(id=name):
                self._see_host(name)
            case Network(id=network_id):
                self._see_network(network_id)
                for service in list(state.services_using_network(network_id)):
                    self._see_service(service.id)
            case Cluster():
                self._see_networks()
                self._see_features()
            case Service(id=service_id):
                self._see_service(service_id)
                self._see_hosts_behind(seen.spec.name)
            case Task(id=task_id, service_id=service_id):
                self._see_task(task_id)
                self._undecided.add(service_id)
            case Release(id=release_id, stack=stack):
                self._see_pending_services(release_id)
                members = state.services_labelled(f"{STACK_LABEL}={stack}")
                self._undecided.update(service.id for service in members)
                for name in sorted(self._awaiting):
                    self._see_host(name)
            case _:
                pass

    def withdrawn(self, touched: Touched) -> Iterator[str]:
        """The tasks that accepted new connections before these changes, and no longer do."""
        for network_id, before in touched.items():
            now = self.of(network_id)
            for key, record in before.items():
                if is_usable(record) and not is_usable(now.get(key)):
                    yield record.task_id

    def is_endpoint_used(self, task_id: str) -> bool:
        """Whether new connections may go to a task, as far as changes were taken in."""
        places = self._keys_of.get(("task", task_id), ())
        return any(is_usable(self.of(network_id).get(key)) for network_id, key in places)

    def diff(self, network_id: str, sent: Before | None = None) -> RecordDiff:
        """The difference to the former values ``sent``; None: all records of the network.

        Thousands of sessions ask for the same difference, so the last one is cached.
        """
        key = network_id, sent is None
        last = self._diffs.get(key)
        if last is None or last[0] is not sent:
            now = self.of(network_id)
            diff = (
                RecordDiff(parts=split_records([*now.values()]))
                if sent is None
                else diff_records(sent, now)
            )
            last = self._diffs[key] = sent, diff
        return last[1]

    def merge_sent(self, first: Before, then: Before) -> Before:
        """The oldest former values of records that changed twice; cached like ``diff``."""
        if self._joined[0] is not first or self._joined[1] is not then:
            self._joined = first, then, {**then, **first}
        return self._joined[2]

    def _see_networks(self) -> None:
        for network_id in self._state.networks:
            self._see_network(network_id)

    def _see_features(self) -> None:
        """They decide which challenges routers answer."""
        before, self._features = self._features, _features_of(self._state)
        if before != self._features:
            for name in sorted(self._state.route_hosts):
                self._see_host(name)

    def _see_network(self, network_id: str) -> None:
        network = self._state.networks.get(network_id)
        if network is not None and network.spec.ingress:
            self._ingress_id = network_id
        elif network_id == self._ingress_id:
            self._ingress_id = ""
        self._renew("network", network_id, _of_network(network, self._state))
        for users in self._users.values():
            users.discard(network_id)
        if network is not None and network.is_overlay:
            transport = Transport.WIREGUARD if network.is_encrypted else Transport.VXLAN
            self._users[transport].add(network_id)

    def _see_probing(self, *, is_new: bool = False) -> None:
        """The first and the last network of a transport change the records of all nodes."""
        before, self._probing = self._probing, _Probing()
        if HOSTS in self._features and (cluster := self._state.cluster()):
            used = tuple(transport.value for transport, users in self._users.items() if users)
            if stage := cluster.traffic.stage:
                plain = () if stage is TrafficStage.ENCRYPTED else (Transport.VXLAN.value,)
                used = (*plain, Transport.WIREGUARD.value)
            self._probing = _Probing(
                cluster.data_path_port, used, stage, cluster.traffic.prefers_nearby
            )
        if is_new or before != self._probing:
            for node in self._state.nodes.values():
                self._see_node(node.id)

    def _see_sites(self, items: Iterable[Changed]) -> None:
        state, had_sites = self._state, self._has_sites
        self._has_sites = state.has_sites()
        if had_sites or self._has_sites:
            from manager.volumes.data_sites import affected_by  # noqa: PLC0415 - only with sites

            affected = affected_by(state, items) if had_sites == self._has_sites else state.services
            for service_id in sorted(affected):
                self._see_service(service_id)

    def _see_node(self, node_id: str) -> None:
        nodes = self._state.nodes
        records = _of_node(nodes.get(node_id), self._probing)
        self._renew("node", node_id, (with_connectivity(record, nodes) for record in records))

    def _see_service(self, service_id: str) -> None:
        service = self._state.services.get(service_id)
        if ("service", service_id) in self._keys_of or (service and _has_networks(service)):
            self._renew("service", service_id, _of_service(service, self._state))
        before, now = self._hosts_of.pop(service_id, ()), set(hosts_of(service) if service else ())
        if not before and not now:
            return
        routes = self._routes_of.pop(service_id, "")
        if service is not None and now:
            self._hosts_of[service_id] = now
            self._routes_of[service_id] = service.spec.labels[LABEL]
        if routes != self._routes_of.get(service_id, ""):
            self._see_known_tasks(self._state.tasks_of_service(service_id))
        self._decide_expectation(service_id)
        for name in sorted(now.union(before)):
            self._see_host(name)

    def _see_pending_services(self, release_id: str) -> None:
        """Reserves the names of the services that a deploy has yet to create, as records without addresses."""
        state, release = self._state, self._state.releases.get(release_id)
        for member in (
            release.members if release and ("release", release_id) in self._keys_of else ()
        ):
            if ("service", member.service_id) not in self._keys_of:
                self._see_service(member.service_id)  # its own change may come later
        reserved = (
            _of_service(Service(id=f"{release_id}-{write.name}", spec=write.spec), state)
            for write in (release.pending if release else ())
            if write.spec is not None and not write.service_id
        )
        records = (record for record in chain.from_iterable(reserved) if record.stack)
        self._renew("release", release_id, records)

    def _see_host(self, name: str) -> None:
        """A wildcard and the names below it come from the same state, or a closed one could reach it."""
        self._renew_host(name)
        if is_wildcard(name):
            self._see_names_below(name)
        elif ("host", name) not in self._keys_of and wildcard_of(name) in self._wildcards:
            self._see_host(wildcard_of(name))

    def _see_names_below(self, wildcard: str) -> None:
        """They depend only on its owner."""
        host, before = self._state.route_hosts.get(wildcard), self._wildcards.pop(wildcard, None)
        if host is not None and not host.released_at:
            self._wildcards[wildcard] = host.stack
        if before != self._wildcards.get(wildcard):
            for name in sorted({*self._state.names_below(wildcard)}):
                self._renew_host(name)

    def _renew_host(self, name: str) -> None:
        records = list(route_records.of_host(self._state, name, self._expected))
        self._renew("host", name, records)
        self._awaiting.discard(name)
        if route_records.awaits_service(records):
            self._awaiting.add(name)
        if (ROUTER_KEY in self.of(ROUTERS)) != bool(self._hosts_of or self._awaiting):
            self._see_routers()

    def _see_expectations(self) -> None:
        """Once for all changes of a service's tasks. Its hosts are recomputed only if the result differs."""
        undecided, self._undecided = self._undecided, set()
        for service_id in sorted(one for one in undecided if one in self._hosts_of):
            before = service_id in self._expected
            self._decide_expectation(service_id)
            if before != (service_id in self._expected):
                for name in sorted(self._hosts_of[service_id]):
                    self._see_host(name)

    def _decide_expectation(self, service_id: str) -> None:
        """The tasks are searched only when the one that was known to serve no longer does."""
        state, known = self._state, self._state.tasks.get(self._expected.pop(service_id, ""))
        if service_id not in self._hosts_of or service_id not in state.services:
            return
        from manager.orchestrator import gaps  # noqa: PLC0415 - only with routes

        tasks = chain((known,) if known else (), state.tasks_of_service(service_id))
        serving = next((task.id for task in tasks if gaps.serves_routes(task, state)), "")
        if serving or gaps.expects_task(state, state.services[service_id]):
            self._expected[service_id] = serving

    def _see_hosts_behind(self, auth_service: str) -> None:
        if guarded := self._state.services_by_auth.of(auth_service):
            for name in sorted({host for one in guarded for host in hosts_of(one)}):
                self._see_host(name)

    def _see_routers(self) -> None:
        is_needed = self._hosts_of or self._awaiting
        self._withdrawn = withdrawn_routers(self._state)
        records = route_records.of_routers(self._state, self._withdrawn) if is_needed else ()
        self._renew("routers", "", records)

    def _see_withdrawn(self) -> None:
        if ROUTERS in self._by_network and withdrawn_routers(self._state) != self._withdrawn:
            self._see_routers()

    def _drain_has_changed(self, node_id: str) -> bool:
        record, node = self.of(ROUTERS).get(ROUTER_KEY), self._state.nodes.get(node_id)
        is_drained = node is not None and node.spec.availability is Availability.DRAIN
        is_drained = is_drained or node_id in self._withdrawn
        return isinstance(record, RouterRecord) and is_drained != (node_id in record.drained_nodes)

    def _see_known_tasks(self, tasks: Iterable[Task]) -> None:
        """Recomputes the records of known tasks.

        New tasks wait for their own change, which comes after that of the former user of their address.
        """
        for task in tasks:
            if ("task", task.id) in self._keys_of:
                self._see_task(task.id)
                self._undecided.add(task.service_id)

    def _see_task(self, task_id: str) -> None:
        task = self._state.tasks.get(task_id)
        if task is not None and task.service_id in self._hosts_of:
            service = self._state.services.get(task.service_id)
            if service is not None and is_weighted_canary(service, task):
                for name in sorted(self._hosts_of[service.id]):
                    self._see_host(name)
        self._renew("task", task_id, _of_task(task, self._state))

    def _renew(self, kind: str, object_id: str, now: Iterable[Record]) -> None:
        """Replaces the records that are derived from an object."""
        wanted = {(network_of(record), record_key(record)): record for record in now}
        source = (kind, object_id)
        for key in self._keys_of.get(source, ()):
            if key not in wanted:
                self._put(*key, None)
        for key, record in wanted.items():
            self._put(*key, record)
        if wanted:
            self._keys_of[source] = tuple(wanted)
        else:
            self._keys_of.pop(source, None)

    def _put(self, network_id: str, key: str, record: Record | None) -> None:
        records = self._by_network.setdefault(network_id, {})
        before = records.get(key)
        if record != before:
            self._touched.setdefault(network_id, {}).setdefault(key, before)
            self._diffs.pop((network_id, True), None)
            self._diffs.pop((network_id, False), None)
            if network_id in self._sums:
                self._sums[network_id].change(before, record)
        if record is not None:
            records[key] = record
        else:
            records.pop(key, None)
        if not records:
            del self._by_network[network_id]
            self._sums.pop(network_id, None)


def networks_of_task(task: Task | None, node_id: str) -> frozenset[str]:
    """The networks that a node needs because of a task, until the task has ended."""
    if task is None or task.node_id != node_id or not may_run(task):
        return frozenset()
    return frozenset(attachment.network_id for attachment in task.networks)


def _features_of(state: State) -> Collection[str]:
    cluster = state.cluster()
    return cluster.features if cluster else ()


def _of_node(node: Node | None, probing: _Probing) -> Iterator[NodeRecord]:
    probe_port, transports, stage, finds_sites = probing
    if node is None or not node.number:
        return
    address = _underlay_address(node.description.data_path_address or node.status.addr)
    key = node.description.wireguard_key
    if not supports(node, HOSTS):
        probe_port, transports = 0, ()
    if address:
        yield NodeRecord(
            node_id=node.id,
            number=node.number,
            address=address,
            wireguard_key=key if len(key) <= WIREGUARD_KEYS_BYTES_MAX else b"",
            hostname=node.description.hostname[:HOSTNAME_CHARS_MAX],
            other_addresses=tuple(one for one in source_addresses(node) if one != address),
            probe_port=probe_port,
            probed_transports=tuple(name for name in transports if key or name == Transport.VXLAN),
            stage=stage,
            finds_sites=finds_sites,
            site=node.site,
            is_anchor=node.is_anchor,
        )


def _underlay_address(text: str) -> str:
    """The address in canonical form; "" if it is unusable.

    It comes from an agent, and every node's kernel gets it.
    """
    try:
        address = ip_address(text)
    except ValueError:
        return ""
    if address.is_unspecified or address.is_multicast:
        return ""
    return str(address)


def _of_network(network: Network | None, state: State) -> Iterator[Record]:
    if network is not None and network.is_allocated:
        cluster = state.cluster()
        yield NetworkRecord(
            network=replace(with_forced_encryption(network, cluster), version=0, updated_at=0.0),
            data_path_port=cluster.data_path_port if cluster else DEFAULT_DATA_PATH_PORT,
        )


def _has_networks(service: Service) -> bool:
    spec = service.spec
    attached = spec.task_template.networks or spec.networks or service.endpoint.virtual_ips
    return bool(attached) or LABEL in spec.labels


def _of_service(service: Service | None, state: State) -> Iterator[ServiceRecord]:
    if service is None:
        return
    named = {
        attachment.target: attachment.aliases
        for attachment in (*service.spec.task_template.networks, *service.spec.networks)
        if attachment.target in state.networks
    }
    addresses: dict[str, list[str]] = {network_id: [] for network_id in named}
    for address in service.endpoint.virtual_ips:
        if address.addr:
            plain = address.addr.partition("/")[0]
            addresses.setdefault(address.network_id, []).append(plain)
    locality = None
    if state.has_sites():
        from manager.volumes.data_sites import locality_of  # noqa: PLC0415 - only with sites

        locality = locality_of(state, service)
        if LABEL in service.spec.labels and (ingress := state.ingress_network()):
            addresses.setdefault(ingress.id, [])  # for routers, even without a virtual IP
    for network_id, virtual_ips in addresses.items():
        network = state.networks.get(network_id)
        record = ServiceRecord(
            service_id=service.id,
            network_id=network_id,
            name=service.spec.name,
            aliases=named.get(network_id, ()),
            mode=service.endpoint.spec.mode,
            virtual_ips=tuple(virtual_ips),
            is_sticky=is_sticky(service.spec.labels),
            ports=_ports(service.endpoint.ports, service.spec.labels)
            if network is not None and network.spec.ingress
            else (),
            locality=locality,
        )
        yield _with_dns_fields(record, service) if network_id in named else record


def _with_dns_fields(record: ServiceRecord, service: Service) -> ServiceRecord:
    container = service.spec.task_template.container_spec
    image = reference_or_none(container.image) if container else None
    return replace(
        record,
        stack=stack_of(service),
        repository=image.familiar_name if image else "",
        hostname=container.hostname[:CONTAINER_HOSTNAME_CHARS_MAX] if container else "",
        has_one_replica=most_replicas(service.spec) == 1,
    )


_Ports = tuple[PortConfig, ...]
_long_ports: deque[tuple[_Ports, Mapping[str, str], _Ports]] = deque(maxlen=LONG_PORTS_MAX)
"""Recent arguments and results of ``_ports``: the tasks of a service share them."""


def _ports(ports: _Ports, labels: Mapping[str, str]) -> _Ports:
    """The ingress ports, with the options from labels."""
    is_long = len(ports) >= LONG_PORTS_LENGTH_MIN
    for known_ports, known_labels, result in _long_ports if is_long else ():
        if known_ports is ports and (known_labels is labels or known_labels == labels):
            return result
    result = tuple(
        port
        if (address := _client_address(port, labels)) is port.client_address
        else replace(port, client_address=address)
        for port in ports
        if port.publish_mode is PublishMode.INGRESS and port.published_port
    )
    if is_long:
        _long_ports.append((ports, labels, result))
    return result


def _client_address(port: PortConfig, labels: Mapping[str, str]) -> ClientAddress:
    try:
        return client_address_of(port, labels)
    except ValueError:  # the API refuses it by now; older specs fall back to the default
        return ClientAddress.HIDDEN


def _of_task(task: Task | None, state: State) -> Iterator[Record]:
    if task is None or not task.node_id or not may_run(task):
        return
    node = state.nodes.get(task.node_id)
    # Its agent stops it once it gets this record.
    is_withdrawn = is_shutting_down(node) and bool(routed_ports(task.service_labels))
    is_starting = task.status.state < TaskState.RUNNING and task.desired_state <= TaskState.RUNNING
    for attachment in task.places:
        network = state.networks.get(attachment.network_id)
        is_ingress = network is not None and network.spec.ingress
        yield EndpointRecord(
            task_id=task.id,
            network_id=attachment.network_id,
            node_id=task.node_id,
            service_id=task.service_id,
            addresses=attachment.addresses,
            names=_names(task, attachment, state),
            is_serving=is_serving(task, state.nodes) and not is_withdrawn,
            ports=_ports_of_task(task, state) if is_ingress else None,
            is_lost=is_down_or_removed(node),
            is_starting=is_starting and not is_ingress,
        )


def _ports_of_task(task: Task, state: State) -> _Ports:
    """A route's port is one that is not published, so that nodes of every release let the routers in."""
    published = _ports(task.ports, task.service_labels)
    routes = route_records.routes_of_task(task, state)
    routed = (PortConfig(name=route.name, target_port=route.port) for route in routes)
    return (*published, *routed) if routes else published


def _names(task: Task, attachment: NetworkAttachment, state: State) -> tuple[str, ...]:
    """The DNS names of a task: its own, and on networks of its spec also its short id and hostname.

    The ingress network has no DNS names, and its records go to every node.
    """
    if not task.service_id:
        return attachment.aliases
    if all(network.target != attachment.network_id for network in task.spec.networks):
        return (task_name(task),)
    known = (task_name(task), _short_id(task), _hostname(task, state))
    return tuple(dict.fromkeys(filter(None, known)))


def _short_id(task: Task) -> str:
    """The short id of the container once it runs; not earlier, so that it causes no update of its own."""
    container = task.status.container_status
    if container is None or task.status.state is not TaskState.RUNNING:
        return ""
    return container.container_id[:SHORT_ID_LENGTH]


def _hostname(task: Task, state: State) -> str:
    """The hostname, expanded as on the node; "" if there is none or it is invalid, which the node refuses."""
    spec, node = task.spec.container_spec, state.nodes.get(task.node_id)
    if spec is None or not spec.hostname or node is None:
        return (
            slot_hostname(task_name(task)) if keeps_anonymous_volumes(task.service_labels) else ""
        )
    facts = facts_of(task, node.id, node.description)
    try:
        hostname = expand(spec.hostname, facts, chars_max=CONTAINER_HOSTNAME_CHARS_MAX)
    except InvalidInputError:
        return ""
    return hostname if len(hostname) <= CONTAINER_HOSTNAME_CHARS_MAX else ""
