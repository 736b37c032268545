"""Pure: the ports that the routing mesh publishes, computed service by service from the managers' records."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from common.model.endpoint import PortConfig, Protocol, PublishMode
from common.network.data_path import stand_in_text
from common.protocol.network_records import EndpointRecord, NetworkRecord, Record, ServiceRecord
from common.system.untracked import untrack
from worker.balancer.nearby_service import nearby_of
from worker.balancer.table import INLINE_BACKENDS_MAX, Backend, PublishedPort, key_of
from worker.balancer.unreachable_nodes import SuspectedEndpoint, is_backend

_Port = tuple[Protocol, int]
_ServiceKey = tuple[str, str]
"""A network, and a service on it."""


class ServicePorts(NamedTuple):
    """The published ports of one service."""

    own: Sequence[PublishedPort]
    former: Sequence[PublishedPort]
    """Ports that an update has removed from the service, while tasks of the old version still serve them."""


class MeshPorts:
    """The published ports of all services on ingress networks."""

    def __init__(self) -> None:
        self.ingress_networks: frozenset[str] = frozenset()
        """These networks: one, as a rule."""
        self._records: defaultdict[_ServiceKey, dict[str, Record]] = defaultdict(dict)
        """Of each service and of its backends, by key."""
        self._places: dict[str, _ServiceKey] = {}
        """By key of these records."""
        self._ports: dict[_ServiceKey, ServicePorts] = {}
        self.deferred: dict[_ServiceKey, list[Record]] = {}
        """The records of large services that have changed: compute ``published`` in a thread, and ``put`` it."""

    def update(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Takes in what has changed."""
        if any(key.startswith("network/") for key in changed):
            ingress_networks = ingress_networks_of(records.values())
            if ingress_networks != self.ingress_networks:
                self.ingress_networks, changed = ingress_networks, {*records, *self._places}
        for place in self._update_records(records, changed):
            self.deferred.pop(place, None)
            own = list(self._records[place].values())
            if not own:
                del self._records[place]
                self._ports.pop(place, None)
            elif _backend_count(own) > INLINE_BACKENDS_MAX:
                self.deferred[place] = own
            else:
                self._ports[place] = published(own)

    def put(self, place: _ServiceKey, ports: ServicePorts) -> None:
        """Sets the ports of a deferred service."""
        del self.deferred[place]
        self._ports[place] = ports

    def all(self) -> tuple[PublishedPort, ...]:
        """All published ports. A removed port that another service has now belongs to that service."""
        services = [ports for _, ports in sorted(self._ports.items())]
        own = [port for service in services for port in service.own]
        taken = set(map(key_of, own))
        former = {key_of(port): port for service in services for port in service.former}
        return (*own, *(port for key, port in former.items() if key not in taken))

    def _update_records(
        self, records: Mapping[str, Record], changed: Iterable[str]
    ) -> set[_ServiceKey]:
        """Applies changed records; returns the services concerned."""
        touched = set()
        for key in changed:
            if (before := self._places.pop(key, None)) is not None:
                del self._records[before][key]
                touched.add(before)
            record = records.get(key)
            if (
                isinstance(record, ServiceRecord | EndpointRecord)
                and record.service_id
                and record.network_id in self.ingress_networks
                and (isinstance(record, ServiceRecord) or is_backend(record))
            ):
                place = self._places[key] = record.network_id, record.service_id
                self._records[place][key] = record
                touched.add(place)
        return touched


def ingress_networks_of(records: Iterable[Record]) -> frozenset[str]:
    """The networks that carry the mesh."""
    return frozenset(
        record.network.id
        for record in records
        if isinstance(record, NetworkRecord) and record.network.spec.ingress
    )


def _backend_count(records: Collection[Record]) -> int:
    """An upper bound of the backends of all ports of a service."""
    with_ports = (one for one in records if isinstance(one, ServiceRecord | EndpointRecord))
    return len(records) * max((len(one.ports or ()) for one in with_ports), default=0)


def published(records: Collection[Record]) -> ServicePorts:
    """The published ports of a service, from its record and those of its tasks.

    Serving tasks are backends; without a backend the port is held, and connections are refused.
    """
    service = next((record for record in records if isinstance(record, ServiceRecord)), None)
    tasks = [record for record in records if isinstance(record, EndpointRecord)]
    serving = [endpoint for endpoint in tasks if endpoint.is_serving]
    lost = [endpoint for endpoint in tasks if endpoint.is_lost]
    suspected = [endpoint for endpoint in tasks if isinstance(endpoint, SuspectedEndpoint)]
    nearby = nearby_of(service)
    near = nearby.stand_ins() if nearby.connections_max else ()
    targets = _TargetPorts()

    def made(ports: Iterable[PortConfig]) -> Iterator[PublishedPort]:
        for port in ports:
            if port.publish_mode is PublishMode.INGRESS and port.published_port:
                backends = _backends(serving, port, targets)
                yield PublishedPort(
                    protocol=port.protocol,
                    port=port.published_port,
                    backends=backends,
                    client_address=port.client_address,
                    is_sticky=service is not None and service.is_sticky,
                    lost=_backends(lost, port, targets),
                    suspected=_backends(suspected, port, targets),
                    nearby=tuple(backend for backend in backends if backend.address in near),
                    nearby_connections_max=nearby.connections_max,
                )

    own = service.ports if service else ()
    has = {(port.protocol, port.published_port) for port in own}
    old = (endpoint for endpoint in serving if endpoint.ports and endpoint.ports != own)
    former = {
        place: port
        for endpoint in sorted(old, key=lambda one: one.task_id)  # all nodes choose the same
        for port in endpoint.ports or ()
        if (place := (port.protocol, port.published_port)) not in has
    }
    result = ServicePorts(tuple(made(own)), tuple(made(former.values())))
    if _backend_count(records) > INLINE_BACKENDS_MAX:
        for one in result.own:
            untrack((*one.backends, one.backends))
    return result


def _backends(
    endpoints: Iterable[EndpointRecord], port: PortConfig, targets: "_TargetPorts"
) -> tuple[Backend, ...]:
    found = {
        Backend(stand_in_text(address.partition("/")[0]), target)
        for endpoint in endpoints
        if (target := targets.find(port, endpoint)) is not None
        for address in endpoint.addresses
        if ":" not in address  # The mesh is one of IPv4.
    }
    return tuple(sorted(found))


class _TargetPorts:
    """The ports at which tasks serve. Each task's ports are indexed once."""

    def __init__(self) -> None:
        self._indexes: dict[int, tuple[dict[_Port, int], set[_Port]]] = {}
        """By the identity of a record's ports: target ports by published port, and all target ports."""

    def find(self, port: PortConfig, endpoint: EndpointRecord) -> int | None:
        """The port of the container at which a task serves a published port, or None.

        A record has the ports that the service had when the task was created. So tasks of the old version keep serving
        while an update changes the target port.
        """
        own = endpoint.ports
        if own is None:
            return port.target_port
        if (
            own
            and own[0].published_port == port.published_port
            and own[0].protocol is port.protocol
        ):
            return own[0].target_port  # Most services have one port, and need no index.
        if id(own) not in self._indexes:
            self._indexes[id(own)] = (
                {(one.protocol, one.published_port): one.target_port for one in reversed(own)},
                {(one.protocol, one.target_port) for one in own},
            )
        by_published, targets = self._indexes[id(own)]
        same_target = port.target_port if (port.protocol, port.target_port) in targets else None
        return by_published.get((port.protocol, port.published_port), same_target)
