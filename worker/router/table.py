"""The routes, certificates and tasks that a router should have, updated record by record. Pure."""

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from common.network.data_path import stand_in_text
from common.protocol.network_records import (
    ROUTER_KEY,
    CertificateRecord,
    EndpointRecord,
    HostRecord,
    NetworkRecord,
    Record,
    RouterRecord,
    ServedRoute,
)
from worker.balancer.nearby_service import nearby_of
from worker.balancer.slots import Nearby
from worker.router.pool import Upstream

FORMER_OWNERS_MAX: Final = 3
_IPV4: Final = re.compile(r"([0-9]{1,3}(?:\.[0-9]{1,3}){3})(?:/[0-9]+)?")
_Ports = frozenset[tuple[str, int]]
"""The name and the port of each route that a task was started with."""


@dataclass(slots=True)
class Touched:
    """What may differ after some records have changed."""

    hosts: set[str] = field(default_factory=set)
    certificates: set[str] = field(default_factory=set)
    upstreams: set[Upstream] = field(default_factory=set)
    lost: set[str] = field(default_factory=set)
    """The addresses of tasks whose node is down."""


class RouteTable:
    """Indexes of the records."""

    def __init__(self) -> None:
        self.hosts: dict[str, HostRecord] = {}
        self.certificates: dict[str, bytes] = {}
        self._is_saved = True
        """Until the managers' records arrive, the proxy may have connections to tasks that these do not list."""
        self._endpoints: dict[str, EndpointRecord] = {}
        """Of tasks with routes, by key."""
        self._serving: dict[str, dict[_Ports, dict[str, list[str]]]] = {}
        """The addresses of those that may get requests: by service, ports and key. Few tasks differ in their ports."""
        self._stopping: dict[str, EndpointRecord] = {}
        """Those that may have got requests, and get no more, by key."""
        self._routes: defaultdict[str, dict[tuple[str, str], int]] = defaultdict(dict)
        """By service, the port of each host and path."""
        self._canaries: dict[str, frozenset[str]] = {}
        """By service, the ids of its tasks that have a weight."""
        self.may_sleep: set[str] = set()
        """The services that may sleep."""
        self._awaited: set[str] = set()
        """The services whose requests wait if they have no task."""
        self.former_owners: dict[str, Mapping[str, tuple[str, ...]]] = {}
        """By host and path: the services whose waiting requests continue at the present owner of that route."""
        self.tasks: dict[str, EndpointRecord] = {}
        """By the address at which the router reaches them."""
        self.nearby: dict[str, Nearby] = {}
        """By service, if this node prefers some of its tasks."""

    def update(self, records: Mapping[str, Record], changed: Collection[str]) -> Touched:
        """Takes in changed records."""
        touched, was_queued, with_changed_tasks = Touched(), dict[str, bool](), set[str]()
        settings = records.get(ROUTER_KEY)
        # Saved records have no certificates. The agent returns to them when the node's role changes.
        is_saved = isinstance(settings, RouterRecord) and settings.is_saved
        if self._is_saved and not is_saved:
            changed = {*changed, *(f"certificate/{host}" for host in self.certificates)}
        for key in changed:
            kind, _, name = key.partition("/")
            record = records.get(key)
            if kind == "host":
                host = record if isinstance(record, HostRecord) else None
                for served in host.routes if host else ():
                    was_queued.setdefault(served.service_id, self.is_queued(served.service_id))
                self._put_host(name, host, touched)
            elif kind == "certificate" and not is_saved:
                self._put_certificate(name, record, touched)
            elif kind == "endpoint":
                for one in (self._endpoints.get(key), record):
                    if isinstance(one, EndpointRecord):
                        was_queued.setdefault(one.service_id, self.is_queued(one.service_id))
                        with_changed_tasks.add(one.service_id)
                self._put_endpoint(key, record, touched)
        self._is_saved = is_saved
        with_changed_tasks.update(self._put_nearby(records, changed))
        self._touch_services(was_queued, with_changed_tasks, touched)
        return touched

    def _put_nearby(self, records: Mapping[str, Record], changed: Collection[str]) -> Iterator[str]:
        """Yields the services whose nearby tasks have changed."""
        for key in (key for key in changed if key.startswith("service/")):
            _, network_id, service_id = key.split("/")
            network = records.get(f"network/{network_id}")
            if isinstance(network, NetworkRecord) and network.network.spec.ingress:
                before, nearby = self.nearby.pop(service_id, Nearby()), nearby_of(records.get(key))
                if nearby.addresses:
                    self.nearby[service_id] = nearby
                if nearby != before:
                    yield service_id

    def _touch_services(
        self, was_queued: Mapping[str, bool], with_changed_tasks: Collection[str], touched: Touched
    ) -> None:
        """All hosts of a service queue alike, even if the records of some come with a later message."""
        for service_id in with_changed_tasks:
            touched.upstreams.update(self._upstreams_of(service_id))
        for service_id, before in was_queued.items():
            has_canaries = service_id in with_changed_tasks and service_id in self._canaries
            if has_canaries or before != self.is_queued(service_id):
                touched.hosts.update(host for host, _ in self._routes.get(service_id, ()))

    def _put_host(self, name: str, record: HostRecord | None, touched: Touched) -> None:
        before, former = self.hosts.pop(name, None), self.former_owners.pop(name, {})
        if before and record and (former := dict(_former_owners(before, record, former))):
            self.former_owners[name] = former
        for served in before.routes if before else ():
            touched.upstreams.update(self._upstreams_of(served.service_id))
            del self._routes[served.service_id][name, served.route.path]
            if not self._routes[served.service_id]:
                del self._routes[served.service_id]
                self._forget_service(served.service_id)
        if record is not None:
            self.hosts[name] = record
            for served in record.routes:
                self._routes[served.service_id][name, served.route.path] = served.route.port
                self._put_service(served)
                touched.upstreams.update(self._upstreams_of(served.service_id))
        touched.hosts.add(name)

    def _forget_service(self, service_id: str) -> None:
        self._canaries.pop(service_id, None)
        self._awaited.discard(service_id)
        self.may_sleep.discard(service_id)

    def _put_service(self, served: ServedRoute) -> None:
        self._forget_service(served.service_id)
        if served.expects_task or served.sleep is not None:
            self._awaited.add(served.service_id)
        if served.canaries is not None:
            self._canaries[served.service_id] = frozenset(served.canaries.task_ids)
        if served.sleep is not None:
            self.may_sleep.add(served.service_id)

    def _put_certificate(self, name: str, record: Record | None, touched: Touched) -> None:
        before = self.certificates.pop(name, None)
        if isinstance(record, CertificateRecord):
            self.certificates[name] = record.pem
        if before != self.certificates.get(name):
            touched.certificates.add(name)

    def _put_endpoint(self, key: str, record: Record | None, touched: Touched) -> None:
        may_have_served = self._stopping.pop(key, None) is not None or self._is_saved
        if (before := self._endpoints.pop(key, None)) is not None:
            may_have_served |= before.is_serving
            self._forget_endpoint(key, before)
        if isinstance(record, EndpointRecord) and (ports := _routed_ports(record)):
            self._endpoints[key] = record
            self.tasks.update(dict.fromkeys(_addresses(record), record))
            if record.is_serving:
                groups = self._serving.setdefault(record.service_id, {})
                groups.setdefault(ports, {})[key] = list(_addresses(record))
            elif may_have_served:
                self._stopping[key] = record
            if record.is_lost:
                touched.lost.update(_addresses(record))

    def _forget_endpoint(self, key: str, before: EndpointRecord) -> None:
        if before.is_serving:
            groups, ports = self._serving[before.service_id], _routed_ports(before)
            del groups[ports][key]
            if not groups[ports]:
                del groups[ports]
            if not groups:
                del self._serving[before.service_id]
        for address in _addresses(before):
            if self.tasks.get(address) is before:
                del self.tasks[address]

    def _upstreams_of(self, service_id: str) -> set[Upstream]:
        ports = set(self._routes.get(service_id, {}).values())
        sides = (False, True) if service_id in self._canaries else (False,)
        return {Upstream(service_id, port, is_canary) for port in ports for is_canary in sides}

    def is_queued(self, service_id: str) -> bool:
        """Whether the requests of a service have to wait for a task."""
        return service_id in self._awaited and service_id not in self._serving

    def unreplaced(self) -> set[str]:
        """The addresses of the stopping tasks of services that have no serving task."""
        alone = (one for one in self._stopping.values() if one.service_id not in self._serving)
        found = ((address, one) for one in alone for address in _addresses(one))
        return {address for address, one in found if self.tasks.get(address) is one}

    def upstreams(self) -> list[Upstream]:
        """All ports of services that routes lead to."""
        return sorted(one for service_id in self._routes for one in self._upstreams_of(service_id))

    def routes_to(self, upstream: Upstream) -> list[tuple[str, str]]:
        """The hosts and paths that lead there."""
        if upstream.is_canary and upstream.service_id not in self._canaries:
            return []
        routes = self._routes.get(upstream.service_id, {})
        return [route for route, port in routes.items() if port == upstream.port]

    def targets(self, upstream: Upstream) -> frozenset[str]:
        """``ADDRESS:PORT`` of the tasks that may get requests.

        While an update changes the port of a route, an old task keeps getting its requests at the old port.
        Canaries get all requests while there is no other task.
        """
        names = [host + path for host, path in self.routes_to(upstream)]
        canary_ids = self._canaries.get(upstream.service_id, ())
        canaries, others = set[str](), set[str]()
        for group, tasks in self._serving.get(upstream.service_id, {}).items():
            ports = dict(group)
            former = {ports[name] for name in names if name in ports}
            # An old task may use the route's new port for another route, which may be protected.
            is_own = len(former) != 1 and upstream.port in ports.values()
            own = {upstream.port} if is_own else former
            if len(own) == 1 and (port := own.pop()):
                for key, addresses in tasks.items():
                    side = canaries if self._endpoints[key].task_id in canary_ids else others
                    side.update(f"{address}:{port:d}" for address in addresses)
        return frozenset(canaries if upstream.is_canary else others or canaries)


def _former_owners(
    before: HostRecord, after: HostRecord, known: Mapping[str, tuple[str, ...]]
) -> Iterator[tuple[str, tuple[str, ...]]]:
    """A request that waits has passed the rules of its route. So it follows only within a stack, under equal rules."""

    def rules(served: ServedRoute) -> object:
        route = replace(served.route, port=0)
        return served.stack, route, served.users, served.hashes, served.auth

    earlier = {served.route.path: served for served in before.routes}
    for served in (served for served in after.routes if served.stack):
        old = earlier.get(served.route.path, served)
        owners = (*known.get(served.route.path, ()), old.service_id)
        others = tuple(owner for owner in owners if owner != served.service_id)
        if others and rules(old) == rules(served):
            yield served.route.path, others[-FORMER_OWNERS_MAX:]


def _routed_ports(task: EndpointRecord) -> _Ports:
    return frozenset(
        (one.name, one.target_port) for one in task.ports or () if not one.published_port
    )


def routed_addresses(task: EndpointRecord) -> Iterator[str]:
    """Where the router reaches a task; nowhere if it has no route."""
    if _routed_ports(task):
        yield from _addresses(task)


def _addresses(task: EndpointRecord) -> Iterator[str]:
    for address in task.addresses:
        if found := _IPV4.fullmatch(address):
            yield stand_in_text(found[1])
